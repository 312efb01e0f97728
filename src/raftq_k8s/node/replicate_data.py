"""The event `replicateData`, which replaces the whole document.

The caller has usually built the new document from `get_data()`. These rules keep it from erasing acknowledged writes:

1. A call succeeds only in the term in which it was made. It is never forwarded to a successor.
2. A new leader may lack writes of earlier terms until it is established. A call that was made before that moment waits
   for it, and fails if the document has changed meanwhile.
3. Calls enter the log in the order in which they start to run, whether or not they had to wait.
4. A call that rests on `get_data()` fails if the document has changed since. `DocumentReads` says which calls do.
"""

import asyncio
from contextvars import ContextVar
from dataclasses import dataclass
from typing import NamedTuple, Protocol

from raftq_k8s.node import errors
from raftq_k8s.node.config import RaftqOptions
from raftq_k8s.raft.output import LeadershipState
from raftq_k8s.raft.types import NO_TERM, Term
from raftq_k8s.state import commands
from raftq_k8s.state.json_text import InvalidJson, encode_value, validate_document
from raftq_k8s.state.machine import StateMachine


def commit_timeout_s(options: RaftqOptions) -> float:
    """Return how long a leader may take to commit an entry: 10 times the maximum election timeout."""
    return 10 * options.maximum_election_time / 1000.0


@dataclass
class _DocumentRead:
    revision: int
    leading_in: Term
    """The term in which the node was the established leader at that moment, or `NO_TERM`."""
    task: asyncio.Task[object] | None
    used_in: Term = NO_TERM
    """The term of the latest write on top of this read."""


class WriteBasis(NamedTuple):
    """The revision that the document must still have for a write, and the read from which it comes."""

    revision: int
    read: _DocumentRead


class DocumentReads:
    """Remembers what the callers of `get_data()` have seen, so that `replicateData` erases no write that they lack.

    A read is kept in a context variable. It therefore belongs to its task or thread, and is inherited by the tasks that
    are created there later. A read elsewhere, such as that of a status page, never restricts a write. A program can
    also keep a copy in memory, which its tasks share and a listener reloads, so a read is not the condition of every
    later write:

    1. A read of the current leader is the condition of its own task's writes, and of the first write on top of it. A
       refused write does not count. After a write with an unknown outcome, the read says nothing about the document.
    2. An earlier read is the condition of its own task's first write in a term. It is the condition of all writes until
       the program has read or replaced the document in that term, because no copy can have been reloaded before.
    3. A successful write advances its condition. So does the node's last write, for a write of the very same object.
    """

    def __init__(self) -> None:
        self._latest: ContextVar[_DocumentRead | None] = ContextVar("raftq read", default=None)
        self._informed_in = NO_TERM
        """The latest term in which the program has read or replaced the document of the established leader."""
        self._written: object = None
        self._written_revision = 0

    def record(self, revision: int, leadership: LeadershipState) -> None:
        leading_in = leadership.term if leadership.role == "leader" and leadership.established else NO_TERM
        self._latest.set(_DocumentRead(revision, leading_in, _current_task()))
        self._informed_in = max(self._informed_in, leading_in)

    def begin_write(self, document: object, leadership: LeadershipState) -> WriteBasis | None:
        """Record that the caller begins to write `document`. Return the write's condition, if it has one."""
        read = self._latest.get()
        if read is None or leadership.role != "leader":
            return None
        term = leadership.term
        is_current = read.leading_in == term
        is_own = read.task is _current_task()
        is_first_write = read.used_in != term and (is_current or is_own)
        applies = (is_current and is_own) or is_first_write or self._informed_in != term
        read.used_in = term
        revision = max(read.revision, self._written_revision) if document is self._written else read.revision
        return WriteBasis(revision, read) if applies else None

    def record_success(self, basis: WriteBasis | None, term: Term, document: object, revision: int) -> None:
        self._informed_in = max(self._informed_in, term)
        self._written = None if isinstance(document, int | float | str) else document  # equal ones can be one object
        self._written_revision = revision
        if basis:
            basis.read.revision = revision

    def record_failure(self, basis: WriteBasis | None, term: Term, *, may_take_effect: bool) -> None:
        if basis is None or basis.read.leading_in != term:
            return
        if may_take_effect:
            basis.read.leading_in = NO_TERM  # it now counts as an earlier read that has had its first write
        else:
            basis.read.used_in = NO_TERM


def _current_task() -> asyncio.Task[object] | None:
    try:
        return asyncio.current_task()
    except RuntimeError:  # this thread has no event loop
        return None


class _ReplicatingNode(Protocol):
    options: RaftqOptions
    state: StateMachine

    def leadership(self) -> LeadershipState: ...

    async def next_leadership(self, seen: LeadershipState) -> LeadershipState: ...

    async def submit(
        self, command: commands.DocumentCommand, timeout_s: float | None, *, only_in: Term | None = None
    ) -> errors.WriteOutcome: ...


class CallerView(NamedTuple):
    """The node's leadership state and the revision of its document at the moment of a call."""

    leadership: LeadershipState
    revision: int
    basis: WriteBasis | None


class DocumentReplacer:
    def __init__(self, node: _ReplicatingNode, reads: DocumentReads) -> None:
        self._node = node
        self._reads = reads
        self._in_order = asyncio.Lock()
        self._term = NO_TERM
        self._inherited_revision = 0
        """Revision of the document after this node was established in `_term`, and before it submitted any call."""

    async def replace(self, data: object, view: CallerView) -> None:
        """Replace the document, and wait for the commit. Raises `NotLeader` and the errors of `Raftq.submit`."""
        term = view.leadership.term
        try:
            revision = await self._commit(data, view)
        except (Exception, asyncio.CancelledError) as error:
            may_take_effect = isinstance(error, errors.OutcomeUnknown | asyncio.CancelledError)
            self._reads.record_failure(view.basis, term, may_take_effect=may_take_effect)
            raise
        self._reads.record_success(view.basis, term, data, revision)

    async def _commit(self, data: object, view: CallerView) -> int:
        """Replace the document, and return its new revision."""
        if data is None:
            raise errors.BadMessage(
                "the message of replicateData is None, which would erase the document: pass the new document, as in "
                "get_data() | changes, or submit ReplaceDocument(b'null')"
            )
        try:
            text = validate_document(encode_value(data))
        except (TypeError, ValueError, RecursionError, InvalidJson) as error:
            raise errors.BadMessage(f"replicateData requires a JSON value as its message: {error}") from None
        if view.leadership.role != "leader":
            raise errors.NotLeader(view.leadership.leader)
        replacement = commands.ReplaceDocument(text)
        command: commands.DocumentCommand = replacement
        if view.basis:
            command = commands.Transaction((commands.RevisionCondition(None, (view.basis.revision,)),), (replacement,))
        loop = asyncio.get_running_loop()
        options = self._node.options
        deadline = loop.time() + commit_timeout_s(options)
        try:
            async with self._in_order:
                if not view.leadership.established:
                    async with asyncio.timeout_at(deadline):
                        await self._require_earlier_writes(view)
            timeout_s = max(0.0, deadline - loop.time())
            result = await self._node.submit(command, timeout_s, only_in=view.leadership.term)
        except TimeoutError:
            raise errors.NotLeaderYet from None
        except errors.NoLeader:
            raise errors.NotLeader(self._node.leadership().leader) from None
        except errors.TooLarge:
            raise errors.TooLarge(
                f"cannot replicate the data: its {len(text)} bytes do not fit into one encoded message; raise "
                f"max_message_bytes (now {options.max_message_bytes}) on all nodes, or write single keys with submit"
            ) from None
        except errors.WriteRejected as error:  # only its size can keep a document from being replaced
            raise errors.TooLarge(f"cannot replicate the data: {error}") from None
        if isinstance(result, commands.RevisionMismatch):
            raise errors.DocumentChanged
        return result.revision

    async def _require_earlier_writes(self, view: CallerView) -> None:
        """Wait until the leader is established, and raise `NotLeaderYet` if the caller's document was out of date."""
        leadership = await self._node.next_leadership(view.leadership)
        if not leadership.established or leadership.term != view.leadership.term:
            raise errors.WrongTerm(view.leadership.term)
        if self._term != leadership.term:
            self._term = leadership.term
            self._inherited_revision = self._node.state.document.revision
        if view.revision != self._inherited_revision:
            raise errors.NotLeaderYet
