"""Finds the pods that a leader Service may route to. They are the endpoints of another Service (the *source*).

Only the EndpointSlices of Kubernetes' own controller are used. A source therefore provides no pods if it has no
selector, is of type ExternalName, or is itself a leader Service.
"""

from collections.abc import Iterable, Mapping
from typing import Final

import msgspec

from raftq_k8s.features.singletons.trials import revision_of
from raftq_k8s.kube.objects import MANAGER_LABEL, EndpointPort, EndpointSlice, PodReference, Uid

SLICE_CONTROLLER: Final = "endpointslice-controller.k8s.io"


class CandidatePod(msgspec.Struct, frozen=True):
    """A pod that a leader Service may route to. It is an endpoint of the Service named in `raftq.io/leader-of`."""

    pod: PodReference
    addresses: Mapping[str, str]
    """The pod's IP addresses by address type, `IPv4` or `IPv6`."""
    ports: tuple[EndpointPort, ...]
    """The Service's ports as resolved for this pod. A named port can have a different number in each pod."""
    serving: bool
    """Whether the pod is ready. This can be true even while the pod is terminating."""
    terminating: bool = False
    node: str | None = None
    zone: str | None = None

    @property
    def workload(self) -> str:
        """The name of the pod's owner, such as its ReplicaSet or StatefulSet. It is derived from the pod's name."""
        return revision_of(self.pod.name)

    @property
    def tcp_port(self) -> int | None:
        """The port on this pod that the Service's first TCP port targets. `None` if the Service has no TCP port."""
        return next((port.port for port in self.ports if port.protocol == "TCP" and port.port), None)


def candidates(slices: Iterable[EndpointSlice]) -> dict[Uid, CandidatePod]:
    """Return the pods in a Service's EndpointSlices, keyed by UID. A pod's IPv4 and IPv6 endpoints are merged."""
    found: dict[Uid, CandidatePod] = {}
    for each in slices:
        if each.metadata.labels.get(MANAGER_LABEL) != SLICE_CONTROLLER:
            continue
        for endpoint in each.endpoints or ():
            pod = endpoint.target_ref
            conditions = endpoint.conditions
            if pod is None or pod.kind != "Pod" or not endpoint.addresses:
                continue
            ready = conditions.ready is not False
            known = found.get(pod.uid)
            found[pod.uid] = CandidatePod(
                pod,
                {**(known.addresses if known else {}), each.address_type: endpoint.addresses[0]},
                each.ports or (),
                serving=ready if conditions.serving is None else conditions.serving,
                terminating=conditions.terminating is True,
                node=endpoint.node_name,
                zone=endpoint.zone,
            )
    return found
