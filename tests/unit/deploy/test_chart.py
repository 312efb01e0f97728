"""Tests of the objects that the chart renders from its values. They check the parsed objects, not the text."""

import io
import json
import math
import re
import time
import tomllib
import urllib.request
from collections.abc import Callable, Iterable
from contextlib import nullcontext
from itertools import chain, count
from pathlib import Path
from typing import Any

import msgspec
import pytest
import yaml

from raftq_k8s.agent.main import CLOSE_TIMEOUT_S
from raftq_k8s.agent.shutdown import ENDPOINT_SETTLE_S, QUORUM_WAIT_S, ROUTE_WAIT_S, TRANSFER_ELECTION_TIMEOUTS
from raftq_k8s.api.server import SHUTDOWN_GRACE_S
from raftq_k8s.config.loader import all_settings
from raftq_k8s.config.resolve import PROFILES
from raftq_k8s.config.settings import AgentConfig, Profile
from raftq_k8s.controllers.auth_secret import COPIES
from raftq_k8s.controllers.members import MemberTimings
from raftq_k8s.controllers.routing.label import LabelTimings
from raftq_k8s.kube.client import SERVICE_ACCOUNT
from raftq_k8s.release import VERSION
from raftq_k8s.transport.authentication import ServiceZone, is_certificate_of
from tests.support.deploy.fake_cluster import fake_cluster
from tests.support.deploy.rendered_chart import CHART, Deployment, Refused, allowed, copy_with_notes, selected

ALL_VALUES = sorted((CHART / "ci").glob("*-values.yaml"))


def environment(container: dict[str, Any]) -> dict[str, Any]:
    return {each["name"]: each.get("value", each.get("valueFrom")) for each in container["env"]}


@pytest.mark.parametrize("values", ALL_VALUES, ids=lambda path: path.stem)
def test_every_example_of_values_passes_lint_and_renders(deployment: Deployment, values: Path) -> None:
    deployment.lint(values)
    assert deployment.template(files=(values,)).agent()["image"]


def test_no_values_make_exactly_these_objects(deployment: Deployment) -> None:
    assert deployment.template().names() == {
        ("StatefulSet", "raftq"),
        ("Service", "raftq"),
        ("Service", "raftq-headless"),
        ("Service", "raftq-leader"),
        ("Service", "raftq-followers"),
        ("Service", "raftq-leader-direct"),
        ("ServiceAccount", "raftq"),
        ("ConfigMap", "raftq-bootstrap"),
        ("ConfigMap", "raftq-initial-cluster"),
        ("Role", "raftq"),
        ("RoleBinding", "raftq"),
        ("Role", "raftq-leader-direct"),
        ("RoleBinding", "raftq-leader-direct"),
        ("Role", "raftq-bridge"),
        ("RoleBinding", "raftq-bridge"),
        ("PodDisruptionBudget", "raftq"),
        ("Secret", "raftq-auth"),
        ("NetworkPolicy", "raftq"),
    }


def test_everything_is_named_after_the_release(deployment: Deployment) -> None:
    endings = {name.removeprefix("election") for _, name in deployment.template(release="election").names()}
    services = {"-headless", "-leader", "-leader-direct", "-followers"}
    assert endings == {"", "-auth", "-bootstrap", "-bridge", "-initial-cluster", *services}


def too_long(where: str, value: Any) -> list[str]:
    """Return the labels whose values exceed the 63 characters that Kubernetes allows."""
    if isinstance(value, dict):
        labels = value.items() if where in ("labels", "matchLabels", "selector") else ()
        here = [f"{where}: {name}={text}" for name, text in labels if isinstance(text, str) and len(text) > 63]
        return [*here, *chain.from_iterable(too_long(key, part) for key, part in value.items())]
    return [found for part in value for found in too_long(where, part)] if isinstance(value, list) else []


@pytest.mark.parametrize(("length", "direct_route"), [(49, True), (52, False)])
def test_the_longest_name_is_valid_in_all_objects(deployment: Deployment, length: int, direct_route: bool) -> None:
    """A Service's name must be a DNS label, and is also a label value on the Service's EndpointSlices."""
    chart = deployment.template(
        release="n" * length,
        tests=True,
        directRoute={"enabled": direct_route},
        leaderServices={"enabled": True},
        nofailover=[2],
        peers={"authentication": "tls", "issuerRef": {"name": "mine"}},
        monitoring={"podMonitor": {"enabled": True}, "prometheusRule": {"enabled": True}},
    )
    longest = {"Service": 63, "StatefulSet": 52}
    names = [(kind, name) for kind, name in chart.names() if len(name) > longest.get(kind, 253)]
    assert [*names, *chain.from_iterable(too_long("", each) for each in chart)] == []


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


EARLIER = {"birth", "token"}
"""Deprecated values of earlier charts."""


@pytest.mark.parametrize("file", [CHART / "values.yaml", *ALL_VALUES], ids=lambda path: path.stem)
def test_examples_name_settings_that_there_are(file: Path) -> None:
    text = file.read_text()
    variables = {setting.variable for setting in all_settings().values()}
    assert set(re.findall(r"\bRAFTQ_\w+", text)) <= variables
    assert set(re.findall(r"(?<![-\w])--[a-z][-a-z]+(?==)", text)) <= {
        each.flag for each in all_settings().values()
    } | {"--replicas", "--close-after", "--on-outage"}  # options of kubectl, the proxy and the wrapper


def test_all_members_start_at_once_and_keep_their_volumes(deployment: Deployment) -> None:
    spec = deployment.template().one("StatefulSet")["spec"]
    assert spec["podManagementPolicy"] == "Parallel"
    assert spec["persistentVolumeClaimRetentionPolicy"] == {"whenScaled": "Retain", "whenDeleted": "Retain"}
    assert spec["replicas"] == 3
    assert spec["serviceName"] == "raftq-headless"
    [claim] = spec["volumeClaimTemplates"]
    assert claim["metadata"]["name"] == "data"
    assert {"name": "data", "mountPath": "/data"} in deployment.template().agent()["volumeMounts"]


def test_agent_checks_the_application_beside_it(deployment: Deployment) -> None:
    given = environment(deployment.template(applicationHealthCheck="localhost:8080").agent())
    assert given["RAFTQ_APPLICATION_HEALTH_CHECK"] == "localhost:8080"


def test_another_number_of_pods_restarts_none(deployment: Deployment) -> None:
    assert deployment.template(replicaCount=3).pod() == deployment.template(replicaCount=5).pod()


@pytest.mark.parametrize(("replicas", "size"), [(3, "3"), (0, "1")])
def test_the_installed_pods_bootstrap_the_cluster(deployment: Deployment, replicas: int, size: str) -> None:
    """If the chart is installed without pods, the first pod bootstraps the cluster later, and the others join it."""
    chart = deployment.template(replicaCount=replicas)
    assert chart.one("StatefulSet")["spec"]["replicas"] == replicas
    assert chart.one("ConfigMap", "raftq-initial-cluster")["data"] == {"size": size, "first-ordinal": "0"}
    reference = {"name": "raftq-initial-cluster", "key": "size"}
    assert environment(chart.agent())["RAFTQ_INITIAL_CLUSTER_SIZE"] == {"configMapKeyRef": reference}


def test_pods_may_be_counted_from_another_ordinal(deployment: Deployment) -> None:
    chart = deployment.template(ordinalsStart=5, nofailover=[6])
    assert chart.one("StatefulSet")["spec"]["ordinals"] == {"start": 5}
    assert chart.one("ConfigMap", "raftq-initial-cluster")["data"]["first-ordinal"] == "5"
    assert "raftq-5.toml" in chart.one("ConfigMap", "raftq-members")["data"]
    [patched] = [each["resourceNames"] for each in chart.one("Role", "raftq")["rules"] if each["verbs"] == ["patch"]]
    assert (patched[0], patched[-1]) == ("raftq-5", "raftq-68")


def test_a_new_version_of_the_chart_changes_nothing_that_cannot_be_changed(deployment: Deployment) -> None:
    spec = deployment.template().one("StatefulSet")["spec"]
    unchangeable = [
        spec["selector"]["matchLabels"],
        *(claim["metadata"]["labels"] for claim in spec["volumeClaimTemplates"]),
    ]
    for labels in unchangeable:
        assert set(labels) == {"app.kubernetes.io/name", "app.kubernetes.io/instance"}


def test_pods_keep_the_restricted_standard(deployment: Deployment) -> None:
    chart = deployment.template(tests=True)
    for spec in (chart.pod()["spec"], chart.one("Pod")["spec"]):
        assert spec["securityContext"]["runAsNonRoot"] is True
        assert spec["securityContext"]["runAsUser"] == 65532
        assert spec["securityContext"]["seccompProfile"] == {"type": "RuntimeDefault"}
        for container in spec["containers"]:
            security = container["securityContext"]
            assert security["allowPrivilegeEscalation"] is False
            assert security["readOnlyRootFilesystem"] is True
            assert security["capabilities"] == {"drop": ["ALL"]}


def test_openshift_assigns_the_users(deployment: Deployment) -> None:
    """This must work in a subchart too, where `null` in the parent's values does not remove a default."""
    given = {"runAsUser": 1000}
    for context, left in (({}, set()), (given, {"runAsUser"})):
        chart = deployment.template(tests=True, apis=("security.openshift.io/v1",), podSecurityContext=context)
        for spec in (chart.pod()["spec"], chart.one("Pod")["spec"]):
            assert {"runAsUser", "runAsGroup", "fsGroup"} & spec["securityContext"].keys() == left
            assert spec["securityContext"]["runAsNonRoot"] is True


@pytest.mark.parametrize(
    ("written", "tag"),
    [*((word, word) for word in ("5846796", "20261222", "0", "d7d610c")), ("null", VERSION), ('""', VERSION)],
)
def test_tag_may_be_a_whole_number(deployment: Deployment, tmp_path: Path, written: str, tag: str) -> None:
    """A short commit hash can consist of digits only."""
    (tmp_path / "values.yaml").write_text(f"image: {{tag: {written}}}")
    assert deployment.template(files=(tmp_path / "values.yaml",)).agent()["image"].endswith(f":{tag}")


def test_a_leader_is_never_throttled(deployment: Deployment) -> None:
    resources = deployment.template().agent()["resources"]
    assert "cpu" not in resources["limits"]
    assert {"cpu", "memory"} <= resources["requests"].keys()


def test_pods_spread_over_zones_and_nodes_but_start_anyway(deployment: Deployment) -> None:
    chart = deployment.template()
    constraints = chart.pod()["spec"]["topologySpreadConstraints"]
    assert [each["topologyKey"] for each in constraints] == ["topology.kubernetes.io/zone", "kubernetes.io/hostname"]
    for each in constraints:
        assert each["whenUnsatisfiable"] == "ScheduleAnyway"
        assert selected(each["labelSelector"]["matchLabels"], chart.pod()["metadata"]["labels"])


def test_a_constraint_keeps_the_selector_that_it_brings(deployment: Deployment) -> None:
    mine = {
        "topologyKey": "rack",
        "maxSkew": 1,
        "whenUnsatisfiable": "DoNotSchedule",
        "labelSelector": {"matchLabels": {"a": "b"}},
    }
    assert deployment.template(topologySpreadConstraints=[mine]).pod()["spec"]["topologySpreadConstraints"] == [mine]


def test_probes_ask_for_what_they_mean(deployment: Deployment) -> None:
    agent = deployment.template().agent()
    asked = {probe: agent[probe]["httpGet"] for probe in ("startupProbe", "livenessProbe", "readinessProbe")}
    assert asked == {
        "startupProbe": {"path": "/startupz", "port": "http"},
        "livenessProbe": {"path": "/livez", "port": "http"},
        "readinessProbe": {"path": "/readyz", "port": "http"},
    }


def test_ports_are_those_that_the_agent_listens_on(deployment: Deployment) -> None:
    chart, defaults = deployment.template(), AgentConfig()
    ports = {each["name"]: each["containerPort"] for each in chart.agent()["ports"]}
    assert ports == {"raft": defaults.raft_port, "http": defaults.http_port}
    assert defaults.data == "/data"
    headless = chart.one("Service", "raftq-headless")["spec"]["ports"]
    assert {each["name"]: each["port"] for each in headless} == ports


def test_the_agent_knows_every_setting_that_the_chart_gives_it(deployment: Deployment) -> None:
    given = environment(deployment.template().agent())
    fields = {field.name for field in msgspec.structs.fields(AgentConfig)}
    assert {name.removeprefix("RAFTQ_").lower() for name in given} - {"instance"} <= fields
    assert given["RAFTQ_NAME"] == {"fieldRef": {"fieldPath": "metadata.name"}}
    assert given["RAFTQ_POD_UID"] == {"fieldRef": {"fieldPath": "metadata.uid"}}
    assert given["RAFTQ_SERVICE"] == "raftq-headless"
    assert given["RAFTQ_LOG_FORMAT"] == "json"


def test_the_agent_selects_the_pods_of_this_release(deployment: Deployment) -> None:
    chart = deployment.template(release="one", fullnameOverride="two")
    given = environment(chart.agent())
    label = "app.kubernetes.io/instance"
    assert given["INSTANCE"] == {"fieldRef": {"fieldPath": f"metadata.labels['{label}']"}}
    expanded = given["RAFTQ_POD_SELECTOR"].replace("$(INSTANCE)", chart.pod()["metadata"]["labels"][label])
    assert (
        dict(pair.split("=") for pair in expanded.split(","))
        == chart.one("StatefulSet")["spec"]["selector"]["matchLabels"]
    )


def test_members_named_in_nofailover_never_lead(deployment: Deployment) -> None:
    chart = deployment.template(nofailover=[2])
    settings = chart.one("ConfigMap", "raftq-members")["data"]
    assert {file: tomllib.loads(text) for file, text in settings.items() if text} == {
        "raftq-2.toml": {"nofailover": "on"}
    }
    assert environment(chart.agent())["RAFTQ_CONFIG"] == "/etc/raftq/members/$(RAFTQ_NAME).toml"
    assert {f"raftq-{ordinal}.toml" for ordinal in range(64)} == settings.keys()
    mounted = {each["name"]: each["mountPath"] for each in chart.agent()["volumeMounts"]}
    assert mounted["members"] == "/etc/raftq/members"
    assert {"name": "members", "configMap": {"name": "raftq-members"}} in chart.pod()["spec"]["volumes"]


def test_another_nofailover_restarts_the_pods(deployment: Deployment) -> None:
    """The agents read their settings only when they start."""
    annotations = [deployment.template(nofailover=[each]).pod()["metadata"]["annotations"] for each in (1, 2)]
    assert annotations[0] != annotations[1]


def test_preferred_leaders_are_the_same_on_all_pods(deployment: Deployment) -> None:
    given = environment(deployment.template(leaderPriority={"0": 10, "2": -5}, leaderZone="zone-1").agent())
    assert (given["RAFTQ_LEADER_PRIORITY"], given["RAFTQ_LEADER_ZONE"]) == ("0=10,2=-5", "zone-1")


def test_cluster_domain_can_be_given_where_the_pods_do_not_find_it(deployment: Deployment) -> None:
    assert (
        environment(deployment.template(clusterDomain="k8s.example").agent())["RAFTQ_CLUSTER_DOMAIN"] == "k8s.example"
    )


@pytest.mark.parametrize(("value", "setting"), [(False, "off"), (True, "on")])
def test_lease_reads_are_a_value(deployment: Deployment, value: bool, setting: str) -> None:
    assert environment(deployment.template(leaseReads=value).agent())["RAFTQ_LEASE_READS"] == setting


@pytest.mark.parametrize(
    ("values", "profile"),
    [
        ({}, "fast"),
        ({"extraContainers": [{"name": "application", "image": "application"}]}, "steady"),
        ({"profile": "fast", "extraContainers": [{"name": "application", "image": "application"}]}, "fast"),
    ],
)
def test_an_agent_is_fast_alone_and_steady_beside_an_application(
    deployment: Deployment, values: dict[str, Any], profile: str
) -> None:
    assert environment(deployment.template(**values).agent())["RAFTQ_PROFILE"] == profile


def test_services_route_to_whom_they_name(deployment: Deployment) -> None:
    chart = deployment.template()
    labels = chart.pod()["metadata"]["labels"]
    assert "role" not in labels
    leader, follower = {**labels, "role": "leader"}, {**labels, "role": "follower"}

    def routes(name: str, pod: dict[str, str]) -> bool:
        return selected(chart.one("Service", name)["spec"]["selector"], pod)

    assert [routes("raftq-leader", pod) for pod in (labels, leader, follower)] == [False, True, False]
    assert [routes("raftq-followers", pod) for pod in (labels, leader, follower)] == [False, False, True]
    assert [routes("raftq", pod) for pod in (labels, leader, follower)] == [True, True, True]
    assert [routes("raftq-headless", pod) for pod in (labels, leader, follower)] == [True, True, True]


def test_only_discovery_sees_pods_that_are_not_ready(deployment: Deployment) -> None:
    chart = deployment.template()
    unready = {
        each["metadata"]["name"]
        for each in chart
        if each["kind"] == "Service" and each["spec"]["publishNotReadyAddresses"]
    }
    assert unready == {"raftq-headless"}
    assert chart.one("Service", "raftq-headless")["spec"]["clusterIP"] == "None"


SERVICES = {
    "raftq": "",
    "raftq-leader": "leader",
    "raftq-leader-direct": "direct",
    "raftq-followers": "followers",
    "raftq-headless": "headless",
}
"""The name of each Service, and the prefix of its chart values."""


def own_value(service: str, name: str) -> str:
    return SERVICES[service] + name.capitalize() if SERVICES[service] else name


def test_a_label_tells_the_services_apart(deployment: Deployment) -> None:
    chart = deployment.template()
    components = {
        name: chart.one("Service", name)["metadata"]["labels"]["app.kubernetes.io/component"] for name in SERVICES
    }
    assert components == {"raftq": "members", **{name: key for name, key in SERVICES.items() if key}}


@pytest.mark.parametrize("service", SERVICES)
@pytest.mark.parametrize("field", ["annotations", "labels"])
def test_each_service_has_labels_and_annotations_of_its_own(deployment: Deployment, service: str, field: str) -> None:
    chart = deployment.template(service={own_value(service, field): {"a": "b"}})
    marked = {name for name in SERVICES if chart.one("Service", name)["metadata"].get(field, {}).get("a") == "b"}
    assert marked == {service}


def test_all_services_have_the_given_ip_families(deployment: Deployment) -> None:
    families = {"ipFamilyPolicy": "PreferDualStack", "ipFamilies": ["IPv6", "IPv4"]}
    chart = deployment.template(service=families)
    for name in SERVICES:
        assert families.items() <= chart.one("Service", name)["spec"].items()


def test_init_containers_run_before_the_agent(deployment: Deployment) -> None:
    container = {"name": "wait", "image": "registry.example/wait:1"}
    assert deployment.template(extraInitContainers=[container]).pod()["spec"]["initContainers"] == [container]


@pytest.mark.parametrize("version", ["1.28.9", "1.29.0"])
def test_init_containers_run_beside_the_agent_where_kubernetes_can(deployment: Deployment, version: str) -> None:
    container = {"name": "proxy", "image": "registry.example/proxy:1", "restartPolicy": "Always"}
    is_refused = pytest.raises(Refused, match="restartPolicy")
    with fake_cluster(version=version) as cluster, is_refused if version < "1.29" else nullcontext():
        deployment.template(extraInitContainers=[container], cluster=cluster)


def test_more_ports_reach_an_application_through_the_leader(deployment: Deployment) -> None:
    port = {"name": "sql", "port": 5432, "targetPort": 5432}
    chart = deployment.template(service={"extraPorts": [port]})
    for name in ("raftq", "raftq-leader", "raftq-leader-direct", "raftq-followers"):
        assert port in chart.one("Service", name)["spec"]["ports"]
    assert port not in chart.one("Service", "raftq-headless")["spec"]["ports"]


def test_headless_service_lists_each_target_of_the_proxy_once_as_tcp(deployment: Deployment) -> None:
    ports = [{"name": f"proxy-{n}", "port": 9000 + n, "targetPort": each} for n, each in enumerate([8080, 5432, 8080])]
    headless = deployment.template(proxy={"ports": ports}).one("Service", "raftq-headless")["spec"]["ports"]
    assert headless[2:] == [
        {"name": f"tcp-{each}", "port": each, "targetPort": each, "appProtocol": "tcp"} for each in (8080, 5432)
    ]


def test_leader_writes_the_ports_in_the_pod_into_its_slice(deployment: Deployment) -> None:
    application = {"name": "application", "image": "x", "ports": [{"name": "sql", "containerPort": 5432}]}
    ports = [
        {"name": "postgres", "port": 1, "targetPort": "sql"},
        {"name": "dns", "port": 2, "targetPort": 53, "protocol": "UDP"},
        {"name": "same", "port": 3},
        {"name": "again", "port": 4, "targetPort": "http"},
    ]
    given = environment(deployment.template(service={"extraPorts": ports}, extraContainers=[application]).agent())
    assert given["RAFTQ_DIRECT_ROUTE"] == "raftq-leader-direct"
    assert given["RAFTQ_DIRECT_ROUTE_PORTS"] == "http=7480,postgres=5432/TCP,dns=53/UDP,same=3/TCP,again=7480/TCP"


def test_only_the_direct_service_gets_numbers_for_named_target_ports(deployment: Deployment) -> None:
    application = {"name": "application", "image": "x", "ports": [{"name": "sql", "containerPort": 5432}]}
    port = {"name": "postgres", "port": 1, "targetPort": "sql", "appProtocol": "tcp"}
    chart = deployment.template(service={"extraPorts": [port]}, extraContainers=[application])
    api, named = chart.one("Service", "raftq-leader")["spec"]["ports"]
    assert named == port
    numbered = [api | {"targetPort": 7480}, port | {"targetPort": 5432}]
    assert chart.one("Service", "raftq-leader-direct")["spec"]["ports"] == numbered


def test_no_pod_has_the_labels_of_the_direct_service(deployment: Deployment) -> None:
    """This holds even if Kustomize adds labels to all selectors and pods."""
    chart = deployment.template()
    selector = chart.one("Service", "raftq-leader-direct")["spec"]["selector"]
    assert selector.keys() - chart.pod()["metadata"]["labels"].keys()


def test_direct_service_has_the_labels_by_which_policies_select_the_pods(deployment: Deployment) -> None:
    chart = deployment.template()
    selector = chart.one("Service", "raftq-leader-direct")["spec"]["selector"]
    assert selector.items() > chart.one("StatefulSet")["spec"]["selector"]["matchLabels"].items()


def test_leader_may_write_its_own_endpoint_slices_only(deployment: Deployment) -> None:
    rule, watch = deployment.template().one("Role", "raftq-leader-direct")["rules"]
    assert (watch["resources"], watch["verbs"]) == (["services"], ["watch"])
    assert watch["resourceNames"] == ["raftq-leader-direct"]
    assert rule["resourceNames"] == ["raftq-leader-direct-ipv4", "raftq-leader-direct-ipv6"]
    assert rule["verbs"] == ["create", "patch", "delete"]


def test_chart_without_direct_route_needs_no_right_to_write_endpoints(deployment: Deployment) -> None:
    chart = deployment.template(directRoute={"enabled": False})
    assert not [name for _, name in chart.names() if "direct" in name or "bridge" in name]
    assert "RAFTQ_DIRECT_ROUTE" not in environment(chart.agent())


@pytest.mark.parametrize("direct_route", [True, False])
def test_agents_know_their_node_and_address(deployment: Deployment, direct_route: bool) -> None:
    given = environment(deployment.template(directRoute={"enabled": direct_route}).agent())
    assert given["RAFTQ_NODE_NAME"] == {"fieldRef": {"fieldPath": "spec.nodeName"}}
    assert given["RAFTQ_POD_IPS"] == {"fieldRef": {"fieldPath": "status.podIPs"}}


def test_a_pod_may_change_members_by_name_and_nothing_else(deployment: Deployment) -> None:
    chart = deployment.template()
    rules = chart.one("Role", "raftq")["rules"]
    granted = {(each["resources"][0], verb): each.get("resourceNames") for each in rules for verb in each["verbs"]}
    members = [f"raftq-{ordinal}" for ordinal in range(64)]
    assert granted == {
        ("pods", "get"): None,
        ("pods", "list"): None,
        ("pods", "watch"): None,
        ("pods", "patch"): members,
        ("statefulsets", "get"): ["raftq"],
        ("configmaps", "get"): ["raftq-bootstrap"],
        ("configmaps", "patch"): ["raftq-bootstrap"],
        ("secrets", "get"): ["raftq-auth"],
        ("secrets", "patch"): ["raftq-auth"],
        ("services", "list"): None,
        ("endpointslices", "list"): None,
        ("events", "create"): None,
    }
    [subject] = chart.one("RoleBinding", "raftq")["subjects"]
    assert subject == {"kind": "ServiceAccount", "name": "raftq", "namespace": "here"}
    assert chart.pod()["spec"]["serviceAccountName"] == "raftq"
    assert not [kind for kind, _ in chart.names() if kind.startswith("Cluster")]


@pytest.mark.parametrize("create", [True, False])
def test_bootstrap_record_is_rendered_without_data(deployment: Deployment, create: bool) -> None:
    config_map = deployment.template(rbac={"create": create}).one("ConfigMap", "raftq-bootstrap")
    assert set(config_map) == {"apiVersion", "kind", "metadata"}


def test_kubernetes_is_on_for_all_members(deployment: Deployment) -> None:
    """All pods must use the same bootstrap rule, so it must not depend on what each pod detects."""
    assert environment(deployment.template().agent())["RAFTQ_KUBERNETES"] == "on"


def test_an_account_that_exists_is_used_and_not_made(deployment: Deployment) -> None:
    chart = deployment.template(serviceAccount={"create": False, "name": "mine"})
    assert chart.pod()["spec"]["serviceAccountName"] == "mine"
    assert chart.one("RoleBinding", "raftq")["subjects"][0]["name"] == "mine"
    assert ("ServiceAccount", "mine") not in chart.names()


def test_a_drain_takes_one_pod_at_a_time_leader_or_not(deployment: Deployment) -> None:
    chart = deployment.template()
    budget = chart.one("PodDisruptionBudget")["spec"]
    assert budget["maxUnavailable"] == 1
    assert budget["unhealthyPodEvictionPolicy"] == "AlwaysAllow"
    assert budget["selector"]["matchLabels"] == chart.one("StatefulSet")["spec"]["selector"]["matchLabels"]


def secrets_of(chart: Any) -> dict[str, str]:
    """Return the names of the agent's Secrets, by mount path."""
    mounted = {each["name"]: each["mountPath"] for each in chart.agent()["volumeMounts"]}
    volumes = chart.pod()["spec"].get("volumes", [])
    return {mounted[each["name"]]: each["secret"]["secretName"] for each in volumes if "secret" in each}


def test_secret_is_rendered_without_data_and_copied_to_the_volume(deployment: Deployment) -> None:
    chart = deployment.template()
    assert set(chart.one("Secret", "raftq-auth")) == {"apiVersion", "kind", "metadata", "type"}
    assert secrets_of(chart) == {"/etc/raftq/auth": "raftq-auth"}
    given = environment(chart.agent())
    assert given["RAFTQ_AUTH_SECRET"] == "/etc/raftq/auth"
    assert given["RAFTQ_PEER_SECRET_FILE"] == f"/data/{COPIES['secret']}"
    assert given["RAFTQ_TOKEN_FILE"] == f"/data/{COPIES['token']}"


def test_pods_start_before_the_secret_is_filled(deployment: Deployment) -> None:
    [volume] = [each for each in deployment.template().pod()["spec"]["volumes"] if each["name"] == "auth"]
    assert volume["secret"]["optional"] is True


def test_given_secrets_replace_the_one_of_the_agents(deployment: Deployment) -> None:
    chart = deployment.template(peers={"secretName": "mine"}, auth={"secretName": "tokens"})
    assert secrets_of(chart) == {"/etc/raftq/peers": "mine", "/etc/raftq/token": "tokens"}
    given = environment(chart.agent())
    assert given["RAFTQ_PEER_SECRET_FILE"] == "/etc/raftq/peers/secret"
    assert given["RAFTQ_TOKEN_FILE"] == "/etc/raftq/token/token"
    assert "RAFTQ_AUTH_SECRET" not in given
    assert not [name for kind, name in chart.names() if kind == "Secret"]
    assert not [rule for rule in chart.one("Role", "raftq")["rules"] if "secrets" in rule["resources"]]


def test_members_show_certificates_of_a_secret(deployment: Deployment) -> None:
    chart = deployment.template(peers={"authentication": "tls", "secretName": "mine"})
    given = environment(chart.agent())
    assert secrets_of(chart)["/etc/raftq/peers"] == "mine"
    assert [given[f"RAFTQ_TLS_{part}"] for part in ("CERT", "KEY", "CA")] == [
        f"/etc/raftq/peers/{file}" for file in ("tls.crt", "tls.key", "ca.crt")
    ]
    assert "RAFTQ_PEER_SECRET_FILE" not in given


def test_issuer_of_cert_manager_signs_a_certificate_of_all_members(deployment: Deployment) -> None:
    chart = deployment.template(peers={"authentication": "tls", "issuerRef": {"name": "mine", "kind": "ClusterIssuer"}})
    certificate = chart.one("Certificate")["spec"]
    assert certificate["secretName"] == secrets_of(chart)["/etc/raftq/peers"]
    assert certificate["issuerRef"] == {"name": "mine", "kind": "ClusterIssuer"}
    [name] = certificate["dnsNames"]
    assert is_certificate_of({"subjectAltName": [("DNS", name)]}, "raftq-0", ServiceZone("raftq-headless", "here"))


def test_members_may_be_left_unguarded(deployment: Deployment) -> None:
    given = environment(deployment.template(peers={"authentication": "none"}).agent())
    assert not {"RAFTQ_PEER_SECRET_FILE", "RAFTQ_TLS_CERT"} & given.keys()


@pytest.mark.parametrize(
    ("values", "writes", "reads"),
    [({}, "on", "off"), ({"reads": True}, "on", "on"), ({"enabled": False}, "off", "off")],
    ids=str,
)
def test_values_decide_what_needs_the_token(
    deployment: Deployment, values: dict[str, Any], writes: str, reads: str
) -> None:
    given = environment(deployment.template(auth=values).agent())
    assert (given["RAFTQ_AUTH_WRITES"], given["RAFTQ_AUTH_READS"]) == (writes, reads)
    assert given["RAFTQ_TOKEN_FILE"]


@pytest.mark.parametrize(("values", "secret"), [({}, "raftq-auth"), ({"secretName": "mine"}, "mine")], ids=str)
def test_helm_test_shows_the_token_where_reads_need_it(
    deployment: Deployment, values: dict[str, Any], secret: str
) -> None:
    [container] = deployment.template(auth={"reads": True, **values}, tests=True).one("Pod")["spec"]["containers"]
    assert environment(container) == {"TOKEN": {"secretKeyRef": {"name": secret, "key": "token"}}}


def test_only_the_agent_has_a_token_for_the_kubernetes_api(deployment: Deployment) -> None:
    chart = deployment.template(extraContainers=[{"name": "application", "image": "application"}])
    assert chart.pod()["spec"]["automountServiceAccountToken"] is False
    mounts = {
        container["name"]: [each["mountPath"] for each in container.get("volumeMounts", [])]
        for container in chart.pod()["spec"]["containers"]
    }
    assert str(SERVICE_ACCOUNT) in mounts["agent"]
    assert mounts["application"] == []


def test_only_members_reach_the_raft_port(deployment: Deployment) -> None:
    chart = deployment.template()
    policy, member = chart.one("NetworkPolicy"), chart.pod()["metadata"]["labels"]
    assert selected(policy["spec"]["podSelector"]["matchLabels"], member)
    other = {**member, "app.kubernetes.io/instance": "other"}
    assert [allowed(policy, 7400, labels) for labels in (member, other)] == [True, False]
    assert all(allowed(policy, port, other) for port in (1, 7399, 7401, 7480, 65535))


def test_network_policy_can_be_left_out(deployment: Deployment) -> None:
    assert ("NetworkPolicy", "raftq") not in deployment.template(networkPolicy={"enabled": False}).names()


def longest_shutdown(profile: Profile, quorum: float, application: float, settle: float) -> int:
    """Return the sum of the timeouts of all shutdown steps, rounded up to whole seconds."""
    transfer = TRANSFER_ELECTION_TIMEOUTS * PROFILES[profile].maximum_election / 1000
    steps = quorum + application + transfer + LabelTimings().release + ROUTE_WAIT_S + settle
    return math.ceil(steps + SHUTDOWN_GRACE_S + MemberTimings().complete + CLOSE_TIMEOUT_S)


@pytest.mark.parametrize("profile", ["fast", "steady"])
def test_grace_period_is_the_longest_time_of_a_shutdown(deployment: Deployment, profile: Profile) -> None:
    application = AgentConfig().application_stop_timeout_ms / 1000
    expected = longest_shutdown(profile, QUORUM_WAIT_S, application, ENDPOINT_SETTLE_S)
    assert deployment.template(profile=profile).pod()["spec"]["terminationGracePeriodSeconds"] == expected
    for given in (45, int(expected) + 1):
        chart = deployment.template(profile=profile, terminationGracePeriodSeconds=given)
        assert chart.pod()["spec"]["terminationGracePeriodSeconds"] == max(given, expected)


def test_grace_period_follows_the_settings(deployment: Deployment) -> None:
    chart = deployment.template(
        extraEnv=[{"name": "RAFTQ_QUORUM_WAIT_MS", "value": "60000"}],
        extraArgs=["--application-stop-timeout-ms", "20000", "--log-level=debug", "--endpoint-settle-ms=4000"],
    )
    expected = longest_shutdown("fast", quorum=60, application=20, settle=4)
    assert chart.pod()["spec"]["terminationGracePeriodSeconds"] == expected


def test_another_key_carries_the_role_everywhere(deployment: Deployment) -> None:
    chart = deployment.template(roleLabel="example.com/duty", podLabels={"role": "database"})
    assert chart.one("Service", "raftq-leader")["spec"]["selector"]["example.com/duty"] == "leader"
    assert chart.one("Service", "raftq-followers")["spec"]["selector"]["example.com/duty"] == "follower"
    assert environment(chart.agent())["RAFTQ_LABEL_KEY"] == "example.com/duty"
    assert chart.pod()["metadata"]["labels"]["role"] == "database"


def test_the_pod_of_helm_test_is_no_member(deployment: Deployment) -> None:
    chart = deployment.template(tests=True)
    labels = chart.one("Pod")["metadata"]["labels"]
    assert not selected(chart.one("StatefulSet")["spec"]["selector"]["matchLabels"], labels)


@pytest.mark.parametrize("leads", [True, False])
def test_helm_test_ends_the_proxy_of_a_service_mesh(
    deployment: Deployment, monkeypatch: pytest.MonkeyPatch, leads: bool, snapshot: Callable[..., None]
) -> None:
    """Otherwise the proxy would keep the pod running."""
    requests = []

    def urlopen(request: urllib.request.Request, timeout: float) -> io.BytesIO:
        requests.append((request.get_method(), request.full_url))
        if "raftq-leader" not in request.full_url:
            raise ConnectionRefusedError
        return io.BytesIO(json.dumps({"is_me": leads}).encode())

    [container] = deployment.template(tests=True).one("Pod")["spec"]["containers"]
    monkeypatch.setattr(urllib.request, "urlopen", urlopen)
    monkeypatch.setattr(time, "monotonic", count(0.0, 31.0).__next__)
    with nullcontext() if leads else pytest.raises(OSError) as raised:  # noqa: PT011
        exec(container["command"][-1], {})
    if raised is not None:
        snapshot(str(raised.value))
    assert requests == [
        ("GET", "http://raftq-leader:7480/leader"),
        ("POST", "http://localhost:15020/quitquitquit"),
        ("POST", "http://localhost:4191/shutdown"),
    ]


@pytest.mark.parametrize(("value", "claimed"), [("", None), ("fast", "fast"), ("-", "")])
def test_a_storage_class_is_the_default_a_name_or_none_at_all(
    deployment: Deployment, value: str, claimed: str | None
) -> None:
    [claim] = deployment.template(persistence={"storageClass": value}).one("StatefulSet")["spec"][
        "volumeClaimTemplates"
    ]
    assert claim["spec"].get("storageClassName") == claimed


def test_a_digest_pins_the_image(deployment: Deployment) -> None:
    digest = "sha256:" + "0" * 64
    image = {"repository": "registry.example/raftq", "tag": "1", "digest": digest}
    assert deployment.template(image=image).agent()["image"] == f"registry.example/raftq@{digest}"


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


def test_the_chart_can_be_part_of_another(deployment: Deployment) -> None:
    assert deployment.template(**{"global": {"anything": {"goes": 1}}})


def test_values_and_schema_know_the_same_names() -> None:
    values = yaml.safe_load((CHART / "values.yaml").read_text())
    schema = yaml.safe_load((CHART / "values.schema.json").read_text())
    assert {*values, *EARLIER} == set(schema["properties"])


def test_every_value_has_a_description() -> None:
    """A value may have its own description, or be part of a map that has one."""

    def without(rules: dict[str, Any], path: str) -> list[str]:
        if "description" in rules:
            return []
        parts = rules.get("properties", {})
        return [found for key, part in parts.items() for found in without(part, f"{path}.{key}")] if parts else [path]

    schema = yaml.safe_load((CHART / "values.schema.json").read_text())
    assert without(schema, "") == []


@pytest.mark.parametrize(("members", "service"), [(1, "raftq"), (3, "raftq-followers")])
def test_notes_forward_a_port_that_outlives_the_leader(
    deployment: Deployment, tmp_path: Path, members: int, service: str
) -> None:
    """Another command of the notes deletes the leader."""
    notes = deployment.template(chart=copy_with_notes(tmp_path / "chart"), replicaCount=members).notes()
    assert f"port-forward service/{service} 7480\n" in notes


def test_notes_of_a_default_installation(deployment: Deployment, tmp_path: Path, snapshot: Callable[..., None]) -> None:
    snapshot(deployment.template(chart=copy_with_notes(tmp_path / "chart")).notes())


@pytest.mark.parametrize("unlabelled", [[], ["prometheusRule"], ["podMonitor", "prometheusRule"]], ids=str)
def test_notes_name_the_missing_monitoring_labels(
    deployment: Deployment, tmp_path: Path, unlabelled: list[str]
) -> None:
    kinds = ("podMonitor", "prometheusRule")
    values = {each: {"enabled": True, "labels": {} if each in unlabelled else {"release": "a"}} for each in kinds}
    notes = deployment.template(chart=copy_with_notes(tmp_path / "chart"), monitoring=values).notes()
    assert [each for each in kinds if each.lower() in notes.lower()] == unlabelled
    assert ("  monitoring:\n    labels:\n      release: " in notes) == bool(unlabelled)


def test_agents_may_watch_the_pods_in_the_namespaces_of_singletons(deployment: Deployment) -> None:
    chart = deployment.template(namespace="agents", rbac={"singletonNamespaces": ["shop", " shop", ""]})
    role, binding = chart.one("Role", "raftq-programs"), chart.one("RoleBinding", "raftq-programs")
    assert role["metadata"]["namespace"] == binding["metadata"]["namespace"] == "shop"
    assert role["rules"] == [{"apiGroups": [""], "resources": ["pods"], "verbs": ["get", "list", "watch"]}]
    assert binding["roleRef"]["name"] == "raftq-programs"
    assert binding["subjects"] == [{"kind": "ServiceAccount", "name": "raftq", "namespace": "agents"}]
    assert chart.pod() == deployment.template(namespace="agents").pod()


def test_two_renderings_are_equal(deployment: Deployment) -> None:
    """Passing the defaults as a file makes Helm run again: the fixture remembers the result for equal inputs."""
    assert deployment.template(tests=True) == deployment.template(tests=True, files=(CHART / "values.yaml",))


def test_the_chart_installs_the_agent_of_this_version() -> None:
    assert yaml.safe_load((CHART / "Chart.yaml").read_text())["appVersion"] == VERSION
