from copy import replace

import msgspec
import pytest

from raftq_k8s.controllers.pod_model import LeaderAnnotations
from raftq_k8s.features.leader_services.definition import InvalidService
from raftq_k8s.features.leader_services.reason import Reason
from raftq_k8s.features.leader_services.route import Author, DesiredRoute, RouteChange, next_writes, routed_pod
from raftq_k8s.kube.objects import EndpointPort
from raftq_k8s.kube.slice_writes import CreateSlice, WriteSlice
from tests.support.kube.workload import HTTP, pod, slice_of

A, B = pod("orders-a", zone="z1", node="n1"), pod("orders-b")
AUTHOR = Author("infra/raftq", LeaderAnnotations(5, "cluster"))
NAME = "orders-leader-raftq-ipv4"
NO_BACKUP = {"velero.io/exclude-from-backup": "true"}


def written(*pods, term=5, cluster="cluster", release="infra/raftq", labels=NO_BACKUP):
    """The slice as an agent wrote it."""
    found = slice_of("orders-leader", name=NAME, managed_by="raftq")
    annotations = {"raftq.io/term": str(term), "raftq.io/cluster": cluster, "raftq.io/release": release}
    meta = replace(found.metadata, annotations=annotations, labels=found.metadata.labels | labels)
    endpoints = tuple(end for each in pods for end in DesiredRoute(each).endpoints("IPv4"))
    return replace(found, metadata=meta, endpoints=endpoints)


def writes(observed, to, address_types=("IPv4",), change=None):
    slices = {each.metadata.name: each for each in observed}
    return next_writes("orders-leader", slices, address_types, DesiredRoute(to, (HTTP,) if to else ()), AUTHOR, change)


def test_missing_slice_is_created_first():
    assert writes([], A) == [CreateSlice(NAME, "orders-leader", "IPv4")]


def test_route_that_leads_there_stays():
    assert writes([written(A, term=3)], A) == []


def test_slice_of_an_earlier_version_is_excluded_from_backups():
    (write,) = writes([written(A, labels={})], A)
    assert NO_BACKUP.items() <= write.patch()["metadata"]["labels"].items()
    assert [each.target_ref for each in write.endpoints] == [A.pod]


def test_address_is_replaced_and_the_pod_owns_the_slice():
    (write,) = writes([written(A)], B, change=RouteChange(Reason.DELETED, "now"))
    patch = write.patch()
    assert [each.target_ref for each in patch["endpoints"]] == [B.pod]
    assert [owner["uid"] for owner in patch["metadata"]["ownerReferences"]] == [B.pod.uid]
    assert (patch["metadata"]["uid"], patch["metadata"]["resourceVersion"]) == ("uid", "1")


def test_unready_pod_is_written_as_ready_so_that_clients_reach_it():
    unready = replace(A, serving=False, terminating=True)
    (write,) = writes([written()], unready)
    (endpoint,) = msgspec.to_builtins(write.endpoints)
    assert endpoint["conditions"] == {"ready": True}


def test_changed_port_is_written_without_a_change_of_leader():
    other = EndpointPort("http", 9090)
    (write,) = next_writes("orders-leader", {NAME: written(A)}, ["IPv4"], DesiredRoute(A, (other,)), AUTHOR)
    assert write.patch()["ports"] == (other,)
    assert "raftq.io/since" not in write.patch()["metadata"]["annotations"]


def test_route_of_nobody_is_emptied():
    (write,) = writes([written(A)], None)
    assert isinstance(write, WriteSlice)
    assert write.patch()["endpoints"] == ()


def test_newer_leader_has_written():
    assert writes([written(A, term=6)], B) == []


def test_earlier_cluster_of_the_same_release_is_replaced():
    assert writes([written(A, term=9, cluster="earlier")], B) != []


def test_other_release_is_left_alone_and_named():
    with pytest.raises(InvalidService, match="other/raftq"):
        writes([written(A, release="other/raftq")], B)


def test_pod_without_an_address_of_a_family_has_no_endpoint_there():
    assert writes([], A, ("IPv4", "IPv6")) == [CreateSlice(NAME, "orders-leader", "IPv4")]


def test_routed_pod():
    assert routed_pod([written(A)]) == A.pod.uid
    assert routed_pod([written()]) is None
