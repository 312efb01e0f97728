"""Tells the rest of the agent whether a recovery has replaced this member's cluster (rule 7 in `record.py`)."""

from collections.abc import Callable

from raftq_k8s.controllers.bootstrap.record import BootstrapConfigMap, Replaced, decide_replaced
from raftq_k8s.node.raftq import Raftq


class ReplacementWatch:
    """Combines the bootstrap controller's last read of the ConfigMap with the node's cluster and its peers."""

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
        """The replacement of this member's cluster, or `None` if there is none.

        This follows the node without delay, so it is right from the moment at which the node has opened its volume.
        Each request for data reads it, so the usual case must not build a status.
        """
        found, record = self._found, self._node.bootstrap_record
        if found is None or record is None or record.cluster not in found.recovered_from:
            return None
        return decide_replaced(found, record.cluster, self._node.status().other_clusters)

    def observe(self, found: BootstrapConfigMap | None) -> None:
        """Record the result of reading the ConfigMap. `None` means that it does not exist."""
        self._found = found
        self.look_for_changes()

    def look_for_changes(self) -> None:
        replaced = self.replaced
        if replaced == self._announced:
            return
        self._announced = replaced
        self._node.withhold_leadership(replaced is not None)  # Leases, singletons and applications then have no leader
        for listener in self._listeners:
            listener()
