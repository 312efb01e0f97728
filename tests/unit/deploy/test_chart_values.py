"""The chart keeps the type of each value, and rejects the values that cannot work."""

import json
from collections.abc import Callable, Iterable
from itertools import chain
from pathlib import Path
from typing import Any

import pytest
import yaml

from tests.support.deploy.rendered_chart import CHART, Deployment, Refused, environment

TEXTS = {
    *("name", "namespace", "value", "serviceName", "serviceAccountName", "priorityClassName", "image", "storage"),
    *("labels", "annotations", "matchLabels", "selector", "nodeSelector", "resourceNames", "args", "accessModes"),
}
"""Fields whose values are strings, or lists or maps of strings."""


def first_and_long(cases: Iterable[object]) -> list[object]:
    """Mark all cases but the first as long. They differ only in which word YAML misreads if quotes are missing."""
    first, *others = cases
    return [first, *(pytest.param(case, marks=pytest.mark.long) for case in others)]


def no_texts(where: str, value: Any, text: bool = False) -> list[str]:
    """Return the places where Kubernetes requires a string, but the value has another type."""
    if isinstance(value, dict):
        keys = [f"the key {key!r} of {where}" for key in value if not isinstance(key, str)]
        parts = (no_texts(f"{where}.{key}", part, text or key in TEXTS) for key, part in value.items())
        return [*keys, *chain.from_iterable(parts)]
    if isinstance(value, list):
        return [found for part in value for found in no_texts(where, part, text)]
    return [f"{where}: {value!r}"] if value is None or (text and not isinstance(value, str)) else []


@pytest.mark.parametrize(
    "values",
    [
        *first_and_long(
            {"namespace": word, "roleLabel": word, "priorityClassName": word, "serviceAccount": {"name": word}}
            for word in ("123", "1e3", "true", "null", "0x1f", "on", "no")
        ),
        *first_and_long({"release": word} for word in ("true", "null", "on", "y", "no")),
        *first_and_long({"release": word, "fullnameOverride": "raftq"} for word in ("123", "1e3", "true", "0b1")),
        *first_and_long({"fullnameOverride": word} for word in ("true", "null", "on")),
        {"serviceAccount": {"name": "a: b"}, "persistence": {"size": 1e9}},
        {"podLabels": {"1": "2"}, "podAnnotations": {"true": "no"}, "nodeSelector": {"null": "1"}},
        {"extraArgs": ["1", "true"], "extraEnv": [{"name": "yes", "value": "1e3"}]},
        {"podDisruptionBudget": {"maxUnavailable": "50%"}, "terminationGracePeriodSeconds": 10000000},
    ],
    ids=str,
)
def test_a_text_stays_a_text_whatever_it_looks_like(deployment: Deployment, values: dict[str, Any]) -> None:
    chart = deployment.template(**values, tests=True)
    assert [found for each in chart for found in no_texts(each["kind"], each)] == []
    assert type(chart.one("StatefulSet")["spec"]["template"]["spec"]["terminationGracePeriodSeconds"]) is int


UNQUOTED = [
    *(("100", "100"), ("1000000", "1000000"), ("123456789012345", "123456789012345"), ("0", "0"), ("-5", "-5")),
    *(("0.1", "0.1"), ("1e3", "1000"), ('"1e3"', "1e3"), ('"off"', "off"), ('""', "")),
    *(("2030-01-01", "2030-01-01"), ("off", "false"), ("no", "false"), ("on", "true"), ("True", "true")),
]
"""Values as they are written in YAML, and the strings that a container must receive."""


def test_variables_need_no_quotes(deployment: Deployment, tmp_path: Path) -> None:
    """YAML parses these values as numbers and booleans, but Kubernetes accepts only strings."""
    variables = ", ".join(f"{{name: A{number}, value: {written}}}" for number, (written, _) in enumerate(UNQUOTED))
    container = f"[{{name: application, image: x, env: [{variables}]}}]"
    (tmp_path / "values.yaml").write_text(
        f"extraEnv: [{variables}]\n"
        f"extraContainers: {container}\nextraInitContainers: {container.replace('application', 'first')}\n"
    )
    pod = deployment.template(files=(tmp_path / "values.yaml",)).pod()["spec"]
    agent, application = pod["containers"]
    [first] = pod["initContainers"]
    for given in map(environment, (agent, application, first)):
        assert [(written, given[f"A{number}"]) for number, (written, _) in enumerate(UNQUOTED)] == UNQUOTED


@pytest.mark.parametrize(
    ("written", "text"),
    [pytest.param(*case, marks=[] if case[0] in ("1000000", "off", "on") else pytest.mark.long) for case in UNQUOTED],
)
def test_settings_need_no_quotes(deployment: Deployment, tmp_path: Path, written: str, text: str) -> None:
    (tmp_path / "values.yaml").write_text(f"extraEnv: [{{name: RAFTQ_UI, value: {written}}}]\n")
    agent = deployment.template(files=(tmp_path / "values.yaml",)).agent()
    assert environment(agent)["RAFTQ_UI"] == {"true": "on", "false": "off"}.get(text, text)


def test_a_number_that_yaml_would_round_needs_quotes(deployment: Deployment, snapshot: Callable[..., None]) -> None:
    with pytest.raises(Refused) as refusal:
        deployment.template(extraEnv=[{"name": "A", "value": 12345678901234567890}])
    snapshot(refusal.value.chart_message)


OPTIONAL = [
    *("fullnameOverride", "imagePullSecrets", "profile", "resources", "updateStrategy", "podSecurityContext"),
    *("securityContext", "startupProbe", "livenessProbe", "readinessProbe", "topologySpreadConstraints", "affinity"),
    *("nodeSelector", "tolerations", "priorityClassName", "podLabels", "podAnnotations", "extraArgs", "extraEnv"),
    *("extraContainers", "extraInitContainers", "extraVolumes", "extraVolumeMounts", "nofailover"),
    *("leaderPriority", "leaderZone", "clusterDomain", "terminationGracePeriodSeconds", "applicationHealthCheck"),
    *("externalScaling", "ordinalsStart", "leaseReads", "directRoute", "auth", "networkPolicy", "monitoring"),
    *("leaderServices", "releaseLeases", "enabled", "global", "drainSeconds", "followPodReadiness"),
    *("applicationHealthCheckToleranceSeconds", "extraVolumeClaimTemplates", "extraObjects", "tls", "limits"),
    *("proxy", "minReadySeconds", "bridge", "labelHoldSeconds", "leaderPorts", "restartOnConfigChange", "service"),
]


def test_what_is_optional_may_be_null(deployment: Deployment) -> None:
    chart = deployment.template(**dict.fromkeys(OPTIONAL), tests=True)
    assert [found for each in chart for found in no_texts(each["kind"], each)] == []
    assert chart.agent().keys().isdisjoint(OPTIONAL)


@pytest.mark.parametrize(
    ("values", "named"),
    [
        ({"fullnameOverride": "a.b"}, "a.b"),
        ({"fullnameOverride": "a" * 53}, "`enabled: false` under `directRoute`"),
        ({"release": "a" * 50}, "`enabled: false` under `directRoute`"),
        ({"podLabels": {"role": "database"}}, "role"),
        ({"podLabels": {"app.kubernetes.io/name": "x"}}, "app.kubernetes.io/name"),
        ({"podLabels": {"controller-revision-hash": "x"}}, "controller-revision-hash"),
        ({"roleLabel": "app.kubernetes.io/instance"}, "roleLabel"),
        ({"podAnnotations": {"raftq.io/term": "7"}}, "raftq.io/term"),
        ({"extraEnv": [{"name": "RAFTQ_NAME", "value": "x"}]}, "RAFTQ_NAME"),
        *(
            ({"extraEnv": [{"name": name, "value": "1"}]}, name)
            for name in ("RAFTQ_HTTP_PORT", "RAFTQ_RAFT_PORT", "RAFTQ_DATA")
        ),
        *(
            ({"extraArgs": arguments}, arguments[0][:6])
            for arguments in (["--http-port=1"], ["--http-port", "1"], ["--raft-port=1"], ["--data=/tmp"], ["--data"])
        ),
        ({"peers": {"authentication": "tls"}}, "peers.issuerRef"),
        ({"auth": {"enabled": False, "reads": True}}, "auth.reads"),
        *(({"extraVolumes": [{"name": name, "emptyDir": {}}]}, name) for name in ("data", "peers", "token")),
        ({"extraContainers": [{"name": "agent"}]}, "agent"),
        ({"extraInitContainers": [{"name": "agent"}]}, "agent"),
        ({"service": {"extraPorts": [{"name": "a", "port": 1, "targetPort": "b"}]}}, "service.extraPorts"),
        *(({"persistence": {"size": size}}, "64Mi") for size in ("1Mi", "67M", "0.06Gi", "6e7", "500m", 64)),
        ({"nofailover": [0, 1]}, "nofailover"),
        ({"nofailover": [0], "replicaCount": 2}, "nofailover"),
        ({"nofailover": [2], "leaderPriority": {"2": 1}}, "leaderPriority"),
        *(
            ({"extraContainers": [{"name": "x", "ports": [{"name": "http"}, {"name": port}]}]}, port)
            for port in ("raftq-http", "raft")
        ),
    ],
)
def test_what_cannot_work_is_refused_with_a_sentence(
    deployment: Deployment, values: dict[str, Any], named: str, snapshot: Callable[..., None]
) -> None:
    with pytest.raises(Refused) as refusal:
        deployment.template(**values)
    assert named in refusal.value.chart_message
    snapshot(refusal.value.chart_message)


@pytest.mark.parametrize(
    "values",
    [
        {"replicas": 3},
        {"peers": {"authentication": "password"}},
        {"auth": {"reads": "yes"}},
        {"image": {"name": "x"}},
        {"image": {"repository": ""}},
        {"replicaCount": "three"},
        {"replicaCount": -1},
        {"replicaCount": 65},
        {"profile": "slow"},
        {"log": {"level": "loud"}},
        {"roleLabel": "no spaces here"},
        {"service": {"port": 0}},
        {"persistence": {"size": "much"}},
        {"persistence": {"accessMode": "ReadWriteMany"}},
        *({"podDisruptionBudget": {"maxUnavailable": value}} for value in (0, "0%", "00%", "0", "101%")),
        {"podDisruptionBudget": {"unhealthyPodEvictionPolicy": "Never"}},
        {"service": {"ipFamilies": ["IPv5"]}},
        {"leaderServices": {"namespaces": ["shop,pay"]}},
        {"nofailover": [-1]},
        {"nofailover": ["raftq-2"]},
        {"livenessProbe": {"successThreshold": 2}},
        {"startupProbe": {"successThreshold": 2}},
        {"readinessProbe": {"terminationGracePeriodSeconds": 5}},
        {"livenessProbe": {"httpGet": {"path": "/"}}},
        {"podLabels": {"number": 1}},
        {"extraArgs": [1]},
        {"extraEnv": [{"name": "A", "value": [1]}]},
        {"extraContainers": [{"name": "x", "args": ["--port", 1]}]},
        {"extraInitContainers": [{"name": "x", "command": ["sleep", 1]}]},
        {"tolerations": [{"key": "dedicated", "value": True}]},
        {"podSecurityContext": {"sysctls": [{"name": "net.core.somaxconn", "value": 1024}]}},
        {"affinity": {"podAffinity": {"x": [{"labelSelector": {"matchLabels": {"number": 1}}}]}}},
        {"affinity": {"nodeAffinity": {"x": {"matchExpressions": [{"key": "a", "operator": "In", "values": [1]}]}}}},
    ],
    ids=str,
)
def test_values_that_the_schema_does_not_know_are_refused(deployment: Deployment, values: dict[str, Any]) -> None:
    with pytest.raises(Refused, match="values don't meet the specifications of the schema"):
        deployment.template(**values)


def test_values_and_schema_know_the_same_names() -> None:
    values = yaml.safe_load((CHART / "values.yaml").read_text())
    schema = json.loads((CHART / "values.schema.json").read_text())
    assert set(values) == set(schema["properties"])


def test_every_value_has_a_description() -> None:
    """A value may have its own description, or be part of a map that has one."""

    def without(rules: dict[str, Any], path: str) -> list[str]:
        if "description" in rules:
            return []
        parts = rules.get("properties", {})
        return [found for key, part in parts.items() for found in without(part, f"{path}.{key}")] if parts else [path]

    schema = json.loads((CHART / "values.schema.json").read_text())
    assert without(schema, "") == []


@pytest.mark.parametrize("zone", ["zone-a,zone-b", "zone a", "zone-a ", "region/zone", "-a", "a" * 64])
def test_leader_zone_that_no_node_can_have_is_rejected(deployment: Deployment, zone: str) -> None:
    with pytest.raises(Refused) as refused:
        deployment.template(leaderZone=zone)
    assert "leaderZone" in refused.value.chart_message


@pytest.mark.parametrize("zone", ["1", "eu-west-1a", "Uocm_PHX.AD-1", "a" * 63])
def test_any_label_value_is_a_leader_zone_and_a_missing_pod_may_have_a_priority(
    deployment: Deployment, zone: str
) -> None:
    agent = deployment.template(leaderZone=zone, leaderPriority={"3": 10}).agent()
    assert {"name": "RAFTQ_LEADER_ZONE", "value": zone} in agent["env"]
