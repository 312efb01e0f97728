"""Turns what the client pod recorded into figures. All times are seconds on that pod's clock."""

from collections.abc import Iterable, Sequence
from itertools import pairwise
from statistics import median
from typing import NamedTuple

from prometheus_client.parser import text_string_to_metric_families

from raftq_k8s.status.change_reasons import describe_change
from raftq_k8s.status.node import Failover

_NOTICE_S = 0.5
"""An elector can react to the deletion of its pod this much earlier than the client learns of it."""


class Answer(NamedTuple):
    """The result of one request on a new connection."""

    opened_at: float
    pod: str | None
    """`None` if the request failed."""
    term: int | None
    """`None` unless the pod answered as the leader. Each process of one replica has its own term."""
    took_s: float = 0.0
    instance: str | None = None
    """Identifies the server's process, and so the application's state."""


class Departure(NamedTuple):
    """The moment at which a pod was asked to hand over, was marked as terminating, or lost its elector or server."""

    at: float
    pod: str


class Connection(NamedTuple):
    """The first answer of a leader on a connection of the long-lived client."""

    at: float
    instance: str


class Outcome(NamedTuple):
    """The figures of one round."""

    moved_s: float
    """The time until all new connections reached the new leader."""
    failing_s: float
    failed: int
    disrupted_s: float = 0.0
    """The time in which requests failed, together with the longest wait for an answer."""


class Crash(NamedTuple):
    """The additional figures of a round in which the leader's server was killed."""

    successor_s: float
    """From the kill until the first answer of another pod, or of the restarted server."""
    failed_later: int
    """The failed requests that began after the server had exited. The server may have accepted the others."""


class OpenWait(NamedTuple):
    """How long the long-lived client was without a leader after a lost node."""

    seconds: float
    still_hangs: bool
    """Whether the round ended first, so that `seconds` is only a lower bound."""


class Round(NamedTuple):
    """What one route saw in one round."""

    outcome: Outcome
    crash: Crash | None = None
    disconnections: int = 0
    """How often the long-lived client lost its connection."""
    instance_changes: int = 0
    leader_changes: Sequence[str] | None = None
    """The cause of each change of raftq's leader. Only the busy day has this figure."""
    open_wait: OpenWait | None = None
    """Only a lost node has this figure."""


class Usage(NamedTuple):
    """The counters of one elector, and the memory of the proxy beside it."""

    requests: float
    writes: float
    memory_mib: float
    proxy_memory_mib: float = 0.0


class Cost(NamedTuple):
    requests_per_minute: float
    """Of all electors together, including the writes."""
    writes_per_minute: float
    memory_mib: float
    """The median of the pods, for the elector and the proxy together."""
    proxy_memory_mib: float = 0.0


def steady_leader(answers: Sequence[Answer], for_s: float) -> Answer | None:
    """Return the last answer, if one leader gave all answers of the last `for_s` seconds in one term."""
    if not answers or (last := answers[-1]).term is None:
        return None
    for each in reversed(answers):
        if (each.pod, each.term) != (last.pod, last.term):
            break
        if each.opened_at <= last.opened_at - for_s:
            return last
    return None


def after_departures(answers: Sequence[Answer], departures: Iterable[Departure]) -> Outcome:
    """Evaluate a round in which leaders departed. The slowest change counts, and a follower's departure does not.

    Raises `ValueError` if no leader departed.
    """
    changes = [(each.at, former) for each in sorted(departures) if (former := _leading(answers, each))]
    if not changes:
        raise ValueError("the client saw no event that hit the leader")
    limits = [at - _NOTICE_S for at, _ in changes[1:]] + [float("inf")]
    moved_s = max(_moved_s(answers, former, at, limit) for (at, former), limit in zip(changes, limits, strict=True))
    return _with_failures(moved_s, answers)


def after_crash(answers: Sequence[Answer], kill: Departure, exited_at: float) -> Crash:
    """Evaluate the kill of a server. `answers` must include one from its successor."""
    by_others = (each for each in answers if each.pod and (each.pod != kill.pod or each.opened_at > exited_at))
    answered_at = min(at for each in by_others if (at := each.opened_at + each.took_s) > kill.at)
    return Crash(answered_at - kill.at, sum(each.pod is None and each.opened_at > exited_at for each in answers))


def after_silence(answers: Sequence[Answer], former: Answer) -> Outcome:
    """Evaluate a round that starts with the former leader's last answer, because nothing announces a lost node."""
    return _with_failures(_moved_s(answers, former, _silent_at(answers, former), float("inf")), answers)


def open_wait(answers: Sequence[Answer], former: Answer, connections: Iterable[Connection], until: float) -> OpenWait:
    """Return the time from the former leader's last answer until the long-lived client reached another instance."""
    silent_at = _silent_at(answers, former)
    served_at = min((each.at for each in connections if each.instance != former.instance), default=None)
    return OpenWait(until - silent_at, True) if served_at is None else OpenWait(served_at - silent_at, False)


def without_departure(answers: Sequence[Answer]) -> Outcome:
    """Evaluate a round in which the leader may stay. `moved_s` is the total time in which no leader answered."""
    return _with_failures(sum(b.opened_at - a.opened_at for a, b in pairwise(answers) if a.term is None), answers)


def instance_changes(answers: Sequence[Answer]) -> int:
    """Return how often another process began to answer as the leader.

    While a route changes, the former leader and its successor can answer in turns. That is one change.
    """
    reigns = dict.fromkeys((each.instance, each.term) for each in answers if each.term is not None)
    return sum(former != successor for (former, _), (successor, _) in pairwise(reigns))


def leader_changes(history: Iterable[Failover], former: Answer) -> list[str]:
    """Return the cause of each election that raftq has held since an answer of its leader."""
    changes = (each for each in history if each.term > (former.term or 0))
    return [describe_change(each) + (" (same leader)" if each.from_ == each.to else "") for each in changes]


def _silent_at(answers: Sequence[Answer], former: Answer) -> float:
    return max(each.opened_at for each in (former, *answers) if each.pod == former.pod)


def _leading(answers: Sequence[Answer], departure: Departure) -> Answer | None:
    """Return the departing pod's last answer as the leader, unless it had a successor well before the departure.

    Through the proxy, the successor can answer a request that began just before the client learned of the departure.

    In a rollout, a pod can be deleted after its election but before it gets any traffic. That prolongs the change which
    is in progress, and does not start another.
    """
    for each in reversed(answers):
        if each.opened_at <= departure.at and each.term is not None:
            if each.pod == departure.pod:
                return each
            if each.opened_at < departure.at - _NOTICE_S:
                break
    return None


def _moved_s(answers: Sequence[Answer], former: Answer, start: float, limit: float) -> float:
    """Return the time from `start` until the request that follows the last one which missed the new leader.

    A request that waits in the proxy misses nothing, so the time is at least that until the new leader's first answer.
    """
    has_resumed = answers[-1].term == former.term  # a restarted sidecar keeps its Lease
    missing = (None,) if has_resumed else (None, former.term)
    missed_until = (
        following.opened_at
        for each, following in pairwise(answers)
        if start < following.opened_at and each.opened_at < limit and each.term in missing
    )
    answered_at = (each.opened_at + each.took_s for each in answers if each.term not in missing)
    first_answer_at = min((at for at in answered_at if at > start), default=start)
    return max([first_answer_at, *missed_until]) - start


def _with_failures(moved_s: float, answers: Sequence[Answer]) -> Outcome:
    failures = [(each.opened_at, following.opened_at) for each, following in pairwise(answers) if each.pod is None]
    failing_s = sum(end - start for start, end in failures)
    disrupted_s = failing_s
    if slowest := max((each for each in answers if each.pod), key=lambda each: each.took_s, default=None):
        answered_at = slowest.opened_at + slowest.took_s
        overlap_s = sum(max(0.0, min(end, answered_at) - max(start, slowest.opened_at)) for start, end in failures)
        disrupted_s += slowest.took_s - overlap_s
    return Outcome(moved_s, failing_s, sum(each.pod is None for each in answers), disrupted_s)


def usage(metrics: str) -> Usage:
    """Read an elector's counters from its Prometheus metrics."""
    samples = [sample for family in text_string_to_metric_families(metrics) for sample in family.samples]
    requests = [each for each in samples if each.name == "raftq_api_requests_total"]
    return Usage(
        sum(each.value for each in requests),
        sum(each.value for each in requests if each.labels["method"] != "GET"),
        sum(each.value for each in samples if each.name == "process_resident_memory_bytes") / 2**20,
    )


def cost(before: Sequence[Usage], after: Sequence[Usage], seconds: float) -> Cost:
    requests = sum(each.requests for each in after) - sum(each.requests for each in before)
    writes = sum(each.writes for each in after) - sum(each.writes for each in before)
    memory_mib = median(each.memory_mib + each.proxy_memory_mib for each in after)
    proxy_memory_mib = median(each.proxy_memory_mib for each in after)
    return Cost(60 * requests / seconds, 60 * writes / seconds, memory_mib, proxy_memory_mib)
