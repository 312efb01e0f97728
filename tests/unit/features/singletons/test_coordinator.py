"""Tests of the election coordinator's individual decisions. `test_every_history.py` tests orders of events."""

import random
from copy import replace

import pytest

from raftq_k8s.features import lease
from raftq_k8s.features.lease import LONGEST_LEASE
from raftq_k8s.features.singletons.coordinator import (
    GRANT_TIMEOUT,
    TOKENS_PER_SECOND,
    TOKENS_PER_TERM,
    USUAL_LEASE,
    ElectionCoordinator,
    ElectionProposal,
    Grant,
    Lost,
    NotRaftLeader,
    PreviousStart,
    Refused,
    Renewed,
    SingletonCandidate,
    WaitingCandidate,
    next_candidate,
)
from raftq_k8s.state.elections import ElectionTable
from tests.support.programs.coordinator_member import ANNA, BERT, CARL, FOREVER, LEASE, MAIL, ORDERS, REFUSAL, Member


@pytest.fixture
def leader():
    """Return a leader that was elected so long ago that all earlier programs have stopped."""
    return Member().lead(term=3)


# --------------------------------------------------------------------------------------------------------------- tokens


def test_tokens_grow_by_one_in_all_elections(leader):
    assert [leader.start(), leader.start(ANNA, MAIL)] == [8, 9]
    assert Member(leader.table).lead(term=4).at(1e6).start(CARL, MAIL) == 10


def test_token_grows_also_where_the_last_start_is_not_applied_yet(leader):
    leader.join(ANNA)
    leader.join(ANNA, MAIL)
    assert leader.propose().command.token < leader.propose(MAIL).command.token


@pytest.mark.parametrize(("term", "time_of_day"), [(1, 1_800_000_000), (9_000_000_000, 1)])
def test_first_token_is_above_all_that_an_earlier_cluster_gave(term, time_of_day):
    new = Member(ElectionTable()).lead(term, first_term=term).at(LONGEST_LEASE)
    new.join(ANNA)
    first = new.propose(time_of_day=time_of_day)
    assert first.command.token == max(term * TOKENS_PER_TERM, time_of_day * TOKENS_PER_SECOND) < 1 << 63
    new.commit(first)
    new.join(ANNA, MAIL)
    assert new.propose(MAIL, time_of_day + 60).command.token == first.command.token + 1


def test_restored_cluster_repeats_no_token_that_was_given_by_a_clock_ahead():
    new = Member(ElectionTable()).lead(term=1).at(USUAL_LEASE)
    new.join(ANNA)
    new.commit(new.propose(time_of_day=1_800_090_000))
    backup = ElectionTable(new.table.snapshot())
    backup.forget_holders()
    latest = new.start(BERT, MAIL)
    restored = Member(backup).lead(term=9, first_term=9).at(LONGEST_LEASE)
    restored.join(CARL)
    assert restored.propose(time_of_day=1_800_000_000).command.token > latest


# ---------------------------------------------------------------------------------------------------- who may run, when


def test_only_the_named_start_is_renewed(leader):
    token = leader.run()
    assert isinstance(leader.renew(token), Renewed)
    assert [leader.renew(token, b"bert"), leader.renew(token + 1)] == [Lost(), Lost()]


def test_replaced_program_hears_it_at_once(leader):
    token = leader.start()
    assert leader.coordinator.may_wait(leader.table, ORDERS, token)
    leader.at(GRANT_TIMEOUT).start(BERT)
    assert not leader.coordinator.may_wait(leader.table, ORDERS, token)


def test_follower_does_not_stop_a_program():
    assert Member().renew(1) == NotRaftLeader()


def test_replaced_start_is_not_renewed_before_the_next_one_is_committed(leader):
    token = leader.start()
    leader.join(BERT)
    assert isinstance(leader.at(GRANT_TIMEOUT).propose(), ElectionProposal)
    assert leader.renew(token) == Lost()


def test_program_whose_end_was_proposed_is_not_renewed(leader):
    """A renewal arrives while the exit is being committed. Granting it would let two programs run at the same time."""
    token = leader.start()
    assert leader.at(LEASE).coordinator.forget(leader.raft, leader.table, ORDERS).command.token == token
    assert leader.renew(token) == Lost()


def test_program_that_has_just_started_is_not_forgotten(leader):
    leader.start()
    leader.at(LEASE)
    assert leader.coordinator.has_ended(leader.raft, leader.table, ORDERS)
    leader.renew(8)
    assert leader.coordinator.forget(leader.raft, leader.table, ORDERS) is None


def test_next_start_waits_for_the_last_renewal(leader):
    token = leader.run()
    leader.at(700.0).renew(token)
    leader.join(BERT)
    assert leader.propose() == 700.0 + LEASE
    assert isinstance(leader.at(700.0 + LEASE).propose(), ElectionProposal)


def test_next_start_waits_after_an_election_too(leader):
    leader.run()
    successor = Member(leader.table).lead(term=4, now=5000.0)
    assert successor.may_start_at() == 5000.0 + LEASE


def test_next_start_follows_a_reported_end_at_once(leader):
    token = leader.run()
    leader.commit(leader.end(token, key=b"anna"))
    leader.join(BERT)
    assert isinstance(leader.propose(), ElectionProposal)


def test_one_start_is_proposed_at_a_time(leader):
    leader.join(ANNA)
    first = leader.propose()
    leader.join(BERT)
    assert leader.propose() is None
    leader.coordinator.settled(ORDERS, first)  # refused
    assert leader.propose().command.token == first.command.token + 1


@pytest.mark.parametrize(("first_term", "awaited"), [(1, USUAL_LEASE), (1001, LONGEST_LEASE)])
def test_cluster_waits_for_programs_that_its_log_may_lack(first_term, awaited):
    """The cluster was reinstalled after the loss of all volumes, or was recovered or restored."""
    leader = Member(ElectionTable()).lead(first_term, now=100.0, first_term=first_term)
    leader.join(ANNA)
    assert leader.propose() == 100.0 + awaited
    leader.at(100.0 + awaited).commit(leader.propose())
    assert Member(leader.table).lead(first_term + 1, now=5e6, first_term=first_term).may_start_at() <= 5e6 + LEASE


@pytest.mark.parametrize(("lease", "awaited"), [(5000, USUAL_LEASE), (45_000, 45_000.0), (FOREVER, USUAL_LEASE)])
def test_new_cluster_waits_for_a_program_like_the_next_one(lease, awaited):
    leader = Member(ElectionTable()).lead(term=1)
    leader.join(replace(ANNA, stops_within_ms=lease))
    assert leader.propose() == awaited


def test_new_cluster_waits_for_programs_with_longer_leases(leader):
    """The agents were reinstalled without their volumes, and then their leader changes."""
    ends_at = leader.renew(leader.start()).lease_ms
    new = Member(ElectionTable()).lead(term=1)
    new.join(replace(BERT, stops_within_ms=LEASE // 2), MAIL)
    started_at = new.propose(MAIL)
    new.at(started_at).commit(new.propose(MAIL))
    successor = Member(new.table).lead(term=2, now=started_at)
    assert max(started_at, successor.may_start_at()) >= ends_at


# --------------------------------------------------------------------------------------------------------------- grants


def test_grant_that_nobody_takes_is_replaced_soon(leader):
    leader.start()
    leader.join(BERT)
    assert leader.propose() == GRANT_TIMEOUT


def test_candidate_that_has_gone_before_its_grant_is_replaced_at_once(leader):
    leader.join(ANNA)
    start = leader.propose()
    leader.coordinator.leave(ORDERS, ANNA.key_digest)
    leader.commit(start)
    leader.join(BERT)
    assert isinstance(leader.propose(), ElectionProposal)


def test_slow_candidates_get_more_time_each(leader):
    """Three candidates that each need 1.2 s for their first renewal must not replace each other indefinitely."""
    now, grant_timeouts = 0.0, []
    for candidate in (ANNA, BERT, CARL, ANNA, BERT, CARL):
        other = CARL if candidate is BERT else BERT
        leader.at(now).start(replace(candidate, key_digest=b"%f" % now))
        leader.join(other)
        grant_timeouts.append(leader.propose() - now)
        leader.coordinator.leave(ORDERS, other.key_digest)
        now += grant_timeouts[-1]
    assert grant_timeouts == [1000.0, 2000.0, 4000.0, 8000.0, USUAL_LEASE, USUAL_LEASE]


def test_chosen_candidate_whose_start_was_to_be_replaced_waits_like_others(leader):
    """The start that should have replaced it was never committed, and that start's candidate has left."""
    token = leader.start()
    leader.at(GRANT_TIMEOUT).join(BERT)
    refused = leader.propose()
    leader.coordinator.leave(ORDERS, BERT.key_digest)
    leader.coordinator.settled(ORDERS, refused)
    assert leader.renew(token) == Lost()
    assert leader.join(ANNA) is None
    leader.commit(leader.propose())
    assert leader.coordinator.answers(leader.raft, leader.table, ORDERS) == {b"anna": Grant(token + 2)}


def test_candidate_learns_what_the_log_says_of_it(leader):
    token = leader.run()
    next_instance = replace(ANNA, key_digest=b"next")
    assert leader.join(ANNA) == Grant(token)
    assert leader.join(next_instance) == PreviousStart(token)
    assert leader.join(BERT) is None


def test_candidates_of_the_last_term_still_wait_in_the_next_one(leader):
    leader.run()
    leader.join(BERT)
    leader.lead(term=4, now=10.0)
    assert leader.propose() == 10.0 + LEASE


def test_nobody_is_next_where_nobody_waits():
    assert next_candidate([], None) is None


def waiting(pod, began_at=0.0, since=0.0):
    return WaitingCandidate(SingletonCandidate(pod.encode(), "", pod, 10_000), began_at, since)


@pytest.mark.parametrize(
    ("others", "arguments", "reason"),
    [
        ([waiting("new-a", began_at=9.0)], (None, "old-b"), "a person wants it"),
        ([waiting("old-a")], ("old-a",), "it ran there last"),
        ([waiting("older-a", began_at=-5.0)], (None,), "its workload is newer"),
        ([waiting("old-a", since=1.0)], (None,), "it waits longer"),
    ],
)
def test_next_candidate(others, arguments, reason):
    assert next_candidate([*others, waiting("old-b")], *arguments).candidate.pod == "old-b", reason


def test_restarted_pod_does_not_make_its_workload_newer():
    old = [waiting("old-a"), waiting("old-b", began_at=9.0)]
    assert next_candidate([*old, waiting("new-a", began_at=5.0)], None).candidate.pod == "new-a"


# ---------------------------------------------------------------------------------------------------------------- exits


def test_report_of_an_earlier_start_ends_nothing(leader):
    earlier = leader.start()
    leader.at(GRANT_TIMEOUT).start(BERT)
    assert leader.end(earlier, key=b"anna") is None


@pytest.mark.parametrize("proof", [{"key": b"bert"}, {"container": "uid-b/main"}, {"container": ""}])
def test_end_needs_a_proof(leader, proof):
    token = leader.start()
    with pytest.raises(Refused, match="neither its `key` nor its `container`"):
        leader.end(token, **proof)


def test_program_without_a_container_has_no_next_instance(leader):
    token = leader.start(replace(ANNA, container=""))
    with pytest.raises(Refused, match="neither its `key` nor its `container`"):
        leader.end(token, container="")


def test_reported_end_beside_a_proposed_start_does_not_delay_it(leader):
    token = leader.start()
    leader.at(GRANT_TIMEOUT).join(BERT)
    start = leader.propose()
    leader.commit(leader.end(token, key=b"anna"))
    leader.commit(start)
    assert leader.coordinator.answers(leader.raft, leader.table, ORDERS) == {b"bert": Grant(token + 1)}


def test_election_of_which_nothing_is_left_is_forgotten(leader):
    leader.commit(leader.end(leader.run(), key=b"anna"))
    assert leader.coordinator.forget(leader.raft, leader.table, ORDERS) is None
    assert leader.coordinator.elections == {}


# ------------------------------------------------------------------------------------------------------------ operators


def test_wrapper_is_told_once_at_once_that_its_program_is_moved(leader):
    token = leader.run()
    leader.join(BERT)
    assert leader.coordinator.move(leader.table, ORDERS, BERT.pod) == token
    assert not leader.coordinator.may_wait(leader.table, ORDERS, token)
    assert [leader.renew(token).stop for _ in range(2)] == [True, True]
    assert leader.coordinator.may_wait(leader.table, ORDERS, token)
    leader.commit(leader.end(token, key=b"anna"))
    leader.commit(leader.propose())
    assert not leader.coordinator.has_moved(leader.table, ORDERS, token)
    assert not leader.renew(token + 1, b"bert").stop
    assert leader.coordinator.has_moved(leader.table, ORDERS, token)


def test_refused_move_names_a_pod_with_several_candidates_once(leader):
    leader.run()
    leader.join(BERT)
    leader.join(replace(BERT, key_digest=b"second worker"))
    with pytest.raises(Refused) as raised:
        leader.coordinator.move(leader.table, ORDERS, "elsewhere")
    assert str(raised.value).count(BERT.pod) == 1


def test_program_that_goes_on_without_agents_is_released_by_a_person_alone(leader, snapshot):
    keeps = replace(ANNA, stops_within_ms=FOREVER)
    token = leader.start(keeps)
    assert leader.renew(token).lease_ms > 0.8 * FOREVER
    leader.join(BERT)
    assert leader.at(1e9).propose() >= FOREVER
    assert not leader.coordinator.has_ended(leader.raft, leader.table, ORDERS)
    leader.renew(token)
    with pytest.raises(Refused) as raised:
        leader.at(1e9 + USUAL_LEASE - 1).coordinator.release(leader.raft, leader.table, ORDERS)
    snapshot(str(raised.value))
    leader.commit(leader.at(1e9 + USUAL_LEASE).coordinator.release(leader.raft, leader.table, ORDERS))
    assert leader.renew(token) == Lost()
    assert leader.propose().command.pod == BERT.pod


def test_other_programs_need_no_release(leader, snapshot):
    with pytest.raises(Refused) as raised:
        leader.coordinator.release(leader.raft, leader.table, ORDERS)
    snapshot(str(raised.value))
    leader.run()
    with pytest.raises(Refused) as raised:
        leader.at(1e9).coordinator.release(leader.raft, leader.table, ORDERS)
    snapshot(str(raised.value))


# ---------------------------------------------------------------------------------------------------------------- times


class Clock:
    """A clock with its own rate. The rates of two such clocks differ as much as the rules allow."""

    def __init__(self, rng):
        self.rate = rng.choice((0.955, 1.0, 1.045))
        self.offset = rng.uniform(0.0, 1e6)

    def read(self, time):
        return time * self.rate + self.offset

    def time(self, reading):
        return (reading - self.offset) / self.rate


def time_between_programs(seed, *, counts_from_answer=False):
    """Return the time between the stop of a program that is cut off after one renewal and the next start."""
    rng = random.Random(seed)
    leader_clock, wrapper_clock, next_clock = Clock(rng), Clock(rng), Clock(rng)
    round_at = 100_000.0
    quorum_until = leader_clock.read(round_at) + 0.9 * REFUSAL
    answered_at = leader_clock.time(rng.uniform(leader_clock.read(round_at), quorum_until))
    asked_at = answered_at - rng.choice((0.0, 5.0, 900.0))
    leader = Member().lead(term=3, now=leader_clock.read(0.0))
    token = leader.start()
    leader.raft = replace(leader.raft, now=leader_clock.read(answered_at), quorum_until=quorum_until)
    renewal = leader.renew(token)
    counted_from = answered_at + 900.0 if counts_from_answer else asked_at
    ends_at = wrapper_clock.time(wrapper_clock.read(counted_from) + renewal.lease_ms)
    if rng.random() < 0.5:
        return leader_clock.time(leader.may_start_at()) - ends_at
    elected_at = rng.choice((round_at, answered_at))  # a leadership transfer may follow immediately
    successor = Member(leader.table).lead(term=4, now=next_clock.read(elected_at))
    return next_clock.time(successor.may_start_at()) - ends_at


def test_program_has_ended_before_the_next_one_may_start():
    assert min(time_between_programs(seed) for seed in range(2000)) >= 0.0


def test_each_part_of_the_time_is_needed(monkeypatch):
    assert min(time_between_programs(seed, counts_from_answer=True) for seed in range(2000)) < 0.0
    renew = ElectionCoordinator.renew

    def ignores_the_quorum(coordinator, raft, *arguments):
        return renew(coordinator, replace(raft, quorum_until=1e9), *arguments)

    with monkeypatch.context() as patch:
        patch.setattr(ElectionCoordinator, "renew", ignores_the_quorum)
        assert min(time_between_programs(seed) for seed in range(2000)) < 0.0
    monkeypatch.setattr(lease, "CLOCK_RATE_MARGIN", 1.0)
    assert min(time_between_programs(seed) for seed in range(2000)) < 0.0
