"""Tells the routing controllers whether a recovery has replaced this member's cluster (rule 7 in `record.py`)."""

from collections.abc import Callable

from raftq_k8s.controllers.bootstrap.record import BootstrapConfigMap, Replaced, decide_replaced
from raftq_k8s.node.raftq import Raftq


class ReplacementWatch:
    """Combines the bootstrap controller's last read of the ConfigMap with the peers that the node meets."""

    def __init__(self, node: Raftq) -> None:
        self._node = node
        self._found: BootstrapConfigMap | None = None
        self._announced: Replaced | None = None
        self._listeners: list[Callable[[], object]] = []

    def subscribe(self, listener: Callable[[], object]) -> None:
        """Call `listener` whenever `look_for_changes` finds that `replaced` has changed."""
        self._listeners.append(listener)

    @property
    def replaced(self) -> Replaced | None:
        """The replacement to which this member leaves the traffic, or `None` if there is none.

        This follows the node without delay, so a leader yields before it can find the replacement's term on a pod.
        """
        if self._found is None or not self._found.recovered_from:
            return None
        status = self._node.status()
        return decide_replaced(self._found, status.cluster, status.other_clusters)

    def observe(self, found: BootstrapConfigMap) -> None:
        """Record the result of reading the ConfigMap."""
        self._found = found
        self.look_for_changes()

    def look_for_changes(self) -> None:
        replaced = self.replaced
        if replaced == self._announced:
            return
        self._announced = replaced
        for listener in self._listeners:
            listener()
