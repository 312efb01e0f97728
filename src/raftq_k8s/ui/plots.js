/** Charts over time: a band with the roles of each member, and line charts of latencies. */

import { useEffect, useLayoutEffect, useRef, useState } from "./preact-hooks.js";
import { html } from "./html.js";
import { clock, count, duration, milliseconds } from "./format.js";
import { isTimed, KEPT_S, MIN_OUTAGE_S } from "./recording.js";

export const RANGES = [["1 min", 60], ["5 min", 300], ["30 min", 1800], ["3 h", KEPT_S]];
const [[, SHORTEST_S], [, USUAL_S]] = RANGES;

/** Return the default time range in seconds. It is shorter for a new cluster, whose charts would be nearly empty. */
export function usualRange(view) {
  const age = view.failovers.length ? view.at - view.failovers[0].at : 0;
  return age < USUAL_S / 2 ? SHORTEST_S : USUAL_S;
}

/** Return the leader changes of the last `range` seconds, of which the durations are known. */
export const changesWithin = ({ leaderships, at }, range) =>
  leaderships.map(({ change }) => change).filter((change) => change.at > at - range && isTimed(change));

// ---- bands

const ROW = 36;
const BAR = 18;
const TOP = 22;
const LABEL = 64;
const STEPS_S = [10, 15, 30, 60, 120, 300, 600, 1800, 3600];

/**
 * Draw one band per member: a bar while it is the leader, a line as a follower, and hatching while unreachable. The bar
 * is hollow while no Ready pod has the leader label, and pale where that is unknown. An unknown role is dotted.
 */
export function Bands({ view, recording, range }) {
  const [box, width] = useWidth();
  const start = view.at - range;
  const leads = recording.leaderships.filter(({ until }) => until > start);
  const members = view.members.map((member) => member.name);
  // A member that was removed keeps its band while its leadership is within the time range.
  const names = [...new Set([...members, ...leads.map(({ change }) => change.to)])];
  const height = TOP + names.length * ROW + 24;
  const x = (time) => Math.max(0, Math.min(width, ((time - start) / range) * width));
  const labelX = (time) => Math.max(LABEL / 2, Math.min(x(time), width - LABEL / 2));
  const middle = (name) => TOP + names.indexOf(name) * ROW + ROW / 2;
  const changes = changesWithin(recording, range);
  const unreached = withoutTraffic(recording, range);
  const isInOutage = (time) => recording.outages.some(({ from, until }) => from <= time && time <= until);

  return html`<div class="bands">
    <ul class="band-names" aria-hidden="true">
      ${names.map((name) =>
        members.includes(name)
          ? html`<li key=${name} class=${name === view.leader ? "leads" : ""}><bdi>${name}</bdi></li>`
          : html`<li key=${name} class="removed" title="Removed from the cluster"><bdi>${name}</bdi></li>`,
      )}
    </ul>
    <div class="band-plot" ref=${box}>
      <svg width=${width} height=${height} role="img" aria-label=${describe(view, changes, unreached, range)}>
        <defs>
          <pattern id="hatch" width="6" height="6" patternUnits="userSpaceOnUse" patternTransform="rotate(45)">
            <rect class="behind-hatch" width="6" height="6" />
            <rect class="hatch" width="2.5" height="6" />
          </pattern>
        </defs>
        ${ticks(start, range, width).map(
          (time) => html`<g key=${time}>
            <line class="grid" x1=${x(time)} x2=${x(time)} y1=${TOP} y2=${height - 20} />
            <text class="tick" x=${x(time)} y=${height - 5}>${clock(time, range < 1800)}</text>
          </g>`,
        )}
        ${names.map(middle).map((y) => html`<line class="unseen" x1="0" x2=${width} y1=${y} y2=${y} />`)}
        ${names.flatMap((name) =>
          (recording.presence.get(name) ?? [])
            .filter((period) => period.until > start)
            .map(({ away, from, until }) => {
              const size = away ? BAR : 4;
              return html`<rect class=${away ? "away" : "follows"} x=${x(from)} y=${middle(name) - size / 2}
                width=${Math.max(1, x(until) - x(from))} height=${size} rx="2" />`;
            }),
        )}
        ${leads.map(
          ({ change, from, until }) => html`<rect key=${change.term} class="leads" x=${x(from)}
            y=${middle(change.to) - BAR / 2} width=${Math.max(2, x(until) - x(from))} height=${BAR} rx="3" />`,
        )}
        ${unobserved(view, recording, range).map(
          ({ name, from, until }) => html`<rect class="traffic-unknown" x=${x(from)} y=${middle(name) - BAR / 2}
            width=${x(until) - x(from)} height=${BAR} />`,
        )}
        ${unreached.map(({ name, from, until }) => {
          const [left, length] = [x(from), Math.max(2, x(until) - x(from))];
          return html`<g class="no-traffic">
            <rect x=${left} y=${middle(name) - BAR / 2} width=${length} height=${BAR} rx="3" />
            ${length > 150 && html`<text x=${left + length / 2} y=${middle(name) + 4}>not ready or no label</text>`}
          </g>`;
        })}
        ${changes
          .filter((change) => names.includes(change.from) && names.includes(change.to) && change.from !== change.to)
          .map(
            (change) => html`<line key=${change.term} class=${isInOutage(change.at) ? "passes in-vain" : "passes"}
              x1=${x(change.at)} x2=${x(change.at)} y1=${middle(change.from)} y2=${middle(change.to)} />`,
          )}
        ${spaced(changes, labelX).map(
          (change) => html`<g key=${change.term}>
            <line class="change" x1=${x(change.at)} x2=${x(change.at)} y1=${TOP - 6} y2=${TOP} />
            <text class="change" x=${labelX(change.at)} y=${TOP - 10}>
              ${duration(change.duration_ms / 1000)}
            </text>
          </g>`,
        )}
      </svg>
    </div>
  </div>`;
}

/** Return the parts of a leadership that lie within `outages`. */
function overlaps({ change, from, until }, outages) {
  return outages
    .map((outage) => ({ name: change.to, from: Math.max(from, outage.from), until: Math.min(until, outage.until) }))
    .filter((part) => part.from < part.until);
}

/** Return the parts of the leaderships in the last `range` seconds in which no Ready pod had the label. */
export const withoutTraffic = ({ leaderships, outages, at }, range) =>
  leaderships.flatMap((lead) => overlaps(lead, outages)).filter(({ until }) => until > at - range);

/** Return the parts of the leaderships in the last `range` seconds of which it is unknown whether they had traffic. */
export function unobserved(view, recording, range) {
  const unknown = [...recording.unwatched, ...view.outages_unknown];
  const parts = recording.leaderships.flatMap((lead) => overlaps(lead, unknown));
  return parts.filter((part) => part.until - Math.max(part.from, view.at - range) >= MIN_OUTAGE_S);
}

function describe(view, changes, unreached, range) {
  const leader = view.leader ? `${view.leader} is the leader` : "there is no leader";
  const away = view.members.filter((member) => member.role === "away").map((member) => member.name);
  return (
    `Roles of the members in the last ${duration(range)}: ${count(changes.length, "election")}, ${leader}` +
    (unreached.length ? `, ${count(unreached.length, "period")} in which a leader was not ready or labelled` : "") +
    (away.length ? `, ${away.join(" and ")} unreachable` : "")
  );
}

function ticks(start, range, width) {
  const step = STEPS_S.find((seconds) => (seconds / range) * width > 84) ?? STEPS_S.at(-1);
  const first = Math.ceil(start / step) * step;
  const times = [];
  for (let time = first; time <= start + range; time += step) times.push(time);
  const margin = (30 / width) * range;
  return times.filter((time) => time > start + margin && time < start + range - margin);
}

/** Select the leader changes to label, newest first, so that the labels do not overlap. */
function spaced(changes, x) {
  const shown = [];
  for (const change of changes.toReversed())
    if (!shown.length || x(shown.at(-1).at) - x(change.at) > LABEL) shown.push(change);
  return shown;
}

// ---- lines

/**
 * Draw one line chart. `lines` maps each member to its values at `times`. The legend shows the latest values, or the
 * values under the pointer. If `isSporadic`, the latest value stays there for some seconds. Each member has the same
 * colour in all charts.
 */
export function Lines({ title, lines, times, view, range, isSporadic }) {
  const [box, width] = useWidth();
  const chart = useRef(null);
  const shown = useRef(null);
  shown.current = [view.at - range, view.at];
  const [pointed, setPointed] = useState(null);
  const names = view.members.map((member) => member.name);
  const colors = [...lines.keys()].map((name) => `line-${Math.max(0, names.indexOf(name)) % 5}`);

  useLayoutEffect(() => {
    if (!width || !window.uPlot) return;
    const created = new window.uPlot(
      {
        width,
        height: 130,
        legend: { show: false },
        padding: [8, 26, 0, 0],
        cursor: { y: false, points: { size: 6 }, drag: { setScale: false } },
        scales: { x: { range: () => shown.current }, y: { distr: LOGARITHMIC, range: wholeDecades } },
        axes: [axis(22, { space: betweenTimes, values: timesOfDay }), axis(54, { splits: powersOfTen, values: inMs })],
        series: [{}, ...colors.map(line)],
        hooks: { setCursor: [(chart) => setPointed(chart.cursor.left >= 0 ? chart.cursor.idx : null)] },
      },
      undefined,
      box.current,
    );
    chart.current = created;
    return () => {
      chart.current = null;
      created.destroy();
    };
  }, [width, colors.join(), !window.uPlot]);

  useEffect(() => {
    if (!chart.current) return;
    chart.current.setData([times, ...lines.values()]);
  });

  const latest = (values) => values.slice(isSporadic ? -5 : -1).findLast((value) => value !== null);
  return html`<section class="panel lines">
    <h3>${title}</h3>
    <p class="legend">
      ${[...lines].map(([name, values], index) => {
        const value = pointed === null ? latest(values) : values[pointed];
        return html`<span key=${name}>
          <i class=${colors[index]}></i>${name} <b>${value == null ? "–" : milliseconds(value)}</b>
        </span>`;
      })}
    </p>
    <div class="canvas" ref=${box} aria-hidden="true"></div>
  </section>`;
}

const LOGARITHMIC = 3;
/** Return the minimum distance in pixels between the labels of the time axis. Labels with seconds need more space. */
const betweenTimes = (_, __, start, end, width) => ((30 / (end - start)) * width < 38 ? 38 : 62);
const timesOfDay = (_, times) => times.map((time) => clock(time, times[1] - times[0] < 60));
const wholeDecades = (_, min, max) => (min === null ? [min, max] : window.uPlot.rangeLog(min, max, 10, true));
/** Return the labels of the latency axis. uPlot passes `null` for a label that has no room. */
const inMs = (_, values) => values.map((value) => value && (value < 1000 ? `${value} ms` : `${value / 1000} s`));

function line(name) {
  const stroke = () => color(name);
  const filter = (chart, series) => lonely(chart.data[series]);
  return { stroke, width: 1.5, points: { show: false, size: 4, fill: stroke, filter } };
}

/** Return the indices of values without a neighbour, such as those of rare writes. They are drawn as points. */
export function lonely(values) {
  const isMissing = (index) => (values[index] ?? null) === null;
  const found = [];
  for (let index = 0; index < values.length; index += 1)
    if (!isMissing(index) && isMissing(index - 1) && isMissing(index + 1)) found.push(index);
  return found;
}

function powersOfTen(_, __, min, max) {
  const powers = [];
  for (let power = Math.ceil(Math.log10(min)); power <= Math.log10(max); power += 1) powers.push(+`1e${power}`);
  return powers;
}

function axis(size, options) {
  const grid = { stroke: () => color("border"), width: 1 };
  return { size, grid, ...options, stroke: () => color("muted"), ticks: { show: false } };
}

/** Resolve a CSS colour variable for the current theme, because a canvas does not support `light-dark()`. */
function color(name) {
  const probe = document.getElementById("probe");
  probe.style.color = `var(--${name})`;
  return getComputedStyle(probe).color;
}

function useWidth() {
  const box = useRef(null);
  const [width, setWidth] = useState(0);
  useLayoutEffect(() => {
    const observer = new ResizeObserver(([entry]) => setWidth(Math.floor(entry.contentRect.width)));
    observer.observe(box.current);
    return () => observer.disconnect();
  }, []);
  return [box, width];
}
