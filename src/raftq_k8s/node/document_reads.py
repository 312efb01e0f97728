"""Remembers what the callers of `get_data()` have seen, so that their `replicateData` erases no write that they lack.

A read is kept in a context variable. It therefore belongs to its task or thread, and to the tasks that are created
there later. A read elsewhere, such as that of a status page, never restricts a write. A write after a read has the
read's revision as its condition in two cases:

1. It is the first write on top of that read in this term. Further writes may come from a copy that the program keeps
   up to date. Neither does this rule apply to a read that was inherited from before the node began to lead, because a
   listener may have reloaded the copy since.
2. The program has neither read nor replaced the document since the node began to lead, so no copy has been reloaded.
"""

import asyncio
from contextvars import ContextVar
from dataclasses import dataclass

from raftq_k8s.raft.output import LeadershipState
from raftq_k8s.raft.types import NO_TERM, Term


@dataclass
class DocumentRead:
    revision: int
    leading_in: Term
    """The term in which the node was the established leader at that moment, or `NO_TERM`."""
    task: asyncio.Task[object] | None
    used_in: Term = NO_TERM
    """The term of the latest write on top of this read."""


class DocumentReads:
    def __init__(self) -> None:
        self._latest: ContextVar[DocumentRead | None] = ContextVar("raftq read", default=None)
        self._informed_in = NO_TERM
        """The latest term in which the program has read or replaced the document of the established leader."""

    def record(self, revision: int, leadership: LeadershipState) -> None:
        leading_in = leadership.term if leadership.role == "leader" and leadership.established else NO_TERM
        self._latest.set(DocumentRead(revision, leading_in, _current_task()))
        self._informed_in = max(self._informed_in, leading_in)

    def claim(self, leadership: LeadershipState) -> DocumentRead | None:
        """Record that the caller begins a write. Return the read whose revision is its condition, if there is one."""
        read = self._latest.get()
        if read is None or leadership.role != "leader":
            return None
        term = leadership.term
        is_first_write = read.used_in != term and (read.leading_in == term or read.task is _current_task())
        read.used_in = term
        return read if is_first_write or self._informed_in != term else None

    def record_success(self, term: Term) -> None:
        self._informed_in = max(self._informed_in, term)

    def record_refusal(self, read: DocumentRead, term: Term) -> None:
        """Let a retry with the same copy fail too. A read from before the term is left to rule 2."""
        if read.leading_in == term:
            read.used_in = NO_TERM


def _current_task() -> asyncio.Task[object] | None:
    try:
        return asyncio.current_task()
    except RuntimeError:  # this thread has no event loop
        return None
