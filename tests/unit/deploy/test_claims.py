"""The volume claims: what the chart renders, and which installations and upgrades it rejects."""

from collections.abc import Callable
from typing import Any

import pytest

from tests.support.deploy.fake_cluster import fake_cluster
from tests.support.deploy.rendered_chart import Deployment, Object, Refused

pytestmark = pytest.mark.slow

REPLACE = "kubectl delete statefulset raftq --cascade=orphan --namespace here"
SYNC = "argocd.argoproj.io/sync-options"
PROTECTION = {SYNC: "Prune=false,Delete=false", "argocd.argoproj.io/compare-options": "IgnoreExtraneous"}


def claim(name: str = "files", size: str | int = "1Gi", metadata: Object | None = None, **spec: Any) -> Object:
    defaults = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": size}}}
    return {"metadata": {"name": name, **(metadata or {})}, "spec": defaults | spec}


def installed(deployment: Deployment, *claims: Object, **values: Any) -> Object:
    """Return the StatefulSet of a release with these claims, with the defaults that the API server adds."""
    statefulset = deployment.template(extraVolumeClaimTemplates=claims, **values).one("StatefulSet")
    for each in statefulset["spec"]["volumeClaimTemplates"]:
        each["spec"].setdefault("volumeMode", "Filesystem")
        each["status"] = {"phase": "Pending"}
    owner = {"meta.helm.sh/release-name": "raftq", "meta.helm.sh/release-namespace": "here"}
    statefulset["metadata"]["annotations"] = owner
    return statefulset | {"status": {"readyReplicas": 3}}


def refusal(deployment: Deployment, statefulset: Object, *claims: Object) -> str:
    """Return the message with which the chart rejects an upgrade to these claims, or an empty string."""
    with fake_cluster(statefulset) as cluster:
        try:
            deployment.template(cluster=cluster, extraVolumeClaimTemplates=claims)
        except Refused as error:
            return error.chart_message
    return ""


def test_claims_of_the_application_follow_that_of_the_agent_and_have_a_label(deployment: Deployment) -> None:
    given = claim(metadata={"labels": {"a": "b"}}, storageClassName="")
    agent, files, logs = installed(deployment, given, claim("logs"))["spec"]["volumeClaimTemplates"]
    assert [agent] == installed(deployment)["spec"]["volumeClaimTemplates"]
    assert (files["metadata"]["name"], logs["metadata"]["name"]) == ("files", "logs")
    assert files["metadata"]["labels"] == {"a": "b", "raftq.io/volume": "application"}
    assert files["spec"].items() >= given["spec"].items()
    assert logs["metadata"]["labels"] == {"raftq.io/volume": "application"}


@pytest.mark.parametrize(
    ("given", "options"),
    [
        (None, "Prune=false,Delete=false"),
        ({"backup": "daily", "empty": ""}, "Prune=false,Delete=false"),
        ({SYNC: "Delete=false, Validate=false"}, "Delete=false,Validate=false,Prune=false"),
        ({SYNC: "Prune=confirm,PruneLast=true"}, "Prune=confirm,PruneLast=true,Delete=false"),
    ],
    ids=str,
)
def test_claims_are_protected_from_argo_cd_at_installation_and_after_an_upgrade(
    deployment: Deployment, given: dict[str, str] | None, options: str
) -> None:
    files = claim(metadata={"annotations": given} if given else {})
    values = {"persistence": {"annotations": given}}
    statefulset = installed(deployment, files, **values)
    with fake_cluster(statefulset) as cluster:
        upgraded = deployment.template(cluster=cluster, extraVolumeClaimTemplates=[files], **values).one("StatefulSet")
    templates = [*statefulset["spec"]["volumeClaimTemplates"], *upgraded["spec"]["volumeClaimTemplates"]]
    assert [each["metadata"]["annotations"] for each in templates] == 4 * [(given or {}) | PROTECTION | {SYNC: options}]


def test_upgrade_that_changes_the_protection_is_rejected(deployment: Deployment) -> None:
    changed = claim(metadata={"annotations": {SYNC: "Prune=confirm"}})
    assert "annotations" in refusal(deployment, installed(deployment, claim()), changed)


@pytest.mark.parametrize("is_protected", [True, False])
def test_steps_that_delete_the_statefulset_first_protect_the_volumes(
    deployment: Deployment, is_protected: bool
) -> None:
    statefulset = installed(deployment, claim())
    if not is_protected:
        del statefulset["spec"]["volumeClaimTemplates"][1]["metadata"]["annotations"]
    before, command, _ = refusal(deployment, statefulset).partition(REPLACE)
    assert command
    assert ("#protect-the-volumes-from-argo-cd" in before) != is_protected


@pytest.mark.parametrize("name", ["data", "auth", "peers", "token", "members", "kubernetes-api", "scratch", "files"])
def test_name_of_another_volume_is_rejected(deployment: Deployment, name: str) -> None:
    with pytest.raises(Refused) as refused:
        deployment.template(extraVolumes=[{"name": "scratch"}], extraVolumeClaimTemplates=[claim(), claim(name)])
    assert f'"{name}"' in refused.value.chart_message


def test_name_of_the_certificate_volume_is_rejected_only_with_tls(deployment: Deployment) -> None:
    assert installed(deployment, claim("http-tls"))["spec"]["volumeClaimTemplates"][1]["metadata"]["name"] == "http-tls"
    with pytest.raises(Refused) as refused:
        deployment.template(tls={"enabled": True, "secretName": "s"}, extraVolumeClaimTemplates=[claim("http-tls")])
    assert '"http-tls"' in refused.value.chart_message


@pytest.mark.parametrize(
    "given",
    [{"name": "files"}, claim("My_Files"), claim(size="much"), claim(accessModes=[]), claim(resources={})],
    ids=str,
)
def test_incomplete_claim_is_rejected(deployment: Deployment, given: Object) -> None:
    with pytest.raises(Refused, match=r"(?s)specifications of the schema.*extraVolumeClaimTemplates"):
        deployment.template(extraVolumeClaimTemplates=[given])


def test_upgrade_accepts_the_same_claim_as_the_api_server_stores_it(deployment: Deployment) -> None:
    source = {"kind": "PersistentVolumeClaim", "name": "seed"}
    stored = claim(metadata={"labels": {"added-by": "kustomize"}}, dataSource=source | {"apiGroup": None})
    given = claim(size=1 << 30, metadata={"annotations": {}}, dataSource=source, storageClassName=None)
    assert refusal(deployment, installed(deployment, stored), given) == ""


def test_upgrade_ignores_a_claim_from_a_post_renderer(deployment: Deployment) -> None:
    statefulset = installed(deployment)
    statefulset["spec"]["volumeClaimTemplates"].append(claim())
    assert refusal(deployment, statefulset) == ""


@pytest.mark.parametrize(("before", "after"), [("", "a"), ("a", ""), ("a", "b"), ("ab", "ba")])
def test_upgrade_to_other_claims_is_rejected_with_the_steps(
    deployment: Deployment, before: str, after: str, snapshot: Callable[..., None]
) -> None:
    said = refusal(deployment, installed(deployment, *map(claim, before)), *map(claim, after))
    assert REPLACE in said
    assert "--wait" in said
    snapshot(said)


@pytest.mark.parametrize(
    ("changed", "named"),
    [
        (claim(size="2Gi"), "kubectl patch pvc files-raftq-0"),
        (claim(storageClassName=""), "storageClassName"),
        (claim(accessModes=["ReadWriteOncePod"]), "accessModes"),
        (claim(volumeMode="Block"), "volumeMode"),
        (claim(selector={"matchLabels": {"a": "b"}}), "selector"),
        (claim(dataSource={"kind": "PersistentVolumeClaim", "name": "seed"}), "dataSource"),
        (claim(metadata={"labels": {"a": "b"}}), "labels"),
        (claim(metadata={"annotations": {"a": "b"}}), "annotations"),
    ],
    ids=lambda value: value if isinstance(value, str) else "claim",
)
def test_upgrade_that_changes_a_claim_is_rejected_with_the_steps(
    deployment: Deployment, changed: Object, named: str, snapshot: Callable[..., None]
) -> None:
    said = refusal(deployment, installed(deployment, claim()), changed)
    assert named in said
    assert REPLACE in said
    snapshot(said)


def test_pending_claims_are_deleted_after_the_statefulset_is_replaced(deployment: Deployment) -> None:
    said = refusal(deployment, installed(deployment, claim(storageClassName="nope")), claim(storageClassName="fast"))
    assert "kubectl delete pvc NAME --namespace here" in said.partition(REPLACE)[2]


def test_upgrade_that_shrinks_a_claim_is_rejected(deployment: Deployment) -> None:
    said = refusal(deployment, installed(deployment, claim()), claim(size="1G"))
    assert "1Gi" in said
    assert REPLACE in said.partition("Pending")[2]
    assert "kubectl patch" not in said


def pvc(name: str, **metadata: str) -> Object:
    return {"kind": "PersistentVolumeClaim", "metadata": {"name": name, **metadata}}


DELETED = {"deletionTimestamp": "2026-01-01T00:00:00Z"}


@pytest.mark.parametrize(
    ("claims", "values"),
    [
        ([pvc("data-raftq-1"), pvc("data-raftq-2")], {"replicaCount": 1}),
        ([pvc("data-raftq-10")], {"replicaCount": 3}),
        ([pvc("data-raftq-0")], {"ordinalsStart": 1}),
        ([pvc("data-raftq-0", **DELETED), pvc("files-raftq-0"), pvc("data-raftq-1")], {"replicaCount": 1}),
    ],
    ids=["next ordinal", "gap", "lower ordinal", "own claim is being deleted"],
)
def test_installation_that_would_hide_old_volumes_is_rejected(
    deployment: Deployment, claims: list[Object], values: dict[str, int]
) -> None:
    with fake_cluster(*claims) as cluster, pytest.raises(Refused) as refused:
        deployment.template(cluster=cluster, **values)
    assert claims[-1]["metadata"]["name"] in refused.value.chart_message


@pytest.mark.parametrize(
    ("claims", "count"),
    [
        ([pvc(f"data-raftq-{ordinal}") for ordinal in range(5)], 3),
        ([pvc("data-raftq-2"), pvc("data-raftq-3")], 3),
        ([pvc("data-raftq-3", **DELETED)], 3),
        ([pvc("files-raftq-3"), pvc("data-raftq-3-0"), pvc("data-other-3"), pvc("old-data-raftq-3")], 3),
        ([pvc("data-raftq-0")], 0),
    ],
    ids=["scaled down", "some are lost", "being deleted", "other claims", "no pods"],
)
def test_installation_that_hides_no_volume_is_accepted(
    deployment: Deployment, claims: list[Object], count: int
) -> None:
    with fake_cluster(*claims) as cluster:
        assert deployment.template(cluster=cluster, replicaCount=count).one("StatefulSet")


def test_only_an_installation_needs_the_permission_to_list_claims(deployment: Deployment) -> None:
    kind = "PersistentVolumeClaim"
    with fake_cluster(unlistable=kind) as cluster, pytest.raises(Refused, match=f"permission to list {kind}"):
        deployment.template(cluster=cluster)
    with fake_cluster(installed(deployment), unlistable=kind) as cluster:
        assert deployment.template(cluster=cluster).one("StatefulSet")
