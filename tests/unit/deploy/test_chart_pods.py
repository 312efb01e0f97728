"""The chart's StatefulSet and its pods: the agent's settings, probes, volumes, placement and shutdown."""

import math
import tomllib
from contextlib import nullcontext
from pathlib import Path
from typing import Any

import msgspec
import pytest

from raftq_k8s.agent.main import CLOSE_TIMEOUT_S
from raftq_k8s.agent.shutdown import ENDPOINT_SETTLE_S, QUORUM_WAIT_S, ROUTE_WAIT_S, TRANSFER_ELECTION_TIMEOUTS
from raftq_k8s.api.server import SHUTDOWN_GRACE_S
from raftq_k8s.config.resolve import PROFILES
from raftq_k8s.config.settings import AgentConfig, Profile
from raftq_k8s.controllers.members import MemberTimings
from raftq_k8s.controllers.routing.label import LabelTimings
from raftq_k8s.release import VERSION
from tests.support.deploy.fake_cluster import fake_cluster
from tests.support.deploy.rendered_chart import Deployment, Refused, environment, selected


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


PREFERRED = "preferredDuringSchedulingIgnoredDuringExecution"
REQUIRED = "requiredDuringSchedulingIgnoredDuringExecution"
POOL = {"matchExpressions": [{"key": "pool", "operator": "Exists"}]}
DATABASE = {"topologyKey": "kubernetes.io/hostname", "labelSelector": {"matchLabels": {"app": "database"}}}


@pytest.mark.parametrize(
    "mine",
    [{}, {"nodeAffinity": {REQUIRED: {"nodeSelectorTerms": [POOL]}}, "podAntiAffinity": {REQUIRED: [DATABASE]}}],
    ids=["default", "required rules"],
)
def test_pods_prefer_separate_nodes_whatever_labels_the_nodes_have(deployment: Deployment, mine: dict) -> None:
    pod = deployment.template(affinity=mine).pod()
    affinity = pod["spec"]["affinity"]
    [rule] = affinity["podAntiAffinity"][PREFERRED]
    assert rule["podAffinityTerm"]["topologyKey"] == "kubernetes.io/hostname"
    assert selected(rule["podAffinityTerm"]["labelSelector"]["matchLabels"], pod["metadata"]["labels"])
    assert affinity == mine | {"podAntiAffinity": mine.get("podAntiAffinity", {}) | {PREFERRED: [rule]}}


@pytest.mark.parametrize(
    "values",
    [
        {"affinity": {"nodeAffinity": {PREFERRED: [{"weight": 1, "preference": POOL}]}}},
        {"affinity": {"podAffinity": {PREFERRED: [{"weight": 1, "podAffinityTerm": DATABASE}]}}},
        {"topologySpreadConstraints": [{"topologyKey": "rack", "maxSkew": 1, "whenUnsatisfiable": "ScheduleAnyway"}]},
        {"topologySpreadConstraints": []},
    ],
    ids=["preferred nodes", "preferred neighbors", "racks", "no spreading"],
)
def test_chart_adds_no_preference_that_could_outweigh_the_users(deployment: Deployment, values: dict) -> None:
    assert deployment.template(**values).pod()["spec"].get("affinity") == values.get("affinity")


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


def test_init_containers_run_before_the_agent(deployment: Deployment) -> None:
    container = {"name": "wait", "image": "registry.example/wait:1"}
    assert deployment.template(extraInitContainers=[container]).pod()["spec"]["initContainers"] == [container]


@pytest.mark.parametrize("version", ["1.28.9", "1.29.0"])
def test_init_containers_run_beside_the_agent_where_kubernetes_can(deployment: Deployment, version: str) -> None:
    container = {"name": "proxy", "image": "registry.example/proxy:1", "restartPolicy": "Always"}
    is_refused = pytest.raises(Refused, match="restartPolicy")
    with fake_cluster(version=version) as cluster, is_refused if version < "1.29" else nullcontext():
        deployment.template(extraInitContainers=[container], cluster=cluster)


@pytest.mark.parametrize("direct_route", [True, False])
def test_agents_know_their_node_and_address(deployment: Deployment, direct_route: bool) -> None:
    given = environment(deployment.template(directRoute={"enabled": direct_route}).agent())
    assert given["RAFTQ_NODE_NAME"] == {"fieldRef": {"fieldPath": "spec.nodeName"}}
    assert given["RAFTQ_POD_IPS"] == {"fieldRef": {"fieldPath": "status.podIPs"}}


@pytest.mark.parametrize("create", [True, False])
def test_bootstrap_record_is_rendered_without_data(deployment: Deployment, create: bool) -> None:
    config_map = deployment.template(rbac={"create": create}).one("ConfigMap", "raftq-bootstrap")
    assert set(config_map) == {"apiVersion", "kind", "metadata"}


def test_kubernetes_is_on_for_all_members(deployment: Deployment) -> None:
    """All pods must use the same bootstrap rule, so it must not depend on what each pod detects."""
    assert environment(deployment.template().agent())["RAFTQ_KUBERNETES"] == "on"


def test_a_drain_takes_one_pod_at_a_time_leader_or_not(deployment: Deployment) -> None:
    chart = deployment.template()
    budget = chart.one("PodDisruptionBudget")["spec"]
    assert budget["maxUnavailable"] == 1
    assert budget["unhealthyPodEvictionPolicy"] == "AlwaysAllow"
    assert budget["selector"]["matchLabels"] == chart.one("StatefulSet")["spec"]["selector"]["matchLabels"]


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
