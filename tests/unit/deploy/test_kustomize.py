"""The chart, as Kustomize renders it with `helmCharts`."""

import shutil
from pathlib import Path

import pytest
import yaml

from tests.support import processes
from tests.support.deploy.rendered_chart import CHART, Object, Objects, parse
from tests.support.documented_commands import blocks
from tests.support.paths import REPOSITORY
from tests.support.prerequisites import HELM_3, KUBECTL


def documented_kustomization() -> Object:
    [example] = [block.text for block in blocks() if block.matches(("docs/gitops.md", "helmGlobals"))]
    kustomization: Object = yaml.safe_load(example)
    return kustomization


def render(kustomization: Object, folder: Path) -> Objects:
    (folder / "kustomization.yaml").write_text(yaml.safe_dump(kustomization))
    shutil.copytree(CHART, folder / CHART.relative_to(REPOSITORY))
    command = ["kubectl", "kustomize", "--enable-helm", "--helm-command", "helm3"]
    done = processes.run(command, cwd=folder, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return parse(done.stdout)


@HELM_3.mark
@KUBECTL.mark
def test_documented_kustomization_keeps_the_roles_in_their_namespaces(tmp_path: Path) -> None:
    kustomization = documented_kustomization()
    kustomization["helmCharts"][0]["valuesInline"] |= {
        "leaderServices": {"enabled": True, "namespaces": ["shop"]},
        "releaseLeases": ["orders/orders-operator"],
    }
    objects = render(kustomization, tmp_path)
    placed = {(each["kind"], each["metadata"].get("namespace")) for each in objects}
    elsewhere = {(kind, namespace) for kind, namespace in placed if namespace != "raftq"}
    assert elsewhere == {(kind, namespace) for kind in ("Role", "RoleBinding") for namespace in ("shop", "orders")}
    assert ("StatefulSet", "raftq") in placed
    assert ("Pod", "raftq") not in placed


@HELM_3.mark
@KUBECTL.mark
@pytest.mark.parametrize("is_old", [False, True])
def test_documented_kubernetes_version_decides_on_the_drain_hook(tmp_path: Path, is_old: bool) -> None:
    kustomization = documented_kustomization()
    [chart] = kustomization["helmCharts"]
    documented = chart["kubeVersion"]
    chart["kubeVersion"] = "1.29.0" if is_old else documented
    chart["valuesInline"]["extraContainers"] = [{"name": "web", "image": "web"}]
    _, web = render(kustomization, tmp_path).one("StatefulSet")["spec"]["template"]["spec"]["containers"]
    assert ("lifecycle" in web) != is_old
