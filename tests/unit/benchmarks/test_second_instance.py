"""Tests the configuration with which the cluster tests start a second instance of a container."""

from pathlib import Path

from tests.support.cluster.second_instance import configuration


def test_second_instance_has_its_own_process_group_and_termination_log() -> None:
    token = {"destination": "/var/run/secrets/raftq", "source": "/kubelet/pods/uid/volumes/raftq"}
    log = {"destination": "/dev/termination-log", "source": "/kubelet/pods/uid/containers/main/1a2b"}
    namespaces = [{"type": "pid"}, {"type": "network", "path": "/proc/7/ns/net"}]
    first = {
        "root": {"path": "rootfs"},
        "mounts": [token, log],
        "linux": {"cgroupsPath": "/kubepods/uid/first", "namespaces": namespaces},
    }
    second = configuration(first, Path("/bundle"), "second")
    assert second == {
        "root": {"path": "/bundle/rootfs"},
        "mounts": [token, {**log, "source": "/kubelet/pods/uid/containers/main/second"}],
        "linux": {"cgroupsPath": "/kubepods/uid/second", "namespaces": namespaces},
    }
