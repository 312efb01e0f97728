"""An upgrade keeps the ServiceAccounts and the permissions that running pods use."""

from pathlib import Path
from typing import Any

import pytest

from tests.support.deploy.fake_cluster import fake_cluster
from tests.support.deploy.rendered_chart import Deployment, Object, Objects

OWNER = {"meta.helm.sh/release-name": "raftq", "meta.helm.sh/release-namespace": "here"}
IDENTITY = {"eks.amazonaws.com/role-arn": "shop"}
SAME_NAME = {"create": False, "name": "raftq"}
HAND_OVER = "helm.sh/resource-policy=keep"
FORBIDDEN = {"kind": "Status", "status": "Failure", "reason": "Forbidden", "code": 403}


class Running:
    """A Helm release that has created the ServiceAccount `raftq`. Tests change its objects before they upgrade it."""

    def __init__(self, deployment: Deployment, chart: Path) -> None:
        self._deployment = deployment
        self._chart = chart
        installed = deployment.template()
        self.account = installed.one("ServiceAccount")
        self.account["metadata"]["annotations"] = OWNER | IDENTITY
        self.statefulset = installed.one("StatefulSet")
        self.statefulset["metadata"] |= {"generation": 2, "annotations": OWNER}
        self.statefulset["status"] = {"observedGeneration": 2, "replicas": 3, "updatedReplicas": 3, "readyReplicas": 3}
        self._pods: list[Object] = []

    def roll_out(self, account: str, pods: list[str], **status: int) -> None:
        """Set the ServiceAccount of the pod template, and that of each pod."""
        self.statefulset["spec"]["template"]["spec"]["serviceAccountName"] = account
        self.statefulset["status"] |= status
        self._pods = [
            {"kind": "Pod", "metadata": {"name": f"raftq-{number}"}, "spec": {"serviceAccountName": name}}
            for number, name in enumerate(pods)
        ]

    def upgrade(self, *, forbidden: tuple[str, ...] = (), **values: Any) -> Objects:
        with fake_cluster(self.account, self.statefulset, *self._pods) as cluster:
            cluster.responses.update({f"/api/v1/namespaces/here/{path}": FORBIDDEN for path in forbidden})
            return self._deployment.template(chart=self._chart, cluster=cluster, **values)


@pytest.fixture
def running(deployment: Deployment, chart_with_notes: Path) -> Running:
    return Running(deployment, chart_with_notes)


def accounts(chart: Objects) -> list[str]:
    return sorted(each["metadata"]["name"] for each in chart if each["kind"] == "ServiceAccount")


def bound(chart: Objects) -> list[str]:
    """Return the names of the subjects, which must be the same in all bindings."""
    [names] = {tuple(subject["name"] for subject in each["subjects"]) for each in chart if "subjects" in each}
    return sorted(names)


@pytest.mark.parametrize(("create", "expected"), [(True, ["raftq", "shop"]), (False, ["raftq"])])
def test_previous_account_keeps_its_annotations_and_bindings(
    running: Running, create: bool, expected: list[str]
) -> None:
    chart = running.upgrade(
        serviceAccount={"create": create, "name": "shop"},
        leaderServices={"enabled": True},
        releaseLeases=["shop/operator"],
        rbac={"singletonNamespaces": ["jobs"]},
    )
    assert (accounts(chart), bound(chart)) == (expected, ["raftq", "shop"])
    assert chart.one("ServiceAccount", "raftq") == running.account
    assert "ServiceAccount raftq" in chart.notes()
    assert HAND_OVER not in chart.notes()


@pytest.mark.parametrize("status", [{"updatedReplicas": 2}, {"observedGeneration": 1}], ids=str)
def test_upgrade_during_the_rollout_keeps_the_account_of_an_old_pod(running: Running, status: dict[str, int]) -> None:
    running.roll_out("shop", ["shop", "raftq", "shop"], **status)
    chart = running.upgrade(serviceAccount={"name": "shop"})
    assert accounts(chart) == bound(chart) == ["raftq", "shop"]


def test_upgrade_after_the_rollout_removes_the_previous_account(running: Running) -> None:
    running.roll_out("shop", ["shop"] * 3)
    chart = running.upgrade(serviceAccount={"name": "shop"})
    assert accounts(chart) == bound(chart) == ["shop"]
    assert "ServiceAccount" not in chart.notes()


def test_account_that_is_no_longer_created_stays_until_it_is_handed_over(running: Running) -> None:
    chart = running.upgrade(serviceAccount=SAME_NAME)
    assert accounts(chart) == bound(chart) == ["raftq"]
    assert HAND_OVER in chart.notes()
    running.account["metadata"]["annotations"]["helm.sh/resource-policy"] = "keep"
    chart = running.upgrade(serviceAccount=SAME_NAME)
    assert (accounts(chart), bound(chart)) == ([], ["raftq"])
    assert "ServiceAccount" not in chart.notes()


@pytest.mark.parametrize(
    ("field", "key"),
    [
        ("annotations", "meta.helm.sh/release-name"),
        ("labels", "app.kubernetes.io/name"),
        ("labels", "app.kubernetes.io/instance"),
    ],
)
def test_account_of_another_owner_stays_bound_but_is_not_adopted(running: Running, field: str, key: str) -> None:
    running.account["metadata"][field][key] = "other"
    chart = running.upgrade(serviceAccount={"name": "shop"})
    assert (accounts(chart), bound(chart)) == (["shop"], ["raftq", "shop"])
    assert "ServiceAccount raftq" in chart.notes()


def test_account_that_moves_to_extra_objects_is_rendered_once(running: Running) -> None:
    own = {"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "raftq"}}
    assert running.upgrade(serviceAccount=SAME_NAME, extraObjects=[own]).one("ServiceAccount") == own


def test_upgrade_outside_of_a_rollout_looks_up_no_pod(running: Running) -> None:
    chart = running.upgrade(forbidden=("pods/raftq-0",))
    assert accounts(chart) == bound(chart) == ["raftq"]


def test_user_with_own_account_and_roles_needs_no_permission_to_get_the_account(running: Running) -> None:
    chart = running.upgrade(forbidden=("serviceaccounts/raftq",), serviceAccount=SAME_NAME, rbac={"create": False})
    assert accounts(chart) == []
