"""NAME-leader takes the usual fields of an exposed Service, and no other object gets them."""

from typing import Any

import kubernetes_validate
import pytest

from tests.support.deploy.rendered_chart import Deployment, Object, Objects, Refused

BROKER = {"name": "broker", "image": "broker"}
SPEC = {
    "loadBalancerClass": "example.org/internal",
    "loadBalancerSourceRanges": ["10.0.0.0/8"],
    "allocateLoadBalancerNodePorts": False,
    "externalTrafficPolicy": "Local",
}


def render(deployment: Deployment, entry: object = 1883, **service: Any) -> Objects:
    return deployment.template(
        extraContainers=[BROKER], leaderPorts=[entry], service=service, networkPolicy={"allowExternal": True}
    )


def leader(chart: Objects) -> Object:
    spec: Object = chart.one("Service", "raftq-leader")["spec"]
    return spec


def others(chart: Objects) -> list[Object]:
    return [each for each in chart if each != chart.one("Service", "raftq-leader")]


@pytest.mark.parametrize("kind", ["NodePort", "LoadBalancer"])
@pytest.mark.parametrize("node_port", [31883, " 31883"])
def test_only_the_leader_service_gets_the_node_port(deployment: Deployment, kind: str, node_port: object) -> None:
    chart = render(deployment, {"port": 1883, "nodePort": node_port}, leaderType=kind, directType=kind)
    assert [(each["port"], each["nodePort"]) for each in leader(chart)["ports"]] == [(1883, 31883)]
    assert others(chart) == others(render(deployment, directType=kind))


@pytest.mark.parametrize("node_port", [None, "", 0])
def test_empty_node_port_lets_kubernetes_choose(deployment: Deployment, node_port: object) -> None:
    chart = render(deployment, {"port": 1883, "nodePort": node_port}, leaderType="NodePort")
    assert chart == render(deployment, leaderType="NodePort")


@pytest.mark.parametrize("node_port", [70000, -1, "mqtt", 31883.5, True, [31883]], ids=str)
def test_invalid_node_port_is_rejected(deployment: Deployment, node_port: object) -> None:
    with pytest.raises(Refused, match=r"leaderPorts: the entry .*nodePort"):
        render(deployment, {"port": 1883, "nodePort": node_port}, leaderType="NodePort")


def test_second_entry_for_a_port_cannot_add_a_node_port_unnoticed(deployment: Deployment) -> None:
    with pytest.raises(Refused, match="both define"):
        deployment.template(leaderPorts=[1883, {"port": 1883, "nodePort": 31883}], service={"leaderType": "NodePort"})


def test_node_port_of_a_service_that_is_not_exposed_is_rejected(deployment: Deployment) -> None:
    """Kubernetes would accept the upgrade that changes the type, and reject every later one."""
    with pytest.raises(Refused, match="leaderType"):
        render(deployment, {"port": 1883, "nodePort": 31883})


def test_only_the_leader_service_gets_the_further_fields(deployment: Deployment) -> None:
    chart = render(deployment, leaderType="LoadBalancer", leaderSpec=SPEC)
    plain = render(deployment, leaderType="LoadBalancer")
    assert leader(chart) == leader(plain) | SPEC
    assert others(chart) == others(plain)
    kubernetes_validate.validate(chart.one("Service", "raftq-leader"), "1.30", strict=True)


def test_further_fields_override_the_ip_families_of_all_services(deployment: Deployment) -> None:
    shared = {"ipFamilyPolicy": "PreferDualStack", "ipFamilies": ["IPv4"]}
    chart = render(deployment, leaderSpec={"ipFamilies": ["IPv6"]}, **shared)
    assert leader(chart).items() >= (shared | {"ipFamilies": ["IPv6"]}).items()
    assert others(chart) == others(render(deployment, **shared))


@pytest.mark.parametrize(
    ("field", "value"),
    [
        ("selector", {"app": "other"}),
        ("selector", {}),
        ("ports", [{"port": 1}]),
        ("type", "NodePort"),
        ("publishNotReadyAddresses", False),
        ("clusterIP", "None"),
        ("clusterIPs", ["None"]),
    ],
    ids=str,
)
def test_field_that_would_break_the_route_is_rejected_by_name(deployment: Deployment, field: str, value: Any) -> None:
    with pytest.raises(Refused) as refused:
        render(deployment, leaderSpec={field: value})
    assert "service.leaderSpec" in refused.value.chart_message
    assert field.removesuffix("s") in refused.value.chart_message


@pytest.mark.parametrize(
    ("spec", "ports"),
    [
        ({"externalIPs": ["192.0.2.1"]}, [1883]),
        ({"externalIPs": []}, [7480, 1883]),
        ({"clusterIP": "10.96.0.9"}, [7480, 1883]),
    ],
    ids=str,
)
def test_external_address_has_no_port_of_the_agents(deployment: Deployment, spec: Object, ports: list[int]) -> None:
    chart = render(deployment, leaderSpec=spec, directHttpApi=True)
    assert [each["port"] for each in leader(chart)["ports"]] == ports
    assert others(chart) == others(render(deployment, directHttpApi=True))


def test_key_that_is_left_over_from_deleted_lines_restores_the_defaults(deployment: Deployment) -> None:
    chart = deployment.template(leaderPorts=[1883], service=None, tests=True)
    assert chart == deployment.template(leaderPorts=[1883], tests=True)
