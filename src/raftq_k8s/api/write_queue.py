"""Makes large writes take turns, so that a burst of them does not delay heartbeats.

Checking a large body blocks the event loop. The leader replicates only a limited number of bytes at a time, so an agent
gains nothing from checking more than that. Further bodies wait, unchecked and in the order of their arrival, until an
earlier write is committed. A commit needs the followers' responses, and these keep the leader in office.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager, nullcontext

from raftq_k8s.node.errors import NoLeader, OutcomeUnknown, Overloaded, WrongTerm
from raftq_k8s.node.proposals import MAX_PENDING_BYTES
from raftq_k8s.raft.config import RaftConfig

SMALL_BODY_BYTES = 4 << 10
"""A body up to this size never waits. Checking it takes less time than the rest of its request."""

_PAUSE_AFTER_REFUSAL_S = 0.01
"""A refused write may not have waited for a commit. This pause lets heartbeats pass before the next body is checked."""

_NO_WAIT = nullcontext()


class WriteQueue:
    def __init__(self, raft: RaftConfig) -> None:
        self._max_active_bytes = raft.max_inflight_bytes + raft.max_unsynced_bytes
        self._active_bytes = 0
        self._waiting_bytes = 0
        self._line = asyncio.Lock()
        """Held by the body that is next. The others wait for this lock, which keeps their order."""
        self._write_ended = asyncio.Event()
        self._failed_commits = 0

    def turn(self, body: bytes) -> AbstractAsyncContextManager[None]:
        """Wait until the write may be checked and submitted, which the `async with` block must then do.

        Raise `Overloaded` if too many bytes are waiting, and `NoLeader` if an earlier write could not be committed.
        """
        return _NO_WAIT if len(body) <= SMALL_BODY_BYTES else self._turn(len(body))

    @asynccontextmanager
    async def _turn(self, size_bytes: int) -> AsyncIterator[None]:
        await self._wait_for_room(size_bytes)
        self._active_bytes += size_bytes
        try:
            yield
        except BaseException as error:
            if isinstance(error, NoLeader | OutcomeUnknown) and not isinstance(error, WrongTerm):
                self._failed_commits += 1
            asyncio.get_running_loop().call_later(_PAUSE_AFTER_REFUSAL_S, self._end, size_bytes)
            raise
        self._end(size_bytes)

    async def _wait_for_room(self, size_bytes: int) -> None:
        if self._active_bytes + self._waiting_bytes + size_bytes > MAX_PENDING_BYTES:
            raise Overloaded("too many large writes are waiting")
        failed_commits = self._failed_commits
        self._waiting_bytes += size_bytes
        try:
            async with self._line:
                while failed_commits == self._failed_commits:
                    if not self._active_bytes or self._active_bytes + size_bytes <= self._max_active_bytes:
                        return
                    self._write_ended.clear()
                    await self._write_ended.wait()
        finally:
            self._waiting_bytes -= size_bytes
        raise NoLeader("an earlier write was not committed")  # otherwise, their timeouts would add up

    def _end(self, size_bytes: int) -> None:
        self._active_bytes -= size_bytes
        self._write_ended.set()
