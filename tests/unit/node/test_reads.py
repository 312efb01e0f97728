"""Linearizable reads and lease reads."""

from copy import replace

import pytest

from raftq_k8s.node import reads as read_queue
from raftq_k8s.node.proposals import Token
from raftq_k8s.node.transport import ProposalRejected
from raftq_k8s.raft.messages import AppendEntries, ReadIndexRequest
from raftq_k8s.raft.output import NO_OUTPUT, ConfirmedRead, ReadContext
from raftq_k8s.raft.types import Index
from raftq_k8s.state import commands
from raftq_k8s.state.commands import Applied, PutKey
from tests.support.raft.driver_cluster import DriverCluster

PUT = commands.encode(PutKey("colour", b'"blue"'))


def led(*names: str) -> tuple[DriverCluster, str]:
    cluster = DriverCluster(*(names or ("a", "b", "c")))
    return cluster, cluster.elect()


def applied(cluster: DriverCluster, name: str) -> int:
    return cluster[name].driver.status(cluster.now).applied_index


@pytest.mark.parametrize("at_the_leader", [True, False])
def test_read_reflects_every_acknowledged_write(at_the_leader: bool) -> None:
    cluster, leader = led()
    reader = leader if at_the_leader else cluster.others(leader)[0]
    write = cluster.submit(leader, PUT)
    acknowledged = cluster[leader].resolved[write]
    assert isinstance(acknowledged, Applied)
    read = cluster.read(reader)
    cluster.advance(100)
    outcome = cluster[reader].reads[read]
    assert isinstance(outcome, int)
    assert outcome >= acknowledged.revision
    assert applied(cluster, reader) >= acknowledged.revision


def test_follower_answers_after_applying_the_read_index() -> None:
    cluster, leader = led()
    reader = cluster.others(leader)[0]
    cluster.submit(leader, PUT)
    behind = applied(cluster, reader)
    read = cluster.read(reader)
    assert (read in cluster[reader].reads) is (applied(cluster, reader) > behind)
    cluster.advance(100)
    assert applied(cluster, reader) > behind
    assert read in cluster[reader].reads


def test_confirmed_read_waits_until_its_index_is_applied() -> None:
    reads = read_queue.PendingReads(50.0)
    for token in Token(1), Token(2):
        reads.add(token, 1_000.0)
    confirmed = ConfirmedRead(ReadContext(1), Index(7)), ConfirmedRead(ReadContext(2), Index(5))
    reads.handle_output(replace(NO_OUTPUT, reads=confirmed), 0.0)
    resolved = []
    for index in map(Index, (4, 5, 6, 9)):
        reads.applied(index)
        resolved.append(reads.take_resolved())
    assert resolved == [[], [(2, 5)], [], [(1, 9)]]


def test_only_a_leader_with_a_lease_reads_by_it() -> None:
    cluster, leader = led()
    cluster.advance(100)
    assert [name for name in cluster.names if cluster[name].driver.can_read_by_lease(cluster.now)] == [leader]
    cluster.cut = {leader}
    cluster.advance(1_000)
    assert not cluster[leader].driver.can_read_by_lease(cluster.now)
    assert not DriverCluster("a", "b", bootstrapped=False)["a"].driver.can_read_by_lease(0.0)


def test_lease_read_waits_until_committed_entries_are_applied() -> None:
    cluster, leader = led()
    cluster.advance(100)
    driver = cluster[leader].driver
    cluster.hold_messages = True
    cluster.submit(leader, PUT)
    cluster.hold_messages = False
    before = driver.status(cluster.now).commit_index
    while driver.status(cluster.now).commit_index == before:
        assert cluster._deliver() or cluster._end_a_write() or cluster._act()
    assert not driver.can_read_by_lease(cluster.now)
    cluster.settle()
    assert driver.can_read_by_lease(cluster.now)


def test_read_waits_for_a_leader() -> None:
    cluster = DriverCluster("a", "b", "c")
    read = cluster.read("a")
    cluster.elect()
    cluster.advance(200)
    assert isinstance(cluster["a"].reads[read], int)


def test_unconfirmed_read_is_rejected_at_its_deadline() -> None:
    cluster, leader = led()
    cluster.cut = {leader}
    asked = cluster.now
    read = cluster.read(leader, timeout=1_000)
    cluster.advance(999)
    assert read not in cluster[leader].reads
    cluster.advance(asked + 1_000 - cluster.now)
    assert cluster[leader].reads[read] == ProposalRejected("no-leader")


def test_read_is_retried_after_a_change_of_leader() -> None:
    cluster, leader = led()
    cluster.cut = {leader}
    read = cluster.read(cluster.others(leader)[0])
    cluster.elect()
    cluster.advance(1_000)
    assert isinstance(cluster[cluster.others(leader)[0]].reads[read], int)


def test_waiting_read_does_not_wake_the_node() -> None:
    cluster, leader = led()
    cluster.cut = {leader}
    follower = cluster.others(leader)[0]
    cluster.read(follower)
    wakes = 0
    until = cluster.now + 190
    while (wake := cluster[follower].driver.wake_at) < until:
        cluster.now = max(cluster.now, wake)
        cluster[follower].driver.tick(cluster.now)
        cluster.settle()
        wakes += 1
    assert wakes <= 5


def test_number_of_pending_reads_is_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(read_queue, "MAX_PENDING_READS", 1)
    cluster = DriverCluster("a", "b", "c")
    cluster.read("a")
    assert cluster["a"].reads[cluster.read("a")] == ProposalRejected("overloaded")


def test_read_writes_nothing() -> None:
    cluster, leader = led()
    before = len(cluster[leader].history), cluster[leader].driver.status(cluster.now).last_index
    cluster.read(leader)
    assert not any(actions.writes for actions in cluster[leader].history[before[0] :])
    assert cluster[leader].driver.status(cluster.now).last_index == before[1]


def test_forwarded_reads_share_one_request() -> None:
    cluster, leader = led()
    follower = cluster.others(leader)[0]
    seen = len(cluster[follower].history)
    cluster.read(follower)
    said = [m for actions in cluster[follower].history[seen:] for ms in actions.messages.values() for m in ms]
    assert [type(m) for m in said if not isinstance(m, AppendEntries)].count(ReadIndexRequest) == 1
