"""Names of the Kubernetes objects that the Helm chart creates for the agents.

In each function, `release` is the name of the agents' StatefulSet, such as `raftq` for the pod `raftq-0`.
"""

from typing import Final

PROXY_CONTAINER: Final = "raftq-proxy"
BRIDGE_PORTS_ANNOTATION: Final = "raftq.io/bridge-ports"
"""Is `true` on the direct route's Service if the leader should also publish its proxy's ports in `NAME-leader`."""


def leader_service(release: str) -> str:
    return f"{release}-leader"


def direct_leader_service(release: str) -> str:
    return f"{release}-leader-direct"


def bridge(release: str) -> str:
    """Return the prefix of the bridge's EndpointSlices."""
    return f"{release}-bridge"


def bootstrap_record(release: str) -> str:
    return f"{release}-bootstrap"


def auth_secret(release: str) -> str:
    return f"{release}-auth"
