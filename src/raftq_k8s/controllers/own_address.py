"""The addresses of this agent's pod, in the form in which a leader writes them to EndpointSlices."""

import ipaddress
from collections.abc import Iterable

import msgspec

from raftq_k8s.kube.objects import Endpoint, EndpointConditions, EndpointPort, PodReference


class OwnEndpoint(msgspec.Struct, frozen=True):
    """The endpoint and ports that this agent writes to one EndpointSlice while it is the leader."""

    service: str
    slice_name: str
    address_type: str
    """The IP family of the EndpointSlice: `IPv4` or `IPv6`."""
    pod: PodReference
    endpoint: Endpoint
    ports: tuple[EndpointPort, ...]


class OwnRoute(msgspec.Struct, frozen=True):
    """The endpoints that this agent publishes for a Service while it is the leader. There is one for each IP family."""

    service: str
    pod: PodReference
    endpoints: tuple[OwnEndpoint, ...]


def own_route(
    service: str, pod: PodReference, node_name: str, addresses: Iterable[str], ports: tuple[EndpointPort, ...]
) -> OwnRoute:
    """Build the endpoints that this pod publishes while it leads. Raises `ValueError` for an invalid IP address.

    `addresses` must contain at most one address of each IP family.
    """
    endpoints = []
    for address in addresses:
        family = f"IPv{ipaddress.ip_address(address).version}"
        endpoint = Endpoint((address,), EndpointConditions(ready=True), node_name or None, pod)
        endpoints.append(OwnEndpoint(service, f"{service}-{family.lower()}", family, pod, endpoint, ports))
    return OwnRoute(service, pod, tuple(endpoints))
