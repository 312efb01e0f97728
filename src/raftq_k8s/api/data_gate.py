"""Refuses data while this member's copy of the document must not be used.

The server asks the gate before each route that returns or changes the document (`Route.is_gated`), and the streams of
changes end when it closes. The member's own copy can still be backed up, because it may hold writes that no other has.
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
        if self._replacement is not None and (replaced := self._replacement.replaced) is not None:
            return _unavailable("cluster-replaced", "Cluster replaced", replaced.sentence)
        if (sentence := self._raftq.document_differs) is not None:
            return _unavailable("document-differs", "Document differs", sentence)
        return None


def _unavailable(kind: str, title: str, detail: str) -> Problem:
    """Return a 503 error that closes the connection, so that a Service can route a retry to another member."""
    return Problem(503, kind, title, detail, headers=RETRY_AFTER, close=True)
