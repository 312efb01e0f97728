"""The archive and manifest for krew, and the launcher in it with stand-ins for Python."""

import hashlib
import re
import subprocess
from collections.abc import Callable, Iterable
from importlib import metadata
from pathlib import Path

import pytest
import yaml
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from tests.support import processes
from tests.support.paths import REPOSITORY
from tools.release.archive import unpack
from tools.release.plugin import plugin_archive, plugin_manifest, requirements
from tools.release.source import Source

SOURCE = Source(folder=REPOSITORY, version="0.2.0", commit="c0ffee", time=1, address="https://github.com/owner/raftq")

PYTHON = """#!/bin/sh
case "$*" in
    "-c import sys; sys.exit"*) exit {too_old} ;;
    "-m venv "*) /bin/mkdir -p "$3/bin" && /bin/cp "$0" "$3/bin/python" ;;
    "-m pip "*) echo "{name} $PWD" >> "$LOG" ;;
    "-I -c "*) shift 3; echo "runs $*" ;;
esac
"""


@pytest.fixture
def plugin(tmp_path: Path) -> Path:
    """Install the plugin as krew does: in its own folder, with a symlink to the launcher."""
    (tmp_path / "raftq_k8s-0.2.0-py3-none-any.whl").write_bytes(b"wheel")
    unpack(plugin_archive(SOURCE, tmp_path / "raftq_k8s-0.2.0-py3-none-any.whl"), tmp_path / "store")
    (tmp_path / "bin").mkdir()
    (tmp_path / "bin" / "kubectl-raftq").symlink_to("../store/kubectl-raftq")
    for program in ("dirname", "readlink", "rm", "mv"):
        (tmp_path / "bin" / program).symlink_to(Path("/usr/bin", program))
    return tmp_path


def run(plugin: Path, *words: str) -> subprocess.CompletedProcess[str]:
    environment = {"PATH": str(plugin / "bin"), "LOG": str(plugin / "log")}
    command = [plugin / "bin" / "kubectl-raftq", *words]
    return processes.run(command, env=environment, capture_output=True, text=True, timeout=60, check=False)


def add_python(plugin: Path, name: str, *, too_old: bool = False) -> None:
    (plugin / "bin" / name).write_text(PYTHON.format(name=name, too_old=int(too_old)))
    (plugin / "bin" / name).chmod(0o755)


def test_first_call_installs_and_later_ones_only_run(plugin: Path, snapshot: Callable[..., None]) -> None:
    add_python(plugin, "python3", too_old=True)
    add_python(plugin, "python3.15")
    first, second = run(plugin, "status", "a b"), run(plugin, "status")
    assert (first.stdout, second.stdout) == ("runs status a b\n", "runs status\n")
    snapshot(first.stderr, {str(plugin): "PLUGIN"})
    assert second.stderr == ""
    assert (plugin / "log").read_text() == f"python3.15 {plugin / 'store'}\n"


def test_environment_without_its_python_is_made_again(plugin: Path) -> None:
    add_python(plugin, "python3")
    run(plugin, "status")
    (plugin / "store" / "environment" / "bin" / "python").unlink()
    assert run(plugin, "status").stdout == "runs status\n"
    assert (plugin / "log").read_text().count("python3 ") == 2


@pytest.mark.parametrize("pythons", [[], ["python3"]])
def test_missing_python_is_named_and_nothing_is_left(plugin: Path, pythons: list[str]) -> None:
    for name in pythons:
        add_python(plugin, name, too_old=True)
    before = sorted((plugin / "store").iterdir())
    done = run(plugin, "status")
    assert (done.returncode, done.stdout) == (3, "")
    [line] = done.stderr.splitlines()
    assert "3.15" in line
    assert sorted((plugin / "store").iterdir()) == before


def test_manifest_names_the_archive_of_the_release() -> None:
    found = yaml.safe_load(plugin_manifest(SOURCE, b"archive"))
    [platform] = found["spec"]["platforms"]
    assert found["spec"]["version"] == "v0.2.0"
    assert platform["uri"] == "https://github.com/owner/raftq/releases/download/v0.2.0/kubectl-raftq.tar.gz"
    assert platform["sha256"] == hashlib.sha256(b"archive").hexdigest()


def test_required_packages_lack_none_of_their_own() -> None:
    """The launcher installs the packages with `--no-deps`, so the list must include all their dependencies."""
    listed = requirements((REPOSITORY / "constraints.txt").read_text())
    names = {canonicalize_name(name) for name in re.findall(r"^([\w.-]+)==", listed, re.MULTILINE)}
    needed = needs("raftq_k8s", ["kubectl"])
    for name in names:
        try:
            needed |= needs(name, [])
        except metadata.PackageNotFoundError:
            continue  # only needed on another operating system
    assert needed - names <= {"raftq-k8s"}
    assert "pytest" not in names


def needs(package: str, extras: Iterable[str]) -> set[str]:
    required = map(Requirement, metadata.requires(package) or [])
    return {
        canonicalize_name(each.name)
        for each in required
        if each.marker is None or any(each.marker.evaluate({"extra": extra}) for extra in ["", *extras])
    }
