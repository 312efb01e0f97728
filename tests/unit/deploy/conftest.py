"""Renders the chart with helm, and the manifests with kubectl.

These are the programs that RAFTQ_HELM and RAFTQ_KUBECTL specify, or else those that `make tools` has installed, or else
those on the PATH.
"""

import hashlib
import json
import os
import pickle
import shutil
from pathlib import Path
from typing import Any

import pytest

from tests.support import processes
from tests.support.deploy.fake_cluster import ServedCluster
from tests.support.deploy.rendered_chart import (
    CHART,
    FAST_HELM,
    MANIFESTS,
    Deployment,
    Objects,
    Refused,
    copy_with_notes,
    parse,
)
from tests.support.environment import user_variable
from tests.support.paths import REPOSITORY
from tests.support.prerequisites import HELM, HELM_3, KUBECTL, Prerequisite


def pytest_itemcollected(item: pytest.Function) -> None:
    if "helm" in item.fixturenames:
        item.add_marker(pytest.mark.prerequisite)  # not HELM.mark, because RAFTQ_HELM may name the program


def find_program(name: str, installed: Prerequisite) -> str:
    if chosen := user_variable(f"RAFTQ_{name.upper()}"):
        return chosen
    installed.require()
    return str(shutil.which(name))


@pytest.fixture(scope="session")
def helm(request: pytest.FixtureRequest) -> str:
    """Return the path of Helm. A test can ask for Helm 3 with the indirect parameter `helm3`."""
    if getattr(request, "param", None) == "helm3":
        return find_program("helm3", HELM_3)
    return find_program("helm", HELM)


@pytest.fixture(scope="session")
def rendered(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return the folder in which all workers of this test run keep what Helm has rendered, by a hash of its inputs."""
    base = tmp_path_factory.getbasetemp()
    folder = (base.parent if "PYTEST_XDIST_WORKER" in os.environ else base) / "rendered"
    folder.mkdir(exist_ok=True)
    return folder


@pytest.fixture(scope="session")
def chart_with_notes(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return copy_with_notes(tmp_path_factory.mktemp("notes") / "chart")


def identity(path: Path) -> object:
    """Identify an input of Helm: by its path if it is in the repository, which no test changes, or else by content."""
    if path.is_relative_to(REPOSITORY):
        return path
    if path.is_dir():
        entries = sorted(path.iterdir())
        return [(each.name, identity(each.resolve() if each.is_symlink() else each)) for each in entries]
    return hashlib.sha256(path.read_bytes()).hexdigest()


@pytest.fixture
def deployment(helm: str, tmp_path: Path, rendered: Path) -> Deployment:
    def run(*words: str | Path, **environment: str) -> str:
        done = processes.run(
            [str(word) for word in words], capture_output=True, text=True, env=os.environ | environment, check=False
        )
        if done.returncode:
            raise Refused(done.stderr + done.stdout)
        return done.stdout

    def run_helm(*words: str | Path) -> str:
        # Each fake cluster has a new port, and would leave another discovery cache in the user's home folder.
        return run(helm, *words, **FAST_HELM, KUBECACHEDIR=str(tmp_path / "discovery"))

    def template(
        *,
        release: str = "raftq",
        namespace: str = "here",
        files: tuple[Path, ...] = (),
        tests: bool = False,
        chart: Path = CHART,
        cluster: ServedCluster | None = None,
        apis: tuple[str, ...] = (),
        kubernetes: str = "",
        **values: Any,
    ) -> Objects:
        text = json.dumps(values)
        options: list[str | Path] = [word for path in files for word in ("--values", path)]
        if not tests:
            options.append("--skip-tests")
        options += [f"--api-versions={name}" for name in apis]
        if kubernetes:
            options.append(f"--kube-version={kubernetes}")
        if cluster:
            options += ["--dry-run=server", "--disable-openapi-validation", "--kube-apiserver", cluster.url]
        server = (apis, kubernetes, cluster and cluster.responses)
        inputs = (helm, release, namespace, tests, text, server, *map(identity, (chart, *files)))
        known = rendered / hashlib.sha256(repr(inputs).encode()).hexdigest()
        if not known.exists():
            given, result = tmp_path / "values.json", tmp_path / "objects.pickle"
            given.write_text(text)
            output = run_helm("template", release, chart, "--namespace", namespace, *options, "--values", given)
            result.write_bytes(pickle.dumps(parse(output)))
            result.replace(known)  # other workers see the whole file or none
        objects: Objects = pickle.loads(known.read_bytes())
        return objects

    def render_manifests() -> Objects:
        (tmp_path / "helm").symlink_to(helm)
        return parse(run(MANIFESTS / "render.sh", "-", PATH=f"{tmp_path}:{os.environ['PATH']}"))

    def customize(overlay: Path) -> Objects:
        return parse(run(find_program("kubectl", KUBECTL), "kustomize", overlay, GOGC="off"))

    def lint(values: Path) -> None:
        run_helm("lint", "--strict", CHART, "--values", values)

    return Deployment(template, render_manifests, customize, lint)
