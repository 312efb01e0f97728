"""What the agents report about routing: outages, the direct route, and the leader's routed ports."""

import msgspec


class Outage(msgspec.Struct, frozen=True):
    """A period in which no Ready pod has the leader label."""

    duration_s: float
    """Seconds that the outage has lasted."""
    at_least: bool
    """Whether the outage may have begun earlier, before the agent started or while it could not read the pods."""


class DirectRouteReport(msgspec.Struct, frozen=True):
    """What the leader last saw of the direct route. It checks the route every 12 seconds."""

    service: str
    """Name of the direct route's Service."""
    endpoints: int
    """Number of endpoints in the emptiest of the route's EndpointSlices, normally 1."""
    other_pods: tuple[str, ...] = ()
    """Names of the pods other than the leader that have an endpoint. Normally empty."""
    missing_ports: tuple[int, ...] = ()
    """Ports of the Service that have no endpoint. Normally empty."""
    service_deleted: bool = False
    """Whether the leader has found that the Service does not exist."""


class PortReport(msgspec.Struct, frozen=True):
    """The TCP ports of the leader's pod that get traffic, but have no listener. They never cause a handover."""

    silent: tuple[int, ...] = ()
    """Ports without a listener on the pod's address, although the pod is Ready and has had time to start."""
    on_localhost: tuple[int, ...] = ()
    """Those of the `silent` ports that have a listener on localhost."""
    is_available: bool = True
    """Whether the node's kernel lets the agent check the ports."""
