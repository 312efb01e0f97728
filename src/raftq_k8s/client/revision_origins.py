"""Remembers in which cluster a client has received a revision, so that a watch cannot continue from it in another.

Revisions start again in a reinstalled cluster, so the number alone does not tell.
"""

from collections import deque
from itertools import count

REVISIONS_PER_CLUSTER = 1024


class RevisionOrigins:
    """The latest revisions of each cluster that a client has met. Threads may share it."""

    def __init__(self) -> None:
        self._order = count()
        # Each cluster has its own limit, so that reads of a new cluster do not displace the former one's revisions.
        self._by_cluster: dict[str, deque[tuple[int, int]]] = {}

    def add(self, revision: int | None, cluster: str | None) -> None:
        """Record a revision. Revision 0 is left out, because it is the empty document of every cluster."""
        if not revision or not cluster:
            return
        if cluster not in self._by_cluster:
            self._by_cluster.setdefault(cluster, deque(maxlen=REVISIONS_PER_CLUSTER))
        self._by_cluster[cluster].append((next(self._order), revision))

    def cluster_of(self, revision: int | None) -> str | None:
        """Return the cluster from which `revision` came most recently, or `None` if that is unknown."""
        found = [
            (order, cluster)
            for cluster, revisions in self._by_cluster.copy().items()
            for order, known in revisions.copy()
            if known == revision
        ]
        return max(found)[1] if found else None
