"""Pods of a workload as Kubernetes lists them, for tests."""

from copy import replace

from raftq_k8s.features.leader_services.candidates import CandidatePod
from raftq_k8s.kube.objects import (
    Endpoint,
    EndpointConditions,
    EndpointPort,
    EndpointSlice,
    ObjectMeta,
    PodReference,
    Service,
    ServicePort,
    ServiceSpec,
)

HTTP = EndpointPort("http", 8080)
CONTROLLER = "endpointslice-controller.k8s.io"


def pod(name, *, serving=True, terminating=False, ports=(HTTP,), **fields):
    """The number in the name decides about the address."""
    number = sum(map(ord, name)) % 250
    return CandidatePod(
        PodReference(name, f"uid-{name}", "shop"), {"IPv4": f"10.0.0.{number}"}, ports, serving, terminating, **fields
    )


def endpoint(candidate, address_type="IPv4"):
    conditions = EndpointConditions(candidate.serving, candidate.serving, candidate.terminating)
    address = candidate.addresses[address_type]
    return Endpoint((address,), conditions, candidate.node, candidate.pod, candidate.zone)


def slice_of(service, *candidates, name="", managed_by=CONTROLLER, address_type="IPv4", ports=(HTTP,)):
    labels = {"kubernetes.io/service-name": service, "endpointslice.kubernetes.io/managed-by": managed_by}
    meta = ObjectMeta(name or f"{service}-abcde", "uid", "1", labels)
    endpoints = tuple(endpoint(each, address_type) for each in candidates)
    return EndpointSlice(meta, address_type, endpoints, ports)


def service(name, ports=("http",), *, leader_of=None, follow=None, **spec):
    labels = {"raftq.io/leader-of": leader_of} if leader_of else {}
    annotations = {"raftq.io/follow": follow} if follow else {}
    selector = {"raftq.io/direct": "written-by-the-leader"} if leader_of else {"app": name}
    described = ServiceSpec(selector=selector, ports=tuple(map(ServicePort, ports)))
    return Service(ObjectMeta(name, f"uid-{name}", "1", labels, annotations), replace(described, **spec))
