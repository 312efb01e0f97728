"""Deprecated aliases for the change history and its error, which are now in `document`."""

from raftq_k8s.util.renamed import deprecated_aliases

deprecated_aliases(
    __name__,
    {
        "Change": "raftq_k8s.state.document.KeyChange",
        "Compacted": "raftq_k8s.state.document.HistoryCompacted",
        "Journal": "raftq_k8s.state.document.ChangeHistory",
    },
)
