/** Main page of the web UI. It shows whether traffic reaches the leader, each member's state and the history. */

import { render } from "./preact.js";
import { useEffect, useReducer, useRef, useState } from "./preact-hooks.js";
import { html } from "./html.js";
import { Data } from "./data.js";
import { ago, bytes, count, dayAndTime, duration, milliseconds } from "./format.js";
import { Bands, changesWithin, Lines, RANGES, unobserved, usualRange, withoutTraffic } from "./plots.js";
import { isSeenLate, isTimed, Recording, roleOf } from "./recording.js";
import { ofBrowser } from "./storage.js";
import { follow, wake } from "./stream.js";
import { TokenForm } from "./token.js";
import { Workloads } from "./workloads.js";

/** Colour of each state of the traffic (see `status/verdict/traffic.py`). */
const TONES = { ok: "good", unlabelled: "good", impaired: "warn", unknown: "warn", down: "bad" };
/** Short forms of the routing problems, for the summary. */
const ROUTING_HINTS = {
  "several-clusters": "but another cluster exists",
  "cluster-replaced": "but a recovery has replaced this cluster",
  "leader-pod-not-ready": "but the pod is not ready",
  "leader-application-unhealthy": "but its application is unhealthy",
  "no-leader-endpoint": "but no ready pod has it",
};
/** Seconds without a leader that still count as an ordinary election. */
const ELECTION_S = 2;
const CHANGES_SHOWN = 8;
const PLOTS = { rtt: "Heartbeat round-trip time", persist: "Disk latency", commit: "Commit latency" };

function Page() {
  const recording = useRef(new Recording()).current;
  const release = useRef(null);
  const [view, setView] = useState(null);
  const [connection, setConnection] = useState({ state: "connecting" });
  const [chosenRange, setRange] = useState(null);
  const [, tick] = useReducer((seconds) => seconds + 1, 0);
  const receivedAt = useRef(0);

  useEffect(() => {
    const onView = (next) => {
      recording.add(next);
      release.current ??= describeRelease(next);
      receivedAt.current = performance.now();
      setView(next);
    };
    follow(onView, (next) => {
      if (next.state !== "live") recording.interrupt();
      setConnection(next);
    });
    setInterval(tick, 1000);
  }, []);
  const isLive = connection.state === "live";
  const title = view ? `${isLive ? view.traffic.headline : "Not connected"} · raftq` : "raftq";
  useEffect(() => {
    document.title = title;
  }, [title]);

  const silence = (performance.now() - receivedAt.current) / 1000;
  const range = chosenRange ?? (view && usualRange(view));
  return html`
    <header class="bar">
      <span class="brand">raftq</span>
      ${view?.cluster && html`<span class="muted">cluster <code>${view.cluster}</code></span>`}
      <span class="space"></span>
      <span class=${`pill ${isLive ? "good" : "bad"}`} role="status">${isLive ? "live" : "not connected"}</span>
      <${Theme} />
    </header>
    <main>
      <${Notices} view=${view} connection=${connection} silence=${silence} release=${release.current} />
      ${connection.refusal &&
      html`<section class="panel sign-in">
        <${TokenForm} refusal=${connection.refusal} action="Show the cluster" onToken=${() => wake()} nextFocus="h1">
          <h1>This cluster requires a token</h1>
        <//>
      </section>`}
      ${view &&
      !connection.refusal &&
      html`<div class=${isLive ? "" : "stale"}>
        <${Traffic} view=${view} isLive=${isLive} />
        <${Summary} view=${view} leaderships=${recording.leaderships} />
        <section class="panel" aria-labelledby="roles">
          <div class="head">
            <h2 id="roles">Roles over time</h2>
            <${Legend} view=${view} recording=${recording} range=${range} />
            <${Range} range=${range} onRange=${setRange} />
          </div>
          <${Bands} view=${view} recording=${recording} range=${range} />
        </section>
        <section aria-labelledby="members">
          <h2 id="members" class="hidden">Members</h2>
          <ul class="cards">
            ${view.members.map((member) => html`<${Member} key=${member.name} member=${member} view=${view} />`)}
          </ul>
        </section>
        <${Workloads} />
        <div class="plots">
          ${Object.entries(PLOTS).map(([plot, title]) => {
            const lines = recording.lines(plot, view.at - range);
            if (lines.size === 0) return null;
            const chart = { title, lines, view, range, times: recording.times, isSporadic: plot !== "rtt" };
            return html`<${Lines} key=${plot} ...${chart} />`;
          })}
        </div>
        <${Changes} view=${view} leaderships=${recording.leaderships} />
        <${DataPanel} isLive=${isLive} cluster=${view.cluster} revision=${view.revision} />
      </div>`}
    </main>
    <span id="probe" hidden></span>
  `;
}

// ---- summary

/** Say whether traffic reaches a working leader, in the words of `raftq status`. */
function Traffic({ view, isLive }) {
  const { headline, outage, cause } = view.traffic;
  const problems = view.routing_problems;
  const tone = judgeTone(view);
  // Screen readers would otherwise announce the time every second.
  const time = outage && ` for ${outage.at_least ? "at least " : ""}${duration(outage.duration_s)}`;
  return html`<section class="traffic" aria-label="Traffic">
    <h1 class=${tone === "bad" ? tone : ""} aria-live="polite" tabindex="-1">
      <i class=${`dot ${tone}`}></i>${!isLive && "Last known: "}${headline}
      <span aria-live="off">${time}</span>${cause && `: ${cause}`}
    </h1>
    ${problems.length > 0 &&
    html`<div class="notice bad routing" role="alert">
      ${problems.map(({ code, message }) => html`<p key=${code} data-code=${code}>${message}</p>`)}
      <p class="muted">Run <code>raftq doctor</code> to find the cause.</p>
    </div>`}
  </section>`;
}

/** Return the colour of the headline. A lost quorum needs an operator, whereas an election ends by itself. */
function judgeTone({ traffic, tolerates, leader, cluster }) {
  if (cluster && tolerates < 0) return "bad";
  if (!leader && traffic.outage?.duration_s < ELECTION_S) return "warn";
  return TONES[traffic.state] ?? "warn";
}

function Summary({ view, leaderships }) {
  const { change, reason } = leaderships.at(-1) ?? {};
  const hasChanged = leaderships.length > 1 || (change && change.reason !== "first");
  const tenure = view.leader_for_s === null ? "" : `for ${duration(view.leader_for_s)}, `;
  return html`<section class="summary" aria-label="Summary">
    <div class="fact">
      <h2>Raft leader</h2>
      <strong class=${view.leader ? "" : "bad"}>${view.leader ?? "none"}</strong>
      <p>
        ${view.leader
          ? `${tenure}in term ${view.term}`
          : `for ${view.leaderless_at_least === false ? "" : "at least "}${duration(view.leaderless_s)}`}
      </p>
    </div>
    <${Tolerance} view=${view} />
    <div class="fact">
      <h2>${hasChanged ? "Last election took" : "Leader changes"}</h2>
      <strong>${!hasChanged ? "none" : isTimed(change) ? duration(change.duration_ms / 1000) : "unknown"}</strong>
      ${!hasChanged && html`<p>in the recorded history</p>`}
      ${hasChanged && !isSeenLate(change) &&
      html`<p>${ago(view.at - change.at)}</p><p class="cause">${reason}</p>`}
    </div>
    ${view.label && fact("Leader label", ...judgeLabels(view))}
    ${view.document_usage && html`<${DocumentSize} size=${view.document} usage=${view.document_usage} />`}
  </section>`;
}

const fact = (title, tone, text, ...hints) => html`<div class="fact">
  <h2>${title}</h2>
  <strong class=${tone}>${text}</strong>
  ${hints.map((hint) => html`<p>${hint}</p>`)}
</div>`;

/** Show how full the document is. The agent decides when to warn, by the rule of `raftq status`. */
function DocumentSize({ size, usage }) {
  const hints = [`${bytes(size.size_bytes)} of ${bytes(size.limit_bytes)}`, count(size.key_count, "key")];
  return fact("Replicated data", usage.is_nearly_full ? "warn" : "", `${usage.percent}% full`, ...hints);
}

function Tolerance({ view }) {
  const { members } = view;
  const stalled = members.filter((member) => member.disk_stalled_s).map((member) => member.name);
  const disks = `stalled ${stalled.length > 1 ? "disks" : "disk"} on ${stalled.join(", ")}`;
  const [tone, text, hint] = judgeTolerance(view);
  return fact("Failure tolerance", tone, text, stalled.length > 0 ? disks : hint);
}

function judgeTolerance({ tolerates, voters, leader, asked }) {
  if (tolerates < 0) return ["bad", "no quorum", `too few voters are connected to ${leader ?? asked}`];
  if (!leader) return ["", "unknown", "until a leader is elected"]; // an open connection does not prove a vote
  if (tolerates === 0) return [voters > 1 ? "warn" : "", "0 failures", "the quorum needs every remaining voter"];
  return ["", count(tolerates, "failure"), "without losing the quorum"];
}

/** Say which pods have the leader label, and whether that matches the Raft leader. */
function judgeLabels(view) {
  const { label, leader } = view;
  const problem = view.routing_problems.find(({ code }) => code !== "direct-route-broken");
  if (view.label_holder) return ["warn", view.label_holder, "the former leader keeps the label and the traffic"];
  if (label.labelled_leaders === null && label.leaders.length === 0) {
    return ["", "unknown", "waiting for the Kubernetes API"];
  }
  if (label.leaders.length === 1 && label.leaders[0] === leader) {
    if (problem) return ["bad", leader, ROUTING_HINTS[problem.code] ?? "but traffic does not reach it"];
    return ["good", leader, "matches the Raft leader"];
  }
  const labelled = label.leaders.join(", ") || "no pod";
  const hint = leader ? `but the Raft leader is ${leader}` : "no Raft leader is known";
  return [label.pending ? "warn" : "bad", labelled, hint];
}

// ---- members

function Member({ member, view }) {
  const { name, term, lag, rtt_ms, node, http_address: address, label } = member;
  const role = roleOf(member, view);
  const roundTrip = rtt_ms === null ? "–" : milliseconds(rtt_ms);
  const numbers =
    role === "leader"
      ? { term, "leader for": view.leader_for_s === null ? "–" : duration(view.leader_for_s) }
      : { term: term ?? "–", "entries behind": lag ?? "–", "round trip": roundTrip };
  const absence = member.waiting_for && !member.problem ? "not voting" : "unreachable";
  const isFailing = role === "leader" && view.routing_problems.length > 0;
  const tone = role === "leader" ? "bad" : "warn";
  const health = {
    pod: state(member.pod_ready, "ready", "not ready", tone),
    app: state(member.application_healthy, "healthy", "unhealthy", tone),
  };
  return html`<li class=${`panel card ${role}${isFailing ? " failing" : ""}`}>
    <h3>${name}</h3>
    <span class="role">${role === "away" ? absence : role}</span>
    <${Facts} kind="numbers" facts=${numbers} />
    <${Facts} kind="about" facts=${{ ...health, node, address, version: describeRelease(member), label }} />
    ${warnings(member, view).map((warning) => html`<p class="warning" key=${warning}>${warning}</p>`)}
  </li>`;
}

/** Return the text `well` or the highlighted text `unwell`. Return `null` if the state is unknown. */
function state(isWell, well, unwell, tone) {
  if (typeof isWell !== "boolean") return null;
  return isWell ? well : html`<b class=${tone}>${unwell}</b>`;
}

function Facts({ kind, facts }) {
  return html`<dl class=${kind}>
    ${Object.entries(facts)
      .filter(([, value]) => value !== null)
      .map(([name, value]) => html`<div key=${name}><dt>${name}</dt><dd>${value}</dd></div>`)}
  </dl>`;
}

const describeRelease = ({ version, commit }) => (commit ? `${version} (${commit})` : version);

function warnings(member, view) {
  const lastAnswer = member.answered_s_ago === null ? "" : `; last response ${ago(member.answered_s_ago)}`;
  const wanted = member.role === "leader" || member.name === view.label_holder ? "leader" : "follower";
  const release = describeRelease(view);
  return [
    member.problem && `Cannot query its HTTP API: ${member.problem}${lastAnswer}`,
    member.waiting_for,
    member.volume_full && "Its volume is full or nearly full",
    member.disk_stalled_s
      ? `Stalled disk: no write has succeeded for ${duration(member.disk_stalled_s)}`
      : member.slow_sync_ms > 0 && `Slow disk: a recent write took ${milliseconds(member.slow_sync_ms)}`,
    member.version && describeRelease(member) !== release && `Version mismatch: ${view.asked} runs ${release}`,
    member.label && ![wanted, "pending"].includes(member.label) && `Its role label should be "${wanted}"`,
  ].filter(Boolean);
}

// ---- history and data

function Changes({ view, leaderships }) {
  const [all, setAll] = useState(false);
  const changes = leaderships.toReversed();
  const shown = all ? changes : changes.slice(0, CHANGES_SHOWN);
  return html`<section class="panel" aria-labelledby="changes">
    <h2 id="changes">Leader history</h2>
    <table class="history">
      <thead>
        <tr><th>elected at</th><th class="wide">term</th><th>leader</th><th>leader for</th><th>election took</th>
          <th class="reason">reason</th></tr>
      </thead>
      <tbody>
        ${shown.map((lead) => {
          const { change } = lead;
          return html`<tr key=${change.term}>
            <td title=${new Date(change.at * 1000).toISOString()}>
              ${isSeenLate(change) && "before "}${dayAndTime(change.at)}
            </td>
            <td class="wide">${change.term}</td>
            <td class="long">
              ${change.from && html`<span class="muted wide">${change.from} →</span>`} ${change.to}
            </td>
            <td>${describeTenure(lead, view)}</td>
            <td>${isTimed(change) ? duration(change.duration_ms / 1000) : "–"}</td>
            <td class="reason">${lead.reason}</td>
          </tr>`;
        })}
      </tbody>
    </table>
    ${changes.length > CHANGES_SHOWN &&
    html`<button onClick=${() => setAll(!all)}>${all ? "Show fewer" : `Show all ${changes.length}`}</button>`}
  </section>`;
}

/** Say for how long a member has led. That is only a lower bound if nobody saw the leadership begin or end. */
function describeTenure({ change, from, until, isOpenEnded }, view) {
  if (isOpenEnded && until - from < 1) return "unknown";
  const mayBeOlder = isSeenLate(change) || (change.from === null && change.term !== view.term);
  return `${isOpenEnded || mayBeOlder ? "at least " : ""}${duration(until - from)}`;
}

/** Collapsible panel that shows the replicated document. It sends no requests until the user opens it. */
function DataPanel(props) {
  const [isOpen, setOpen] = useState(false);
  return html`<details class="panel" onToggle=${(event) => setOpen(event.currentTarget.open)}>
    <summary><h2>Replicated data</h2></summary>
    ${isOpen && html`<${Data} ...${props} />`}
  </details>`;
}

// ---- controls

function Notices({ view, connection, silence, release }) {
  const { state, detail } = connection;
  return html`
    ${state === "connecting" && html`<p class="notice">Connecting to the agent…</p>`}
    ${state === "lost" &&
    html`<p class="notice bad">
      <span role="alert">Not connected: ${detail}. Reconnecting.</span>
      ${view && ` Last update: ${ago(silence)}.`}
      <button onClick=${() => wake()}>Retry now</button>
    </p>`}
    ${view && release !== describeRelease(view) &&
    html`<p class="notice">The agent's version has changed to ${describeRelease(view)}. Reload the page.</p>`}
    ${view?.document_usage?.is_nearly_full &&
    html`<p class="notice" role="alert">
      The replicated document is ${view.document_usage.percent}% full. Delete old keys or set expireKeys, because
      writes beyond the limit fail with status 507.
    </p>`}
    ${view?.waiting_for && html`<p class="notice">${view.asked}: ${view.waiting_for}</p>`}
    ${typeof view?.paused === "string" &&
    html`<p class="notice">
      Automatic membership changes and leadership transfers are paused${view.paused && `: ${view.paused}`}
    </p>`}
  `;
}

function Legend({ view, recording, range }) {
  const hasOutage = withoutTraffic(recording, range).length > 0;
  const latest = changesWithin(recording, range).at(-1);
  return html`<p class="legend" aria-hidden="true">
    <span><i class="leads"></i>leader</span>
    ${hasOutage && html`<span><i class="no-traffic"></i>leader, but not ready or not labelled</span>`}
    ${unobserved(view, recording, range).length > 0 &&
    html`<span><i class="leads traffic-unknown"></i>leader, traffic unknown</span>`}
    <span><i class="follows"></i>follower</span>
    <span><i class="away"></i>unreachable</span>
    <span><i class="unseen"></i>unknown</span>
    ${latest && html`<span>election took <b>${duration(latest.duration_ms / 1000)}</b></span>`}
  </p>`;
}

function Range({ range, onRange }) {
  return html`<fieldset class="range">
    <legend class="hidden">Time range</legend>
    ${RANGES.map(
      ([name, seconds]) => html`<label key=${name}>
        <input type="radio" name="range" checked=${range === seconds} onChange=${() => onRange(seconds)} />
        <span>${name}</span>
      </label>`,
    )}
  </fieldset>`;
}

function Theme() {
  const [theme, setTheme] = useState(ofBrowser["raftq-theme"] ?? "auto");
  useEffect(() => {
    document.documentElement.dataset.theme = theme;
    ofBrowser["raftq-theme"] = theme;
  }, [theme]);
  const next = { auto: "dark", dark: "light", light: "auto" }[theme];
  return html`<button class="quiet" onClick=${() => setTheme(next)} aria-label=${`Theme: ${theme}. Change to ${next}`}>
    ${{ auto: "◐", dark: "☾", light: "☀" }[theme]}
  </button>`;
}

document.getElementById("app").replaceChildren();
render(html`<${Page} />`, document.getElementById("app"));
