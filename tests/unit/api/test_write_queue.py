"""Large writes take turns."""

import asyncio
from collections.abc import Callable
from unittest.mock import Mock

import pytest
from aiohttp import ClientSession

from raftq_k8s.api import document_writer
from raftq_k8s.api.connections import Connection
from raftq_k8s.api.document_writer import SMALL_BODY_BYTES, WriteQueue
from raftq_k8s.node.errors import NoLeader, Overloaded, WrongTerm
from raftq_k8s.raft.config import RaftConfig
from raftq_k8s.raft.types import Term

MEGABYTE = b"x" * 1_000_000
FAST = RaftConfig(100, 400, 800)


class Writes:
    """Writes that stay in their turn until the test ends them."""

    def __init__(self, raft: RaftConfig = FAST, timeout_s: float = 60, *, has_leader: bool = True) -> None:
        self.queue = WriteQueue(raft, timeout_s, lambda: has_leader)
        self.departed: set[int] = set()
        self.begun: dict[int, asyncio.Future[None]] = {}
        self.tasks: list[asyncio.Task[None]] = []

    async def send(self, *bodies: bytes) -> None:
        for body in bodies:
            self.tasks.append(asyncio.create_task(self._write(len(self.tasks), body)))
        await settle()

    async def _write(self, number: int, body: bytes) -> None:
        connection = Mock(Connection)
        type(connection).has_ended = property(lambda _: number in self.departed)
        async with self.queue.turn(Mock(protocol=connection), body):
            self.begun[number] = asyncio.get_running_loop().create_future()
            await self.begun[number]

    async def commit(self, number: int) -> None:
        self.begun[number].set_result(None)
        await settle()


async def settle() -> None:
    for _ in range(10):
        await asyncio.sleep(0)


async def test_large_write_waits_for_the_commit_of_the_previous_one() -> None:
    writes = Writes()
    await writes.send(MEGABYTE, MEGABYTE, MEGABYTE)
    assert [*writes.begun] == [0]
    await writes.commit(0)
    assert [*writes.begun] == [0, 1]


async def test_only_small_writes_overtake() -> None:
    writes = Writes()
    await writes.send(b"x" * 100_000, MEGABYTE, b"x" * (SMALL_BODY_BYTES + 1), b"x" * SMALL_BODY_BYTES)
    assert [*writes.begun] == [0, 3]


@pytest.mark.parametrize(("raft", "together"), [(FAST, 10), (RaftConfig(250, 1000, 2000), 47)])
async def test_as_many_bytes_are_checked_as_the_leader_replicates(raft: RaftConfig, together: int) -> None:
    writes = Writes(raft)
    await writes.send(*[b"x" * 100_000] * 50)
    assert len(writes.begun) == together


async def test_waiting_bytes_are_limited() -> None:
    writes = Writes()
    await writes.send(*[MEGABYTE] * 68)
    assert [type(task.exception()) for task in writes.tasks if task.done()] == [Overloaded]
    await writes.commit(0)
    await writes.send(MEGABYTE)
    assert not writes.tasks[-1].done()


@pytest.mark.parametrize(("has_leader", "error"), [(True, Overloaded), (False, NoLeader)])
async def test_write_that_waits_too_long_is_refused(has_leader: bool, error: type[Exception]) -> None:
    writes = Writes(timeout_s=0.01, has_leader=has_leader)
    await writes.send(MEGABYTE, MEGABYTE, MEGABYTE)
    assert [*map(type, await asyncio.gather(*writes.tasks[1:], return_exceptions=True))] == [error, error]
    await writes.commit(0)
    await writes.send(MEGABYTE)
    assert [*writes.begun] == [0, 3]


async def test_write_is_dropped_only_if_its_client_has_left_while_it_waited() -> None:
    writes = Writes()
    writes.departed = {0, 1}  # the first may only have half-closed its connection
    await writes.send(MEGABYTE, MEGABYTE, MEGABYTE)
    await writes.commit(0)
    assert [*writes.begun] == [0, 2]


@pytest.mark.parametrize("error", [ValueError(), WrongTerm(Term(1))])
async def test_next_write_follows_a_refusal_after_a_pause(error: Exception, monkeypatch: pytest.MonkeyPatch) -> None:
    pauses: list[Callable[[], None]] = []
    writes = Writes()
    await writes.send(MEGABYTE, MEGABYTE)
    with monkeypatch.context() as patch:
        patch.setattr(asyncio.get_running_loop(), "call_later", lambda _, end, size: pauses.append(lambda: end(size)))
        writes.begun[0].set_exception(error)
        await settle()
    assert writes.tasks[0].exception() is error
    assert [*writes.begun] == [0]
    pauses[0]()
    await settle()
    assert [*writes.begun] == [0, 1]


async def test_cancelled_write_leaves_the_queue() -> None:
    writes = Writes()
    await writes.send(MEGABYTE, MEGABYTE, MEGABYTE)
    writes.tasks[1].cancel()
    await writes.commit(0)
    assert [*writes.begun] == [0, 2]


@pytest.mark.parametrize("request_line", ["PUT data/k", "PUT data", "PATCH data", "POST transactions", "POST upload"])
async def test_body_is_checked_only_in_its_turn(
    request_line: str, http: ClientSession, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(document_writer, "MAX_PENDING_BYTES", 0)
    method, path = request_line.split()
    for size_bytes, status in (SMALL_BODY_BYTES, 400), (SMALL_BODY_BYTES + 1, 429):
        async with http.request(method, f"/v1/{path}", data=b"x" * size_bytes) as response:
            assert response.status == status
