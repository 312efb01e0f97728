"""Submits every write of the document to Raft, whether it is a plain `PUT`, a transaction or an upload.

Large writes take turns, so that a burst of them does not delay heartbeats. Checking a large body blocks the event loop.
The leader replicates only a limited number of bytes at a time, so an agent gains nothing from checking more than that.
Further bodies wait, unchecked and in the order of their arrival, until an earlier write is committed. A commit needs
the followers' responses, and these keep the leader in office.
"""

import asyncio
import re
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager, nullcontext

from aiohttp import web

from raftq_k8s.api.connections import client_has_left
from raftq_k8s.api.http import header_value
from raftq_k8s.api.problems import Problem, from_document_rejection
from raftq_k8s.node.config import stream_limits
from raftq_k8s.node.errors import NoLeader, Overloaded, WriteRejected
from raftq_k8s.node.proposals import MAX_PENDING_BYTES
from raftq_k8s.node.raftq import Raftq
from raftq_k8s.raft.config import RaftConfig
from raftq_k8s.raft.types import MemberId, Term
from raftq_k8s.state import commands, listed_prefixes

MAX_INTEGER = (1 << 63) - 1
IDEMPOTENCY_KEY = "Idempotency-Key"

SMALL_BODY_BYTES = 4 << 10
"""A body up to this size never waits. Checking it takes less time than the rest of its request."""

_PAUSE_AFTER_REFUSAL_S = 0.01
"""A refused write may not have waited for a commit. This pause lets heartbeats pass before the next body is checked."""

_NO_WAIT = nullcontext()
_SESSION_AND_SEQUENCE = re.compile(r'("?)([0-9]{1,19})/([0-9]{1,19})\1')


class WriteQueue:
    def __init__(self, raft: RaftConfig, timeout_s: float, has_leader: Callable[[], bool]) -> None:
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


class DocumentWriter:
    """Submits writes of the document to Raft. A request with an `Idempotency-Key` is applied at most once."""

    def __init__(self, raftq: Raftq, timeout_s: float) -> None:
        """Create a writer. `timeout_s` limits how long a write waits to be committed."""
        self._raftq = raftq
        self._timeout_s = timeout_s
        self.queue = WriteQueue(
            stream_limits(raftq.options).raft, timeout_s, lambda: raftq.leadership().leader is not None
        )
        """A write with a body must be checked and submitted during its turn in this queue."""
        self._leader: MemberId | None = None
        self._leader_header: dict[str, str] = {}

    async def submit(
        self,
        request: web.BaseRequest,
        command: commands.DocumentCommand | commands.UploadCommand,
        only_in: Term | None = None,
        prefixes: listed_prefixes.Prefixes = (),
    ) -> commands.Applied | commands.TransactionApplied:
        """Submit a write to the document, and wait until it is committed. A follower may not have applied it yet.

        Raise `Problem` if the change is rejected or `Idempotency-Key` is invalid. Errors of `Raftq.submit` propagate.
        """
        submitted: commands.DocumentCommand | commands.SessionCommand
        if IDEMPOTENCY_KEY in request.headers:
            submitted = _in_session(", ".join(request.headers.getall(IDEMPOTENCY_KEY)), command)
        elif isinstance(command, commands.UploadCommand):
            detail = (
                f"an upload requires a session: open one with POST /v1/sessions, and send the {IDEMPOTENCY_KEY} header"
            )
            raise Problem(400, "bad-idempotency-key", "Invalid idempotency key", detail)
        else:
            submitted = command
        try:
            result = await self._raftq.submit(submitted, self._timeout_s, only_in=only_in, listed_prefixes=prefixes)
        except WriteRejected as error:
            raise from_document_rejection(error.rejection, command) from None
        if isinstance(result, commands.RevisionMismatch):
            raise from_document_rejection(result, command)
        return result

    def leader_header(self) -> dict[str, str]:
        """Return a dict with the header `X-Raftq-Leader`, or an empty dict if no leader is known."""
        leader = self._raftq.leadership().leader
        if leader != self._leader:
            self._leader = leader
            self._leader_header = {} if leader is None else {"X-Raftq-Leader": header_value(leader)}
        return self._leader_header


def _in_session(
    idempotency_key: str, command: commands.DocumentCommand | commands.UploadCommand
) -> commands.SessionCommand:
    found = _SESSION_AND_SEQUENCE.fullmatch(idempotency_key.strip())
    session, sequence = (int(found[2]), int(found[3])) if found else (MAX_INTEGER + 1, 0)
    if max(session, sequence) > MAX_INTEGER:
        detail = (
            f"{IDEMPOTENCY_KEY} must have the form SESSION/SEQUENCE. SESSION is an ID returned by POST "
            "/v1/sessions, and SEQUENCE is a number"
        )
        raise Problem(400, "bad-idempotency-key", "Invalid idempotency key", detail)
    return commands.SessionCommand(session, sequence, commands.encode(command))
