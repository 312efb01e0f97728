"""The chart's CronJob for backups."""

from pathlib import Path
from typing import Any

import pytest

from raftq_k8s.cli.common.agent_access import choose_access, find_local_tls
from tests.support.deploy.rendered_chart import (
    CHART,
    Deployment,
    Object,
    Objects,
    Refused,
    allowed,
    environment,
    parse,
    selected,
)
from tests.support.deploy.reused_values import copy_with_reused_values
from tests.support.paths import REPOSITORY
from tests.support.prerequisites import HISTORY

CLAIM = {"persistentVolumeClaim": {"claimName": "backups"}}
UPLOAD = {"image": "rclone", "args": ["copy", "/backups", "bucket:"]}
ON_VOLUME = {"enabled": True, "volume": CLAIM}
CA_VOLUME = {
    "name": "http-tls",
    "secret": {"secretName": "raftq-auth", "defaultMode": 0o444, "items": [{"key": "ca.crt", "path": "ca.crt"}]},
}
EVERYTHING = (CHART / "ci" / "everything-values.yaml",)


def job_pod(chart: Objects) -> Object:
    pod: Object = chart.one("CronJob")["spec"]["jobTemplate"]["spec"]["template"]
    return pod


def saving_container(chart: Objects) -> Object:
    spec = job_pod(chart)["spec"]
    [container] = spec.get("initContainers", spec["containers"])
    return dict(container)


def test_backups_add_only_a_cronjob(deployment: Deployment) -> None:
    chart = deployment.template(backup=ON_VOLUME)
    assert [each for each in chart if each["kind"] != "CronJob"] == list(deployment.template())
    assert chart.one("CronJob")["metadata"]["name"] == "raftq-backup"


def test_job_saves_to_the_volume_on_schedule(deployment: Deployment) -> None:
    chart = deployment.template(backup=ON_VOLUME | {"schedule": "@hourly", "keep": "24"})
    assert chart.one("CronJob")["spec"]["schedule"] == "@hourly"
    assert saving_container(chart)["args"] == ["snapshot", "backup", "/backups", "--keep=24"]
    assert job_pod(chart)["spec"]["volumes"] == [{"name": "backups", **CLAIM}, CA_VOLUME]


@pytest.mark.parametrize("volume", [None, {}, {"emptyDir": {"sizeLimit": "1Gi"}}, {"name": "mine", "nfs": None}])
def test_backups_that_vanish_with_the_pod_are_rejected(deployment: Deployment, volume: Object | None) -> None:
    with pytest.raises(Refused) as refused:
        deployment.template(backup={"enabled": True, "volume": volume})
    assert "`upload`" in refused.value.chart_message


@pytest.mark.parametrize("volume", [{"claimName": "backups"}, {"pvc": {"claimName": "backups"}}])
def test_volume_of_an_unknown_type_is_rejected(deployment: Deployment, volume: Object) -> None:
    with pytest.raises(Refused, match="persistentVolumeClaim"):
        deployment.template(backup={"enabled": True, "volume": volume})


def test_upload_without_an_image_is_rejected(deployment: Deployment) -> None:
    with pytest.raises(Refused, match=r"backup\.upload"):
        deployment.template(backup={"enabled": True, "upload": {"args": ["copy"]}})


def test_upload_runs_after_the_backup_with_the_same_restrictions(deployment: Deployment) -> None:
    spec = job_pod(deployment.template(backup={"enabled": True, "upload": UPLOAD}))["spec"]
    [save], [upload] = spec["initContainers"], spec["containers"]
    assert upload == UPLOAD | {
        "name": "upload",
        "terminationMessagePolicy": "FallbackToLogsOnError",
        "resources": save["resources"],
        "securityContext": save["securityContext"],
        "volumeMounts": [{"name": "backups", "mountPath": "/backups", "readOnly": True}],
    }
    assert spec["volumes"] == [{"name": "backups", "emptyDir": {}}, CA_VOLUME]


def test_fields_of_the_upload_replace_the_defaults(deployment: Deployment) -> None:
    own = UPLOAD | {"name": "s3", "securityContext": {"readOnlyRootFilesystem": False}, "resources": {"limits": {}}}
    [upload] = job_pod(deployment.template(backup={"enabled": True, "upload": own}))["spec"]["containers"]
    assert own.items() <= upload.items()


def test_job_takes_only_the_shared_settings_from_the_installation(deployment: Deployment) -> None:
    chart = deployment.template(files=EVERYTHING)
    pod, agents = job_pod(chart), chart.pod()["spec"]
    for field in ("imagePullSecrets", "nodeSelector", "tolerations", "securityContext"):
        assert pod["spec"][field] == agents[field]
    for field in ("image", "imagePullPolicy", "securityContext"):
        assert saving_container(chart)[field] == chart.agent()[field]
    assert {"affinity", "topologySpreadConstraints", "serviceAccountName"}.isdisjoint(pod["spec"])
    assert pod["spec"]["automountServiceAccountToken"] is False
    assert "example.com/team" not in pod["metadata"]["labels"]
    assert pod["metadata"]["annotations"] == {"linkerd.io/inject": "disabled"}


def test_job_keeps_its_user_with_leader_ports(deployment: Deployment) -> None:
    """The upload's image may name root, and must be able to read the file."""
    chart = deployment.template(backup=ON_VOLUME, leaderPorts=[8080], extraContainers=[{"name": "a", "image": "a"}])
    assert job_pod(chart)["spec"]["securityContext"] == deployment.template().pod()["spec"]["securityContext"]


def test_nothing_that_selects_the_agents_selects_the_job(deployment: Deployment) -> None:
    chart = deployment.template(files=EVERYTHING)
    kinds = ("Service", "PodDisruptionBudget", "PodMonitor", "StatefulSet", "NetworkPolicy")
    specs = [each["spec"] for each in chart if each["kind"] in kinds]
    selectors = [spec.get("selector") or spec["podSelector"] for spec in specs]
    selectors.append(dict(term.split("=") for term in environment(chart.agent())["RAFTQ_POD_SELECTOR"].split(",")))
    labels = job_pod(chart)["metadata"]["labels"]
    assert not [each for each in selectors if selected(each.get("matchLabels", each), labels)]


def test_cronjob_jobs_and_pods_have_the_documented_labels(deployment: Deployment) -> None:
    chart = deployment.template(release="shop", backup=ON_VOLUME)
    wanted = {"app.kubernetes.io/instance": "shop", "app.kubernetes.io/component": "backup"}
    assert job_pod(chart)["metadata"]["labels"]["app.kubernetes.io/name"] == "raftq-backup"
    for each in (chart.one("CronJob"), chart.one("CronJob")["spec"]["jobTemplate"], job_pod(chart)):
        assert selected(wanted, each["metadata"]["labels"])


def test_cli_role_may_read_jobs_only_with_backups(deployment: Deployment) -> None:
    def rules(**values: Any) -> list[Object]:
        return list(deployment.template(rbac={"cli": {"create": True}}, **values).one("Role", "raftq-cli")["rules"])

    added = {"apiGroups": ["batch"], "resources": ["cronjobs", "jobs"], "verbs": ["get", "list"]}
    assert rules(backup=ON_VOLUME) == [*rules(), added]


@pytest.mark.parametrize("is_open", [True, False])
def test_policy_admits_the_job_to_the_api_but_not_to_the_raft_port(deployment: Deployment, is_open: bool) -> None:
    chart = deployment.template(backup=ON_VOLUME, networkPolicy={"allowExternal": is_open, "meshes": ["linkerd"]})
    labels = job_pod(chart)["metadata"]["labels"]
    assert [port for port in (7400, 7480, 4143) if allowed(chart.one("NetworkPolicy"), port, labels)] == [7480, 4143]


def test_job_asks_each_pod_with_tls_and_the_token(deployment: Deployment) -> None:
    variables = environment(saving_container(deployment.template(backup=ON_VOLUME, ordinalsStart=1)))
    assert variables == {
        "RAFTQ_SERVER": " ".join(f"https://raftq-{ordinal}.raftq-headless.here.svc:7480" for ordinal in (1, 2, 3)),
        "RAFTQ_BACKUP_WAIT": "150",
        "RAFTQ_TOKEN": {"secretKeyRef": {"name": "raftq-auth", "key": "token"}},
        "RAFTQ_CA_FILE": "/etc/raftq/http-tls/ca.crt",
    }


def test_job_uses_tls_without_a_token_if_the_data_is_open(deployment: Deployment) -> None:
    variables = environment(saving_container(deployment.template(backup=ON_VOLUME, auth={"enabled": False})))
    assert "RAFTQ_TOKEN" not in variables
    assert variables["RAFTQ_SERVER"].startswith("https://")


def test_manifest_without_the_chart_uses_tls_and_mounts_no_other_credential() -> None:
    pod = job_pod(parse((REPOSITORY / "deploy" / "backup" / "cronjob.yaml").read_text()))["spec"]
    [container], [volume] = pod["containers"], [each for each in pod["volumes"] if "secret" in each]
    [folder] = [each["mountPath"] for each in container["volumeMounts"] if each["name"] == volume["name"]]
    variables = environment(container)
    assert all(each.startswith("https://") for each in variables["RAFTQ_SERVER"].split())
    assert {each["key"]: f"{folder}/{each['path']}" for each in volume["secret"]["items"]} == {
        "token": variables["RAFTQ_TOKEN_FILE"],
        "ca.crt": variables["RAFTQ_CA_FILE"],
    }


def test_job_gets_the_token_from_the_users_secret(deployment: Deployment) -> None:
    variables = environment(saving_container(deployment.template(files=EVERYTHING)))
    assert variables["RAFTQ_TOKEN"] == {"secretKeyRef": {"name": "raftq-token", "key": "token"}}


@pytest.mark.parametrize(
    ("public_name", "ca_file", "keys"),
    [("", Path("/etc/raftq/http-tls/ca.crt"), ["tls.crt", "ca.crt"]), ("raftq.example.com", None, ["tls.crt"])],
)
def test_job_verifies_the_same_name_as_the_agents(
    deployment: Deployment, public_name: str, ca_file: Path | None, keys: list[str]
) -> None:
    tls = {"enabled": True, "secretName": "mine", "publicName": public_name}
    chart = deployment.template(backup=ON_VOLUME, tls=tls)
    variables = environment(saving_container(chart))
    access = choose_access(variables["RAFTQ_SERVER"].split(), None, find_local_tls(variables))
    assert access.servers[0] == "https://raftq-0.raftq-headless.here.svc:7480"
    assert (access.ca_file, access.server_name) == (ca_file, public_name or "raftq.here.svc")
    secret = job_pod(chart)["spec"]["volumes"][1]["secret"]
    assert (secret["secretName"], [each["key"] for each in secret["items"]]) == ("mine", keys)


def test_long_names_give_distinct_cronjob_names_of_52_characters(deployment: Deployment) -> None:
    releases = ("n" * 45, "n" * 46, "n" * 47)
    names = {
        deployment.template(release=each, backup=ON_VOLUME).one("CronJob")["metadata"]["name"] for each in releases
    }
    assert [len(name) for name in names] == [52, 52, 52]


@HISTORY.mark
@pytest.mark.parametrize("missing", [["backup"], ["backup.podLabels", "backup.podSpec"]], ids=str)
def test_backups_can_be_enabled_with_reused_values_that_lack_their_defaults(
    deployment: Deployment, tmp_path: Path, chart_with_notes: Path, missing: list[str]
) -> None:
    copy = copy_with_reused_values(tmp_path / "chart", missing)
    reused = deployment.template(chart=copy, backup=ON_VOLUME)
    assert reused == deployment.template(chart=chart_with_notes, backup=ON_VOLUME)


@pytest.mark.parametrize("helm", ["helm", "helm3"], indirect=True)
def test_pod_spec_and_labels_are_merged_over_the_pod_of_the_job_only(deployment: Deployment) -> None:
    shared = {"tolerations": [{"key": "agents"}], "nodeSelector": {"pool": "agents"}}
    replaced = {"serviceAccountName": "uploader", "automountServiceAccountToken": True, "tolerations": []}
    security = {"runAsNonRoot": False, "runAsUser": 0, "runAsGroup": 1_000_660_000}
    spec = replaced | {"securityContext": security | {"fsGroup": None}, "nodeSelector": None, "volumes": None}
    labels = {"azure.workload.identity/use": "true", "role": "backup"}
    expected = deployment.template(backup=ON_VOLUME, **shared)
    pod = job_pod(expected)
    pod["metadata"]["labels"] |= labels
    pod["spec"] |= replaced
    pod["spec"]["securityContext"] |= security
    del pod["spec"]["securityContext"]["fsGroup"], pod["spec"]["nodeSelector"]
    assert deployment.template(backup=ON_VOLUME | {"podSpec": spec, "podLabels": labels}, **shared) == expected


@pytest.mark.parametrize("own_mounts", [[], [{"name": "backups", "mountPath": "/data"}]])
def test_upload_mounts_a_key_file_beside_the_backups(deployment: Deployment, own_mounts: list[Object]) -> None:
    volume, mount = {"name": "key", "secret": {"secretName": "key"}}, {"name": "key", "mountPath": "/key"}
    values = {"upload": UPLOAD | {"volumeMounts": [*own_mounts, mount]}, "podSpec": {"volumes": [volume]}}
    spec = job_pod(deployment.template(backup=ON_VOLUME | values))["spec"]
    assert spec["volumes"] == [{"name": "backups", **CLAIM}, CA_VOLUME, volume]
    of_backups = own_mounts or [{"name": "backups", "mountPath": "/backups", "readOnly": True}]
    assert spec["containers"][0]["volumeMounts"] == [*of_backups, mount]


@pytest.mark.parametrize(
    ("value", "given", "named"),
    [
        ("podSpec", {"containers": []}, "containers"),
        ("podSpec", {"initContainers": [UPLOAD]}, "initContainers"),
        ("podSpec", {"ephemeralContainers": [UPLOAD]}, "ephemeralContainers"),
        ("podSpec", {"volumes": [{"name": "backups"}]}, '"backups"'),
        ("podSpec", {"volumes": [{"name": "key"}, {"name": "key"}]}, '"key"'),
        ("podLabels", {"app.kubernetes.io/name": "raftq"}, "app.kubernetes.io/name"),
        ("podLabels", {"job-name": "mine"}, "job-name"),
        ("podLabels", {"role": "leader"}, '"role"'),
        ("podLabels", {"team": 7}, "team"),
    ],
)
def test_values_that_would_break_the_pod_are_rejected(
    deployment: Deployment, value: str, given: Object, named: str
) -> None:
    with pytest.raises(Refused, match=f"backup.{value}.*{named}"):
        deployment.template(backup=ON_VOLUME | {value: given})


@pytest.mark.parametrize(
    ("values", "is_stopped"),
    [({"replicaCount": "0"}, True), ({"replicaCount": 0, "externalScaling": True}, False), ({}, False)],
)
def test_stop_changes_a_field_that_is_always_set_and_leaves_suspend_to_the_user(
    deployment: Deployment, values: Object, is_stopped: bool
) -> None:
    spec = deployment.template(backup=ON_VOLUME, **values).one("CronJob")["spec"]
    assert spec["startingDeadlineSeconds"] == (0 if is_stopped else 10 * 365 * 86400)
    assert "suspend" not in spec
