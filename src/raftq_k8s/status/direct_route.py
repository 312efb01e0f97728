"""The state of the direct route, as the leader reports it."""

import msgspec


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
