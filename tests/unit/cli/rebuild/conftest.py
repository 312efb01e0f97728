from types import SimpleNamespace
from typing import NamedTuple

import pytest

from raftq_k8s.cli.app import run
from raftq_k8s.cli.kubeconfig.client import RemoteClient
from raftq_k8s.cli.rebuild import rebuild, stopped_agents
from tests.support.cli.fake_pods_api import kubeconfig
from tests.support.cli.volume_world import CREDENTIAL, VolumeWorld, plain_statefulset


class Outcome(NamedTuple):
    code: int
    out: str
    err: str


@pytest.fixture
def world(tmp_path):
    """Return three running agents of the plain manifests. Only `raftq-1` has the last write, of the key `c`."""
    return VolumeWorld(tmp_path / "world", plain_statefulset(), ["1:a 1:b", "1:a 1:b 1:c", "1:a"])


@pytest.fixture
def raftq(tmp_path, closed_address, monkeypatch, capsys):
    """Return a function that runs a command line in a `VolumeWorld`, by default with `--namespace`."""
    (tmp_path / "kubeconfig").write_text(kubeconfig(closed_address.partition(":")[2], {"token": "mine"}))
    monkeypatch.setenv("KUBECONFIG", str(tmp_path / "kubeconfig"))
    monkeypatch.setattr(stopped_agents, "POLL_INTERVAL_S", 0)

    def run_command(world, line, options="--namespace shop"):
        monkeypatch.chdir(world.machine)
        monkeypatch.setattr(RemoteClient, "call", staticmethod(world.call))
        monkeypatch.setattr(RemoteClient, "stream_command", staticmethod(world.stream_command))
        for module in (stopped_agents, rebuild):
            monkeypatch.setattr(module, "time", SimpleNamespace(monotonic=lambda: world.now))
        code = run([*options.split(), *line.split()])
        assert CREDENTIAL not in world.received
        return Outcome(code, *capsys.readouterr())

    return run_command
