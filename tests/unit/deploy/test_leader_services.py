"""Leader Services in the chart: the agents' RBAC permissions in each namespace, and the text of NOTES.txt."""

from collections.abc import Callable
from pathlib import Path

from tests.support.deploy.rendered_chart import Deployment, Objects, copy_with_notes

ROLE = "here.raftq-leader-services"
"""The Role's name. It contains the Helm release's namespace, because several Helm releases may serve one namespace.

Neither part can contain a dot, so `a-b` with `c` and `a` with `b-c` get different names.
"""
READ, WRITE = ("get", "list", "watch"), ("create", "patch", "delete")


def setting(chart: Objects) -> str:
    [value] = [each["value"] for each in chart.agent()["env"] if each["name"] == "RAFTQ_LEADER_SERVICES"]
    return str(value)


def test_agents_get_a_role_in_each_namespace_and_nothing_else(deployment: Deployment) -> None:
    """This holds even if names have spaces or are repeated, and if the Helm release's own namespace is listed."""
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
    assert "kubectl --namespace here label service orders-leader \\\n    raftq.io/leader-of=orders" in notes
    assert "leaderservices.raftq.io" in notes, "it lists the permissions to grant"
    snapshot(notes)
