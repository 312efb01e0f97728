"""The chart's notes begin with the user's traffic, and fit a terminal."""

import re
from collections.abc import Callable
from pathlib import Path

import pytest
import yaml

from tests.support.deploy.fake_cluster import fake_cluster
from tests.support.deploy.rendered_chart import Deployment, Object, copy_with_notes

LEADER = {"app.kubernetes.io/name": "raftq", "role": "leader"}


def service(name: str, selector: dict[str, str], **metadata: str) -> Object:
    spec = {"selector": selector, "ports": [{"port": 80}]}
    return {"apiVersion": "v1", "kind": "Service", "metadata": {"name": name, **metadata}, "spec": spec}


def test_selector_is_that_of_the_leader_service(deployment: Deployment, chart_with_notes: Path) -> None:
    chart = deployment.template(chart=chart_with_notes, release="shop", roleLabel="example.org/duty")
    printed = yaml.safe_load("\n".join(re.findall(r"(?m)^  \S+: \S+$", chart.notes())))
    assert printed == chart.one("Service", "shop-leader")["spec"]["selector"]


def test_services_that_route_to_the_leader_replace_the_selector(deployment: Deployment, chart_with_notes: Path) -> None:
    objects = [
        service("web", LEADER | {"team": "shop"}),
        yaml.safe_dump(service("{{ .Release.Name }}-text", LEADER)),
        service("followers", LEADER | {"role": "follower"}),
        service("all-pods", {"app.kubernetes.io/name": "raftq"}),
        service("other-pods", {"app": "postgres", "role": "leader"}),
        service("elsewhere", LEADER, namespace="other"),
        {"apiVersion": "v1", "kind": "Service"},
    ]
    notes = deployment.template(
        chart=chart_with_notes,
        extraObjects=objects,
        podLabels={"team": "shop"},
        service={"extraPorts": [{"name": "mqtt", "port": 1883, "targetPort": 1883}]},
        directRoute={"enabled": False},
    ).notes()
    assert re.findall(r"(\S+)\.here:(\d+)", notes) == [("raftq-leader", "1883"), ("web", "80"), ("raftq-text", "80")]
    assert "role: leader" not in notes


def test_notes_with_many_warnings_have_80_columns(deployment: Deployment, chart_with_notes: Path) -> None:
    notes = deployment.template(
        chart=chart_with_notes,
        replicaCount=4,
        rbac={"create": False},
        tls={"enabled": True, "secretName": "mine"},
        auth={"reads": True},
        leaderServices={"enabled": True},
        networkPolicy={"allowExternal": False},
        monitoring={"podMonitor": {"enabled": True}},
        nofailover=[4],
    ).notes()
    assert notes.count("WARNING") == 3
    assert [line for line in notes.splitlines() if len(line) > 80] == []


def test_web_ui_is_forwarded_to_an_unprivileged_port(deployment: Deployment, chart_with_notes: Path) -> None:
    notes = deployment.template(chart=chart_with_notes, service={"port": 80}).notes()
    assert all(text in notes for text in ("localhost:7480/ui", "service/raftq-followers 7480:80"))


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


def test_notes_of_a_hardened_installation_promise_only_what_works(
    deployment: Deployment, chart_with_notes: Path
) -> None:
    """With `auth.reads`, the Role allows neither `raftq status` nor `raftq doctor`."""
    notes = deployment.template(chart=chart_with_notes, files=(chart_with_notes / "values-hardened.yaml",)).notes()
    [of_role] = [" ".join(each.split()) for each in notes.split("\n\n") if "--role=raftq-cli" in each]
    assert "singletons" in of_role
    assert "CLI" not in of_role
    assert "7400" not in notes  # the shared secret encrypts that port too


def ineffective_preferences(notes: str) -> dict[str, str]:
    return dict(re.findall(r"WARNING: (\w+) lists ([\d, ]+), but", " ".join(notes.split())))


@pytest.mark.parametrize(
    ("values", "expected"),
    [
        ({"nofailover": [2], "leaderPriority": {"0": 10, "01": 5}}, {}),
        (
            {"nofailover": [3], "leaderPriority": {"0": 1, "4": 1, "5": 1}},
            {"nofailover": "3", "leaderPriority": "4, 5"},
        ),
        ({"nofailover": [2, "9"], "ordinalsStart": 5, "replicaCount": 5}, {"nofailover": "2"}),
        ({"nofailover": [2], "leaderPriority": {"0": 1}, "replicaCount": 0}, {}),
    ],
    ids=["existing", "too high", "other ordinals", "stopped"],
)
def test_notes_warn_of_preferences_that_name_no_pod(
    deployment: Deployment, chart_with_notes: Path, values: Object, expected: dict[str, str]
) -> None:
    assert ineffective_preferences(deployment.template(chart=chart_with_notes, **values).notes()) == expected


def test_preferences_are_compared_with_the_pods_that_others_have_scaled(
    deployment: Deployment, chart_with_notes: Path
) -> None:
    running = deployment.template(replicaCount=5).one("StatefulSet")
    running["metadata"]["annotations"] = {
        "meta.helm.sh/release-name": "raftq",
        "meta.helm.sh/release-namespace": "here",
    }
    with fake_cluster(running) as cluster:
        chart = deployment.template(
            chart=chart_with_notes, cluster=cluster, externalScaling=True, leaderPriority={"4": 1, "5": 1}
        )
    assert ineffective_preferences(chart.notes()) == {"leaderPriority": "5"}
