"""Which Services the bridge covers, and with which ports."""

import pytest

from raftq_k8s.controllers.own_address import own_route
from raftq_k8s.controllers.routing import bridge_rules
from raftq_k8s.controllers.routing.services import selecting_services
from raftq_k8s.kube import go_json
from raftq_k8s.kube.objects import EndpointPort, Pod, PodReference, Service

OWN = own_route("raftq-bridge", PodReference("raftq-0", "u"), "", ["10.0.0.1"], ())
LABELS = {"app": "raftq", "role": "follower"}
META = {"uid": "u", "resourceVersion": "1"}


def service(name="web", created="2026-01-01T00:00:00Z", **spec):
    spec = {"selector": {"role": "leader"}, "ipFamilies": ["IPv4"]} | spec
    return go_json.convert({"metadata": META | {"name": name, "creationTimestamp": created}, "spec": spec}, Service)


@pytest.mark.parametrize(
    ("spec", "is_selecting"),
    [
        ({"selector": {"app": "raftq", "role": "leader"}}, True),
        ({"selector": {"app": "other", "role": "leader"}}, False),
        ({"selector": {"app": "raftq", "role": "follower"}}, False),
        ({"selector": {"app": "raftq"}}, False),
        ({"selector": None}, False),
        ({"type": "ExternalName"}, False),
    ],
)
def test_only_services_that_select_the_label_of_this_pod_are_covered(spec, is_selecting):
    assert bool(selecting_services([service(**spec)], LABELS, "role")) is is_selecting


def test_new_service_does_not_displace_an_older_one_from_the_pool():
    older = [service(f"web-{number}") for number in range(bridge_rules.MAX_SERVICES)]
    services = selecting_services([service("a", created="2026-01-02T00:00:00Z"), *older], LABELS, "role")
    assert {each.service for each in bridge_rules.own_endpoints(services, OWN, ())} == {
        each.metadata.name for each in older
    }


def test_family_that_the_service_or_the_pod_lacks_is_left_out():
    services = [service("six", ipFamilies=["IPv6"]), service("both", ipFamilies=["IPv6", "IPv4"])]
    assert [(each.service, each.address_type) for each in bridge_rules.own_endpoints(services, OWN, ())] == [
        ("both", "IPv4")
    ]


@pytest.mark.parametrize(
    ("target", "protocol", "number"),
    [(81, "TCP", 81), ("web", "TCP", 8080), ("web", "UDP", None), ("mesh", "TCP", 15001), ("setup", "TCP", None)],
)
def test_target_port_is_resolved_as_kubernetes_does(target, protocol, number):
    def container(name, port, **more):
        return {"name": name, "ports": [{"name": name, "containerPort": port}], **more}

    init = [container("setup", 1), container("mesh", 15001, restartPolicy="Always")]
    spec = {"containers": [container("web", 8080)], "initContainers": init}
    pod = go_json.convert({"metadata": META | {"name": "raftq-0"}, "spec": spec}, Pod)
    ports = [{"name": "p", "port": 80, "targetPort": target, "protocol": protocol}]
    (endpoint,) = bridge_rules.own_endpoints([service(ports=ports)], OWN, pod.ports)
    assert endpoint.ports == ((EndpointPort("p", number, protocol),) if number else ())
