"""`make cluster-down` runs as root. It removes what is the cluster's, and nothing else."""

import os
import sys

import pytest

from tests.cluster import __main__ as command_line
from tests.cluster import host, lifecycle, network
from tests.cluster.shell import write


def test_shared_folders_are_removed_if_only_the_cluster_has_used_them(machine):
    host.prepare()
    write(machine / "var/lib/kubelet/device-plugins/kubelet.sock", "")
    write(machine / "var/lib/cni/results/cni-loopback-1-lo", {"sandbox": f"{machine}/home/run/nodes/netns/1"})
    (machine / "run/containerd/s").mkdir(parents=True)
    lifecycle.remove()
    assert [*machine.glob("var/lib/*"), *machine.glob("run/*")] == []


def test_files_of_a_runtime_that_started_after_the_cluster_are_kept(machine):
    host.prepare()
    names = "run/containerd/containerd.sock", "var/lib/kubelet/config.yaml", "var/lib/cni/results/cni-loopback-1-lo"
    files = [write(machine / name, "") for name in (*names, "var/lib/kubelet/device-plugins/kubelet.sock")]
    lifecycle.remove()
    assert [each for each in files if not each.exists()] == []


def test_folder_with_other_contents_is_refused(machine, monkeypatch):
    (machine / "home/lifecycle.lock").unlink()
    kept = write(machine / "home/run/results.txt", "")
    monkeypatch.setattr(command_line, "HOME", machine / "home")
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    monkeypatch.setattr(sys, "argv", ["cluster", "down"])
    with pytest.raises(SystemExit, match="TEST_CLUSTER_HOME"):
        command_line.main()
    assert kept.exists()


def test_kernel_settings_are_restored(machine):
    host.prepare()
    lifecycle.remove()
    assert (machine / "proc/sys/fs/inotify/max_user_watches").read_text() == "128"


def test_cluster_of_an_earlier_boot_is_only_deleted(machine, monkeypatch):
    host.prepare()
    write(machine / "home/run/ready", "")
    write(machine / "home/run/pids/supervisor.json", "")  # as after a power cut
    write(machine / "proc/sys/kernel/random/boot_id", "second boot")
    setting = write(machine / "proc/sys/fs/inotify/max_user_watches", "999")
    monkeypatch.setattr(network, "remove", lambda: pytest.fail("the network may belong to another cluster"))
    assert not lifecycle.is_running()
    lifecycle.remove()
    assert (setting.read_text(), (machine / "home/run").exists()) == ("999", False)
