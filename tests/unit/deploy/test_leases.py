"""The chart value releaseLeases: the agents' setting, and RBAC permissions that are limited to the listed Leases."""

import re
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from raftq_k8s.config.released_leases import MAX_LEASES
from tests.support.deploy.rendered_chart import Deployment, Objects, Refused, copy_with_notes

ROLE = "here.raftq-leases"


def setting(chart: Objects) -> str | None:
    return next((each["value"] for each in chart.agent()["env"] if each["name"] == "RAFTQ_RELEASE_LEASES"), None)


def rights(chart: Objects) -> dict[str, list[tuple[str, tuple[str, ...], tuple[str, ...]]]]:
    """Return the resource, resource names and verbs of each rule, by namespace."""
    return {
        each["metadata"]["namespace"]: [
            (rule["resources"][0], tuple(rule.get("resourceNames", ())), tuple(rule["verbs"])) for rule in each["rules"]
        ]
        for each in chart
        if each["kind"] == "Role" and each["metadata"]["name"] == ROLE
    }


def test_agents_may_patch_the_named_leases_only(deployment: Deployment) -> None:
    elsewhere = {"lease": "kube-system/jobs", "pods": "jobs", "container": "manager"}
    chart = deployment.template(releaseLeases=["shop/b ", "shop/a", elsewhere, "shop/a", ""])
    assert setting(chart) == "kube-system/jobs pods=jobs container=manager,shop/a,shop/b"
    lease, pods = ("get", "list", "watch", "patch"), ("pods", (), ("get", "list", "watch"))
    assert rights(chart) == {
        "jobs": [pods],
        "kube-system": [("leases", ("jobs",), lease), ("events", (), ("create",))],
        "shop": [("leases", ("a", "b"), lease), ("events", (), ("create",)), pods],
    }
    bindings = [each for each in chart if each["kind"] == "RoleBinding" and each["metadata"]["name"] == ROLE]
    assert [each["metadata"]["namespace"] for each in bindings] == ["jobs", "kube-system", "shop"]
    assert all(each["subjects"][0]["namespace"] == "here" for each in bindings)


def test_no_lease_is_released_by_default(deployment: Deployment) -> None:
    chart = deployment.template()
    assert setting(chart) is None
    assert rights(chart) == {}


def test_notes_name_the_rights_to_grant(deployment: Deployment, tmp_path: Path, snapshot: Callable[..., None]) -> None:
    chart = deployment.template(
        chart=copy_with_notes(tmp_path / "chart"), releaseLeases=["shop/a"], rbac={"create": False}
    )
    assert rights(chart) == {}
    [line] = [line for line in chart.notes().splitlines() if "shop" in line]
    snapshot(line)


@pytest.mark.parametrize(
    ("entry", "named"),
    [
        ("orders-operator", "orders-operator"),
        ("Shop/a", "Shop/a"),
        ("shop/a,shop/b", "shop/a,shop/b"),
        ({"pods": "jobs"}, "NAMESPACE/LEASE"),
        ({"lease": "shop/a", "namespace": "jobs"}, "namespace"),
        ({"lease": "shop/a", "container": "a b"}, "a b"),
        ({"lease": "shop/a", "pods": ["jobs"]}, "pods"),
        ("kube-node-lease/worker-1", "kube-node-lease/worker-1"),
        ({"lease": "shop/b", "container": "x"}, "shop/b"),
    ],
    ids=str,
)
def test_mistakes_are_explained(deployment: Deployment, entry: Any, named: str, snapshot: Callable[..., None]) -> None:
    with pytest.raises(Refused) as refusal:
        deployment.template(releaseLeases=["shop/b", entry])
    assert named in refusal.value.chart_message
    snapshot(refusal.value.chart_message)


def test_chart_accepts_as_many_leases_as_the_agents(deployment: Deployment) -> None:
    leases = [f"shop/a{number}" for number in range(MAX_LEASES)]
    deployment.template(releaseLeases=leases)
    with pytest.raises(Refused) as refusal:
        deployment.template(releaseLeases=[*leases, "shop/b"])
    assert {"releaseLeases", str(MAX_LEASES)} <= set(re.findall(r"\w+", refusal.value.chart_message))
