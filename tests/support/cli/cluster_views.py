"""Cluster views and EndpointSlices for the tests of `raftq doctor`."""

from copy import replace

from raftq_k8s.api.cluster_view import Answer, StatusReport, summarize
from raftq_k8s.cli.doctor.endpoints import ServiceEndpoints
from raftq_k8s.kube import go_json
from raftq_k8s.kube.objects import EndpointSlice
from raftq_k8s.node.status import MemberStatus
from raftq_k8s.raft.types import Incarnation, MemberId
from tests.support.cli.stuck_objects import metadata


def cluster(members=3, by_member={}, **fields):  # noqa: B006 (nothing changes it)
    """Picture of a healthy cluster that raftq-0 leads, but for these fields, and those of members by their number."""
    names = [MemberId(f"raftq-{number}") for number in range(members)]
    statuses = [
        MemberStatus(name, Incarnation("5eed"), "voter", True, 1, 0, 0.4, 21.0, "10.0.0.1:7480") for name in names
    ]
    answers = {
        name: Answer(0.0, StatusReport(name, cluster="c", term=4, leader=names[0], version="0.1.0"), statuses, ())
        for name in names
    }
    healthy = summarize(names[0], answers, {}, 0.0, 0.0)
    changed = [replace(member, **by_member.get(number, {})) for number, member in enumerate(healthy.members)]
    return replace(healthy, members=tuple(changed), **fields)


def endpoint_slice(service, *pods, ready=True):
    """Return the JSON of an EndpointSlice with these pods and the port `web`."""
    endpoints = [
        {"addresses": ["10.0.0.1"], "conditions": {"ready": ready}, "targetRef": {"kind": "Pod", "name": name}}
        for name in pods
    ]
    return {
        "metadata": metadata(f"{service}-x", labels={"kubernetes.io/service-name": service}),
        "endpoints": endpoints or None,
        "ports": [{"name": "web", "port": 8080}] if pods else None,
    }


def routed(service, *pods, ready=True):
    """Return a Service that has these pods as its endpoints."""
    slices = [go_json.convert(endpoint_slice(service, *pods, ready=ready), EndpointSlice)]
    return ServiceEndpoints(service, slices, {"web": 8080})
