"""Members: what they show before and after the start, and changes of them."""

from collections.abc import Callable

import pytest

from raftq_k8s import Raftq, RaftqOptions
from raftq_k8s.node.errors import NotLeader, NotStarted, OutcomeUnknown
from raftq_k8s.raft.membership import ChangeRejected, Member, RemoveMember
from raftq_k8s.raft.types import Incarnation, MemberId
from raftq_k8s.storage.volume import MemoryVolume
from tests.support.fake_time import run
from tests.support.raft.event_bus_cluster import followers, member, three
from tests.support.waiting import until


def test_members_are_unknown_before_the_start() -> None:
    async def scenario() -> None:
        members = Raftq(RaftqOptions(), volume=MemoryVolume(MemberId("z"))).members
        assert (members.statuses(), members.version) == ((), 0)
        with pytest.raises(NotStarted):
            members.leave()
        with pytest.raises(NotStarted):
            await members.raise_version(1, 1)

    run(scenario())


def test_all_members_are_listed_by_name() -> None:
    async def scenario() -> None:
        cluster, leader, _ = await three()
        assert [status.name for status in leader.members.statuses()] == ["a", "b", "c"]
        await cluster.stop()

    run(scenario())


def test_cluster_version_is_raised_as_far_as_all_members_support_it() -> None:
    async def scenario() -> None:
        cluster, leader, _ = await three()
        newest = leader.members.version + 1
        assert await leader.members.raise_version(newest, 5)
        assert leader.members.version == newest
        assert not await leader.members.raise_version(1_000, 5)
        await cluster.stop()

    run(scenario())


def test_removal_is_committed_when_it_returns(snapshot: Callable[..., None]) -> None:
    async def scenario() -> None:
        cluster, leader, name = await three()
        gone, other = followers(cluster, name)
        with pytest.raises(NotLeader) as refused:
            await cluster.nodes[other].members.change(RemoveMember(member(leader, gone)), 5)
        assert refused.value.leader == name
        await leader.members.change(RemoveMember(member(leader, gone)), 5)
        assert leader.status().voters == tuple(sorted((name, other)))
        assert leader.status().commit_index == leader.status().last_index
        with pytest.raises(ChangeRejected) as raised:
            await leader.members.change(RemoveMember(Member(MemberId("z"), Incarnation("i"))), 5)
        snapshot(str(raised.value))
        await cluster.stop()

    run(scenario())


def test_change_without_a_quorum_has_an_unknown_outcome() -> None:
    async def scenario() -> None:
        cluster, leader, name = await three()
        cluster.cut = {*followers(cluster, name)}
        with pytest.raises(OutcomeUnknown):
            await leader.members.change(RemoveMember(member(leader, followers(cluster, name)[0])), 0.1)
        await cluster.stop()

    run(scenario())


def test_leaving_member_is_removed() -> None:
    async def scenario() -> None:
        cluster, leader, name = await three()
        gone = followers(cluster, name)[0]
        cluster.nodes[gone].members.leave()
        await until(lambda: gone not in leader.status().voters)
        await cluster.stop()

    run(scenario())
