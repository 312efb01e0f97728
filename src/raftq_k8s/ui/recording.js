/** What the page has learned since it was opened. Agents forget much of it when they restart. */

export const KEPT_S = 10800;
/** Shorter outages are not drawn, as in `controllers/pods/outages.py`. */
export const MIN_OUTAGE_S = 1;
/** Nothing is known of the time between two events that are this many seconds apart, as when a laptop has slept. */
const GAP_S = 5;
const KEPT_LEADERSHIPS = 50;

export class Recording {
  /**
   * The leaderships, oldest first, including those before the page was opened. `change` is the election, and `reason`
   * its wording. The member is known to have led between `from` and `until`, in seconds since the epoch. `isOpenEnded`
   * says that it may have led for longer, because nobody saw the leadership end.
   */
  leaderships = [];
  /** Periods in which a member did not lead, and was reachable or not, as `{away, from, until}` by member. */
  presence = new Map();
  /** Periods in which no Ready pod had the label, as `{from, until}`. The agents also report those before the page. */
  outages = [];
  /** Periods in which the serving agent was not running yet, so that `outages` may be incomplete. */
  unwatched = [];
  times = [];
  /** Latencies in milliseconds by plot and member, one for each entry of `times`. `null` means no measurement. */
  series = { rtt: new Map(), persist: new Map(), commit: new Map() };
  /** Each member's latency counters (count and total time) from the previous event. */
  #durations = new Map();
  cluster = null;
  /** Time of the previous event. */
  at = -Infinity;
  #isInterrupted = false;

  /** Record that the page has lost its agent, so that nothing is drawn up to the next event. */
  interrupt() {
    this.#isInterrupted = true;
  }

  add(view) {
    // Time goes backwards if the agent's clock is set back or another agent responds.
    const isOtherCluster = view.cluster && this.cluster && view.cluster !== this.cluster;
    if (view.at < this.at - GAP_S || isOtherCluster) Object.assign(this, new Recording());
    const continues = !this.#isInterrupted && view.at - this.at < GAP_S;
    this.#addLeaderships(view);
    this.#addOutages(view);
    this.#addPresence(view, continues);
    this.#addLatencies(view, continues);
    this.cluster = view.cluster ?? this.cluster;
    this.at = view.at;
    this.#isInterrupted = false;
  }

  #addLeaderships(view) {
    const byTerm = new Map(this.leaderships.map((lead) => [lead.change.term, lead]));
    for (const change of view.failovers) {
      const known = byTerm.get(change.term);
      if (known && knowledge(change) < knowledge(known.change)) continue; // restarted agents may have lost reports
      const reason = view.reasons[change.term];
      byTerm.set(change.term, { change, reason, from: change.at, until: known?.until ?? change.at });
    }
    this.leaderships = [...byTerm.values()].sort((a, b) => a.change.term - b.change.term).slice(-KEPT_LEADERSHIPS);
    for (const [index, lead] of this.leaderships.entries()) {
      const end = findEnd(lead.change, this.leaderships[index + 1]?.change, view);
      lead.isOpenEnded = end === null;
      lead.until = Math.max(lead.from, end ?? lead.until);
    }
  }

  #addPresence(view, continues) {
    for (const member of view.members) {
      const role = roleOf(member, view);
      if (role === "unknown") continue;
      const periods = (this.presence.get(member.name) ?? []).filter(({ until }) => until > view.at - KEPT_S);
      this.presence.set(member.name, periods);
      const last = continues && periods.at(-1)?.until === this.at ? periods.at(-1) : null;
      if (role === "leader") continue; // it may turn out to have failed already
      if (last) last.until = view.at;
      const away = role === "away";
      const from = continues && !last && !away ? this.at : view.at;
      if (last?.away !== away) periods.push({ away, from, until: view.at });
    }
  }

  #addLatencies(view, continues) {
    if (view.at - (this.times.at(-1) ?? 0) < 0.5) return; // two polls can get the same event
    if (!continues && this.times.length) this.times.push((this.times.at(-1) + view.at) / 2); // breaks the lines
    this.times.push(view.at);
    for (const member of view.members) {
      this.#measure("rtt", member.name, member.rtt_ms);
      this.#measure("persist", member.name, this.#meanMs("persist", [member]));
    }
    this.#measure("commit", "all members", this.#meanMs("commit", view.members));
    this.#durations = new Map(view.members.map((member) => [member.name, member.durations]));
    for (const lines of Object.values(this.series)) for (const line of lines.values()) pad(line, this.times.length);
    while (this.times[0] < view.at - KEPT_S) {
      this.times.shift();
      for (const lines of Object.values(this.series)) for (const line of lines.values()) line.shift();
    }
  }

  /** Merge the reported outages into the known ones, which the agent forgets if it restarts. */
  #addOutages(view) {
    const lasted = view.traffic.outage?.duration_s ?? 0;
    const knownFrom = Math.min(view.outages_known_from, view.at - lasted);
    if (knownFrom > this.at) {
      const last = this.unwatched.at(-1);
      if (last?.until === this.at) last.until = knownFrom;
      else this.unwatched.push({ from: this.at, until: knownFrom });
    }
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
    if (!lines.has(name)) lines.set(name, []);
    pad(lines.get(name), this.times.length - 1);
    lines.get(name).push(value);
  }
}

function pad(line, length) {
  while (line.length < length) line.push(null);
}

/** Return whether no member saw the election, which may then be much older than its report. */
export const isSeenLate = ({ reason }) => reason === "unknown";

/** Return whether the duration of the election is known. */
export const isTimed = (change) => change.from !== null && !isSeenLate(change);

const knowledge = (change) => !isSeenLate(change) + (change.from !== null);

/** Return until when the winner of the election `change` has led, or `null` if no agent knows. */
function findEnd(change, next, view) {
  if (next) return next.from === change.to && isTimed(next) ? next.at - next.duration_ms / 1000 : null;
  if (view.leader) return view.leader === change.to && view.term === change.term ? view.at : null;
  // The field is missing if the agent does not tell whether it has seen a leader.
  return view.leaderless_at_least === false ? view.at - view.leaderless_s : null;
}

/**
 * Return the role with which a member is drawn. Without a leader, the agent has only its open connections to go by,
 * which outlast a frozen member by several seconds.
 */
export const roleOf = (member, view) =>
  !view.leader && member.problem && member.role !== "away" ? "unknown" : member.role;
