"""Submits every write of the document to Raft, whether it is a plain `PUT`, a transaction or an upload."""

import re

from aiohttp import web

from raftq_k8s.api.http import header_value
from raftq_k8s.api.problems import Problem, from_document_rejection
from raftq_k8s.api.write_queue import WriteQueue
from raftq_k8s.node.config import stream_limits
from raftq_k8s.node.errors import WriteRejected
from raftq_k8s.node.raftq import Raftq
from raftq_k8s.raft.types import MemberId, Term
from raftq_k8s.state import commands, listed_prefixes

MAX_INTEGER = (1 << 63) - 1
IDEMPOTENCY_KEY = "Idempotency-Key"

_SESSION_AND_SEQUENCE = re.compile(r'("?)([0-9]{1,19})/([0-9]{1,19})\1')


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
