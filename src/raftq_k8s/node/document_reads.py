"""Remembers what the callers of `get_data()` have seen, so that their `replicateData` erases no write that they lack.

A read is kept in a context variable. It therefore belongs to its task or thread, and is inherited by the tasks that are
created there later. A read elsewhere, such as that of a status page, never restricts a write. A program can also keep
a copy in memory, which its tasks share and a listener reloads, so a read is not the condition of every later write:

1. A read of the current leader is the condition of its own task's writes, and of the first write on top of it. A
   refused write does not count. After a write with an unknown outcome, the read says nothing about the document.
2. An earlier read is the condition of its own task's first write in a term. It is the condition of all writes until the
   program has read or replaced the document in that term, because no copy can have been reloaded before.
3. A successful write advances its condition. So does the node's last write, for a write of the very same object.
"""

import asyncio
from contextvars import ContextVar
from dataclasses import dataclass
from typing import NamedTuple

from raftq_k8s.raft.output import LeadershipState
from raftq_k8s.raft.types import NO_TERM, Term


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
