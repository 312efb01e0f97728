"""Refuses data while this member's copy of the document must not be used.

The server asks the gate before each route that returns or changes the document (`Route.is_gated`), and the streams of
changes end when it closes. The member's own copy can still be backed up, because it may hold writes that no other has.

Such a member also names no leader to clients, so that proxies and the programs beside it do not act on its word.
"""

from raftq_k8s.api.parts import AgentParts
from raftq_k8s.api.problems import RETRY_AFTER, Problem
from raftq_k8s.node.raftq import Raftq


class DataGate:
    def __init__(self, raftq: Raftq, parts: AgentParts) -> None:
        self._raftq = raftq
        self._replacement = None if parts.operator is None else parts.operator.replacement

    def check(self) -> None:
        """Raise `Problem` (503) if this member must serve no data."""
        if (refusal := self._refusal()) is not None:
            raise refusal

    def is_closed(self) -> bool:
        return self._refusal() is not None

    def _refusal(self) -> Problem | None:
        """Return the error, if any. It closes the connection, so that a Service can route a retry to another member."""
        if self._replacement is not None and (replaced := self._replacement.replaced) is not None:
            detail = replaced.sentence
            return Problem(503, "cluster-replaced", "Cluster replaced", detail, headers=RETRY_AFTER, close=True)
        if (difference := self._raftq.document_differs) is not None:
            return Problem(503, "document-differs", "Document differs", difference, headers=RETRY_AFTER, close=True)
        return None
