"""A voter that may not lead, but has the longest log, wins a term only to pass that log on.

In these tests, `a` is the lost leader, `b` is the candidate with the shorter log, and `w` and `x` are ineligible.
"""

import pytest

from raftq_k8s.raft.config import RaftConfig
from raftq_k8s.raft.consensus import NotLeader
from raftq_k8s.raft.membership import RemoveMember
from raftq_k8s.raft.messages import SnapshotChunk
from raftq_k8s.raft.output import LeadershipState
from raftq_k8s.raft.progress import Leader
from tests.support.raft.raft_cluster import STEP, Cluster, request_vote

SETTINGS = RaftConfig(lease_reads=True, entries_kept_behind_snapshot=0, max_chunk_bytes=10)
TIMEOUT = SETTINGS.maximum_election_timeout
COMMAND = b"x" * 500


def blocked_cluster(names="abw", *, needs_snapshot=False):
    cluster = Cluster(*names, settings=SETTINGS)
    cluster.elect("a")
    cluster.isolate("b")
    cluster.propose("a", COMMAND)
    cluster.advance(20)
    if needs_snapshot:
        cluster.snapshot("w")
    cluster.nodes["a"].crash()
    cluster.heal()
    for node in cluster.live:
        node.core.set_eligible(node.name not in "wx", cluster.now)
    return cluster


def run_until(cluster, condition, within=10 * TIMEOUT):
    """Move messages one hop at a time, and snapshot chunks ten times a second. No ineligible node may seem to lead."""
    deadline = cluster.now + within
    while not condition():
        assert cluster.now < deadline, cluster.describe()
        cluster.now += STEP
        for node in cluster.live:
            node.core.tick(cluster.now)
            node.collect()
        cluster.sync()
        cluster.deliver(cluster.take(lambda each: not isinstance(each, SnapshotChunk) or cluster.now % 100 == 0))
        assert cluster.leader() not in ("w", "x")


def until_log_is_passed_on(cluster):
    run_until(cluster, lambda: cluster["b"].state.leader == "w")


def until_established(cluster, name):
    run_until(cluster, lambda: cluster[name].state.leadership.established, within=20 * TIMEOUT)
    assert cluster.nodes[name].commands == [COMMAND]


@pytest.mark.parametrize("needs_snapshot", [False, True])
def test_candidate_gets_the_log_and_leads_after_one_extra_term(needs_snapshot):
    """The snapshot needs several election timeouts."""
    cluster = blocked_cluster(needs_snapshot=needs_snapshot)
    until_established(cluster, "b")
    assert cluster["b"].state.term == 3
    assert cluster.nodes["b"].installed == needs_snapshot


def test_node_that_passes_on_its_log_is_no_leader_to_its_callers():
    cluster = blocked_cluster(needs_snapshot=True)
    until_log_is_passed_on(cluster)
    core = cluster["w"]
    assert core.state.leadership == LeadershipState("follower", 2, None, established=False)
    assert (core.quorum_until, core.lease_until, core.transfer_target, core.followers) == (None, None, None, {})
    assert core.best_transfer_target(["b"], cluster.now) is None
    removal = RemoveMember(cluster.nodes["a"].member)
    for call, argument in ((core.propose, [b"y"]), (core.transfer, "a"), (core.change, removal)):
        with pytest.raises(NotLeader) as raised:
            call(argument, cluster.now)
        assert raised.value.leader is None


@pytest.mark.parametrize("longest", ["w", "x", "wx"])
def test_two_ineligible_voters_of_five_do_not_block_the_election(longest):
    cluster = Cluster(*"abcwx", settings=SETTINGS)
    cluster.elect("a")
    cluster.isolate("b")
    cluster.propose("a", COMMAND)
    cluster.settle()
    cluster.cut |= {("a", name) for name in "wx" if name not in longest}
    cluster.propose("a", b"last")
    cluster.settle()
    for lost, ineligible in ("aw", "cx"):
        cluster.nodes[lost].crash()
        cluster[ineligible].set_eligible(False, cluster.now)
    cluster.heal()
    run_until(cluster, lambda: cluster["b"].state.leadership.established)
    assert cluster.nodes["b"].commands == [COMMAND, b"last"]


def test_one_refusal_starts_no_campaign_even_after_an_earlier_election():
    cluster = blocked_cluster()
    until_established(cluster, "b")
    cluster.nodes["b"].crash()
    cluster.advance(TIMEOUT)
    cluster["w"].step(request_vote("a", "w", 9, pre=True), cluster.now)
    assert cluster["w"].state.leadership.role == "follower"


def test_requests_of_a_process_that_is_no_voter_start_no_campaign():
    cluster = blocked_cluster()
    cluster["b"].set_eligible(False, cluster.now)
    cluster.add("stranger")
    for _ in range(4):
        cluster["w"].step(request_vote("stranger", "w", 2, pre=True), cluster.now)
        cluster.advance(TIMEOUT)
    assert cluster["w"].state.term == 1


@pytest.mark.parametrize("fate", ["dies", "is drained"])
def test_term_stops_rising_without_a_candidate(fate):
    cluster = blocked_cluster()
    until_log_is_passed_on(cluster)
    if fate == "dies":
        cluster.nodes["b"].crash()
    else:
        cluster["b"].set_eligible(False, cluster.now)
    cluster.advance(10 * TIMEOUT)
    assert cluster["w"].state.term == 2
    assert not isinstance(cluster["w"].state.role, Leader)


@pytest.mark.parametrize("needs_snapshot", [False, True])
def test_node_steps_down_if_the_disk_of_the_candidate_stalls(needs_snapshot):
    cluster = blocked_cluster(needs_snapshot=needs_snapshot)
    until_log_is_passed_on(cluster)
    cluster.nodes["b"].slow_disk = True
    run_until(cluster, lambda: not isinstance(cluster["w"].state.role, Leader), within=2 * TIMEOUT)


@pytest.mark.parametrize("absence", [0, 5 * TIMEOUT])
def test_lost_member_leads_again_if_the_disk_of_the_candidate_stalls(absence):
    cluster = blocked_cluster()
    until_log_is_passed_on(cluster)
    cluster.nodes["b"].slow_disk = True
    cluster.advance(absence)
    cluster.nodes["a"].start()
    until_established(cluster, "a")


def test_lost_member_that_returns_does_not_wait_for_the_snapshot_of_the_candidate():
    cluster = blocked_cluster(needs_snapshot=True)
    until_log_is_passed_on(cluster)
    cluster.nodes["a"].start()
    until_established(cluster, "a")
    assert cluster.nodes["b"].installed == 0
