"""Tells the pods of a cluster from those of a copy that was restored into another namespace.

Such a copy has the cluster ID, the member names and the shared secret of its original. If one of its pods gets a former
IP address of the original, the members of both would take each other for outdated processes, and stop.
"""

from collections.abc import Iterable


class Namespaces:
    def __init__(self, own_address: str, peer_hosts: Iterable[str]) -> None:
        """`own_address` is the HTTP address that this agent advertises. `peer_hosts` are its configured peers."""
        self._own = _namespace_of(own_address)
        self._known = {self._own, *map(_namespace_of, peer_hosts)}

    def why_foreign(self, address: str) -> str | None:
        """Return why a peer that advertises `address` is no member, or `None` if it may be one."""
        namespace = _namespace_of(address)
        if self._own is None or namespace is None or namespace in self._known:
            return None
        return f"a pod in the namespace {namespace} cannot be a member of the cluster in the namespace {self._own}"


def _namespace_of(address: str) -> str | None:
    """Return the namespace in `POD.SERVICE.NAMESPACE.svc`, which a domain and a port may follow. Otherwise `None`."""
    labels = address.partition(":")[0].lower().split(".")
    return labels[2] if labels[3:4] == ["svc"] else None
