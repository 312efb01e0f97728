"""The chart, as Kustomize renders it with `helmCharts`."""

import shutil
from pathlib import Path

from tests.support import processes
from tests.support.deploy.rendered_chart import CHART, parse
from tests.support.documented_commands import blocks
from tests.support.paths import REPOSITORY
from tests.support.prerequisites import HELM_3, KUBECTL


@HELM_3.mark
@KUBECTL.mark
def test_documented_kustomization_keeps_the_roles_in_their_namespaces(tmp_path: Path) -> None:
    [example] = [block.text for block in blocks() if block.matches(("docs/install.md", "helmGlobals"))]
    (tmp_path / "kustomization.yaml").write_text(example)
    shutil.copytree(CHART, tmp_path / CHART.relative_to(REPOSITORY))
    command = ["kubectl", "kustomize", "--enable-helm", "--helm-command", "helm3"]
    done = processes.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr

    placed = {(each["kind"], each["metadata"].get("namespace")) for each in parse(done.stdout)}
    elsewhere = {(kind, namespace) for kind, namespace in placed if namespace != "raftq"}
    assert elsewhere == {(kind, namespace) for kind in ("Role", "RoleBinding") for namespace in ("shop", "orders")}
    assert ("StatefulSet", "raftq") in placed
    assert ("Pod", "raftq") not in placed
