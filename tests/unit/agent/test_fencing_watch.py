"""A fenced member records that on its volume, restarts when it may, and says what it waits for until then."""

import asyncio
from copy import replace
from pathlib import Path
from types import SimpleNamespace
from typing import cast
from unittest.mock import Mock

import pytest

from raftq_k8s.agent.fencing_watch import FencingWatch
from raftq_k8s.agent.startup_tasks import FencedKind, HasLeader
from raftq_k8s.node.raftq import Raftq
from raftq_k8s.node.status import UNSTARTED, MemberStatus, NodeStatus
from raftq_k8s.raft.types import ClusterId, Incarnation, MemberId, Term
from tests.support.waiting import until

ME = MemberId("raftq-0")
HERE = ClusterId("7f3c")
OTHERS = ("a:7480", "b:7480")


async def with_leader(cluster: ClusterId, others: tuple[str, ...]) -> bool:
    return (cluster, others) == (HERE, OTHERS)


async def without_leader(cluster: ClusterId, others: tuple[str, ...]) -> bool:
    return False


class FakeNode:
    def __init__(self, rejection: str | None, *, caught_up: bool = False, other_clusters=()) -> None:
        self._other_clusters = dict(other_clusters)
        self._rejection = rejection
        self._caught_up = caught_up
        self.members = SimpleNamespace(statuses=self._statuses)
        self.polls = 0

    def status(self) -> NodeStatus:
        self.polls += 1
        return replace(
            UNSTARTED,
            member=ME,
            cluster=HERE,
            waiting_for=None,
            term=Term(1),
            caught_up=self._caught_up,
            incarnation=Incarnation("i0"),
            fenced=self._rejection,
            other_clusters=self._other_clusters,
        )

    def _statuses(self) -> tuple[MemberStatus, ...]:
        return tuple(
            MemberStatus(MemberId(address), Incarnation("i"), "voter", True, None, None, None, None, address)
            for address in OTHERS
        )


async def restarts(node: FakeNode, data: Path, has_leader: HasLeader) -> int:
    """Number of restarts that were requested within some polls. All but the first come after the record was written."""
    requested: list[None] = []
    watching = asyncio.create_task(
        FencingWatch(cast(Raftq, node), data, has_leader, lambda: requested.append(None)).run(0.001)
    )
    async with asyncio.timeout(60):
        while not watching.done() and node.polls < 20:  # noqa: ASYNC110
            await asyncio.sleep(0.001)
    if watching.done():
        watching.result()
    watching.cancel()
    return len(requested)


@pytest.mark.parametrize("rejection", [None, "version", "older-process"])
async def test_member_that_may_take_part_is_not_restarted(tmp_path: Path, rejection: str | None) -> None:
    assert await restarts(FakeNode(rejection), tmp_path, with_leader) == 0
    assert not (tmp_path / "raftq.fenced").exists()


@pytest.mark.parametrize(
    ("kind", "has_leader", "caught_up", "expected"),
    [
        ("removed", without_leader, False, 1),
        ("removed", without_leader, True, 0),
        ("rolled-back", without_leader, False, 0),
        ("rolled-back", with_leader, False, 1),
    ],
)
async def test_fenced_member_restarts_only_before_it_took_part(
    tmp_path: Path, kind: FencedKind, has_leader: HasLeader, caught_up: bool, expected: int
) -> None:
    assert await restarts(FakeNode(kind, caught_up=caught_up), tmp_path, has_leader) == expected
    assert (tmp_path / "raftq.fenced").exists()


async def test_rolled_back_member_that_cannot_record_it_is_not_restarted(tmp_path: Path) -> None:
    node = FakeNode("rolled-back")
    assert await restarts(node, tmp_path / "missing", with_leader) == 0
    assert node.polls >= 20, "the task must keep running, or the agent would exit"


async def test_failed_record_is_retried_with_one_warning(tmp_path, caplog):
    node, restart = FakeNode("rolled-back"), Mock()
    watch = FencingWatch(node, tmp_path / "missing", with_leader, restart)
    watching = asyncio.create_task(watch.run(0.001))
    await until(lambda: node.polls >= 20)
    assert str(tmp_path / "missing") in watch.waiting_for
    (tmp_path / "missing").mkdir()
    await until(watching.done)
    restart.assert_called_once_with()
    assert (tmp_path / "missing" / "raftq.fenced").exists()
    assert len(caplog.records) == 1


@pytest.mark.parametrize(
    ("state", "expected"),
    [({}, ", ".join(OTHERS)), ({"caught_up": True}, "restart"), ({"other_clusters": {"a": "91ab"}}, "--join 91ab")],
)
async def test_rolled_back_member_says_what_it_waits_for(tmp_path, state, expected):
    watch = FencingWatch(FakeNode("rolled-back", **state), tmp_path, without_leader, Mock())
    watching = asyncio.create_task(watch.run(0.001))
    await until(lambda: watch.waiting_for)
    watching.cancel()
    assert expected in watch.waiting_for
