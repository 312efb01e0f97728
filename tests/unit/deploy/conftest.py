"""Renders the chart with helm, and the manifests with kubectl.

These are the programs that RAFTQ_HELM and RAFTQ_KUBECTL specify, or else those that `make tools` has installed, or else
those on the PATH.
"""

import json
import os
import pickle
import shutil
from pathlib import Path
from typing import Any

import pytest

from tests.support import processes
from tests.support.deploy.rendered_chart import CHART, MANIFESTS, Deployment, Objects, Refused, parse
from tests.support.paths import REPOSITORY
from tests.support.prerequisites import HELM, KUBECTL, Prerequisite


def find_program(name: str, installed: Prerequisite) -> str:
    if chosen := os.environ.get(f"RAFTQ_{name.upper()}"):
        return chosen
    installed.require()
    return str(shutil.which(name))


@pytest.fixture(scope="session")
def helm() -> str:
    return find_program("helm", HELM)


@pytest.fixture(scope="session")
def rendered() -> dict[tuple[str | Path, ...], bytes]:
    """Objects that helm has made of files in this repository, by its command line and the values."""
    return {}


@pytest.fixture
def deployment(helm: str, tmp_path: Path, rendered: dict[tuple[str | Path, ...], bytes]) -> Deployment:
    def run(*words: str | Path, **environment: str) -> str:
        done = processes.run(
            [str(word) for word in words],
            capture_output=True,
            text=True,
            env={**os.environ, "GOGC": "off", **environment},  # helm ends before it needs the memory back
            check=False,
        )
        if done.returncode:
            raise Refused(done.stderr + done.stdout)
        return done.stdout

    def template(
        *,
        release: str = "raftq",
        namespace: str = "here",
        files: tuple[Path, ...] = (),
        tests: bool = False,
        chart: Path = CHART,
        cluster: str = "",
        apis: tuple[str, ...] = (),
        **values: Any,
    ) -> Objects:
        text = json.dumps(values)
        options: list[str | Path] = [word for path in files for word in ("--values", path)]
        if not tests:
            options.append("--skip-tests")
        options += [f"--api-versions={name}" for name in apis]
        if cluster:
            options += ["--dry-run=server", "--disable-openapi-validation", "--kube-apiserver", cluster]
        command = (helm, "template", release, chart, "--namespace", namespace, *options)
        if (known := rendered.get((*command, text))) is None:
            given = tmp_path / "values.json"
            given.write_text(text)
            known = pickle.dumps(parse(run(*command, "--values", given)))
            if not cluster and all(path.is_relative_to(REPOSITORY) for path in (chart, *files)):
                rendered[(*command, text)] = known
        objects: Objects = pickle.loads(known)
        return objects

    def render_manifests() -> Objects:
        (tmp_path / "helm").symlink_to(helm)
        return parse(run(MANIFESTS / "render.sh", "-", PATH=f"{tmp_path}:{os.environ['PATH']}"))

    def customize(overlay: Path) -> Objects:
        return parse(run(find_program("kubectl", KUBECTL), "kustomize", overlay))

    def lint(values: Path) -> None:
        run(helm, "lint", "--strict", CHART, "--values", values)

    return Deployment(template, render_manifests, customize, lint)
