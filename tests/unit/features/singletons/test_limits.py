"""The limits on the rate of requests, and on the elections and standbys of a namespace."""

import pytest

from raftq_k8s.api.rate_limit import BURST, RateLimit
from raftq_k8s.features.singletons.coordinator import (
    ElectionCoordinator,
    LimitReached,
    NamespaceLimits,
    SingletonCandidate,
)
from tests.support.programs.coordinator_member import ANNA, BERT, CARL, REFUSAL, Member


def leader_with(**limits):
    member = Member()
    member.coordinator = ElectionCoordinator(REFUSAL, NamespaceLimits(**limits))
    return member.lead(term=3)


def test_sender_gets_its_burst_and_then_its_rate():
    limit = RateLimit(10)
    assert sum(limit.admits("a", 0.0) for _ in range(1000)) == 10 * BURST / 1000
    assert sum(limit.admits("a", float(now)) for now in range(1, 3001)) == 30, "refused requests must not count"
    assert limit.admits("b", 3000.0)


def test_idle_time_earns_no_more_than_the_burst():
    limit = RateLimit(10)
    limit.admits("a", 0.0)
    assert sum(limit.admits("a", 1e9) for _ in range(1000)) == 10 * BURST / 1000


def test_rate_of_zero_admits_everything_and_remembers_nothing():
    limit = RateLimit(0)
    assert all(limit.admits("a", 0.0) for _ in range(1000))
    assert not limit._paid_until


def test_only_idle_senders_are_forgotten():
    limit = RateLimit(100)
    while limit.admits("busy", 0.0):
        pass
    for number in range(10_000):
        limit.admits(f"sender-{number}", number / 10)
    assert len(limit._paid_until) < 2000
    assert sum(limit.admits("busy", 1000.0) for _ in range(1000)) == 100


def test_namespace_has_only_its_number_of_elections():
    leader = leader_with(elections=2)
    leader.start(ANNA, "shop/running")
    leader.join(BERT, "shop/waiting")
    with pytest.raises(LimitReached) as raised:
        leader.join(CARL, "shop/third")
    assert raised.value.setting == "namespace_election_limit"
    assert "shop/third" not in leader.coordinator.elections
    for election in ("shop/running", "shop/waiting", "shop2/third", "third"):
        assert leader.join(CARL, election) is None


def test_election_without_candidates_makes_room():
    leader = leader_with(elections=1)
    leader.join(ANNA, "shop/first")
    leader.coordinator.leave("shop/first", ANNA.key_digest)
    assert leader.join(BERT, "shop/second") is None


def test_namespace_has_only_its_number_of_standbys():
    leader = leader_with(candidates=2)
    leader.join(ANNA, "shop/first")
    leader.join(BERT, "shop/second")
    with pytest.raises(LimitReached) as raised:
        leader.join(CARL, "shop/first")
    assert raised.value.setting == "namespace_candidate_limit"
    assert leader.join(ANNA, "shop/first") is None, "a standby that asks again keeps its place"
    assert leader.join(CARL, "other/first") is None
    assert leader.join(CARL, "shop/third") is None, "a singleton without a candidate could not start"


def test_restarted_holder_can_report_its_exit_in_a_full_namespace():
    leader = leader_with(candidates=1)
    leader.start(ANNA, "shop/orders")
    leader.join(BERT, "shop/orders")
    restarted = SingletonCandidate(b"next", ANNA.container, ANNA.pod, ANNA.stops_within_ms)
    assert leader.join(restarted, "shop/orders").token == leader.table.holders["shop/orders"].token
