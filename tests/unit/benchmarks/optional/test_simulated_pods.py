"""Tests that the benchmark `program-flood` notices a stopped singleton, and sends the load that it describes."""

from collections import Counter
from typing import Any

import pytest

from benchmarks.optional.singletons.simulated_pods import LEASE_MS, Identity, SimulatedWrapper, outcome
from benchmarks.optional.singletons.tenants import flood_elections
from raftq_k8s.wrapper.election_client import ElectionRequest
from raftq_k8s.wrapper.http_messages import Response

RENEWAL, RENEWED = ElectionRequest("renew", {}, 0), {"lease_ms": LEASE_MS, "stop": False}


@pytest.mark.parametrize(
    ("answer", "now", "stops"),
    [
        (RENEWED, 6999, 0),
        (None, 6999, 0),
        (RENEWED, 7000, 1),
        (None, 7000, 1),
        ({"lease_ms": None, "stop": False}, 1000, 1),
        (RENEWED | {"stop": True}, 1000, 1),
    ],
)
def test_singleton_stops_if_its_renewal_is_late_or_refused(
    answer: dict[str, Any] | None, now: float, stops: int
) -> None:
    wrapper = SimulatedWrapper(Identity("shop", "pod", "uid", "token"), "jobs")
    wrapper.record(ElectionRequest("join", {}, 0), {"namespace": "shop", "token": 1, "previous": None}, 0, 0)
    wrapper.record(RENEWAL, RENEWED, 0, 0)
    wrapper.record(RENEWAL, answer, now - 100, now)
    assert (wrapper.stops, wrapper.runs, wrapper.least_margin_ms) == (stops, not stops, 7000 - now)


def test_flood_has_ten_times_the_allowed_elections_and_standbys() -> None:
    candidates = Counter(flood_elections({"namespaceElections": 100, "namespaceCandidates": 200}))
    assert (len(candidates), candidates.total() - len(candidates)) == (1000, 2000)


@pytest.mark.parametrize(
    ("response", "expected"),
    [
        (None, "no response"),
        (Response(200, {}, b"{}"), "accepted"),
        (Response(429, {}, b'{"limit": "namespace_join_limit"}'), "namespace_join_limit"),
        (Response(503, {}, b'{"type": "urn:raftq:problem:not-leader"}'), "503 not-leader"),
        (Response(500, {}, b"error"), "500"),
    ],
)
def test_outcome_names_the_limit_or_the_failure(response: Response | None, expected: str) -> None:
    assert outcome(response) == expected
