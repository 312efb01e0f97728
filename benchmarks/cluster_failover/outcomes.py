"""Turns what the client pod recorded into figures. All times are seconds on that pod's clock."""

from collections.abc import Iterable, Sequence
from itertools import pairwise
from statistics import median
from typing import NamedTuple

from prometheus_client.parser import text_string_to_metric_families

_NOTICE_S = 0.5
"""An elector can react to the deletion of its pod this much earlier than the client learns of it."""


class Answer(NamedTuple):
    """The result of one request on a new connection."""

    opened_at: float
    pod: str | None
    """`None` if the request failed."""
    term: int | None
    """`None` unless the pod answered as the leader."""


class Departure(NamedTuple):
    """The moment at which a pod was asked to hand over, was marked as terminating, or lost its elector."""

    at: float
    pod: str


class Outcome(NamedTuple):
    """The figures of one round."""

    moved_s: float
    """The time until all new connections reached the new leader."""
    failing_s: float
    failed: int


class Usage(NamedTuple):
    """The counters of one elector."""

    requests: float
    writes: float
    memory_mib: float


class Cost(NamedTuple):
    requests_per_minute: float
    """Of all electors together, including the writes."""
    writes_per_minute: float
    memory_mib: float
    """The median of the electors."""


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


def after_silence(answers: Sequence[Answer], former: Answer) -> Outcome:
    """Evaluate a round that starts with the former leader's last answer, because nothing announces a lost node."""
    silent_at = max(each.opened_at for each in (former, *answers) if each.pod == former.pod)
    return _with_failures(_moved_s(answers, former, silent_at, float("inf")), answers)


def without_departure(answers: Sequence[Answer]) -> Outcome:
    """Evaluate a round in which the leader may stay. `moved_s` is the total time in which no leader answered."""
    return _with_failures(sum(b.opened_at - a.opened_at for a, b in pairwise(answers) if a.term is None), answers)


def _leading(answers: Sequence[Answer], departure: Departure) -> Answer | None:
    """Return the last answer of a leader before the departure, if the departing pod gave it.

    In a rollout, a pod can be deleted after its election but before it gets any traffic. That prolongs the change which
    is in progress, and does not start another.
    """
    led = (each for each in reversed(answers) if each.opened_at <= departure.at and each.term is not None)
    last = next(led, None)
    return last if last and last.pod == departure.pod else None


def _moved_s(answers: Sequence[Answer], former: Answer, start: float, limit: float) -> float:
    """Return the time from `start` until the request that follows the last one which missed the new leader."""
    missed_until = (
        following.opened_at
        for each, following in pairwise(answers)
        if start < following.opened_at and each.opened_at < limit and each.term in (None, former.term)
    )
    return max(missed_until, default=start) - start


def _with_failures(moved_s: float, answers: Sequence[Answer]) -> Outcome:
    failing_s = sum(following.opened_at - each.opened_at for each, following in pairwise(answers) if each.pod is None)
    return Outcome(moved_s, failing_s, sum(each.pod is None for each in answers))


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
    return Cost(60 * requests / seconds, 60 * writes / seconds, median(each.memory_mib for each in after))
