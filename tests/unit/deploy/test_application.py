"""What the chart does for an application in the agents' pods: the preStop hook, the grace period and the settings."""

import re
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
import yaml

from raftq_k8s.agent.shutdown import ENDPOINT_SETTLE_S
from raftq_k8s.config.loader import load_config
from raftq_k8s.config.settings import AgentConfig
from raftq_k8s.features.application.options import manages_application
from tests.support.deploy.rendered_chart import CHART, Deployment, Object, Objects, Refused, copy_with_notes

WEB = {"name": "web", "image": "web"}
SIDECAR = {"name": "sidecar", "image": "sidecar", "restartPolicy": "Always"}
SETUP = {"name": "setup", "image": "setup"}
OWN_HOOK = {"exec": {"command": ["true"]}}
FROM_SECRET = {"secretKeyRef": {"name": "mine", "key": "value"}}


def sleep(seconds: int) -> Object:
    return {"preStop": {"sleep": {"seconds": seconds}}}


def lifecycles(chart: Objects) -> dict[str, Object]:
    """Return the lifecycle hooks by container, for the containers that have any."""
    spec = chart.pod()["spec"]
    containers = [*spec["containers"], *spec.get("initContainers", [])]
    return {each["name"]: each["lifecycle"] for each in containers if each.get("lifecycle")}


def grace_period(chart: Objects) -> int:
    seconds: int = chart.pod()["spec"]["terminationGracePeriodSeconds"]
    return seconds


def agent_config(chart: Objects) -> AgentConfig:
    """Return the settings that the agent reads from its container, except for those from `valueFrom`."""
    agent = chart.agent()
    return load_config(agent["args"][1:], {each["name"]: each["value"] for each in agent["env"] if "value" in each})


def variables(**settings: str) -> list[Object]:
    return [{"name": f"RAFTQ_{key.upper()}", "value": value} for key, value in settings.items()]


def test_containers_and_native_sidecars_get_the_hook_and_init_containers_do_not(deployment: Deployment) -> None:
    chart = deployment.template(extraContainers=[WEB, WEB | {"name": "other"}], extraInitContainers=[SETUP, SIDECAR])
    assert lifecycles(chart) == {"web": sleep(3), "other": sleep(3), "sidecar": sleep(3)}


@pytest.mark.parametrize(
    ("given", "expected"),
    [
        ({"preStop": OWN_HOOK}, {"preStop": OWN_HOOK}),
        ({"postStart": OWN_HOOK}, {"postStart": OWN_HOOK} | sleep(3)),
        ({"preStop": None}, sleep(3)),
        (None, sleep(3)),
    ],
    ids=str,
)
def test_own_hooks_are_kept(deployment: Deployment, given: Object | None, expected: Object) -> None:
    chart = deployment.template(extraContainers=[WEB | {"lifecycle": given}], extraInitContainers=[SIDECAR])
    assert lifecycles(chart) == {"web": expected, "sidecar": sleep(3)}


@pytest.mark.parametrize(("version", "has_hook"), [("1.29.9", False), ("1.30.0", True), ("1.30.0-gke.1", True)])
def test_hook_needs_kubernetes_1_30(deployment: Deployment, version: str, has_hook: bool) -> None:
    assert bool(lifecycles(deployment.template(extraContainers=[WEB], kubernetes=version))) == has_hook


@pytest.mark.parametrize(
    ("environment", "arguments"),
    [
        (variables(application_exec="/hook"), []),
        (variables(application_webhook="http://localhost/role?token="), []),
        (variables(application_file="/shared/role"), []),
        (variables(application_file=" "), []),
        (variables(application_file="/shared/role") + variables(application_file=""), []),
        (variables(application_file="/shared/role"), ["--application-file="]),
        (variables(application_file="/shared/role", application_mode="OFF"), []),
        (variables(application_file="/shared/role", application_mode="off"), ["--application-mode", "auto"]),
        (variables(application_status_source="put"), []),
        (variables(application_status_source="Hook"), []),
        (variables(application_status_source="put"), ["--application-status-source=hook"]),
        (variables(application_mode="exclusive"), []),
        (variables(application_mode="auto", application_health_check="localhost:80"), []),
        ([], ["--application-mode=fenced"]),
        ([], ["--application-exec", "/hook --role=", "--log-level=debug"]),
        ([], ["--application-webhook=http://localhost/role?token="]),
        ([], ["--application-watchdog=0"]),
    ],
    ids=str,
)
def test_hook_is_added_unless_the_agent_stops_the_application_without_a_call(
    deployment: Deployment, environment: list[Object], arguments: list[str]
) -> None:
    chart = deployment.template(extraContainers=[WEB], extraEnv=environment, extraArgs=arguments)
    config = agent_config(chart)
    is_called = config.application_exec or config.application_webhook
    assert lifecycles(chart) == ({} if manages_application(config) and not is_called else {"web": sleep(3)})


@pytest.mark.parametrize(
    ("unknown", "known", "has_hook"),
    [
        ("APPLICATION_FILE", [], False),
        ("APPLICATION_WEBHOOK", variables(application_file="/shared/role"), True),
        ("APPLICATION_STATUS_SOURCE", [], False),
        ("APPLICATION_MODE", variables(application_file="/shared/role"), False),
        ("APPLICATION_MODE", [], True),
        ("APPLICATION_FILE", [{"name": "RAFTQ_APPLICATION_MODE", "value": False}], True),
    ],
    ids=str,
)
def test_hook_of_the_agent_from_a_secret_counts_as_set(
    deployment: Deployment, unknown: str, known: list[Object], has_hook: bool
) -> None:
    environment = [{"name": f"RAFTQ_{unknown}", "valueFrom": FROM_SECRET}, *known]
    assert bool(lifecycles(deployment.template(extraContainers=[WEB], extraEnv=environment))) == has_hook


@pytest.mark.parametrize("seconds", [1, 12, 3600])
def test_drain_time_applies_to_application_and_agent(deployment: Deployment, seconds: int) -> None:
    chart = deployment.template(extraContainers=[WEB], drainSeconds=seconds)
    assert lifecycles(chart) == {"web": sleep(seconds)}
    assert agent_config(chart).endpoint_settle_ms == seconds * 1000


def test_default_drain_time_is_that_of_the_agent(deployment: Deployment) -> None:
    assert yaml.safe_load((CHART / "values.yaml").read_text())["drainSeconds"] == ENDPOINT_SETTLE_S
    assert agent_config(deployment.template()).endpoint_settle_ms is None


def test_drain_time_of_zero_adds_nothing(deployment: Deployment) -> None:
    chart = deployment.template(extraContainers=[WEB], drainSeconds=0)
    assert chart.pod()["spec"]["containers"][1] == WEB
    assert agent_config(chart).endpoint_settle_ms is None
    assert grace_period(chart) == grace_period(deployment.template(profile="steady"))


@pytest.mark.parametrize("own", [None, 10, 65, 300])
@pytest.mark.parametrize("seconds", [1, 12])
def test_application_keeps_its_time_after_sigterm(deployment: Deployment, own: int | None, seconds: int) -> None:
    values = {"extraContainers": [WEB], "terminationGracePeriodSeconds": own}
    before = grace_period(deployment.template(drainSeconds=0, **values))
    assert grace_period(deployment.template(drainSeconds=seconds, **values)) == before + seconds


@pytest.mark.parametrize(
    "values",
    [
        {},
        {"extraContainers": [WEB | {"lifecycle": {"preStop": OWN_HOOK}}]},
        {"extraContainers": [WEB], "kubernetes": "1.29.0"},
    ],
    ids=str,
)
def test_without_a_hook_the_grace_period_only_covers_the_agent(deployment: Deployment, values: dict[str, Any]) -> None:
    before = grace_period(deployment.template(drainSeconds=0, **values))
    assert grace_period(deployment.template(drainSeconds=12, **values)) == before + 12 - ENDPOINT_SETTLE_S
    assert grace_period(deployment.template(drainSeconds=12, terminationGracePeriodSeconds=300, **values)) == 300


@pytest.mark.parametrize(("container", "profile"), [(SETUP, "fast"), (SIDECAR, "steady")], ids=str)
def test_native_sidecar_selects_the_steady_profile(deployment: Deployment, container: Object, profile: str) -> None:
    assert agent_config(deployment.template(extraInitContainers=[container])).profile == profile


@pytest.mark.parametrize(("value", "setting"), [(None, "auto"), (True, "on"), (False, "off")])
def test_follow_pod_readiness_is_a_value(deployment: Deployment, value: bool | None, setting: str) -> None:
    assert agent_config(deployment.template(followPodReadiness=value)).follow_pod_readiness == setting


@pytest.mark.parametrize(("value", "ms"), [(None, 30_000), (0.1, 100), (1.001, 1001), ("2.5", 2500), (3600, 3_600_000)])
def test_tolerance_of_the_health_check_is_a_value(deployment: Deployment, value: float | str | None, ms: int) -> None:
    """`--set` passes a fraction as a string."""
    chart = deployment.template(applicationHealthCheckToleranceSeconds=value)
    assert agent_config(chart).application_unhealthy_after_ms == ms


GIVEN = {"follow_pod_readiness": "off", "application_unhealthy_after_ms": "7000", "endpoint_settle_ms": "8000"}


@pytest.mark.parametrize(
    "given",
    [
        {"extraEnv": variables(**GIVEN)},
        {"extraEnv": variables(**dict.fromkeys(GIVEN, ""))},
        {"extraEnv": [{"name": each["name"], "valueFrom": FROM_SECRET} for each in variables(**GIVEN)]},
        {"extraArgs": [f"--{key.replace('_', '-')}={value}" for key, value in GIVEN.items()]},
    ],
    ids=["variables", "empty", "valueFrom", "options"],
)
def test_settings_of_the_user_override_the_values(deployment: Deployment, given: dict[str, Any]) -> None:
    values = {"followPodReadiness": True, "applicationHealthCheckToleranceSeconds": 5, "drainSeconds": 12}
    assert deployment.template(**given, **values).agent() == deployment.template(**given).agent()


@pytest.mark.parametrize(
    ("name", "value"),
    [
        *(("drainSeconds", value) for value in (-1, 1.5, "3s", 3601)),
        *(("applicationHealthCheckToleranceSeconds", value) for value in (0, -1, "0.05", "30s", 30_000, True)),
        ("followPodReadiness", "auto"),
        ("extraContainers", [WEB | {"lifecycle": "sleep"}]),
    ],
    ids=str,
)
def test_invalid_values_are_rejected_by_name(deployment: Deployment, name: str, value: Any) -> None:
    with pytest.raises(Refused, match=name):
        deployment.template(**{name: value})


def test_notes_explain_the_hook_before_kubernetes_1_30(
    deployment: Deployment, tmp_path: Path, snapshot: Callable[..., None]
) -> None:
    containers = {
        "extraContainers": [WEB, {"name": "own", "lifecycle": {"preStop": OWN_HOOK}}],
        "extraInitContainers": [SETUP, SIDECAR],
    }
    chart = copy_with_notes(tmp_path / "chart")
    notes = deployment.template(chart=chart, kubernetes="1.29.0", drainSeconds=12, **containers).notes()
    snapshot(notes.partition("WARNING: ")[2])


@pytest.mark.parametrize(
    "values",
    [
        {"kubernetes": "1.30.0"},
        {"drainSeconds": 0},
        {"extraContainers": []},
        {"extraContainers": [WEB | {"lifecycle": {"preStop": OWN_HOOK}}]},
        {"extraEnv": variables(application_file="/shared/role")},
    ],
    ids=str,
)
def test_notes_omit_the_hook_if_none_is_missing(deployment: Deployment, tmp_path: Path, values: dict[str, Any]) -> None:
    given: dict[str, Any] = {"kubernetes": "1.29.0", "extraContainers": [WEB]} | values
    assert "preStop" not in deployment.template(chart=copy_with_notes(tmp_path / "chart"), **given).notes()


@pytest.mark.parametrize(
    ("values", "policy", "warns"),
    [
        ({"extraInitContainers": [SETUP]}, "AlwaysAllow", False),
        ({"extraInitContainers": [SIDECAR]}, "IfHealthyBudget", False),
        ({"extraContainers": [WEB]}, "IfHealthyBudget", False),
        ({"extraContainers": [WEB], "podDisruptionBudget": {"unhealthyPodEvictionPolicy": ""}}, None, False),
        (
            {"extraContainers": [WEB], "podDisruptionBudget": {"unhealthyPodEvictionPolicy": "AlwaysAllow"}},
            "AlwaysAllow",
            True,
        ),
    ],
)
def test_budget_protects_voters_with_an_unready_application_or_the_notes_warn(
    deployment: Deployment, chart_with_notes: Path, values: Object, policy: str | None, warns: bool
) -> None:
    chart = deployment.template(chart=chart_with_notes, **values)
    assert chart.one("PodDisruptionBudget")["spec"].get("unhealthyPodEvictionPolicy") == policy
    assert ("IfHealthyBudget" in chart.notes()) == warns


def test_notes_name_a_proxy_port_whose_target_no_container_declares(
    deployment: Deployment, chart_with_notes: Path
) -> None:
    ports = [
        {"name": "correct", "port": 8081, "targetPort": 8080},
        {"name": "mistyped", "port": 8082, "targetPort": 8008},
    ]
    web = WEB | {"ports": [{"containerPort": 8080}]}
    notes = deployment.template(chart=chart_with_notes, extraContainers=[web], proxy={"ports": ports}).notes()
    assert ("port correct" in notes, "port mistyped" in notes) == (False, True)


def test_notes_name_the_application_containers_that_can_write_to_the_raft_volume(
    deployment: Deployment, chart_with_notes: Path
) -> None:
    def mounting(container: Object, **mount: object) -> Object:
        return container | {"volumeMounts": [{"name": "data", "mountPath": f"/in-{container['name']}", **mount}]}

    notes = deployment.template(
        chart=chart_with_notes,
        extraContainers=[
            mounting(WEB),
            mounting({"name": "reader"}, readOnly=True),
            mounting({"name": "own"}, name="files"),
        ],
        extraInitContainers=[mounting(SETUP), mounting(SIDECAR)],
    ).notes()
    assert re.findall(r"WARNING.*/in-(\w+)", notes) == ["web", "sidecar"]


@pytest.mark.parametrize("members", [1, 2, 4])
def test_notes_warn_about_two_members(deployment: Deployment, chart_with_notes: Path, members: int) -> None:
    assert ("WARNING" in deployment.template(chart=chart_with_notes, replicaCount=members).notes()) == (members == 2)


def test_application_can_be_the_default_container(deployment: Deployment, chart_with_notes: Path) -> None:
    annotations = {"kubectl.kubernetes.io/default-container": "web"}
    chart = deployment.template(chart=chart_with_notes, extraContainers=[WEB], podAnnotations=annotations)
    assert chart.pod()["metadata"]["annotations"]["kubectl.kubernetes.io/default-container"] == "web"
    assert "--container agent" in chart.notes()


def test_min_ready_seconds_reaches_the_statefulset_and_restarts_no_pod(deployment: Deployment) -> None:
    chart = deployment.template(minReadySeconds=30)
    assert chart.one("StatefulSet")["spec"]["minReadySeconds"] == 30
    assert chart.pod() == deployment.template().pod()


@pytest.mark.parametrize("value", ["extraContainers", "extraInitContainers"])
def test_probes_and_prometheus_find_the_agent_beside_a_port_named_http(deployment: Deployment, value: str) -> None:
    container = WEB | {"ports": [{"name": "http", "containerPort": 8080}]}
    chart = deployment.template(monitoring={"podMonitor": {"enabled": True}}, **{value: [container]})
    agent = chart.agent()
    assert {each["name"]: each["containerPort"] for each in agent["ports"]} == {"raft": 7400, "raftq-http": 7480}
    probes = [agent[f"{kind}Probe"]["httpGet"] for kind in ("startup", "liveness", "readiness")]
    assert {each["port"] for each in probes + chart.one("PodMonitor")["spec"]["podMetricsEndpoints"]} == {"raftq-http"}
