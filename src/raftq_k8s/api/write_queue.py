"""Makes large writes take turns, so that a burst of them does not delay heartbeats.

Checking a large body blocks the event loop. The leader replicates only a limited number of bytes at a time, so an agent
gains nothing from checking more than that. Further bodies wait, unchecked and in the order of their arrival, until an
earlier write is committed. A commit needs the followers' responses, and these keep the leader in office.
"""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager, nullcontext

from aiohttp import web

from raftq_k8s.api.connections import client_has_left
from raftq_k8s.node.errors import NoLeader, Overloaded
from raftq_k8s.node.proposals import MAX_PENDING_BYTES
from raftq_k8s.raft.config import RaftConfig

SMALL_BODY_BYTES = 4 << 10
"""A body up to this size never waits. Checking it takes less time than the rest of its request."""

_PAUSE_AFTER_REFUSAL_S = 0.01
"""A refused write may not have waited for a commit. This pause lets heartbeats pass before the next body is checked."""

_NO_WAIT = nullcontext()


class WriteQueue:
    def __init__(self, raft: RaftConfig, timeout_s: float, has_leader: Callable[[], bool]) -> None:
        """Create a queue in which a write waits for up to `timeout_s`."""
        # A write that a follower forwards is under way for two round trips.
        self._max_active_bytes = 2 * raft.max_inflight_bytes + raft.max_unsynced_bytes
        self._timeout_s = timeout_s
        self._has_leader = has_leader
        self._active_bytes = 0
        self._waiting_bytes = 0
        self._line = asyncio.Lock()
        """Held by the body that is next. The others wait for this lock, which keeps their order."""
        self._write_ended = asyncio.Event()

    def turn(self, request: web.BaseRequest, body: bytes) -> AbstractAsyncContextManager[None]:
        """Wait until the write may be checked and submitted, which the `async with` block must then do.

        Raise `Overloaded` or `NoLeader` if too many bytes are waiting, or if the wait takes too long.
        """
        return _NO_WAIT if len(body) <= SMALL_BODY_BYTES else self._turn(request, len(body))

    @asynccontextmanager
    async def _turn(self, request: web.BaseRequest, size_bytes: int) -> AsyncIterator[None]:
        if self._active_bytes + self._waiting_bytes + size_bytes > MAX_PENDING_BYTES:
            raise Overloaded("too many large writes are waiting")
        if self._waiting_bytes or not self._has_room(size_bytes):
            await self._wait_for_room(size_bytes)
            if client_has_left(request):  # it may have written a newer value since
                raise Overloaded("the client left while its write was waiting")
        self._active_bytes += size_bytes
        try:
            yield
        except BaseException:
            asyncio.get_running_loop().call_later(_PAUSE_AFTER_REFUSAL_S, self._end, size_bytes)
            raise
        self._end(size_bytes)

    def _has_room(self, size_bytes: int) -> bool:
        return not self._active_bytes or self._active_bytes + size_bytes <= self._max_active_bytes

    async def _wait_for_room(self, size_bytes: int) -> None:
        self._waiting_bytes += size_bytes
        try:
            async with asyncio.timeout(self._timeout_s), self._line:
                while not self._has_room(size_bytes):
                    self._write_ended.clear()
                    await self._write_ended.wait()
        except TimeoutError:
            failure = Overloaded if self._has_leader() else NoLeader
            raise failure("earlier large writes take too long") from None
        finally:
            self._waiting_bytes -= size_bytes

    def _end(self, size_bytes: int) -> None:
        self._active_bytes -= size_bytes
        self._write_ended.set()
