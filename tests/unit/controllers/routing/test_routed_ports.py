"""Which ports of its pod an agent checks for listeners."""

import pytest

from raftq_k8s.cli.sidecar import parts
from raftq_k8s.cli.sidecar.routing.ports import Route
from raftq_k8s.controllers.pod_model import PodSet
from raftq_k8s.controllers.pods.readiness import WatchedPod
from raftq_k8s.controllers.routing.routed_ports import find_routed_ports
from raftq_k8s.kube import go_json
from raftq_k8s.kube.objects import EndpointPort, ObjectMeta, Pod, Service, ServicePort, ServiceSpec
from raftq_k8s.kube.rules.network_policies import PolicyPort


def pod(*containers, sidecars=()):
    spec = {"containers": containers, "initContainers": [each | {"restartPolicy": "Always"} for each in sidecars]}
    metadata = {"name": "raftq-0", "uid": "uid", "resourceVersion": "1"}
    return WatchedPod.of(go_json.convert({"metadata": metadata, "spec": spec}, Pod), PodSet("raftq", ""))


def service(*ports):
    return Service(ObjectMeta("web", "uid", "1"), ServiceSpec(ports=ports))


def test_service_contributes_its_tcp_targets_by_number_and_by_name():
    declared = [{"name": "web", "containerPort": 8080}, {"name": "unrouted", "containerPort": 9090}]
    ports = (ServicePort(port=80, target_port=target) for target in ("web", "absent", 5432))
    services = [service(*ports, ServicePort(protocol="UDP", port=53, target_port=53)), service()]
    assert find_routed_ports(pod({"name": "app", "ports": declared}), (), services) == {8080, 5432}


def test_direct_route_contributes_its_tcp_ports():
    direct = EndpointPort("web", 8080, "TCP"), EndpointPort("dns", 53, "UDP")
    assert find_routed_ports(pod(), direct, ()) == {8080}


@pytest.mark.parametrize(
    ("name", "ports"), [("raftq-proxy", {80, 6379}), ("another-proxy", set())], ids=["ours", "another"]
)
def test_proxy_contributes_its_targets_and_not_its_own_ports(name, ports):
    arguments = ["proxy", "--listen=:8081", "--port=80", "--listen", ":6380", "--port", "6379", "--port=99999"]
    assert find_routed_ports(pod({"name": name, "args": arguments}), (), ()) == ports


def test_proxy_that_raftq_sidecar_adds_is_recognized():
    proxy = parts.proxy(parts.Common("image", {}, {}), [Route({}, PolicyPort(5432), 17432)], drain_s=3)
    assert find_routed_ports(pod(sidecars=[proxy]), (), ()) == {5432}
