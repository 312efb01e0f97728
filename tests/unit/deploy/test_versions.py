"""The chart on every supported version: the same objects with Helm 3 and 4, valid for each release of Kubernetes."""

import subprocess
from functools import cache
from pathlib import Path

import kubernetes_validate
import pytest

from tests.support import processes
from tests.support.deploy.rendered_chart import CHART, Objects, parse
from tests.support.prerequisites import HELM_3

ALL_VALUES = sorted((CHART / "ci").glob("*-values.yaml"))


@cache
def render(program: str, values: Path, *options: str) -> Objects:
    command = [program, "template", "raftq", CHART, "--namespace", "here", "--values", values, *options]
    return parse(processes.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout)


@HELM_3.mark
@pytest.mark.parametrize("values", ALL_VALUES, ids=lambda path: path.stem)
def test_helm_3_and_4_render_the_same(helm: str, values: Path) -> None:
    assert render(helm, values) == render("helm3", values)


@pytest.mark.parametrize(
    "version", ["1.28", *(pytest.param(f"1.{minor}", marks=pytest.mark.long) for minor in range(29, 37)), "1.37"]
)
def test_objects_are_valid(helm: str, version: str, monkeypatch: pytest.MonkeyPatch) -> None:
    library = kubernetes_validate.utils
    monkeypatch.setattr(library, "schema_contents", cache(library.schema_contents))  # reads them for each object
    for values in ALL_VALUES:
        for each in render(helm, values, "--kube-version", f"{version}.0"):
            if not each["apiVersion"].startswith("monitoring.coreos.com/"):  # the cluster tests check these
                kubernetes_validate.validate(each, version, strict=True)
