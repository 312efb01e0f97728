"""Retried commands of client sessions, and the clock by which sessions expire."""

import math

import pytest

from raftq_k8s.node.proposals import SessionClock, Token
from raftq_k8s.node.snapshots import SnapshotBounds
from raftq_k8s.node.transport import ForwardResponse, ProposalRejected, ProposalUnknown
from raftq_k8s.raft.config import RaftConfig
from raftq_k8s.raft.consensus import NotLeader
from raftq_k8s.raft.messages import EntryKind
from raftq_k8s.raft.types import Index, Term
from raftq_k8s.state import commands
from raftq_k8s.state.commands import (
    AdvanceTime,
    Applied,
    Command,
    DeleteKey,
    DocumentCommand,
    OpenSession,
    PutKey,
    ReplaceDocument,
    SessionCommand,
    SessionOpened,
    UnknownSession,
    encode,
)
from tests.support.raft.driver_cluster import SESSION_CLOCK_INTERVAL, SESSION_TIMEOUT_MS, DriverCluster, member

ABC = ("a", "b", "c")
PUT_RED = PutKey("colour", b'"red"')


def led(*names: str) -> tuple[DriverCluster, str]:
    cluster = DriverCluster(*(names or ABC))
    return cluster, cluster.elect()


def opened(cluster: DriverCluster, name: str) -> int:
    result = cluster[name].resolved[cluster.submit(name, encode(OpenSession()))]
    assert isinstance(result, SessionOpened)
    return result.session


def once(session: int, sequence: int, command: DocumentCommand) -> bytes:
    return encode(SessionCommand(session, sequence, encode(command)))


def last_index(cluster: DriverCluster, name: str) -> int:
    return cluster[name].driver.status(cluster.now).last_index


def clock_commands(cluster: DriverCluster, name: str) -> list[int]:
    """The `AdvanceTime` commands that this node wrote."""
    return [
        recorded.milliseconds
        for actions in cluster[name].history
        for _, write in actions.writes
        for entry in write.entries
        if entry.kind == EntryKind.COMMAND and isinstance(recorded := commands.decode(entry.command), AdvanceTime)
    ]


def test_44_retry_on_another_node_gets_the_first_reply() -> None:
    cluster, leader = led()
    one, other = cluster.others(leader)
    command = once(opened(cluster, one), 1, PUT_RED)
    cluster.lost = ForwardResponse
    first = cluster.submit(one, command, timeout=150)
    cluster.advance(150)
    cluster.lost = None
    assert cluster[one].resolved[first] == ProposalUnknown()
    revision = cluster[leader].document.get("colour")
    assert revision is not None
    assert revision[0] == b'"red"'

    cluster.submit(leader, encode(PutKey("colour", b'"blue"')))
    again = cluster.submit(other, command)
    assert cluster[other].resolved[again] == Applied(revision[1], existed=False)
    held = cluster[leader].document.get("colour")
    assert held is not None
    assert held[0] == b'"blue"'


def test_44_retry_under_another_leader_gets_the_first_reply() -> None:
    cluster, old = led()
    command = once(opened(cluster, old), 1, PUT_RED)
    first = cluster[old].resolved[cluster.submit(old, command)]
    cluster.advance(200)
    cluster.cut.add(old)
    new = cluster.elect()
    assert new != old
    cluster.submit(new, encode(DeleteKey("colour")))
    assert cluster[new].resolved[cluster.submit(new, command)] == first
    assert cluster[new].document.get("colour") is None


def test_44_retry_after_restarts_from_snapshots_gets_the_first_reply() -> None:
    cluster = DriverCluster(
        *ABC, config=RaftConfig(entries_kept_behind_snapshot=0), bounds=SnapshotBounds(after_entries=8)
    )
    leader = cluster.elect()
    command = once(opened(cluster, leader), 1, PUT_RED)
    first = cluster[leader].resolved[cluster.submit(leader, command)]
    assert isinstance(first, Applied)
    for _ in range(20):
        cluster.submit(leader, encode(DeleteKey("colour")))
    cluster.advance(500)
    for name in ABC:
        assert cluster[name].volume.base > first.revision  # its entry was compacted
        cluster.restart(name)
    leader = cluster.elect()
    assert cluster[leader].resolved[cluster.submit(leader, command)] == first
    cluster.advance(500)
    assert all(held.document.get("colour") is None for held in cluster.nodes.values())
    assert len({held.state.sessions.log_time for held in cluster.nodes.values()}) == 1


def test_44_command_of_an_expired_session_is_rejected() -> None:
    cluster, leader = led()
    session = opened(cluster, leader)
    cluster.submit(leader, once(session, 1, PUT_RED))
    cluster.submit(leader, encode(DeleteKey("colour")))
    cluster.advance(SESSION_TIMEOUT_MS + 2 * SESSION_CLOCK_INTERVAL)
    token = cluster.submit(leader, once(session, 1, PUT_RED))
    assert cluster[leader].resolved[token] == UnknownSession(session)
    assert cluster[leader].document.get("colour") is None


@pytest.mark.parametrize(
    "command",
    [
        encode(AdvanceTime(60_000)),
        encode(SessionCommand(1, 1, b"no command at all")),
        encode(SessionCommand(1, 1, encode(PutKey("k", b"{not json")))),
        encode(SessionCommand(1, 1, encode(ReplaceDocument(b'  {"a":1}')))),
        encode(SessionCommand(1, 1, encode(AdvanceTime(60_000)))),
        encode(SessionCommand(1, 1, encode(SessionCommand(1, 2, encode(PUT_RED))))),
        encode(commands.PutKeyIf("k", b"{not json", 0)),
    ],
)
def test_nested_and_clock_commands_of_clients_are_checked(command: bytes) -> None:
    cluster, leader = led()
    before = last_index(cluster, leader)
    assert cluster[leader].resolved[cluster.submit(leader, command)] == ProposalRejected("malformed")
    follower = cluster.others(leader)[0]
    assert cluster[follower].resolved[cluster.submit(follower, command)] == ProposalRejected("malformed")
    assert last_index(cluster, leader) == before


def test_idle_cluster_without_sessions_writes_nothing() -> None:
    cluster, leader = led()
    cluster.submit(leader, encode(PUT_RED))
    before = last_index(cluster, leader)
    cluster.advance(60_000)
    assert last_index(cluster, leader) == before


def test_clock_runs_until_the_last_session_expires() -> None:
    cluster, leader = led()
    opened(cluster, leader)
    cluster.advance(SESSION_TIMEOUT_MS / 2)
    assert cluster[leader].state.sessions.log_time == pytest.approx(
        SESSION_TIMEOUT_MS / 2, abs=SESSION_CLOCK_INTERVAL + 100
    )
    cluster.advance(SESSION_TIMEOUT_MS)
    assert len(cluster[leader].state.sessions) == 0
    before = last_index(cluster, leader)
    cluster.advance(60_000)
    assert last_index(cluster, leader) == before
    assert {held.state.sessions.log_time for held in cluster.nodes.values()} == {sum(clock_commands(cluster, leader))}


def test_one_clock_command_at_a_time() -> None:
    cluster, leader = led("a")
    opened(cluster, "a")
    cluster["a"].disk_completes = False
    cluster.advance(5 * SESSION_CLOCK_INTERVAL)
    assert len(clock_commands(cluster, leader)) == 1
    cluster["a"].disk_completes = True
    cluster.advance(SESSION_CLOCK_INTERVAL)
    assert len(clock_commands(cluster, leader)) == 2
    assert (
        clock_commands(cluster, leader)[1] == 2 * SESSION_CLOCK_INTERVAL
    )  # limited, because clients could not use their sessions meanwhile


def test_new_leader_continues_the_clock_without_the_gap() -> None:
    cluster, old = led()
    opened(cluster, old)
    cluster.advance(2.5 * SESSION_CLOCK_INTERVAL)
    begun = cluster.now
    cluster.cut.add(old)
    new = cluster.elect()
    cluster.advance(3 * SESSION_CLOCK_INTERVAL)
    cluster.cut.clear()
    cluster.advance(500)
    recorded = cluster[new].state.sessions.log_time
    assert recorded == cluster[old].state.sessions.log_time
    assert 4 * SESSION_CLOCK_INTERVAL < recorded <= cluster.now - begun + 2.5 * SESSION_CLOCK_INTERVAL


def test_time_during_a_transfer_is_reported_afterwards() -> None:
    cluster, leader = led()
    opened(cluster, leader)
    cluster.advance(0.7 * SESSION_CLOCK_INTERVAL)
    target = cluster.others(leader)[0]
    cluster.cut.add(target)
    cluster[leader].driver.transfer_leadership(Token(0), member(target), 1e9, cluster.now)
    cluster.advance(0.7 * SESSION_CLOCK_INTERVAL)
    assert clock_commands(cluster, leader) == []
    cluster.advance(SESSION_CLOCK_INTERVAL)
    assert len(clock_commands(cluster, leader)) == 1
    assert clock_commands(cluster, leader)[0] == 2 * SESSION_CLOCK_INTERVAL


def test_clock_commands_are_not_counted_as_proposals() -> None:
    cluster, leader = led()
    opened(cluster, leader)
    counts = cluster[leader].driver.status(cluster.now).proposals
    cluster.advance(4 * SESSION_CLOCK_INTERVAL)
    assert clock_commands(cluster, leader)
    assert cluster[leader].driver.status(cluster.now).proposals == counts == {"applied": 1, "rejected": 0, "unknown": 0}


class FakeLeader:
    """Accepts proposals at index 7, or rejects them."""

    def __init__(self, *, rejects: bool) -> None:
        self.rejects = rejects
        self.proposed: list[Command] = []

    def propose(self, batch: list[bytes], now: float) -> tuple[Term, Index]:
        self.proposed = [commands.decode(command) for command in batch]
        if self.rejects:
            raise NotLeader(None)
        return Term(1), Index(7)


def running_clock(term: int, now: float) -> SessionClock:
    clock = SessionClock(1_000.0)
    clock.set_term(Term(term), now)
    return clock


def due(clock: SessionClock, now: float, *, rejected: bool = False) -> int | None:
    """Milliseconds that the clock proposes at that time."""
    leader = FakeLeader(rejects=rejected)
    clock.propose_if_due(leader, now)  # type: ignore[arg-type]
    return leader.proposed[0].milliseconds if leader.proposed else None  # type: ignore[union-attr]


def test_time_before_the_leadership_is_not_reported() -> None:
    clock = running_clock(1, 50_000.0)
    assert clock.wake_at == 51_000.0
    assert due(clock, 50_999.0) is None
    assert due(clock, 51_000.9) == 1_000


def test_clock_restarts_in_a_later_term() -> None:
    clock = running_clock(1, 0.0)
    clock.set_term(Term(2), 900.0)
    assert due(clock, 1_500.0) is None
    assert due(clock, 1_900.0) == 1_000


def test_next_clock_command_waits_for_the_interval() -> None:
    clock = running_clock(1, 0.0)
    assert due(clock, 1_000.0, rejected=True) == 1_000
    assert due(clock, 1_500.0) is None
    assert due(clock, 2_000.0) == 2_000, "it covers the rejected one"
    assert clock.wake_at == math.inf, "one command at a time"
    clock.applied(Index(6))
    assert clock.wake_at == math.inf
    clock.applied(Index(8))
    assert due(clock, 3_000.0) == 1_000


def test_at_most_two_intervals_are_reported_at_once() -> None:
    assert due(running_clock(1, 0.0), 60_000.0) == 2_000


def test_stopped_clock_does_not_wake_the_node() -> None:
    clock = running_clock(1, 0.0)
    clock.set_term(None, 500.0)
    assert clock.wake_at == math.inf
    assert due(clock, 60_000.0) is None
