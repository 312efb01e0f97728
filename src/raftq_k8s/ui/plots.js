/** Charts over time: a band with the roles of each member, and line charts of latencies. */

import { html, useEffect, useLayoutEffect, useRef, useState } from "./preact.js";
import { clock, count, duration, milliseconds } from "./format.js";

export const RANGES = [["1 min", 60], ["5 min", 300], ["30 min", 1800], ["3 h", 10800]];
const KEPT_S = 10800;
const [[, SHORTEST_S], [, USUAL_S]] = RANGES;
/** If two events are at least this many seconds apart, the bands show a gap between them. */
const GAP_S = 10;
/** Shorter outages are not drawn, as in `controllers/pods/outages.py`. */
const MIN_OUTAGE_S = 1;

// --------------------------------------------------------------------------------------------------------- recording

/** The reachability and the latencies of the members, as recorded since the page was opened. */
export class Recording {
  /** Periods in which each member was reachable or not, as `{away, from, until}` in seconds since the epoch. */
  presence = new Map();
  /** Periods in which no Ready pod had the label, as `{from, until}`. The agents also report those before the page. */
  outages = [];
  /** The time before which `outages` may be incomplete, because the agent was not running yet. */
  outagesKnownFrom = Infinity;
  times = [];
  /** Latencies in milliseconds by plot and member, one for each entry of `times`. `null` means no measurement. */
  series = { rtt: new Map(), persist: new Map(), commit: new Map() };
  /** Each member's latency counters (count and total time) from the previous event. */
  #durations = new Map();

  add(view) {
    // Start again if time went backwards, which happens if the agent's clock is set back or another agent responds.
    if (view.at < this.times.at(-1) - GAP_S) Object.assign(this, new Recording());
    this.#addOutages(view);
    for (const member of view.members) {
      const periods = this.presence.get(member.name) ?? [];
      this.presence.set(member.name, periods);
      const last = periods.at(-1);
      const continues = last && view.at - last.until < GAP_S;
      const away = member.role === "away";
      if (continues) last.until = view.at;
      if (!continues || last.away !== away) periods.push({ away, from: view.at, until: view.at });
      while (periods[0].until < view.at - KEPT_S) periods.shift();
    }
    if (view.at - (this.times.at(-1) ?? 0) < 0.5) return; // skip the extra event of a leader change
    this.times.push(view.at);
    for (const member of view.members) {
      this.#measure("rtt", member.name, member.rtt_ms);
      this.#measure("persist", member.name, this.#meanMs("persist", [member]));
    }
    this.#measure("commit", "all members", this.#meanMs("commit", view.members));
    this.#durations = new Map(view.members.map((member) => [member.name, member.durations]));
    for (const lines of Object.values(this.series))
      for (const line of lines.values()) while (line.length < this.times.length) line.push(null);
    if (this.times[0] < view.at - KEPT_S) {
      this.times.shift();
      for (const lines of Object.values(this.series)) for (const line of lines.values()) line.shift();
    }
  }

  /** Merge the reported outages into the known ones, which the agent forgets if it restarts. */
  #addOutages(view) {
    this.outagesKnownFrom = Math.min(this.outagesKnownFrom, view.outages_known_from);
    const lasted = view.traffic.outage?.duration_s ?? 0;
    const current = lasted >= MIN_OUTAGE_S ? [{ from: view.at - lasted, until: view.at }] : [];
    const periods = [...this.outages, ...view.outages, ...current].sort((a, b) => a.from - b.from);
    this.outages = [];
    for (const { from, until } of periods.filter(({ until }) => until > view.at - KEPT_S)) {
      const last = this.outages.at(-1);
      if (last && from <= last.until) last.until = Math.max(last.until, until);
      else this.outages.push({ from, until });
    }
  }

  /** Return the lines of a plot by member, without those that have had no value since `start`. */
  lines(plot, start) {
    const first = this.times.findIndex((time) => time >= start);
    const hasValue = ([, values]) => values.some((value, index) => index >= first && value !== null);
    return new Map([...this.series[plot]].filter(hasValue));
  }

  /** Return the mean latency since the previous event in milliseconds, or `null` if nothing was measured. */
  #meanMs(kind, members) {
    let [measured, seconds] = [0, 0];
    for (const { name, durations } of members) {
      const [now, before] = [durations, this.#durations.get(name)].map((told) => told?.[kind]);
      if (!before || !(now?.count > before.count)) continue; // a restart resets the counters
      measured += now.count - before.count;
      seconds += now.total_s - before.total_s;
    }
    return measured ? (seconds / measured) * 1000 : null;
  }

  #measure(plot, name, value) {
    const lines = this.series[plot];
    if (!lines.has(name)) lines.set(name, Array(this.times.length - 1).fill(null));
    lines.get(name).push(value);
  }
}

/**
 * Return the period of each leadership, oldest first. `from` and `until` are seconds since the epoch, and `lasted` is
 * their difference. The periods come from the agents' history, so they include the time before the page was opened.
 */
export function leaderships(view) {
  return view.failovers.map((change, index) => {
    const next = view.failovers[index + 1];
    const leads = change.to === view.leader && change.term === view.term;
    const end = next
      ? next.at - (next.from === null ? 0 : next.duration_ms / 1000)
      : view.at - (leads ? 0 : view.leaderless_s);
    const until = Math.max(change.at, end);
    return { change, from: change.at, until, lasted: until - change.at };
  });
}

/** Return the default time range in seconds. It is shorter for a new cluster, whose charts would be nearly empty. */
export function usualRange(view) {
  const age = view.failovers.length ? view.at - view.failovers[0].at : 0;
  return age < USUAL_S / 2 ? SHORTEST_S : USUAL_S;
}

/** Return the leader changes of the last `range` seconds, without the election of the first known leader. */
export const changesWithin = (view, range) =>
  view.failovers.filter((change) => change.at > view.at - range && change.from !== null);

// -------------------------------------------------------------------------------------------------------------- bands

const ROW = 36;
const BAR = 18;
const TOP = 22;
const STEPS_S = [10, 15, 30, 60, 120, 300, 600, 1800, 3600];

/**
 * Draw one band per member: a bar while it is the leader, a line as a follower, and hatching while unreachable. The bar
 * is hollow while no Ready pod has the leader label, and pale where that is unknown.
 */
export function Bands({ view, recording, range }) {
  const [box, width] = useWidth();
  const start = view.at - range;
  const leads = leaderships(view).filter(({ until }) => until > start);
  const members = view.members.map((member) => member.name);
  // A member that was removed keeps its band while its leadership is within the time range.
  const names = [...new Set([...members, ...leads.map(({ change }) => change.to)])];
  const height = TOP + names.length * ROW + 24;
  const x = (time) => Math.max(0, Math.min(width, ((time - start) / range) * width));
  const middle = (name) => TOP + names.indexOf(name) * ROW + ROW / 2;
  const changes = changesWithin(view, range);
  const unreached = leads.flatMap((lead) => overlaps(lead, recording.outages)).filter(({ until }) => until > start);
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
        ${spaced(changes, x, 58).map(
          (change) => html`<g key=${change.term}>
            <line class="change" x1=${x(change.at)} x2=${x(change.at)} y1=${TOP - 6} y2=${TOP} />
            <text class="change" x=${Math.min(x(change.at), width - 22)} y=${TOP - 10}>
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

/** Return the parts of the leaderships in the last `range` seconds of which it is unknown whether they had traffic. */
export function unobserved(view, recording, range) {
  const until = Math.min(recording.outagesKnownFrom, recording.outages[0]?.from ?? Infinity);
  const unknown = [{ from: -Infinity, until }, ...view.outages_unknown];
  const parts = leaderships(view).flatMap((lead) => overlaps(lead, unknown));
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

/** Select the leader changes to label, newest first, so that the labels are more than `distance` pixels apart. */
function spaced(changes, x, distance) {
  const shown = [];
  for (const change of changes.toReversed())
    if (!shown.length || x(shown.at(-1).at) - x(change.at) > distance) shown.push(change);
  return shown;
}

// -------------------------------------------------------------------------------------------------------------- lines

/**
 * Draw one line chart. `lines` maps each member to its values at `times`. The legend shows the latest values, or the
 * values under the pointer. Each member has the same colour in all charts.
 */
export function Lines({ title, lines, times, view, range }) {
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

  const told = (values) => (pointed === null ? values.slice(-5).findLast((value) => value !== null) : values[pointed]);
  return html`<section class="panel lines">
    <h3>${title}</h3>
    <p class="legend">
      ${[...lines].map(([name, values], index) => {
        const value = told(values);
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
