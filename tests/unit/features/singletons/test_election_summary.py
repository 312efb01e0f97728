"""Tests of the election status that the Raft leader shows to users."""

from copy import replace

from raftq_k8s.features.singletons.coordinator import USUAL_LEASE
from raftq_k8s.features.singletons.election_summary import describe
from raftq_k8s.state.elections import ElectionTable
from tests.support.programs.coordinator_member import ANNA, BERT, FOREVER, ORDERS, Member


def described(leader, name=ORDERS):
    return describe(leader.coordinator, leader.raft, leader.table, name, {})


def test_program_that_runs_and_pods_that_wait():
    leader = Member().lead(term=3)
    token = leader.run()
    leader.join(BERT)
    status = described(leader.at(400.0))
    assert (status.namespace, status.name, status.holder, status.token) == ("shop", "orders", ANNA.pod, token)
    assert (status.runs, status.waiting, status.silent_ms, status.problem) == (True, (BERT.pod,), 400.0, None)


def test_new_cluster_says_when_the_first_program_starts(snapshot):
    leader = Member(ElectionTable()).lead(term=1)
    leader.join(ANNA)
    snapshot(described(leader.at(USUAL_LEASE - 6000)).problem)
    snapshot(described(leader.at(USUAL_LEASE)).problem)


def test_wait_of_a_new_cluster_follows_the_lease_of_the_next_candidate(snapshot):
    leader = Member(ElectionTable()).lead(term=1)
    leader.join(replace(ANNA, stops_within_ms=60_000))
    snapshot(described(leader.at(USUAL_LEASE)).problem)
    snapshot(described(leader.at(59_900.0)).problem)


def test_lost_program_that_nobody_would_replace(snapshot):
    leader = Member().lead(term=3)
    leader.run()
    snapshot(described(leader.at(USUAL_LEASE)).problem)


def test_silent_program_that_goes_on_without_agents(snapshot):
    leader = Member().lead(term=3)
    leader.run(replace(ANNA, stops_within_ms=FOREVER))
    status = described(leader.at(90_000.0))
    assert (status.is_lost, status.stops_within_ms) == (True, None)
    snapshot(status.problem)


def test_one_election_of_two_workloads(snapshot):
    leader = Member().lead(term=3)
    leader.run()
    leader.join(replace(BERT, pod="mail-7d-x"))
    snapshot(described(leader).problem)


def test_rollout_is_one_workload_even_if_kubernetes_cuts_a_pod_name():
    deployment = "orders-" + "x" * 40
    leader = Member().lead(term=3)
    leader.run(replace(ANNA, pod=f"{deployment}-123456789-bcdfg"))
    leader.join(replace(BERT, pod=f"{deployment}-1234567890bcdfg"))
    assert described(leader).problem is None
