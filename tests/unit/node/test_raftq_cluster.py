"""Clusters of Raftq nodes that are connected by the contract's events only."""

import asyncio
from collections.abc import Callable

import pytest

from raftq_k8s import Raftq, RaftqOptions, RaftRole
from raftq_k8s.node.errors import (
    NoLeader,
    NotLeader,
    NotStarted,
    OutcomeUnknown,
    ReplyForgotten,
    SequenceReused,
    SessionExpired,
    TooLarge,
    TooManySessions,
)
from raftq_k8s.raft.types import MemberId
from raftq_k8s.state.commands import (
    Applied,
    CloseSession,
    DocumentCommand,
    OpenSession,
    PutKey,
    PutKeyIf,
    RevisionMismatch,
    SessionClosed,
    SessionCommand,
    SessionOpened,
    encode,
)
from raftq_k8s.state.sessions import KEPT_REPLIES, SESSION_TIMEOUT_MS
from raftq_k8s.storage.volume import MemoryVolume
from tests.support.fake_time import clock, run
from tests.support.raft.event_bus_cluster import EventBusCluster, followers
from tests.support.waiting import until

ABC = ("a", "b", "c")
PATIENCE_S = 5.0


def test_three_nodes_bootstrap_elect_and_replicate() -> None:
    async def scenario() -> None:
        cluster = EventBusCluster(*ABC)
        await cluster.start(bootstrap_node="a")
        leader = await cluster.leader()
        await cluster.nodes[leader].dispatch("replicateData", {"something": "shared, and available"})
        assert cluster.nodes[leader].get_data() == {"something": "shared, and available"}
        await until(
            lambda: all(raft.get_data() == {"something": "shared, and available"} for raft in cluster.nodes.values())
        )
        roles = sorted(raft.get_role() for raft in cluster.nodes.values())
        assert roles == [RaftRole.FOLLOWER, RaftRole.FOLLOWER, RaftRole.LEADER]
        assert len({raft.status().cluster for raft in cluster.nodes.values()}) == 1
        assert all(raft.status().caught_up for raft in cluster.nodes.values())
        await cluster.stop()

    run(scenario())


def test_single_node_with_bootstrap_leads() -> None:
    async def scenario() -> None:
        cluster = EventBusCluster("a")
        await cluster.start(bootstrap_node="a")
        await cluster.leader()
        await cluster.nodes["a"].dispatch("replicateData", [1, 2])
        assert cluster.nodes["a"].get_data() == [1, 2]
        await cluster.stop()

    run(scenario())


def test_blank_nodes_without_bootstrap_wait(snapshot: Callable[..., None]) -> None:
    async def scenario() -> None:
        cluster = EventBusCluster(*ABC)
        await cluster.start()
        before = clock()
        await until(lambda: clock() > before + 10_000)
        assert all(raft.get_leader() is None for raft in cluster.nodes.values())
        assert all(raft.status().waiting_for for raft in cluster.nodes.values())
        assert cluster.nodes["a"].status().waiting_for in cluster.logs["a"]
        snapshot(cluster.nodes["a"].status().waiting_for)
        await cluster.stop()

    run(scenario())


def test_57_blank_node_joins_a_cluster() -> None:
    """It asks any member, is referred to the leader, becomes a learner, and then a voter."""

    async def scenario() -> None:
        cluster = EventBusCluster(*ABC)
        await cluster.start(bootstrap_node="a")
        leader = await cluster.leader()
        await cluster.nodes[leader].dispatch("replicateData", {"n": 1})
        newcomer = cluster.add("d")
        for member in ABC:
            await newcomer.dispatch("ackNode", {"id": member, "time": 1})
        await newcomer.dispatch("serviceStarted", {"node": {"id": "d", "time": 1}})
        await until(lambda: newcomer.get_data() == {"n": 1})
        assert newcomer.status().cluster == cluster.nodes["a"].status().cluster
        joined = newcomer.status()
        assert any(joined.cluster in line and joined.incarnation in line for line in cluster.logs["d"])
        await until(lambda: all(raft.status().voters == ("a", "b", "c", "d") for raft in cluster.nodes.values()))
        await cluster.stop()

    run(scenario())


def test_57_members_that_joined_later_find_each_other() -> None:
    """d and e know only a, and the application does not tell them of each other."""

    async def scenario() -> None:
        cluster = EventBusCluster("a")
        await cluster.start(bootstrap_node="a")
        for name in "de":
            newcomer = cluster.add(name)
            await newcomer.dispatch("ackNode", {"id": "a", "time": 1})
            await newcomer.dispatch("serviceStarted", {"node": {"id": name, "time": 1}})
        await until(lambda: all(raft.status().voters == ("a", "d", "e") for raft in cluster.nodes.values()))
        await cluster.crash("a")
        leader = await cluster.leader()
        assert leader in "de"
        await cluster.nodes[leader].dispatch("replicateData", {"n": 1})
        await until(lambda: all(raft.get_data() == {"n": 1} for raft in cluster.nodes.values()))
        await cluster.stop()

    run(scenario())


def test_60_leaving_member_is_removed_and_stops() -> None:
    """The application dispatches the event on every node; the leader acts on it."""

    async def scenario() -> None:
        cluster = EventBusCluster(*ABC)
        await cluster.start(bootstrap_node="a")
        leader = await cluster.leader()
        gone, stays = followers(cluster, leader)
        for raft in cluster.nodes.values():
            await raft.dispatch("ackNode", {"id": gone, "time": 0, "leave": True})
        await until(lambda: gone not in cluster.nodes[leader].status().voters)
        await until(lambda: cluster.nodes[gone].status().fenced == "removed")
        await cluster.nodes[leader].dispatch("replicateData", {"n": 1})
        await until(lambda: cluster.nodes[stays].get_data() == {"n": 1})
        assert cluster.nodes[gone].get_leader() is None
        await cluster.stop()

    run(scenario())


def test_35_leaving_leader_is_replaced() -> None:
    async def scenario() -> None:
        cluster = EventBusCluster(*ABC)
        await cluster.start(bootstrap_node="a")
        leader = await cluster.leader()
        await cluster.nodes[leader].dispatch("ackNode", {"id": leader, "time": 0, "leave": True})
        rest = [cluster.nodes[name] for name in followers(cluster, leader)]
        await until(lambda: all(raft.get_leader() not in (None, leader) for raft in rest))
        assert {raft.status().voters for raft in rest} == {tuple(sorted(set(ABC) - {leader}))}
        await until(lambda: cluster.nodes[leader].status().fenced == "removed")
        await cluster.stop()

    run(scenario())


def test_follower_leaves_through_the_leader() -> None:
    async def scenario() -> None:
        cluster = EventBusCluster(*ABC)
        await cluster.start(bootstrap_node="a")
        leader = await cluster.leader()
        gone = followers(cluster, leader)[0]
        await cluster.nodes[gone].dispatch("ackNode", {"id": gone, "time": 0, "leave": True})
        await until(lambda: gone not in cluster.nodes[leader].status().voters)
        await cluster.stop()

    run(scenario())


def test_61_member_with_a_lost_volume_is_replaced_after_silence() -> None:
    async def scenario() -> None:
        cluster = EventBusCluster(*ABC)
        await cluster.start(bootstrap_node="a")
        leader = await cluster.leader()
        lost = followers(cluster, leader)[0]
        await cluster.nodes[leader].dispatch("replicateData", {"n": 1})
        await cluster.crash(lost)
        cluster.add(lost)
        await cluster.nodes[lost].dispatch("ackNode", {"id": leader, "time": 1})
        await cluster.nodes[lost].dispatch("serviceStarted", {"node": {"id": lost, "time": 1}})
        await until(lambda: "10000" in (cluster.nodes[lost].status().waiting_for or ""))
        await until(lambda: cluster.nodes[lost].get_data() == {"n": 1})
        await until(lambda: set(cluster.nodes[leader].status().voters) == set(ABC))
        await cluster.stop()

    run(scenario())


def test_next_leader_keeps_the_data() -> None:
    async def scenario() -> None:
        cluster = EventBusCluster(*ABC)
        await cluster.start(bootstrap_node="b")
        first = await cluster.leader()
        await cluster.nodes[first].dispatch("replicateData", {"n": 1})
        await cluster.crash(first)
        second = await cluster.leader()
        assert second != first
        assert cluster.nodes[second].get_data() == {"n": 1}
        await cluster.nodes[second].dispatch("replicateData", {"n": 2})
        await cluster.restart(first)
        await until(lambda: cluster.nodes[first].get_data() == {"n": 2})
        await cluster.stop()

    run(scenario())


def test_full_restart_keeps_the_data() -> None:
    async def scenario() -> None:
        cluster = EventBusCluster(*ABC)
        await cluster.start(bootstrap_node="a")
        leader = await cluster.leader()
        await cluster.nodes[leader].dispatch("replicateData", {"kept": True})
        term = cluster.nodes[leader].leadership().term
        for member in ABC:
            await cluster.crash(member)
        for member in ABC:
            await cluster.restart(member)  # without `ackNode`: the bootstrap record names the members
        leader = await cluster.leader()
        await until(lambda: all(raft.get_data() == {"kept": True} for raft in cluster.nodes.values()))
        assert cluster.nodes[leader].leadership().term > term
        await cluster.stop()

    run(scenario())


def test_replicate_data_on_a_follower_names_the_leader() -> None:
    async def scenario() -> None:
        cluster = EventBusCluster(*ABC)
        await cluster.start(bootstrap_node="a")
        leader = await cluster.leader()
        with pytest.raises(NotLeader) as refused:
            await cluster.nodes[followers(cluster, leader)[0]].dispatch("replicateData", {})
        assert refused.value.leader == leader
        await cluster.stop()

    run(scenario())


def test_follower_forwards_commands() -> None:
    async def scenario() -> None:
        cluster = EventBusCluster(*ABC)
        await cluster.start(bootstrap_node="a")
        leader = await cluster.leader()
        follower = cluster.nodes[followers(cluster, leader)[0]]
        await until(lambda: leader in follower.status().connected)
        result = await follower.submit(PutKey("colour", b'"red"'), timeout_s=2)
        assert isinstance(result, Applied)
        assert cluster.nodes[leader].state.document.get("colour") == (b'"red"', result.revision)
        assert follower.status().proposals == {"applied": 1, "rejected": 0, "unknown": 0}
        await cluster.stop()

    run(scenario())


def test_command_waits_for_the_first_leader() -> None:
    async def scenario() -> None:
        cluster = EventBusCluster(*ABC)
        await cluster.start(bootstrap_node="a")
        assert isinstance(await cluster.nodes["c"].submit(PutKey("early", b"1"), timeout_s=10), Applied)
        await cluster.stop()

    run(scenario())


def test_follower_without_a_quorum_reports_no_leader() -> None:
    async def scenario() -> None:
        cluster = EventBusCluster(*ABC)
        await cluster.start(bootstrap_node="a")
        leader = await cluster.leader()
        for member in [leader, followers(cluster, leader)[0]]:
            await cluster.crash(member)
        last = next(iter(cluster.nodes.values()))
        await until(lambda: last.get_leader() is None)
        with pytest.raises(NoLeader):
            await last.submit(PutKey("k", b"1"), timeout_s=1)
        await cluster.stop()

    run(scenario())


def test_isolated_leader_steps_down_with_unknown_outcome() -> None:
    async def scenario() -> None:
        cluster = EventBusCluster(*ABC)
        await cluster.start(bootstrap_node="a")
        leader = await cluster.leader()
        cluster.cut.add(leader)
        with pytest.raises(OutcomeUnknown):
            await cluster.nodes[leader].submit(PutKey("k", b"1"), timeout_s=5)
        assert cluster.nodes[leader].get_leader() is None
        await cluster.stop()

    run(scenario())


def test_overwritten_proposal_is_reported_as_not_done() -> None:
    async def scenario() -> None:
        cluster = EventBusCluster(*ABC)
        await cluster.start(bootstrap_node="a")
        old = await cluster.leader()
        cluster.cut.add(old)
        attempt = asyncio.ensure_future(cluster.nodes[old].dispatch("replicateData", {"lost": True}))
        new = await cluster.leader()
        await cluster.nodes[new].dispatch("replicateData", {"won": True})
        cluster.cut.clear()
        with pytest.raises(NotLeader):
            await attempt
        await until(lambda: cluster.nodes[old].get_data() == {"won": True})
        await cluster.stop()

    run(scenario())


def test_messages_keep_the_size_limit() -> None:
    async def scenario() -> None:
        cluster = EventBusCluster(*ABC, max_message_bytes=8192)
        await cluster.start(bootstrap_node="a")
        leader = await cluster.leader()
        raft = cluster.nodes[leader]
        straggler = followers(cluster, leader)[0]
        cluster.cut.add(straggler)
        for number in range(40):
            await raft.submit(PutKey(f"key-{number}", b'"' + b"x" * (50 * number) + b'"'), timeout_s=5)
        largest = b'"' + b"y" * 5300 + b'"'
        await raft.submit(PutKey("largest", largest), timeout_s=5)
        with pytest.raises(TooLarge):
            await raft.submit(PutKey("larger", b'"' + b"y" * 5400 + b'"'), timeout_s=5)
        cluster.cut.clear()
        await until(lambda: cluster.nodes[straggler].state.document.get("largest") is not None)
        assert 7000 < cluster.longest <= 8192
        await cluster.stop()

    run(scenario())


def test_away_node_still_counts_for_the_quorum() -> None:
    async def scenario() -> None:
        cluster = EventBusCluster(*ABC)
        await cluster.start(bootstrap_node="a")
        leader = await cluster.leader()
        gone, left = followers(cluster, leader)
        await cluster.crash(gone)
        await cluster.nodes[leader].dispatch("ackNode", {"id": gone, "time": 0})
        assert [node.id for node in cluster.nodes[leader].get_followers()] == [left]
        assert gone not in cluster.nodes[leader].status().connected
        assert set(cluster.nodes[leader].status().voters) == set(ABC)
        await cluster.crash(left)
        await until(lambda: cluster.nodes[leader].get_leader() is None)  # its quorum did not shrink
        await cluster.stop()

    run(scenario())


def test_follower_reads_acknowledged_writes() -> None:
    async def scenario() -> None:
        cluster = EventBusCluster(*ABC)
        await cluster.start(bootstrap_node="a")
        leader = await cluster.leader()
        follower = followers(cluster, leader)[0]
        for number in range(5):
            await cluster.nodes[leader].dispatch("replicateData", {"n": number})
            await cluster.nodes[follower].read(5.0)
            assert cluster.nodes[follower].get_data() == {"n": number}
        await cluster.stop()

    run(scenario())


def test_lease_read_is_answered_at_once_by_the_leader() -> None:
    async def scenario() -> None:
        cluster = EventBusCluster(*ABC, lease_reads=True)
        await cluster.start(bootstrap_node="a")
        leader = await cluster.leader()
        await until(lambda: cluster.nodes[leader].status().lease_left_ms > 0)
        await cluster.nodes[leader].dispatch("replicateData", {"n": 1})
        with pytest.raises(StopIteration):
            cluster.nodes[leader].lease_read(5.0).send(None)
        follower = followers(cluster, leader)[0]
        await cluster.nodes[follower].lease_read(5.0)
        assert cluster.nodes[follower].get_data() == {"n": 1}
        await cluster.stop()
        with pytest.raises(NotStarted):
            await cluster.nodes[leader].lease_read(1.0)

    run(scenario())


def test_read_without_a_quorum_fails() -> None:
    async def scenario() -> None:
        cluster = EventBusCluster(*ABC)
        await cluster.start(bootstrap_node="a")
        leader = await cluster.leader()
        cluster.cut = {leader}
        with pytest.raises(NoLeader):
            await cluster.nodes[leader].read(1.0)
        reader = cluster.nodes[leader]
        await cluster.stop()
        with pytest.raises(NotStarted):
            await reader.read(1.0)

    run(scenario())


def test_leader_that_goes_away_transfers_leadership() -> None:
    async def scenario() -> None:
        cluster = EventBusCluster(*ABC)
        await cluster.start(bootstrap_node="a")
        first = await cluster.leader()
        await cluster.nodes[first].dispatch("replicateData", {"n": 1})
        term = cluster.nodes[first].leadership().term
        await until(lambda: set(cluster.nodes[first].status().connected) == set(ABC) - {first})
        await cluster.nodes[first].dispatch("ackNode", {"id": first, "time": 0})
        await until(lambda: cluster.nodes[first].get_leader() not in (None, first))
        second = await cluster.leader()
        assert second != first
        assert cluster.nodes[second].leadership().term == term + 1, "a transfer needs one election, without a timeout"
        assert cluster.nodes[second].get_data() == {"n": 1}
        await cluster.stop()

    run(scenario())


def test_follower_that_goes_away_changes_no_leader() -> None:
    async def scenario() -> None:
        cluster = EventBusCluster(*ABC)
        await cluster.start(bootstrap_node="a")
        leader = await cluster.leader()
        follower = followers(cluster, leader)[0]
        term = cluster.nodes[leader].leadership().term
        await cluster.nodes[follower].dispatch("ackNode", {"id": follower, "time": 0})
        await cluster.nodes[follower].read(1.0)
        assert cluster.nodes[leader].leadership().term == term
        await cluster.stop()

    run(scenario())


async def leading() -> Raftq:
    raft = Raftq(RaftqOptions(bootstrap=True), volume=MemoryVolume(MemberId("a")), clock=clock)
    await raft.dispatch("serviceStarted", {"node": {"id": "a", "time": 1}})
    await until(lambda: raft.leadership().established)
    return raft


async def opened(raft: Raftq) -> int:
    return (await raft.submit(OpenSession(), PATIENCE_S)).session


async def once(raft: Raftq, session: int, sequence: int, command: DocumentCommand) -> object:
    return await raft.submit(SessionCommand(session, sequence, encode(command)), PATIENCE_S)


def test_44_repeated_command_gets_the_first_reply() -> None:
    async def scenario() -> None:
        raft = await leading()
        session = await opened(raft)
        first = await once(raft, session, 1, PutKey("k", b"1"))
        assert isinstance(first, Applied)
        assert await once(raft, session, 2, PutKeyIf("k", b"2", first.revision)) == Applied(first.revision + 1, True)
        assert await once(raft, session, 1, PutKey("k", b"1")) == first
        assert await once(raft, session, 3, PutKeyIf("k", b"3", 77)) == RevisionMismatch(
            first.revision + 3, first.revision + 1
        )
        assert raft.state.document.get("k") == (b"2", first.revision + 1)
        await raft.destroy()

    run(scenario())


def test_44_expired_session_is_an_error_with_advice() -> None:
    async def scenario() -> None:
        raft = await leading()
        session = await opened(raft)
        await once(raft, session, 1, PutKey("k", b"1"))
        await asyncio.sleep(SESSION_TIMEOUT_MS / 1000 + 20)
        with pytest.raises(SessionExpired, match=rf"\b{session}\b"):
            await once(raft, session, 1, PutKey("k", b"1"))
        await raft.destroy()

    run(scenario())


def test_session_rejections_are_typed_errors() -> None:
    async def scenario() -> None:
        raft = await leading()
        session = await opened(raft)
        await once(raft, session, KEPT_REPLIES + 1, PutKey("k", b"1"))
        with pytest.raises(ReplyForgotten, match=r"\b2\b"):
            await once(raft, session, 1, PutKey("k", b"1"))
        with pytest.raises(SequenceReused, match=rf"\b{KEPT_REPLIES + 1}\b"):
            await once(raft, session, KEPT_REPLIES + 1, PutKey("k", b"2"))
        assert await raft.submit(CloseSession(session), PATIENCE_S) == SessionClosed(session)
        with pytest.raises(SessionExpired):
            await once(raft, session, KEPT_REPLIES + 2, PutKey("k", b"1"))
        await raft.destroy()

    run(scenario())


def test_number_of_sessions_is_limited() -> None:
    async def scenario() -> None:
        raft = await leading()
        raft.state.sessions.limit = 1
        session = await opened(raft)
        with pytest.raises(TooManySessions, match=r"\b1\b"):
            await opened(raft)
        await raft.submit(CloseSession(session), PATIENCE_S)
        await opened(raft)
        await raft.destroy()

    run(scenario())


def test_sessions_work_from_any_node() -> None:
    async def scenario() -> None:
        cluster = EventBusCluster("a", "b", "c")
        await cluster.start(bootstrap_node="a")
        leader = await cluster.leader()
        one, other = (cluster.nodes[name] for name in cluster.nodes if name != leader)
        opened_there = await one.submit(OpenSession(), PATIENCE_S)
        assert isinstance(opened_there, SessionOpened)
        first = await once(one, opened_there.session, 1, PutKey("k", b"1"))
        assert await once(other, opened_there.session, 1, PutKey("k", b"1")) == first
        with pytest.raises(SequenceReused):
            await once(other, opened_there.session, 1, PutKey("k", b"2"))
        await cluster.stop()

    run(scenario())
