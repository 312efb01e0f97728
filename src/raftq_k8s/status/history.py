"""Merges the members' reports of leader changes into the history that the CLI and the web UI show.

A report covers the time in which its member had no leader, which is not always the time in which the cluster had none.
The reports of one term are merged by these rules:

1. The outage ended when the winner was elected.
2. A follower saw the outage unless it restarted, stood still, missed the previous leader, or saw the winner late.
   The winner's report is preferred, because its metrics and its Kubernetes Event state the same facts.
3. If another follower heard the previous leader long after the winner did, the winner was cut off and is not believed.
4. Nobody led from the time that the previous leader stepped down or stood still. If that makes the outage longer, the
   previous leader is believed. Only that member knows the cause of a transfer.
5. If no member saw the outage, its reason and its duration are unknown.
"""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from copy import replace
from typing import Final

from raftq_k8s.raft.types import MemberId, Milliseconds, Term
from raftq_k8s.status.node import Failover

MAX_FAILOVERS: Final = 50
CUT_OFF_MS: Final[Milliseconds] = 1_000.0
"""A follower that is this far behind another one has been cut off. Heartbeats alone cause smaller differences."""
_DELIVERY_MS: Final[Milliseconds] = 100.0
"""Smaller differences between two members' times are put down to the network and to their clocks."""


def merge_failovers(histories: Mapping[MemberId, Sequence[Failover]]) -> tuple[Failover, ...]:
    """Merge the members' failover histories into one. Return the latest `MAX_FAILOVERS` failovers, oldest first."""
    by_term: defaultdict[Term, dict[MemberId, Failover]] = defaultdict(dict)
    for member, failovers in histories.items():
        for failover in failovers:
            by_term[failover.term][member] = failover
    merged: list[Failover] = []
    for term in sorted(by_term):
        merged.append(_merge_reports(by_term[term], merged[-1].to if merged else None))
    return tuple(merged[-MAX_FAILOVERS:])


def _merge_reports(reports: Mapping[MemberId, Failover], previous: MemberId | None) -> Failover:
    """Merge the reports of one term. `previous` is the leader of the latest earlier term that any member knows."""
    earliest = min(reports.values(), key=lambda report: report.at)
    winner = earliest.to
    election = reports.get(winner, earliest)
    informed = {name: each for name, each in reports.items() if each.from_ is not None}
    if not informed:
        # A follower records the first leader that it finds as `first`, even if that leader was elected long before.
        is_hearsay = len(reports) == 1 and winner not in reports
        return replace(election, reason="unknown") if is_hearsay else election
    informed = {name: each for name, each in informed.items() if each.from_ == previous} or informed
    best = _choose_follower({name: each for name, each in informed.items() if name != each.from_}, election)
    former = next((each for name, each in informed.items() if name == each.from_), None)
    if former is not None:
        late_ms = _late_ms(former, election)
        outage_ms = former.duration_ms - (late_ms if late_ms > _DELIVERY_MS else 0.0)
        may_be_late = len(reports) == 1 and winner not in reports and former.reason != "transfer"
        if not may_be_late and outage_ms >= (0.0 if best is None else best.duration_ms + _DELIVERY_MS):
            # A leader that stood still does not know what happened meanwhile, but it did stop responding.
            best = replace(former, reason=former.reason if former.is_timed else "silent", duration_ms=outage_ms)
    if best is None:
        best = replace(min(informed.values(), key=lambda report: report.duration_ms), reason="unknown")
    explained = former or best
    return replace(best, at=election.at, cause=explained.cause, closed_port=explained.closed_port)


def _choose_follower(followers: Mapping[MemberId, Failover], election: Failover) -> Failover | None:
    """Return the report of the follower that saw the outage best, or `None` if no follower saw it."""
    witnesses = {
        name: each
        for name, each in followers.items()
        if each.is_timed and _late_ms(each, election) <= min(CUT_OFF_MS, each.duration_ms + _DELIVERY_MS)
    }
    shortest = min(witnesses.values(), key=lambda report: report.duration_ms, default=None)
    if shortest is None or (winner := witnesses.get(election.to)) is None:
        return shortest
    was_cut_off = winner.reason == "silent" and winner.duration_ms > shortest.duration_ms + CUT_OFF_MS
    return shortest if was_cut_off else winner


def _late_ms(report: Failover, election: Failover) -> Milliseconds:
    """Return how long after the election the reporting member learned of the winner."""
    return (report.at - election.at) * 1000
