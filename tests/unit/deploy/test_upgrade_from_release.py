"""Upgrades from earlier charts and their values: what the chart preserves, and what NOTES.txt reports."""

import re
import shutil
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
import yaml

from tests.support.deploy.fake_cluster import fake_cluster
from tests.support.deploy.rendered_chart import Deployment, Object, Objects, copy_with_notes
from tests.support.releases.records import chart_values_of
from tests.support.releases.released_main import RELEASED, source_of

pytestmark = pytest.mark.slow

KEPT = ("Secret", "ConfigMap")
WITH_TODAYS_VALUES = RELEASED[1:]
"""The earlier releases whose chart values all have their current names."""


def releases(mains: tuple[str, ...] = RELEASED) -> list[object]:
    """Return test parameters. The oldest and the latest release are always tested, and the others with --long."""
    return [pytest.param(main, marks=[] if main in (RELEASED[0], RELEASED[-1]) else pytest.mark.long) for main in mains]


def installed(deployment: Deployment, main: str, **values: Any) -> Objects:
    return deployment.template(chart=source_of(main) / "deploy" / "helm" / "raftq", **values)


def upgraded(deployment: Deployment, before: Objects, **values: Any) -> Objects:
    """Render the current chart as an upgrade of a Helm release that consists of the objects `before`."""
    with fake_cluster(*map(as_stored, before)) as cluster:
        return deployment.template(cluster=cluster, **values)


def as_stored(rendered: Object) -> Object:
    """Return a rendered object as the API server would return it after `helm install`."""
    owner = {"meta.helm.sh/release-name": "raftq", "meta.helm.sh/release-namespace": "here"}
    metadata = rendered["metadata"]
    stored = {**rendered, "metadata": {**metadata, "annotations": {**metadata.get("annotations", {}), **owner}}}
    return {**stored, "status": {"readyReplicas": 3}} if rendered["kind"] == "StatefulSet" else stored


@pytest.fixture
def reusing(tmp_path: Path) -> Callable[..., Path]:
    """Return a function that copies the current chart with an earlier values.yaml, as `--reuse-values` sees it."""

    def chart(main: str | None = None) -> Path:
        copy = copy_with_notes(tmp_path / f"chart-{main}")
        if main is not None:
            shutil.copy(chart_values_of(main), copy / "values.yaml")
        return copy

    return chart


def environment(chart: Objects) -> dict[str, Any]:
    return {each["name"]: each.get("value") for each in chart.agent()["env"]}


@pytest.mark.parametrize("main", releases())
@pytest.mark.parametrize("file", ["values", "everything-values", "beside-an-application-values"])
def test_values_files_of_released_charts_are_accepted(deployment: Deployment, main: str, file: str) -> None:
    path = chart_values_of(main, file)
    given = yaml.safe_load(path.read_text())
    chart = deployment.template(files=(path,))
    assert chart.one("StatefulSet")["spec"]["replicas"] == given.get("replicaCount", 3)
    assert chart.agent()["image"].startswith(given["image"]["repository"])


@pytest.mark.parametrize("main", releases())
def test_reused_values_and_the_values_file_render_the_same(
    deployment: Deployment, reusing: Callable[..., Path], main: str
) -> None:
    by_file = deployment.template(files=(chart_values_of(main),), chart=reusing())
    assert deployment.template(chart=reusing(main)) == by_file


@pytest.mark.parametrize("main", releases(WITH_TODAYS_VALUES))
def test_earlier_defaults_render_as_those_of_today(
    deployment: Deployment, reusing: Callable[..., Path], main: str
) -> None:
    assert deployment.template(chart=reusing(main)) == deployment.template(chart=reusing())


@pytest.mark.parametrize(
    "values",
    [
        {"auth": {"enabled": True}, "directRoute": {"enabled": False}},
        {"bridge": {"enabled": False}, "labelHoldSeconds": 0},
        {"monitoring": {"podMonitor": {"enabled": True}}, "leaderServices": {"enabled": True}},
        {"monitoring": {"prometheusRule": {"enabled": True}, "grafanaDashboard": {"create": True}}},
        {"service": {"directAnnotations": {"a": "b"}}, "podDisruptionBudget": {"unhealthyPodEvictionPolicy": ""}},
    ],
    ids=str,
)
def test_new_values_can_be_added_to_reused_ones(
    deployment: Deployment, reusing: Callable[..., Path], values: dict[str, Any]
) -> None:
    by_file = deployment.template(files=(chart_values_of("8fbebe1"),), chart=reusing(), **values)
    assert deployment.template(chart=reusing("8fbebe1"), **values) == by_file


@pytest.mark.parametrize("main", releases())
@pytest.mark.parametrize(
    "values",
    [{}, {"fullnameOverride": "election"}, {"persistence": {"storageClass": "-", "annotations": {"a": "b"}}}],
    ids=str,
)
def test_upgrade_changes_nothing_that_cannot_be_changed(
    deployment: Deployment, main: str, values: dict[str, Any]
) -> None:
    before = installed(deployment, main, **values)
    after = upgraded(deployment, before, **values)
    old, new = before.one("StatefulSet"), after.one("StatefulSet")
    assert new["metadata"]["name"] == old["metadata"]["name"]
    for field in ("selector", "serviceName", "podManagementPolicy", "volumeClaimTemplates"):
        assert new["spec"][field] == old["spec"][field]


@pytest.mark.parametrize("main", releases())
@pytest.mark.parametrize("name", ["raftq", "election"])
def test_services_route_to_old_and_new_pods(deployment: Deployment, main: str, name: str) -> None:
    before = installed(deployment, main, fullnameOverride=name)
    after = upgraded(deployment, before, fullnameOverride=name)
    assert {each for each in before.names() if each[0] == "Service"} <= after.names()
    for pod in (before.pod(), after.pod()):
        labels = pod["metadata"]["labels"] | {"role": "leader"}
        for service in (name, f"{name}-leader", f"{name}-headless"):
            assert after.one("Service", service)["spec"]["selector"].items() <= labels.items()


@pytest.mark.parametrize("main", releases())
def test_upgrades_delete_neither_secrets_nor_records(deployment: Deployment, main: str) -> None:
    """Helm deletes what is no longer rendered, and removes data that it once rendered."""
    before = installed(deployment, main)
    after = upgraded(deployment, before)
    for objects in (after, upgraded(deployment, after)):
        assert {each for each in before.names() if each[0] in KEPT} <= objects.names()
        for each in before:
            if each["kind"] in KEPT and each["metadata"]["name"] != "raftq-initial-cluster":
                assert objects.one(each["kind"], each["metadata"]["name"]).get("data") == each.get("data")


def test_new_pods_share_the_secret_of_the_running_ones(deployment: Deployment) -> None:
    before = installed(deployment, "8fbebe1")
    after = upgraded(deployment, before)
    [volume] = [each for each in after.pod()["spec"]["volumes"] if each["name"] == "peers"]
    assert volume["secret"]["secretName"] == "raftq-peers"
    assert environment(after)["RAFTQ_PEER_SECRET_FILE"] == "/etc/raftq/peers/secret"
    explicit = upgraded(deployment, before, peers={"secretName": "raftq-peers"})
    assert explicit == after


def test_earlier_secret_is_ignored_if_the_running_pods_do_without(deployment: Deployment) -> None:
    secret = installed(deployment, "8fbebe1").one("Secret")
    after = upgraded(deployment, Objects([*installed(deployment, "530d61d"), secret]))
    assert environment(after)["RAFTQ_PEER_SECRET_FILE"] == "/data/raftq.secret"


def test_agents_may_read_the_earlier_record(deployment: Deployment) -> None:
    after = upgraded(deployment, installed(deployment, "8fbebe1"))
    [rule] = [each for each in after.one("Role", "raftq")["rules"] if each["resources"] == ["configmaps"]]
    assert rule["resourceNames"] == ["raftq-bootstrap", "raftq-birth"]
    assert set(after.one("ConfigMap", "raftq-birth")) == {"apiVersion", "kind", "metadata"}


@pytest.mark.parametrize(
    ("values", "writes", "reads", "file"),
    [
        ({}, "off", "off", "/data/raftq.token"),
        ({"token": {"secretName": ""}}, "off", "off", "/data/raftq.token"),
        ({"token": {"secretName": "", "reads": False}, "auth": {"enabled": True}}, "on", "off", "/data/raftq.token"),
        ({"token": {"secretName": "mine"}}, "on", "off", "/etc/raftq/token/token"),
        ({"token": {"secretName": "mine", "reads": True}}, "on", "on", "/etc/raftq/token/token"),
        ({"auth": {"enabled": True}}, "on", "off", "/data/raftq.token"),
        ({"extraArgs": ["--token-file=/mine"]}, "on", "off", "/data/raftq.token"),
        ({"extraEnv": [{"name": "RAFTQ_TOKEN_FILE", "value": "/mine"}]}, "on", "off", "/mine"),
        ({"auth": {"secretName": "mine"}}, "on", "off", "/etc/raftq/token/token"),
    ],
    ids=str,
)
def test_clients_of_the_first_release_need_a_token_only_if_they_did(
    deployment: Deployment, values: dict[str, Any], writes: str, reads: str, file: str
) -> None:
    given = environment(upgraded(deployment, installed(deployment, "8fbebe1"), **values))
    names = ("RAFTQ_AUTH_WRITES", "RAFTQ_AUTH_READS", "RAFTQ_TOKEN_FILE")
    assert tuple(map(given.get, names)) == (writes, reads, file)


def test_nothing_earlier_is_left_without_its_values_and_its_record(deployment: Deployment) -> None:
    before = installed(deployment, "8fbebe1")
    rest = Objects(each for each in before if each["metadata"]["name"] != "raftq-birth")
    after = upgraded(deployment, rest, token=None, birth=None)
    assert ("ConfigMap", "raftq-birth") not in after.names()
    assert environment(after)["RAFTQ_AUTH_WRITES"] == "on"
    assert environment(after)["RAFTQ_PEER_SECRET_FILE"] == "/etc/raftq/peers/secret"


@pytest.mark.parametrize("main", releases(WITH_TODAYS_VALUES))
def test_clients_that_needed_a_token_still_do(deployment: Deployment, main: str) -> None:
    assert environment(upgraded(deployment, installed(deployment, main)))["RAFTQ_AUTH_WRITES"] == "on"


def test_annotations_of_all_services_stay(deployment: Deployment) -> None:
    """The annotations may mark a load balancer as internal."""
    service = {"annotations": {"scope": "internal", "a": "all"}, "leaderAnnotations": {"a": "leader"}}
    after = upgraded(deployment, installed(deployment, "8fbebe1"), service=service)
    found = {name: after.one("Service", f"raftq{name}")["metadata"].get("annotations") for name in ("", "-leader")}
    assert found == {"": {"scope": "internal", "a": "all"}, "-leader": {"scope": "internal", "a": "leader"}}
    alone = upgraded(deployment, installed(deployment, "530d61d"), service={"annotations": {"scope": "internal"}})
    assert "annotations" not in alone.one("Service", "raftq-leader")["metadata"]


def test_network_policy_does_not_open_what_others_close(deployment: Deployment) -> None:
    """NetworkPolicies are additive, and the first 0.1.0 release had none."""
    before = installed(deployment, "8fbebe1")
    policy = ("NetworkPolicy", "raftq")
    assert policy not in upgraded(deployment, before).names()
    assert policy in upgraded(deployment, before, networkPolicy={"enabled": True}).names()
    assert policy in upgraded(deployment, installed(deployment, "530d61d")).names()


@pytest.mark.parametrize("main", releases())
def test_application_keeps_its_access_to_the_kubernetes_api(deployment: Deployment, main: str) -> None:
    values = {"extraContainers": [{"name": "application", "image": "application"}]}
    before = installed(deployment, main, **values)
    field = "automountServiceAccountToken"
    assert upgraded(deployment, before, **values).pod()["spec"][field] == before.pod()["spec"][field]


def test_names_that_the_first_release_did_not_reserve_stay_available(deployment: Deployment) -> None:
    names = ["auth", "members", "kubernetes-api"]
    values = {
        "extraVolumes": [{"name": name, "emptyDir": {}} for name in names],
        "extraVolumeMounts": [{"name": name, "mountPath": f"/{name}"} for name in names],
        "extraEnv": [{"name": name, "value": "on"} for name in ("RAFTQ_KUBERNETES", "RAFTQ_AUTH_READS")],
    }
    after = upgraded(deployment, installed(deployment, "8fbebe1", **values), nofailover=[2], **values)
    volumes = {each["name"]: each for each in after.pod()["spec"]["volumes"]}
    mounts = {each["mountPath"]: each["name"] for each in after.agent()["volumeMounts"]}
    assert all("emptyDir" in volumes[mounts[f"/{name}"]] for name in names)
    assert not any("emptyDir" in volumes[name] for path, name in mounts.items() if path[1:] not in [*names, "data"])
    variables = [each["name"] for each in after.agent()["env"]]
    assert len(variables) == len(set(variables))


def test_longest_name_of_the_first_release_has_no_direct_route(deployment: Deployment) -> None:
    values = {"fullnameOverride": "a" * 52}
    after = upgraded(deployment, installed(deployment, "8fbebe1", **values), **values)
    assert max(len(name) for kind, name in after.names() if kind == "Service") <= 63


def test_notes_name_the_new_values(deployment: Deployment, reusing: Callable[..., Path]) -> None:
    before = installed(deployment, "8fbebe1")
    values = {"token": {"secretName": "mine", "reads": True}, "service": {"annotations": {"a": "b"}}}
    text = upgraded(deployment, before, chart=reusing("8fbebe1"), **values).notes()
    [grace] = [each for each in text.split("\n\n") if "terminationGracePeriodSeconds" in each]
    assert {"45", "56"} <= set(re.findall(r"\d+", grace))
    for value in (
        "`secretName: mine` and `reads: true` under `auth`",
        "service.leaderAnnotations",
        "`secretName: raftq-peers` under `peers`",
    ):
        assert value in " ".join(text.split())
    assert "kubectl --namespace here delete configmap raftq-birth" in text


@pytest.mark.parametrize("main", releases(WITH_TODAYS_VALUES))
def test_notes_are_silent_without_earlier_values(
    deployment: Deployment, reusing: Callable[..., Path], main: str
) -> None:
    text = upgraded(deployment, installed(deployment, main), chart=reusing(main)).notes()
    assert text == deployment.template(chart=reusing()).notes()


@pytest.mark.parametrize("main", RELEASED)
def test_reused_values_get_the_default_drain_hook(
    deployment: Deployment, reusing: Callable[..., Path], main: str
) -> None:
    chart = deployment.template(chart=reusing(main), extraContainers=[{"name": "web", "image": "web"}])
    assert chart.pod()["spec"]["containers"][1]["lifecycle"] == {"preStop": {"sleep": {"seconds": 3}}}
    settings = {"RAFTQ_ENDPOINT_SETTLE_MS", "RAFTQ_FOLLOW_POD_READINESS", "RAFTQ_APPLICATION_UNHEALTHY_AFTER_MS"}
    assert not settings & environment(chart).keys()


def test_earlier_names_of_settings_count_for_the_grace_period(deployment: Deployment) -> None:
    def seconds(name: str) -> int:
        chart = deployment.template(extraEnv=[{"name": name, "value": "5000"}])
        found: int = chart.pod()["spec"]["terminationGracePeriodSeconds"]
        return found

    assert seconds("RAFTQ_MAXIMUM_ELECTION_MS") == seconds("RAFTQ_MAXIMUM_ELECTION_TIMEOUT_MS") > 56


def test_upgrade_keeps_the_released_policy_in_a_namespace_that_denies_all_traffic(deployment: Deployment) -> None:
    spec = {"podSelector": {}, "policyTypes": ["Ingress", "Egress"]}
    before = installed(deployment, "f6ff6902")
    after = upgraded(
        deployment, Objects([*before, {"kind": "NetworkPolicy", "metadata": {"name": "deny"}, "spec": spec}])
    )
    assert after.one("NetworkPolicy")["spec"] == before.one("NetworkPolicy")["spec"]


@pytest.mark.parametrize("main", releases(WITH_TODAYS_VALUES))
def test_proxy_and_egress_can_be_added_to_reused_values(
    deployment: Deployment, reusing: Callable[..., Path], main: str
) -> None:
    values = {
        "proxy": {"ports": [{"name": "web-proxy", "port": 8081, "targetPort": 8080}]},
        "networkPolicy": {"egress": {"enabled": True}},
    }
    assert deployment.template(chart=reusing(main), **values) == deployment.template(chart=reusing(), **values)
