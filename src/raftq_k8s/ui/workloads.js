/** Tables of the singletons and the leader Services. A table is hidden if it has no rows. */

import { useEffect, useState } from "./preact-hooks.js";
import { html } from "./html.js";
import { ago } from "./format.js";
import { get, TIMEOUT_MS } from "./stream.js";

const REFRESH_MS = 2000;
const ROWS_SHOWN = 8;
/** Time without a lease renewal after which a singleton is marked. Its holder normally renews much more often. */
const SILENT_MS = 3000;

export function Workloads() {
  const [found, setFound] = useState(null);

  useEffect(() => {
    const abort = new AbortController();
    let timer;
    const read = async () => {
      try {
        const signal = AbortSignal.any([abort.signal, AbortSignal.timeout(TIMEOUT_MS)]);
        const next = await (await get("ui/workloads", signal)).json();
        // Only the leader can list the singletons. If it is unavailable, keep showing the previous list.
        setFound((last) => (next.problem && last ? { ...next, elections: last.elections, isOld: true } : next));
      } catch {
        setFound((last) => last && { ...last, isOld: true }); // the page already has a notice for a lost agent
      }
      if (!abort.signal.aborted) timer = setTimeout(read, REFRESH_MS);
    };
    read();
    return () => {
      clearTimeout(timer);
      abort.abort();
    };
  }, []);

  if (!found) return null;
  const { elections, services, problem, namespaces, isOld } = found;
  return html`
    ${problem &&
    html`<p class="notice">
      The list of singletons ${elections.length ? "may be out of date" : "is unavailable"}: ${problem}.
    </p>`}
    ${Object.entries(namespaces)
      .filter(([name]) => !services.some((service) => service.namespace === name)) // their rows show the problem
      .map(
        ([name, problem]) => html`<p class="notice" key=${name}>Leader Services in namespace ${name}: ${problem}</p>`,
      )}
    ${elections.length > 0 &&
    html`<${Table} id="programs" title="Singletons" rows=${elections.map(isOld ? unknownProgram : program)}
      heads=${["singleton", "runs in", "started", "standby"]} />`}
    ${services.length > 0 &&
    html`<${Table} id="services" title="Leader Services" rows=${services.map(service)}
      heads=${["Service", "routes to", "last change", "standby"]} />`}
  `;
}

function Table({ id, title, heads, rows }) {
  const [all, setAll] = useState(false);
  const shown = all ? rows : rows.slice(0, ROWS_SHOWN);
  return html`<section class="panel" aria-labelledby=${id}>
    <h2 id=${id}>${title}</h2>
    <table class="workloads">
      <thead><tr>${heads.map((head, column) => html`<th class=${column > 1 ? "wide" : ""}>${head}</th>`)}</tr></thead>
      <tbody>
        ${shown.map(
          ({ name, place, isWell, since, spares, noSpare, problem }) => html`<tr key=${name}>
              <td class="long">${name}</td>
              <td class="long"><i class=${`dot ${isWell === null ? "muted" : isWell ? "good" : "bad"}`}></i>${place}</td>
              <td class="wide">${age(since)}</td>
              <td class="wide long" title=${spares.join(", ")}>${nextOf(spares, noSpare)}</td>
            </tr>
            ${problem && html`<tr class="problem" key=${`${name} problem`}><td colspan="4">${problem}</td></tr>`}`,
        )}
      </tbody>
    </table>
    ${rows.length > ROWS_SHOWN &&
    html`<button onClick=${() => setAll(!all)}>${all ? "Show fewer" : `Show all ${rows.length}`}</button>`}
  </section>`;
}

/** Format the time since a timestamp. It can be missing or invalid, because users can edit its source annotation. */
function age(since) {
  const seconds = (Date.now() - Date.parse(since)) / 1000;
  return Number.isNaN(seconds) ? "–" : ago(seconds);
}

function nextOf([first, ...others], noSpare = "none") {
  if (!first) return html`<span class="warn">${noSpare}</span>`;
  return others.length ? `${first} and ${others.length} more` : first;
}

/** List each pod once, as in `["web-b (4)", "web-c"]`. The agents repeat a pod for each of its candidates. */
function countByPod(pods) {
  return [...new Set(pods)].map((pod) => {
    const count = pods.filter((each) => each === pod).length;
    return count === 1 ? pod : `${pod} (${count})`;
  });
}

const fullName = ({ namespace, name }) => (namespace ? `${namespace}/${name}` : name);

function program(election) {
  const { namespace, holder, runs, silent_ms: silence, since, waiting, problem } = election;
  const heard = runs && !problem && silence >= SILENT_MS ? `, no contact for ${Math.round(silence / 1000)} s` : "";
  const place = holder && runs ? holder + heard : "not running";
  const spares = countByPod(waiting.filter((pod) => pod !== holder || !namespace));
  const noSpare = waiting.length ? "only in the same pod" : "none";
  return { name: fullName(election), place, isWell: runs && !heard && !problem, since, spares, noSpare, problem };
}

function unknownProgram(election) {
  const place = election.runs ? `unknown (last seen in ${election.holder})` : "unknown";
  return { name: fullName(election), place, isWell: null, spares: ["unknown"] };
}

function service(found) {
  const { leader, works, since, spares, problem, advice } = found;
  const place = leader ? leader + (works ? "" : " (unhealthy)") : "no pod";
  return { name: fullName(found), place, isWell: works, since, spares, problem: problem ?? advice };
}
