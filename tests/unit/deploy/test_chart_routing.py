"""The chart values `bridge.enabled`, `labelHoldSeconds` and `service.directHttpApi`."""

import re
from pathlib import Path
from typing import Any

import pytest

from raftq_k8s.controllers.routing.bridge_rules import slice_names
from tests.support.deploy.rendered_chart import Deployment, Objects, Refused
from tests.support.documented_commands import documented_file

NO_ROUTE = {"directRoute": {"enabled": False}}
ON, OFF = {"bridge": {"enabled": True}}, {"bridge": {"enabled": False}}
UNKNOWN = {"extraEnv": [{"name": "RAFTQ_BRIDGE", "valueFrom": {"configMapKeyRef": {"name": "a", "key": "b"}}}]}


def values_of(chart: Objects, variable: str) -> list[str | None]:
    return [each.get("value") for each in chart.agent()["env"] if each["name"] == variable]


@pytest.mark.parametrize(
    ("values", "has_role", "setting"),
    [
        ({}, True, []),
        (NO_ROUTE, False, []),
        (NO_ROUTE | {"leaderServices": {"enabled": True}}, True, []),
        (NO_ROUTE | {"leaderServices": {"enabled": True, "namespaces": ["shop"]}}, False, []),
        (NO_ROUTE | {"leaderServices": {"namespaces": ["here"]}}, False, []),
        (NO_ROUTE | ON, True, ["on"]),
        (OFF, False, ["off"]),
        (ON | {"rbac": {"create": False}}, False, ["on"]),
        ({"extraArgs": ["--application-exec=/hook"]}, False, []),
        (ON | {"extraArgs": ["--application-exec=/hook"]}, False, ["on"]),
        ({"extraArgs": ["--application-exec=/hook", "--application-mode=off"]}, True, []),
        (ON | {"extraEnv": [{"name": "RAFTQ_BRIDGE", "value": False}]}, False, ["off"]),
        (NO_ROUTE | OFF | {"extraArgs": ["--bridge", "ON"]}, True, []),
        (OFF | {"extraArgs": ["--bridge=auto"]}, True, []),
        (UNKNOWN, True, [None]),
        (OFF | UNKNOWN, False, [None]),
    ],
    ids=str,
)
def test_agents_get_the_role_only_where_the_bridge_is_on(
    deployment: Deployment, values: dict[str, Any], has_role: bool, setting: list[str | None]
) -> None:
    chart = deployment.template(**values)
    kinds = {kind for kind, name in chart.names() if name == "raftq-bridge"}
    assert kinds == ({"Role", "RoleBinding"} if has_role else set())
    assert values_of(chart, "RAFTQ_BRIDGE") == setting


def test_role_allows_exactly_the_slices_that_the_agent_uses(deployment: Deployment) -> None:
    name = "n" * 52
    chart = deployment.template(release=name, serviceAccount={"name": "mine"}, **NO_ROUTE, **ON)
    role = f"{name}-bridge"
    assert len(role) <= 63, "an unassigned slice has this name as the value of a label"
    [rule] = chart.one("Role", role)["rules"]
    assert sorted(rule["resourceNames"]) == sorted([*slice_names(name, "IPv4"), *slice_names(name, "IPv6")])
    assert rule["resources"] == ["endpointslices", "endpointslices/restricted"]
    assert rule["verbs"] == ["create", "patch", "delete"]
    binding = chart.one("RoleBinding", role)
    assert (binding["roleRef"]["name"], binding["subjects"][0]["name"]) == (role, "mine")


@pytest.mark.parametrize(
    ("seconds", "setting"),
    [
        (15, []),
        (None, []),
        (0, ["0"]),
        (2.5, ["2.5"]),
        ("2.5", ["2.5"]),
        (3600, ["3600"]),
        ("unlimited", ["unlimited"]),
    ],
    ids=str,
)
def test_hold_is_passed_on_unless_it_is_the_default(deployment: Deployment, seconds: Any, setting: list[str]) -> None:
    assert values_of(deployment.template(labelHoldSeconds=seconds), "RAFTQ_LABEL_HOLD_S") == setting


@pytest.mark.parametrize(
    ("given", "setting"),
    [({"extraEnv": [{"name": "RAFTQ_LABEL_HOLD_S", "value": 7}]}, ["7"]), ({"extraArgs": ["--label-hold-s=7"]}, [])],
    ids=str,
)
def test_hold_in_the_agents_settings_wins(deployment: Deployment, given: dict[str, Any], setting: list[str]) -> None:
    assert values_of(deployment.template(labelHoldSeconds=0, **given), "RAFTQ_LABEL_HOLD_S") == setting


def test_letter_case_of_unlimited_is_ignored(deployment: Deployment) -> None:
    assert values_of(deployment.template(labelHoldSeconds="Unlimited"), "RAFTQ_LABEL_HOLD_S") == ["unlimited"]


@pytest.mark.parametrize("seconds", [-1, "15s", "", "forever"])
def test_invalid_hold_is_rejected_with_the_valid_choices(deployment: Deployment, seconds: Any) -> None:
    with pytest.raises(Refused, match=r"labelHoldSeconds.*unlimited"):
        deployment.template(labelHoldSeconds=seconds)


@pytest.mark.parametrize("bridge", [False, {"enabled": "auto"}, {"enable": True}], ids=str)
def test_invalid_bridge_is_rejected(deployment: Deployment, bridge: Any) -> None:
    with pytest.raises(Refused, match="bridge"):
        deployment.template(bridge=bridge)


def ports_of(chart: Objects, service: str) -> dict[int, int | str]:
    return {each["port"]: each["targetPort"] for each in chart.one("Service", service)["spec"]["ports"]}


def older_values() -> dict[str, Any]:
    """Return the manual's values for a route without leaderPorts, together with a container."""
    [container] = documented_file("values.yaml, for a web server")["extraContainers"]
    container["ports"] = [{"containerPort": 8080}]
    return documented_file("older-values.yaml") | {"extraContainers": [container]}


@pytest.mark.parametrize(
    ("name", "port"), [("values.yaml, for Mosquitto", 1883), ("values.yaml, for a web server", 8080)]
)
def test_first_values_of_the_manual_route_one_port_without_a_warning(
    deployment: Deployment, chart_with_notes: Path, name: str, port: int
) -> None:
    chart = deployment.template(chart=chart_with_notes, **documented_file(name))
    assert ports_of(chart, "raftq-leader") == {7480: "http", port: f"raftq-tcp-{port}"}
    assert ports_of(chart, "raftq-leader-direct") == {port: 17000 + port % 1000}
    assert "WARNING" not in chart.notes()


def test_older_values_of_the_manual_give_a_direct_route_that_leads_only_to_the_proxy(
    deployment: Deployment, chart_with_notes: Path
) -> None:
    chart = deployment.template(chart=chart_with_notes, **older_values())
    assert ports_of(chart, "raftq-leader-direct") == {80: 8081}
    assert values_of(chart, "RAFTQ_DIRECT_ROUTE_PORTS") == ["http=7480,web=8081/TCP"]
    assert ports_of(chart, "raftq-leader") == {7480: "http", 80: "web-proxy"}, "helm test and the CLI need the API"
    assert re.findall(r"raftq-leader-direct\.here:(\d+)", chart.notes()) == ["80"]
    assert "WARNING" not in chart.notes()


@pytest.mark.parametrize("value", [True, None], ids=["default", "absent, as with --reuse-values"])
def test_direct_route_has_the_api_by_default_and_the_same_pods(deployment: Deployment, value: bool | None) -> None:
    values = older_values()
    without_api = deployment.template(**values)
    values["service"]["directHttpApi"] = value
    chart = deployment.template(**values)
    assert ports_of(chart, "raftq-leader-direct") == {7480: 7480, 80: 8081}
    assert chart.one("StatefulSet") == without_api.one("StatefulSet")


def test_direct_route_without_any_port_is_refused(deployment: Deployment) -> None:
    with pytest.raises(Refused, match=r"service\.extraPorts"):
        deployment.template(service={"directHttpApi": False})
