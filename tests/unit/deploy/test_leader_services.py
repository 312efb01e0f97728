"""Leader Services in the chart: rights of the agents, namespace by namespace, and what the notes say."""

from collections.abc import Callable
from pathlib import Path

from tests.support.deploy.rendered_chart import Deployment, Objects, copy_with_notes

ROLE = "here.raftq-leader-services"
"""Contains the release's namespace, because releases of several namespaces may serve the same one. No name of a
namespace or release has a dot, so `a-b`, `c` and `a`, `b-c` differ."""
READ, WRITE = ("get", "list", "watch"), ("create", "patch", "delete")


def setting(chart: Objects) -> str:
    [value] = [each["value"] for each in chart.agent()["env"] if each["name"] == "RAFTQ_LEADER_SERVICES"]
    return str(value)


def test_agents_get_a_role_in_each_namespace_and_nothing_else(deployment: Deployment) -> None:
    """Also if names are typed with spaces or twice, and the release's own is one of them."""
    typed = ["shop", " pay", "here", "shop ", ""]
    chart = deployment.template(leaderServices={"enabled": True, "namespaces": typed})
    assert setting(chart) == "here,pay,shop"

    own = [each for each in chart if each["metadata"]["name"] == ROLE]
    for kind in ("Role", "RoleBinding"):
        assert [each["metadata"]["namespace"] for each in own if each["kind"] == kind] == ["here", "pay", "shop"]
    assert {each["metadata"]["namespace"] for each in chart if each not in own} == {"here"}
    assert not [kind for kind, _ in chart.names() if kind.startswith("Cluster")]

    granted = {
        "services": READ,
        "leases": READ,
        "endpointslices": READ + WRITE,
        "endpointslices/restricted": WRITE,
        "events": ("create",),
        "leaderservices": ("route",),
    }
    for each in own:
        if each["kind"] == "Role":
            rights = [(kind, verb) for rule in each["rules"] for kind in rule["resources"] for verb in rule["verbs"]]
            assert sorted(rights) == sorted((kind, verb) for kind, verbs in granted.items() for verb in verbs)
        else:
            assert each["roleRef"]["name"] == ROLE
            assert each["subjects"] == [{"kind": "ServiceAccount", "name": "raftq", "namespace": "here"}]


def test_notes_show_how_to_write_one_and_the_rights_to_grant(
    deployment: Deployment, tmp_path: Path, snapshot: Callable[..., None]
) -> None:
    """By default in the release's own namespace. `--set 'leaderServices.namespaces={}'` gives an empty name."""
    chart = deployment.template(
        chart=copy_with_notes(tmp_path / "chart"),
        leaderServices={"enabled": True, "namespaces": [""]},
        rbac={"create": False},
    )
    assert setting(chart) == "here"
    assert not [kind for kind, _ in chart.names() if kind.startswith("Role")]
    notes = chart.notes()
    assert "kubectl --namespace here label service orders-leader raftq.io/leader-of=orders" in notes
    assert "leaderservices.raftq.io" in notes, "it lists the permissions to grant"
    snapshot(notes)
