"""Parses the `release_leases` setting, which lists the Kubernetes Leases that the agents may release.

Two example entries:

    orders/orders-operator
    kube-system/cert-manager-cainjector-leader-election pods=cert-manager container=cert-manager-cainjector

An entry starts with `NAMESPACE/LEASE`. The option `pods` gives the namespace of the pods that hold the Lease, if it
differs from that of the Lease. The option `container` specifies the only container in those pods that can hold it.
"""

import re
from typing import Final, NamedTuple

MAX_LEASES: Final = 50
"""Maximum number of Kubernetes Leases in the `release_leases` setting.

For each Lease, every agent keeps two connections to the Kubernetes API open, and sends two reads every 30 seconds. The
limit bounds that load on the API server.
"""
_NAME: Final = "[a-z0-9]([-a-z0-9]*[a-z0-9])?"
_ENTRY: Final = re.compile(
    rf"(?P<namespace>{_NAME})/(?P<name>{_NAME}(\.{_NAME})*)"
    rf"(?P<options>( (pods|container)={_NAME})*)"
)


class ReleasedLease(NamedTuple):
    namespace: str
    name: str
    pods: str
    """The namespace of the pods that can hold the Lease."""
    container: str | None = None
    """The name of the container that competes for the Lease. `None` means that any container in the pod may hold it."""

    @property
    def full_name(self) -> str:
        return f"{self.namespace}/{self.name}"


def parse_leases(text: str) -> tuple[ReleasedLease, ...]:
    """Parse a comma-separated list of Leases. Raises `ValueError` with a message that explains what to correct."""
    found: dict[str, ReleasedLease] = {}
    for entry in filter(None, (" ".join(each.split()) for each in text.split(","))):
        match = _ENTRY.fullmatch(entry)
        if match is None:
            raise ValueError(
                f"invalid entry {entry!r}: expected NAMESPACE/LEASE, optionally followed by pods=NAMESPACE and "
                "container=NAME, separated by spaces"
            )
        options = dict(each.split("=") for each in match["options"].split())
        lease = ReleasedLease(
            match["namespace"], match["name"], options.get("pods", match["namespace"]), options.get("container")
        )
        if lease.namespace == "kube-node-lease":
            raise ValueError(
                f"{lease.full_name} is a node's heartbeat, not a Lease for leader election: remove it from the list"
            )
        if found.setdefault(lease.full_name, lease) != lease:
            raise ValueError(f"{lease.full_name} is listed twice with different options: remove one of the entries")
    if len(found) > MAX_LEASES:
        raise ValueError(
            f"{len(found)} Leases are listed, but the maximum is {MAX_LEASES}: move the others to a second Helm "
            "release of raftq"
        )
    return tuple(found.values())
