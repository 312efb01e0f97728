"""The plain manifests are the chart's rendering, and a kustomize base."""

import os
from pathlib import Path
from typing import Any

import pytest
import yaml

from tests.support.deploy.rendered_chart import MANIFESTS, Deployment, Objects, parse


def test_the_plain_manifests_are_what_the_chart_renders(deployment: Deployment) -> None:
    committed = parse((MANIFESTS / "raftq.yaml").read_text())
    assert committed == deployment.render_manifests(), "run deploy/manifests/render.sh"


def test_the_plain_manifests_lack_nothing_of_the_chart(deployment: Deployment) -> None:
    assert parse((MANIFESTS / "raftq.yaml").read_text()).names() == deployment.template().names()


def test_plain_manifests_do_not_mention_helm() -> None:
    assert "helm" not in (MANIFESTS / "raftq.yaml").read_text().split("\n", 1)[1].lower()


def test_the_image_that_kustomize_replaces_is_the_one_in_use() -> None:
    kustomization = yaml.safe_load((MANIFESTS / "kustomization.yaml").read_text())
    used = parse((MANIFESTS / "raftq.yaml").read_text()).agent()["image"]
    assert [f"{image['name']}:{image['newTag']}" for image in kustomization["images"]] == [used]
    assert kustomization["resources"] == ["raftq.yaml", "pods.yaml"]


@pytest.fixture
def staging(deployment: Deployment, tmp_path: Path) -> Objects:
    """An overlay with a name prefix and a namespace."""
    base = os.path.relpath(MANIFESTS, tmp_path.resolve())
    overlay = {"resources": [base], "namePrefix": "staging-", "namespace": "there"}
    (tmp_path / "kustomization.yaml").write_text(yaml.safe_dump(overlay))
    return deployment.customize(tmp_path)


def test_a_name_prefix_makes_what_the_chart_makes_under_that_name(deployment: Deployment, staging: Objects) -> None:
    chart = deployment.template(release="staging-raftq", namespace="there")
    for each in chart:
        without_helm(each["metadata"]["labels"])
    assert sorted(map(str, map(ordered, staging))) == sorted(map(str, map(ordered, chart)))


def test_policy_that_an_overlay_adds_selects_the_renamed_pods(deployment: Deployment, tmp_path: Path) -> None:
    values = {"allowExternal": False}
    policy = deployment.template(namespace="raftq", networkPolicy=values).one("NetworkPolicy")
    (tmp_path / "policy.yaml").write_text(yaml.safe_dump(policy))
    overlay = {"resources": [os.path.relpath(MANIFESTS, tmp_path.resolve()), "policy.yaml"], "namePrefix": "staging-"}
    (tmp_path / "kustomization.yaml").write_text(yaml.safe_dump(overlay))
    expected = deployment.template(release="staging-raftq", networkPolicy=values).one("NetworkPolicy")
    assert deployment.customize(tmp_path).one("NetworkPolicy")["spec"] == expected["spec"]


def without_helm(labels: dict[str, str]) -> None:
    del labels["app.kubernetes.io/managed-by"], labels["helm.sh/chart"]


def ordered(value: Any) -> Any:
    if isinstance(value, dict):
        return {key: ordered(value[key]) for key in sorted(value)}
    return [ordered(each) for each in value] if isinstance(value, list) else value


def test_the_names_of_pods_are_not_applied(staging: Objects) -> None:
    assert not [name for kind, name in staging.names() if kind == "Pod"]
