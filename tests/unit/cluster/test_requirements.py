"""`make cluster-up` changes nothing until the machine has passed its checks and the user has agreed."""

import os
import platform
import sys
from pathlib import Path

import pytest

from tests.cluster import __main__ as command_line
from tests.cluster import cgroups, host, lifecycle, programs, requirements, shell


@pytest.fixture
def started(tmp_path, monkeypatch):
    """Pretend to be a suitable machine without a cluster, and return a list that gets an item for each start."""
    starts = []
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    monkeypatch.setattr(platform, "system", lambda: "Linux")
    monkeypatch.setattr(platform, "machine", lambda: "x86_64")
    monkeypatch.setattr(platform, "freedesktop_os_release", lambda: system("debian", "12"))
    monkeypatch.setattr(cgroups, "ROOT", tmp_path)
    monkeypatch.setattr(programs, "conda", lambda: "micromamba")
    monkeypatch.setattr(programs, "has_conda_packages", lambda: False)
    monkeypatch.setattr(programs, "has_policies", lambda: False)
    monkeypatch.setattr(requirements, "has_go", lambda: True)
    monkeypatch.setattr(requirements, "BRIDGE", "absent0")
    monkeypatch.setattr(requirements, "HOME", tmp_path / "home")
    monkeypatch.setattr(host, "may_have_cluster", lambda: False)
    monkeypatch.setattr(requirements, "PATH", str(tmp_path))
    monkeypatch.setattr(shell, "HOME", tmp_path / "home")
    monkeypatch.setattr(lifecycle, "is_running", lambda: False)
    monkeypatch.setattr(lifecycle, "start", lambda: starts.append(True))
    monkeypatch.setattr(sys, "argv", ["cluster", "up"])
    return starts


def system(name, version):
    return {"ID": name, "VERSION_ID": version, "PRETTY_NAME": f"{name} {version}"}


def test_plan_names_what_is_installed_and_changed(started, capsys):
    command_line.main()
    plan = capsys.readouterr().err
    assert started
    assert all(each in plan for each in ("containerd", *programs.CONDA_PACKAGES, "absent0", "inotify"))


@pytest.mark.parametrize(
    ("module", "name", "value", "cause"),
    [
        (os, "geteuid", lambda: 1000, "root"),
        (platform, "freedesktop_os_release", lambda: system("ubuntu", "24.04"), "ubuntu 24.04"),
        (platform, "system", lambda: "Darwin", "Darwin"),
        (platform, "machine", lambda: "aarch64", "aarch64"),
        (programs, "conda", lambda: None, "micromamba"),
        (requirements, "has_go", lambda: False, "Go 1.27"),
        (requirements, "HOME", Path("/my files"), "TEST_CLUSTER_HOME"),
        (requirements, "BRIDGE", "lo", "bridge lo"),
    ],
)
def test_unsuitable_machine_is_left_unchanged(started, monkeypatch, module, name, value, cause):
    monkeypatch.setattr(module, name, value)
    with pytest.raises(SystemExit, match=cause):
        command_line.main()
    assert not started
    assert not shell.HOME.exists()


@pytest.mark.parametrize(("answer", "starts"), [("", False), ("n", False), (" Y ", True)])
def test_user_on_a_terminal_decides(started, monkeypatch, answer, starts):
    monkeypatch.setattr(sys.stdin, "isatty", lambda: True)
    monkeypatch.setattr("builtins.input", lambda _: answer)
    if starts:
        command_line.main()
    else:
        with pytest.raises(SystemExit):
            command_line.main()
    assert bool(started) == starts
