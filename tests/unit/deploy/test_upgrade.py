"""The chart checks the running cluster, and rejects an unsafe upgrade before it changes anything."""

import re
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from tests.support.deploy.fake_cluster import fake_cluster
from tests.support.deploy.rendered_chart import Deployment, Object, Refused

pytestmark = pytest.mark.slow


def pod_status(state: str) -> Object:
    """Return the status of a pod that is Ready (y), or that is not Ready for the reason that the letter gives.

    The reasons are the agent (n), the application (a), a native sidecar (s), a readiness gate (g), a lost node (l), and
    that the pod is still pending (p).
    """
    if state == "p":
        return {"phase": "Pending"}
    reason = {"reason": "ReadinessGatesNotReady"} if state == "g" else {}
    return {
        "conditions": [{"type": "Ready", "status": str(state == "y"), **reason}],
        "containerStatuses": [{"name": "agent", "ready": state != "n"}, {"name": "web", "ready": state != "a"}],
        "initContainerStatuses": [{"name": "sidecar", "ready": state != "s"}],
    }


def installed(deployment: Deployment, *, ready: str = "yyy", **values: Any) -> list[Object]:
    """Return a StatefulSet and its pods as the API server would. `ready` has a `pod_status` letter for each pod."""
    statefulset = deployment.template(replicaCount=len(ready), **values).one("StatefulSet")
    statefulset["metadata"]["annotations"] = {
        "meta.helm.sh/release-name": "raftq",
        "meta.helm.sh/release-namespace": "here",
    }
    statefulset["status"] = {"readyReplicas": ready.count("y")}
    pods = [
        {
            "kind": "Pod",
            "metadata": {"name": f"{statefulset['metadata']['name']}-{ordinal}", "namespace": "here"},
            "status": pod_status(state),
        }
        for ordinal, state in enumerate(ready)
    ]
    return [statefulset, *pods]


def refusal(deployment: Deployment, objects: list[Object], version: str = "1.34.0", **values: Any) -> str:
    """Return the message with which the chart refuses an upgrade to these values, or an empty string."""
    with fake_cluster(*objects, version=version) as cluster:
        try:
            # In Helm 3, `helm template` ignores the version of the server.
            deployment.template(cluster=cluster, kubernetes=version, **values)
        except Refused as error:
            return error.chart_message
    return ""


def test_upgrade_with_the_same_values_passes(deployment: Deployment) -> None:
    persistence = {"size": "1.5Gi", "storageClass": "-", "annotations": {"a": "b"}}
    assert refusal(deployment, installed(deployment, persistence=persistence), persistence=persistence) == ""


@pytest.mark.parametrize(
    ("created", "size"),
    [
        *(("1Gi", size) for size in ("1024Mi", "1.0Gi", "1048576Ki", "1073741824", 1073741824)),
        *(("512Mi", "0.5Gi"), ("1G", "1e9"), ("1G", 1e9), ("1e9", "1000M"), ("107374182400m", "0.1Gi")),
    ],
)
def test_equal_sizes_in_other_units_pass(deployment: Deployment, created: str, size: str | float) -> None:
    """The last case is how Kubernetes stores 0.1Gi."""
    objects = installed(deployment, persistence={"size": created})
    assert refusal(deployment, objects, persistence={"size": size}) == ""


@pytest.mark.parametrize("size", ["1Mi", "1G", "1023Mi", 1e9])
def test_smaller_volumes_are_refused(deployment: Deployment, size: str | float) -> None:
    said = refusal(deployment, installed(deployment), persistence={"size": size})
    assert "`size: 1Gi` under `persistence`" in said
    assert "--cascade=orphan" in said.partition("Pending")[2]
    assert "kubectl patch" not in said


def test_small_volumes_that_are_in_use_stay(deployment: Deployment) -> None:
    """A new volume of this size is rejected, but an existing one may be larger than was requested."""
    objects = installed(deployment)
    objects[0]["spec"]["volumeClaimTemplates"][0]["spec"]["resources"]["requests"]["storage"] = "1Mi"
    assert refusal(deployment, objects, persistence={"size": "1Mi"}) == ""


@pytest.mark.parametrize(
    ("persistence", "named"),
    [
        ({"size": "2Gi"}, "2Gi"),
        ({"size": "2e9"}, "2e9"),
        ({"storageClass": "fast"}, "persistence.storageClass"),
        ({"accessMode": "ReadWriteOncePod"}, "accessMode"),
        ({"annotations": {"a": "b"}}, "annotations"),
    ],
    ids=str,
)
def test_changed_claims_are_refused_with_the_steps(
    deployment: Deployment, persistence: dict[str, Any], named: str, snapshot: Callable[..., None]
) -> None:
    said = refusal(deployment, installed(deployment), persistence=persistence)
    assert named in said
    assert "kubectl delete statefulset raftq --cascade=orphan --namespace here" in said
    snapshot(said)


@pytest.mark.parametrize("replicas", [0, 1, 5])
def test_an_upgrade_may_change_the_number_of_pods(deployment: Deployment, replicas: int) -> None:
    with fake_cluster(*installed(deployment)) as cluster:
        upgraded = deployment.template(cluster=cluster, replicaCount=replicas)
    assert upgraded.one("StatefulSet")["spec"]["replicas"] == replicas


@pytest.mark.parametrize("ready", ["", "yyyyy"])
def test_with_external_scaling_an_upgrade_keeps_the_number_of_pods(deployment: Deployment, ready: str) -> None:
    with fake_cluster(*installed(deployment, ready=ready)) as cluster:
        upgraded = deployment.template(cluster=cluster, replicaCount=3, externalScaling=True)
    assert upgraded.one("StatefulSet")["spec"]["replicas"] == len(ready)


def test_replica_count_can_change_after_kubectl_scale(deployment: Deployment) -> None:
    objects = installed(deployment, ready="yyyyy")
    owned = {"manager": "kubectl", "subresource": "scale", "fieldsV1": {"f:spec": {"f:replicas": {}}}}
    objects[0]["metadata"]["managedFields"] = [{"manager": "helm", "fieldsV1": {"f:spec": {}}}, owned]
    assert refusal(deployment, objects, replicaCount=3) == ""


def test_another_name_is_refused(deployment: Deployment, snapshot: Callable[..., None]) -> None:
    said = refusal(deployment, installed(deployment), fullnameOverride="other")
    assert "fullnameOverride" in said
    snapshot(said)


def test_another_release_may_have_another_name(deployment: Deployment) -> None:
    assert refusal(deployment, installed(deployment), release="other") == ""


@pytest.mark.parametrize(
    ("ready", "unready", "stopped"),
    [("nyy", 0, 2), ("yny", 1, 2), ("nnyyy", 0, 4), ("ynyyn", 1, 3), ("naa", 0, 2), ("lyy", 0, 2), ("pyy", 0, 2)],
)
def test_upgrade_that_would_stop_one_of_a_bare_quorum_is_refused(
    deployment: Deployment, ready: str, unready: int, stopped: int
) -> None:
    said = refusal(deployment, installed(deployment, ready=ready), replicaCount=len(ready))
    assert f"kubectl describe pod raftq-{unready} --namespace here" in said
    assert set(re.findall(r"raftq-\d", said)) == {f"raftq-{unready}", f"raftq-{stopped}"}


@pytest.mark.parametrize(
    ("version", "is_refused"),
    [("1.34.0", True), ("1.35.4", True), ("1.35.4-gke.1", True), ("1.36.1", True), ("1.37.0", False)],
)
def test_unready_agent_blocks_an_upgrade_unless_the_rollout_begins_with_it(
    deployment: Deployment, version: str, is_refused: bool
) -> None:
    said = refusal(deployment, installed(deployment, ready="nyy"), version=version)
    assert "`type: OnDelete` under `updateStrategy`" in said if is_refused else said == ""


@pytest.mark.parametrize(("ready", "deleted"), [("yaa", "12"), ("any", "10"), ("gyl", "20"), ("yasay", "123")])
def test_upgrade_in_which_1_37_would_delete_voters_of_the_quorum_together_is_refused(
    deployment: Deployment, ready: str, deleted: str
) -> None:
    """The message lists the pods in the order in which they can be replaced safely."""
    said = refusal(deployment, installed(deployment, ready=ready), "1.37.3", replicaCount=len(ready))
    assert ", ".join(f"raftq-{ordinal}" for ordinal in deleted) in said
    assert said.endswith(f"raftq-{deleted[0]}")


@pytest.mark.parametrize(
    ("ready", "values"),
    [
        pytest.param("ayy", {}, id="one-pod"),
        pytest.param("ay", {}, id="one-of-two-pods"),
        pytest.param("aayyy", {}, id="quorum-remains"),
        pytest.param("nny", {}, id="no-quorum"),
        pytest.param("aaa", {}, id="no-pod-is-ready"),
        pytest.param("yaa", {"updateStrategy": {"type": "OnDelete"}}, id="by-hand"),
        pytest.param("yaa", {"updateStrategy": {"rollingUpdate": {"partition": 2}}}, id="partition"),
    ],
)
def test_upgrade_in_which_1_37_makes_nothing_worse_passes(
    deployment: Deployment, ready: str, values: dict[str, Any]
) -> None:
    assert refusal(deployment, installed(deployment, ready=ready), "1.37.3", replicaCount=len(ready), **values) == ""


@pytest.mark.parametrize(
    ("ready", "values", "version", "named"),
    [
        pytest.param("nyyyy", {"replicaCount": 3}, "1.34.0", "02", id="scale-down"),
        pytest.param("nyyyy", {"replicaCount": None}, "1.34.0", "02", id="default-size"),
        pytest.param("nyypp", {"replicaCount": 3}, "1.34.0", "02", id="undone-scale-up"),
        pytest.param("nyy", {"replicaCount": 5}, "1.34.0", "02", id="scale-up"),
        pytest.param("ynyy", {"replicaCount": 4, "ordinalsStart": 1}, "1.34.0", "13", id="next-ordinal"),
        pytest.param("yaayy", {"replicaCount": 3}, "1.37.3", "12", id="scale-down-in-1.37"),
        pytest.param("aaayy", {"replicaCount": 3}, "1.37.3", "012", id="only-removed-pods-are-ready"),
    ],
)
def test_rollout_is_judged_by_the_pods_that_stay(
    deployment: Deployment, ready: str, values: dict[str, Any], version: str, named: str
) -> None:
    said = refusal(deployment, installed(deployment, ready=ready), version, **values)
    assert set(re.findall(r"raftq-(\d)", said)) == set(named)


@pytest.mark.parametrize(
    ("ready", "values", "version"),
    [
        ("nnyyy", {"replicaCount": 3}, "1.34.0"),
        ("nnyyy", {"replicaCount": 3}, "1.37.3"),
        ("nyy", {"replicaCount": 1, "updateStrategy": {"type": "OnDelete"}}, "1.34.0"),
    ],
    ids=["1.34", "1.37", "on-delete"],
)
def test_scale_down_that_leaves_no_quorum_is_refused(
    deployment: Deployment, ready: str, values: dict[str, Any], version: str, snapshot: Callable[..., None]
) -> None:
    said = refusal(deployment, installed(deployment, ready=ready), version, **values)
    assert f"`replicaCount: {len(ready)}`" in said
    snapshot(said)


@pytest.mark.parametrize(
    ("ready", "values"),
    [
        pytest.param("yyyny", {"replicaCount": 3}, id="unready-pod-is-removed"),
        pytest.param("nyy", {"ordinalsStart": 1}, id="unready-pod-is-replaced"),
        pytest.param("nyy", {"replicaCount": 0}, id="stopping"),
        pytest.param("nnnyy", {"replicaCount": 3}, id="no-quorum"),
        pytest.param("nyyyy", {"replicaCount": 3, "externalScaling": True}, id="external-scaling"),
        pytest.param("yyn", {"replicaCount": 5}, id="scale-up"),
    ],
)
def test_resizing_that_breaks_no_quorum_passes(deployment: Deployment, ready: str, values: dict[str, Any]) -> None:
    assert refusal(deployment, installed(deployment, ready=ready), **values) == ""


def test_pods_that_have_just_become_ready_are_unavailable_to_1_37(
    deployment: Deployment, snapshot: Callable[..., None]
) -> None:
    objects = installed(deployment)
    for pod, hours in zip(objects[1:], (48, 1, 1), strict=True):
        since = datetime.now(UTC) - timedelta(hours=hours)
        pod["status"]["conditions"][0]["lastTransitionTime"] = f"{since:%Y-%m-%dT%H:%M:%SZ}"
    said = refusal(deployment, objects, "1.37.3", minReadySeconds=86400)
    assert "pods raftq-1, raftq-2 " in said
    snapshot(said)
    assert refusal(deployment, objects, "1.37.3", minReadySeconds=60) == ""


@pytest.mark.parametrize(
    ("given", "rolling"),
    [
        ({}, {"partition": 0}),
        (None, {"partition": 0}),
        ({"rollingUpdate": {"maxUnavailable": 1}}, {"partition": 0, "maxUnavailable": 1}),
        ({"rollingUpdate": {"partition": 2}}, {"partition": 2}),
    ],
    ids=str,
)
def test_rolling_update_always_has_a_partition(deployment: Deployment, given: Object | None, rolling: Object) -> None:
    """Without one, Kubernetes 1.37 recreates an unready pod from the old template and deletes it again, for ever."""
    strategy = deployment.template(updateStrategy=given).one("StatefulSet")["spec"]["updateStrategy"]
    assert strategy == {"type": "RollingUpdate", "rollingUpdate": rolling}


def test_on_delete_drops_a_reused_partition_that_kubernetes_would_reject(deployment: Deployment) -> None:
    rendered = deployment.template(updateStrategy={"type": "OnDelete", "rollingUpdate": {"partition": 0}})
    assert rendered.one("StatefulSet")["spec"]["updateStrategy"] == {"type": "OnDelete"}


@pytest.mark.parametrize("ready", ["yyn", "nny", "nnn", "nyyyy"])
def test_upgrade_that_stops_no_member_of_a_quorum_passes(deployment: Deployment, ready: str) -> None:
    """The first case is the result of a mistyped image name, and the upgrade that corrects it must pass."""
    assert refusal(deployment, installed(deployment, ready=ready), replicaCount=len(ready)) == ""


@pytest.mark.parametrize("ready", ["ayy", "syy", "gyy"])
def test_ready_agent_in_an_unready_pod_counts_for_the_quorum(deployment: Deployment, ready: str) -> None:
    assert refusal(deployment, installed(deployment, ready=ready)) == ""


def test_agent_in_a_terminating_pod_does_not_count_for_the_quorum(deployment: Deployment) -> None:
    objects = installed(deployment, ready="ayy")
    objects[1]["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z"
    assert "kubectl describe pod raftq-0" in refusal(deployment, objects)


@pytest.mark.parametrize("is_evicted", [True, False])
def test_agent_counts_for_the_quorum_unless_its_pod_is_being_evicted(deployment: Deployment, is_evicted: bool) -> None:
    objects = installed(deployment, ready="ayy")
    objects[1]["status"]["conditions"].append({"type": "DisruptionTarget", "status": str(is_evicted)})
    said = refusal(deployment, objects)
    assert "kubectl describe pod raftq-0" in said if is_evicted else said == ""


def web_values(target: str | int, *, proxy: bool, port: int = 80) -> dict[str, Any]:
    """Return values for an application. The direct route is off, because it also rejects unknown port names."""
    return {
        "extraContainers": [{"name": "web", "image": "web", "ports": [{"name": "web", "containerPort": 8080}]}],
        "proxy": {"ports": [{"name": "web-proxy", "port": 8081, "targetPort": 8080}] if proxy else []},
        "service": {"extraPorts": [{"name": "web", "port": port, "targetPort": target}]},
        "directRoute": {"enabled": False},
    }


def serving(deployment: Deployment, target: str | int, *, proxy: bool) -> list[Object]:
    """Return a StatefulSet, its pods, of which raftq-1 is the leader, and the leader's Service."""
    values = web_values(target, proxy=proxy)
    statefulset, *pods = installed(deployment, **values)
    for pod, role in zip(pods, ("follower", "leader", "follower"), strict=True):
        pod["metadata"]["labels"] = {"role": role}
        pod["spec"] = statefulset["spec"]["template"]["spec"]
    service = deployment.template(replicaCount=3, **values).one("Service", "raftq-leader")
    service["metadata"]["annotations"] = statefulset["metadata"]["annotations"]
    return [statefulset, *pods, service]


def test_service_port_moves_to_the_proxy_only_once_the_leader_has_the_proxy(deployment: Deployment) -> None:
    before, after = serving(deployment, "web", proxy=False), serving(deployment, "web", proxy=True)
    during_rollout = [after[0], *before[1:3], *after[3:]]
    moved = web_values("web-proxy", proxy=True)
    assert "raftq-1" in refusal(deployment, before, **moved)
    assert "raftq-1" in refusal(deployment, during_rollout, **moved)
    assert refusal(deployment, after, **moved) == ""


@pytest.mark.parametrize(
    "values",
    [
        pytest.param(web_values("web", proxy=True), id="same-target"),
        pytest.param(web_values("web-proxy", proxy=True, port=81), id="new-service-port"),
        pytest.param(web_values("web-proxy", proxy=True) | {"replicaCount": 0}, id="stopping"),
    ],
)
def test_proxy_can_be_added_if_no_live_service_port_moves(deployment: Deployment, values: dict[str, Any]) -> None:
    assert refusal(deployment, serving(deployment, "web", proxy=False), **values) == ""


def test_proxy_port_can_be_removed_only_if_the_services_stop_using_it(deployment: Deployment) -> None:
    objects = serving(deployment, "web-proxy", proxy=True)
    assert '"web-proxy"' in refusal(deployment, objects, **web_values("web-proxy", proxy=False))
    assert refusal(deployment, objects, **web_values(8080, proxy=False)) == ""


def test_mistyped_target_can_be_corrected_to_a_new_port_of_the_proxy(deployment: Deployment) -> None:
    assert refusal(deployment, serving(deployment, 8008, proxy=False), **web_values("web-proxy", proxy=True)) == ""


def test_role_label_can_change_only_while_no_pod_has_the_leader_label(deployment: Deployment) -> None:
    labelled = serving(deployment, "web", proxy=False)
    assert "`roleLabel: role`" in refusal(deployment, labelled, roleLabel="duty")
    assert refusal(deployment, labelled, roleLabel="duty", replicaCount=0) == ""
    assert refusal(deployment, installed(deployment, ready=""), roleLabel="duty") == ""
    assert refusal(deployment, installed(deployment, ready="nnn"), roleLabel="duty") == ""


def test_upgrade_passes_if_a_person_stops_the_pods(deployment: Deployment) -> None:
    assert refusal(deployment, installed(deployment, ready="nyy"), updateStrategy={"type": "OnDelete"}) == ""


def test_upgrade_that_would_take_the_secret_from_running_members_is_refused(deployment: Deployment) -> None:
    """The first 0.1.0 release created the Secret NAME-peers."""
    secret = {"kind": "Secret", "metadata": {"name": "raftq-peers"}}
    earlier = [*installed(deployment, peers={"secretName": "raftq-peers"}), secret]
    assert "`secretName: raftq-peers` under `peers`" in refusal(deployment, earlier, peers={"secretName": "mine"})
    assert refusal(deployment, earlier, peers={"secretName": "raftq-peers"}) == ""


def test_running_members_are_protected_after_their_secret_was_deleted(deployment: Deployment) -> None:
    assert "peers.secretName" in refusal(deployment, installed(deployment, peers={"secretName": "raftq-peers"}))


def test_name_of_a_missing_secret_can_be_corrected(deployment: Deployment) -> None:
    mistaken = installed(deployment, ready="ppp", peers={"secretName": "raftq-peers"})
    assert refusal(deployment, mistaken, peers={"secretName": "mine"}) == ""
