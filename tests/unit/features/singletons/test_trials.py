"""Tests of the individual rules for trials. `test_every_trial_history.py` tests orders of events."""

from itertools import permutations

import pytest

from raftq_k8s.features.singletons.coordinator import (
    ElectionCoordinator,
    LimitReached,
    NamespaceLimits,
    Refused,
    SingletonCandidate,
)
from raftq_k8s.features.singletons.election_summary import describe
from raftq_k8s.features.singletons.trials import (
    FORGET_MS,
    MAX_TRIALS,
    STEADY_MS,
    Trial,
    TrialReport,
    gives_way,
    merge,
    revision_of,
)
from raftq_k8s.status.elections import TrialStatus
from tests.support.programs.coordinator_member import LEASE, ORDERS, REFUSAL, Member


def pod(name, *records, takes_part=True):
    return SingletonCandidate(name.encode(), "", name, LEASE, report=TrialReport(records) if takes_part else None)


OLD, OLD_STANDBY, NEW, NEW_STANDBY = map(pod, ("orders-1-a", "orders-1-b", "orders-2-a", "orders-2-b"))


class Leader(Member):
    def report(self, candidate, outcome="running"):
        """Renew the holder's lease, and return whether it must stop."""
        self.at(self.raft.now + STEADY_MS)
        token, report = self.table.holders[ORDERS].token, TrialReport(outcome=outcome)
        return self.coordinator.renew(self.raft, self.table, ORDERS, token, candidate.key_digest, report).stop

    def next_holder(self):
        """Record the holder's exit, and return the pod that is chosen next."""
        holder = self.table.holders[ORDERS]
        self.commit(self.end(holder.token, holder.key_digest))
        self.commit(self.propose())
        self.coordinator.answers(self.raft, self.table, ORDERS)
        return self.table.holders[ORDERS].pod

    def status(self):
        return describe(self.coordinator, self.raft, self.table, ORDERS, {})


@pytest.fixture
def leader():
    """Return a leader whose holder and standby belong to a revision that has passed."""
    made = Leader().lead(term=3)
    made.start(OLD)
    made.join(OLD_STANDBY)
    assert not made.report(OLD, "passed")
    return made


@pytest.fixture
def on_trial(leader):
    leader.join(NEW)
    assert leader.report(OLD, "passed")
    assert leader.next_holder() == NEW.pod
    assert not leader.report(NEW)
    return leader


@pytest.mark.parametrize("length", [4, 46, 47, 52])
def test_revisions_of_a_deployment_are_told_apart_by_the_names_of_their_pods(length):
    def name(digest, suffix):
        return f"{'j' * length}-{digest}-"[:58] + suffix

    assert revision_of(name("7d9c5b6f44", "x2x7k")) == revision_of(name("7d9c5b6f44", "b8kqd"))
    assert revision_of(name("7d9c5b6f44", "x2x7k")) != revision_of(name("7d9c6b6f44", "x2x7k"))


def test_records_merge_to_the_same_result_in_any_order():
    records = Trial("a", 5, "running"), Trial("a", 7, "failed"), Trial("b", 3, "failed"), Trial("b", 9, "passed")
    assert {merge(order, ()) for order in permutations(records)} == {(Trial("b", 3, "passed"), Trial("a", 5, "failed"))}


def test_many_failed_releases_do_not_displace_the_record_of_a_running_revision():
    failed = [Trial(f"new-{number}", 10 + number, "failed") for number in range(MAX_TRIALS + 2)]
    assert merge([Trial("old", 1, "passed"), *failed], {"old"}) == (Trial("old", 1, "passed"), *failed[3:])


def test_more_revisions_than_records_are_not_tried_in_turn():
    standbys = [(f"r{number}-a", True) for number in range(MAX_TRIALS)]
    assert gives_way((), "old-a", standbys[1:], None)
    assert not gives_way((), "old-a", standbys, None)


def test_standby_without_a_readiness_port_gets_no_trial(leader):
    leader.join(pod("orders-2-a", takes_part=False))
    assert not leader.report(OLD, "passed")


def test_holder_without_a_readiness_port_gives_way_to_a_trial():
    leader = Leader().lead(term=3)
    token = leader.run(pod("orders-1-a", takes_part=False))
    leader.join(NEW)
    assert not leader.at(STEADY_MS - 1).renew(token, OLD.key_digest).stop, "the standby may be about to leave again"
    assert leader.at(STEADY_MS).renew(token, OLD.key_digest).stop


def test_trial_is_not_interrupted_by_a_newer_revision(on_trial):
    on_trial.join(pod("orders-3-a"))
    assert not on_trial.report(NEW)
    assert on_trial.report(NEW, "passed")


def test_revision_that_has_passed_keeps_the_singleton(on_trial):
    on_trial.join(NEW_STANDBY)
    assert not on_trial.report(NEW, "passed")
    assert on_trial.status().trials == (TrialStatus("orders-1", "passed"), TrialStatus("orders-2", "passed"))
    assert on_trial.status().problem is None


def test_exit_during_the_trial_returns_the_singleton_to_an_old_pod(on_trial, snapshot):
    on_trial.join(NEW_STANDBY)
    assert on_trial.next_holder() == OLD_STANDBY.pod
    assert not on_trial.report(OLD_STANDBY)
    assert on_trial.status().trials[-1] == TrialStatus("orders-2", "failed")
    snapshot(on_trial.status().problem)


def test_unhealthy_trial_ends_only_if_another_revision_can_take_over(on_trial):
    on_trial.coordinator.leave(ORDERS, OLD_STANDBY.key_digest)
    on_trial.join(NEW_STANDBY)
    assert not on_trial.report(NEW, "failed")
    on_trial.join(OLD)
    assert on_trial.report(NEW, "failed")


def test_failed_revision_runs_as_a_last_resort_and_can_still_pass(on_trial):
    on_trial.next_holder()
    on_trial.join(NEW_STANDBY)
    assert on_trial.next_holder() == NEW_STANDBY.pod
    assert not on_trial.report(NEW_STANDBY, "passed")
    assert on_trial.status().trials == (TrialStatus("orders-2", "passed"),)


def test_last_resort_gets_its_verdict_before_the_next_trial(on_trial):
    on_trial.next_holder()
    on_trial.join(NEW_STANDBY)
    on_trial.next_holder()
    on_trial.join(pod("orders-3-a"))
    assert not on_trial.report(NEW_STANDBY)
    assert on_trial.report(NEW_STANDBY, "failed")


def test_namespace_at_its_limit_admits_one_pod_of_a_rollout():
    leader = Leader()
    leader.coordinator = ElectionCoordinator(REFUSAL, NamespaceLimits(candidates=1))
    leader.lead(term=3).start(OLD)
    assert (leader.join(OLD_STANDBY), leader.join(NEW)) == (None, None)
    for further in (NEW_STANDBY, pod("orders-3-a")):
        with pytest.raises(LimitReached):
            leader.join(further)


@pytest.mark.parametrize("to", [None, NEW_STANDBY.pod])
def test_move_to_a_failed_revision_is_refused(on_trial, to):
    on_trial.next_holder()
    on_trial.join(NEW_STANDBY)
    with pytest.raises(Refused, match="trial"):
        on_trial.coordinator.move(on_trial.table, ORDERS, to)


@pytest.mark.parametrize(("gap_ms", "outcome"), [(FORGET_MS - 1, "passed"), (FORGET_MS, "running")])
def test_records_are_forgotten_only_after_the_election_has_been_empty_for_a_while(leader, gap_ms, outcome):
    leader.coordinator.leave(ORDERS, OLD_STANDBY.key_digest)
    leader.commit(leader.end(leader.table.holders[ORDERS].token, OLD.key_digest))
    leader.at(leader.raft.now + gap_ms).start(pod("orders-1-c"))
    leader.report(pod("orders-1-c"))
    assert leader.status().trials == (TrialStatus("orders-1", outcome),)
