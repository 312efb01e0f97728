from copy import replace

import msgspec
import pytest

from raftq_k8s.features.leader_services.definition import (
    FollowElection,
    FollowHttp,
    FollowLease,
    InvalidService,
    LeaderService,
    advise,
    check_source,
    leader_service_for,
    routable,
    route_ports,
)
from raftq_k8s.kube.objects import EndpointPort, Service, ServicePort
from tests.support.kube.workload import pod, service


def leader_service(name="orders-leader", **fields):
    return LeaderService.of(service(name, leader_of="orders", **fields))


def test_created_definition_is_valid_and_has_the_ports_of_the_source():
    port = {"name": "http", "protocol": "TCP", "port": 80, "targetPort": "web"}
    source = {
        "metadata": {"name": "orders", "namespace": "shop", "resourceVersion": "7"},
        "spec": {"selector": {"app": "orders"}, "clusterIP": "10.0.0.1", "ports": [port | {"nodePort": 30080}]},
    }
    created = leader_service_for(source)
    assert created["spec"]["ports"] == [port]
    assert "clusterIP" not in created["spec"]
    created["metadata"] |= {"uid": "1", "resourceVersion": "1"}
    assert LeaderService.of(msgspec.convert(created, Service)).source == "orders"


@pytest.mark.parametrize(
    "source",
    [
        {"metadata": {"name": "a"}, "spec": {}},
        {"metadata": {"name": "a", "labels": {"raftq.io/leader-of": "b"}}, "spec": {}},
    ],
    ids=["no selector", "leader Service"],
)
def test_definition_is_not_created_for_a_service_without_candidates(source, snapshot):
    with pytest.raises(InvalidService) as raised:
        leader_service_for(source)
    snapshot(str(raised.value))


def test_other_services_are_no_leader_services():
    assert LeaderService.of(service("orders")) is None


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (None, None),
        (" ", None),
        ("lease/orders-lock", FollowLease("orders-lock")),
        (" http:8008/primary ", FollowHttp(8008, "/primary")),
        ("http:8008", FollowHttp(8008, "/")),
        ("https:8200/v1/sys/health", FollowHttp(8200, "/v1/sys/health", "https")),
        ("election/orders", FollowElection("orders")),
    ],
)
def test_leader_may_be_followed(text, expected):
    assert leader_service(follow=text).follow == expected


@pytest.mark.parametrize("text", ["lease/", "lease", "http:/primary", "http:99999/", "ftp:1/", "election/"])
def test_unknown_leader_is_rejected(text):
    with pytest.raises(InvalidService, match=r"lease/NAME.*election/NAME.*http:PORT/PATH"):
        leader_service(follow=text)


def test_empty_label_is_named(snapshot):
    unnamed = service("orders-leader", leader_of="orders")
    unnamed.metadata.labels["raftq.io/leader-of"] = ""
    with pytest.raises(InvalidService) as raised:
        LeaderService.of(unnamed)
    snapshot(str(raised.value))


def test_name_must_be_one_that_agents_may_write():
    with pytest.raises(InvalidService, match="orders-first-leader"):
        leader_service("orders-first")


def test_selector_is_needed():
    with pytest.raises(InvalidService, match="written-by-the-leader"):
        leader_service(selector=None)


def test_leader_service_that_leads_to_a_name_is_rejected(snapshot):
    with pytest.raises(InvalidService) as raised:
        leader_service(type="ExternalName")
    snapshot(str(raised.value))


@pytest.mark.parametrize(
    "source",
    [
        None,
        service("orders", selector=None),
        service("orders", type="ExternalName"),
        service("orders", leader_of="other"),
    ],
    ids=["missing", "no selector", "ExternalName", "leader Service"],
)
def test_source_without_candidates_is_named(source, snapshot):
    with pytest.raises(InvalidService) as raised:
        check_source(leader_service(), source, has_own_pods=False)
    snapshot(str(raised.value))


def test_selector_that_matches_pods_is_named(snapshot):
    with pytest.raises(InvalidService) as raised:
        check_source(leader_service(), service("orders"), has_own_pods=True)
    snapshot(str(raised.value))


def test_ports_have_the_names_of_the_leader_service_and_the_numbers_of_the_pod():
    web, metrics = EndpointPort("web", 8080), EndpointPort("metrics", 9090)
    assert route_ports(leader_service(ports=("http",)), pod("a", ports=(web,))) == (EndpointPort("http", 8080),)
    assert route_ports(leader_service(ports=("metrics",)), pod("a", ports=(web, metrics))) == (metrics,)


def test_ports_with_other_names_are_named(snapshot):
    candidate = pod("a", ports=(EndpointPort("web", 8080), EndpointPort("metrics", 9090)))
    with pytest.raises(InvalidService) as raised:
        route_ports(leader_service(ports=("http",)), candidate)
    snapshot(str(raised.value))


def test_port_with_another_protocol_is_named_with_it(snapshot):
    udp = replace(leader_service(), ports=(ServicePort("http", "UDP"),))
    with pytest.raises(InvalidService) as raised:
        route_ports(udp, pod("a"))
    snapshot(str(raised.value))


@pytest.mark.parametrize(
    ("fields", "is_advised"),
    [
        ({}, False),
        ({"ports": (ServicePort("http", port=80, target_port=8080),)}, False),
        ({"ports": (ServicePort("http", port=80, target_port="web"),)}, False),
        ({"ports": (ServicePort("http", port=80, target_port=80),)}, True),
        ({"ip_families": ("IPv4", "IPv6")}, True),
        ({"internal_traffic_policy": "Local"}, True),
    ],
)
def test_advice_names_clients_that_do_not_reach_the_service(fields, is_advised, snapshot):
    described = service("orders-leader", leader_of="orders")
    described = replace(described, spec=replace(described.spec, **fields))
    advice = advise(LeaderService.of(described), described, {"a": pod("a")})
    assert (advice is not None) == is_advised
    if is_advised:
        snapshot(advice)


def test_candidates_keep_only_the_ports_that_are_routed():
    """Kubernetes orders the ports of an EndpointSlice by a hash: the first one may be that of an exporter."""
    metrics, web = EndpointPort("metrics", 9464), EndpointPort("http", 3000)
    (found,) = routable(leader_service(ports=("http",)), {"a": pod("a", ports=(metrics, web))}).values()
    assert found.ports == (web,)
