"""Commands and leadership while the disks of some members are full."""

from collections.abc import Callable

import pytest

from raftq_k8s.node.proposals import _needs_disk_space
from raftq_k8s.node.status import describe_disk_full
from raftq_k8s.node.transport import ProposalRejected
from raftq_k8s.state.commands import (
    AdvanceTime,
    ApplicationStarting,
    ApplicationStopped,
    Applied,
    CloseSession,
    Command,
    DeleteKey,
    OpenSession,
    PatchDocument,
    PauseCluster,
    PutKey,
    PutKeyIf,
    Recorded,
    ReplaceDocument,
    ResumeCluster,
    SessionCommand,
    Transaction,
    encode,
)
from raftq_k8s.storage.volume import DiskSpace
from tests.support.raft.driver_cluster import DriverCluster

RED = encode(PutKey("colour", b'"red"'))
NO_COLOUR = encode(DeleteKey("colour"))
FULL = DiskSpace(is_full=True, free_bytes=0)


def with_full_disks(count: int, *names: str) -> tuple[DriverCluster, list[str]]:
    """A cluster, and its members with full disks. The leader is the last of them."""
    cluster = DriverCluster(*names)
    leader = cluster.elect()
    full = [*cluster.others(leader)[: count - 1], leader]
    for name in full:
        cluster[name].driver.disk_space_changed(FULL, cluster.now)
        cluster.settle()
    return cluster, full


def test_53_leader_with_a_full_disk_resigns_to_a_voter_with_space() -> None:
    cluster, full = with_full_disks(2, "a", "b", "c", "d", "e")
    token = cluster.submit(full[-1], RED)
    assert cluster.elect() not in full
    cluster.advance(500)
    assert isinstance(cluster[full[-1]].resolved[token], Applied)
    assert "disk-full" in [each.cause for name in full for each in cluster[name].driver.failovers.recent(0.0, 0.0)]


def test_70_writes_are_rejected_if_a_quorum_needs_a_full_disk() -> None:
    """Otherwise they use up its reserve, and its member is missing for the quorum."""
    cluster, full = with_full_disks(2, "a", "b", "c")
    cluster.advance(500)
    leader = cluster.elect()
    assert leader not in full
    assert cluster[leader].resolved[cluster.submit(leader, RED)] == ProposalRejected("full")
    assert isinstance(cluster[leader].resolved[cluster.submit(leader, NO_COLOUR)], Applied)


def test_writes_wait_for_a_quorum_that_is_missing_for_another_reason() -> None:
    cluster, (full, _) = with_full_disks(2, "a", "b", "c", "d", "e")
    cluster.advance(500)
    leader = cluster.elect()
    cluster.cut = {other for other in cluster.others(leader) if other != full}
    cluster[leader].connected -= cluster.cut
    assert cluster.submit(leader, RED) not in cluster[leader].resolved


def test_53_leader_stays_if_all_disks_are_full() -> None:
    cluster = DriverCluster("a", "b", "c")
    leader = cluster.elect()
    cluster.submit(leader, RED)
    term = cluster[leader].driver.leadership.term
    for held in cluster.nodes.values():
        held.driver.disk_space_changed(FULL, cluster.now)
        cluster.settle()
    here = cluster.submit(leader, RED)
    there = cluster.submit(cluster.others(leader)[0], RED)
    smaller = cluster.submit(leader, NO_COLOUR)
    cluster.advance(5_000)
    assert (
        cluster[leader].resolved[here] == cluster[cluster.others(leader)[0]].resolved[there] == ProposalRejected("full")
    )
    assert isinstance(cluster[leader].resolved[smaller], Applied)
    assert (cluster.elect(), cluster[leader].driver.leadership.term) == (leader, term)
    assert cluster[leader].driver.status(cluster.now).volume_full


def test_commands_are_accepted_again_after_space_was_freed(snapshot: Callable[..., None]) -> None:
    cluster = DriverCluster("a")
    cluster.elect()
    cluster["a"].driver.disk_space_changed(FULL, cluster.now)
    refused = cluster.submit("a", RED)
    cluster["a"].driver.disk_space_changed(DiskSpace(), cluster.now)
    taken = cluster.submit("a", RED)
    assert cluster["a"].resolved[refused] == ProposalRejected("full")
    assert isinstance(cluster["a"].resolved[taken], Applied)
    expected = [describe_disk_full(True, FULL), describe_disk_full(False, DiskSpace())]
    notes = [note for actions in cluster["a"].history for note in actions.log_messages if note in expected]
    assert notes == expected
    snapshot("\n".join(notes))


def test_leader_resigns_to_a_peer_that_has_space_again() -> None:
    cluster = DriverCluster("a", "b")
    leader = cluster.elect()
    (other,) = cluster.others(leader)
    for name in (other, leader):
        cluster[name].driver.disk_space_changed(FULL, cluster.now)
        cluster.settle()
    cluster.advance(3_000)
    assert cluster.elect() == leader
    cluster[other].driver.disk_space_changed(DiskSpace(), cluster.now)
    cluster.advance(3_000)
    assert cluster.elect() == other


def test_paused_leader_with_a_full_disk_stays() -> None:
    cluster = DriverCluster("a", "b", "c")
    leader = cluster.elect()
    paused = cluster.submit(leader, encode(PauseCluster("maintenance")))
    cluster[leader].driver.disk_space_changed(FULL, cluster.now)
    cluster.advance(3_000)
    assert isinstance(cluster[leader].resolved[paused], Recorded)
    assert cluster.elect() == leader


@pytest.mark.parametrize(
    ("command", "needs"),
    [
        (PutKey("k", b"1"), True),
        (PutKeyIf("k", b"1", 0), True),
        (ReplaceDocument(b"{}"), True),
        (PatchDocument(b"{}"), True),
        (Transaction((), (DeleteKey("k"),)), True),
        (OpenSession(), True),
        (SessionCommand(1, 1, NO_COLOUR), True),
        (DeleteKey("k"), False),
        (CloseSession(1), False),
        (AdvanceTime(1), False),
        (PauseCluster("why"), False),
        (ResumeCluster(), False),
        (ApplicationStarting(1, "a", 1_000), False),
        (ApplicationStopped(1), False),
    ],
)
def test_small_commands_are_allowed_on_a_full_disk(command: Command, needs: bool) -> None:
    assert _needs_disk_space(encode(command)) is needs
