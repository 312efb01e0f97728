"""Tests of when a process gets a container identity, which proves that the previous instance has exited."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

from raftq_k8s.wrapper.container import claim_container, container_in, container_of_watchdog
from tests.support import processes
from tests.support.agents.kubelet_container import pod_uid, prefix
from tests.support.prerequisites import USER_NAMESPACES

POD = "08f3a1c2-5b1e-4a53-9a54-2d1f0f5f8f11"
LOG = f"/kubelet/pods/{POD}/containers/worker/3f1c9b02"


@pytest.mark.parametrize(
    ("mounts", "container"),
    [
        (f"22 1 0:21 / /proc rw - proc proc rw\n512 501 254:1 /var/lib{LOG} /dev/termination-log rw - ext4 a rw", 1),
        (f"512 501 254:1 {LOG} /dev/termination-log rw - ext4 /dev/a rw", 1),
        (f"512 501 254:1 {LOG} /tmp/why rw - ext4 /dev/a rw", 1),  # terminationMessagePath
        ("512 501 254:1 /var/log/ends /dev/termination-log rw - ext4 /dev/a rw", None),
        ("22 1 0:21 / /proc rw - proc proc rw", None),
    ],
)
def test_termination_log_names_pod_and_container(mounts, container):
    assert container_in(mounts) == (container and f"{POD}/worker")


LOOK = """
import json, os, sys
files = [f"/proc/self/fd/{fd}" for fd in os.listdir("/proc/self/fd")]
sockets = {os.readlink(file) for file in files if os.path.exists(file)}
names = [line for line in open("/proc/net/unix") if "@raftq " in line]
held = [line.split("@")[1].strip() for line in names if f"socket:[{line.split()[6]}]" in sockets]
print(json.dumps([os.environ.get("_RAFTQ_CONTAINER"), held]), flush=True)
"""
"""Script that prints the container identity that its process was given, and the socket names that it holds."""
CONTROLLER = f"""{LOOK}
import socket, time
watchdog = socket.socket(fileno=int(sys.argv[-1]))
later = time.clock_gettime(time.CLOCK_BOOTTIME) * 1000 + 60000
watchdog.send(json.dumps({{"start": 1, "terminate_at": later, "kill_at": later}}).encode())
while json.loads(watchdog.recv(65536))["running"]:
    pass
"""
WATCHDOG = """
import sys
from raftq_k8s.wrapper import command, container
python = [sys.executable, "-c"]
identity = container.claim_container()
command._become_watchdog([*python, sys.argv[2] + "sys.stdin.read()"], [*python, sys.argv[1]], identity)
"""


class Instance:
    """An instance of the container that `folder` simulates. Its program runs until `end` is called."""

    def __init__(self, folder, first=("setsid",)):
        command = [*prefix(folder, first), sys.executable, "-c", WATCHDOG, CONTROLLER, LOOK]
        pipe = subprocess.PIPE
        self._process = processes.Popen(command, stdin=pipe, stdout=pipe, stderr=pipe, text=True)
        self.identity, self.held_by_controller = json.loads(self._process.stdout.readline())
        self.seen_by_program, self.held_by_program = json.loads(self._process.stdout.readline())

    def end(self):
        """Stop the instance, and return what it wrote to standard error."""
        return self._process.communicate(timeout=60)[1]


@USER_NAMESPACES.mark
@pytest.mark.parametrize(
    "first",
    [
        ("sh", "-c", '"$@"; true', "sh"),  # a shell is process 1
        (),  # a PID namespace inside of a container
    ],
)
def test_only_process_1_of_a_container_is_a_witness(tmp_path, first):
    instance = Instance(tmp_path, first)
    assert (instance.identity, instance.end()) == ("", "")


@USER_NAMESPACES.mark
def test_next_instance_has_the_same_identity_once_the_last_one_has_ended(tmp_path):
    network = Path("/proc/self/ns/net").stat().st_ino
    for _ in range(2):
        instance = Instance(tmp_path)
        assert (instance.identity, instance.end()) == (f"{pod_uid(tmp_path)}/worker/{network}", "")


@USER_NAMESPACES.mark
def test_instance_beside_another_one_proves_nothing(tmp_path, snapshot):
    first, second = Instance(tmp_path), Instance(tmp_path)
    assert first.identity != second.identity == ""
    snapshot(second.end())
    first.end()


@USER_NAMESPACES.mark
def test_nobody_inherits_what_an_instance_holds(tmp_path):
    """Otherwise the socket name would outlive the instance.

    The program does not get the container's identity either.
    """
    instance = Instance(tmp_path)
    assert instance.held_by_controller == instance.held_by_program == []
    assert instance.seen_by_program is None
    instance.end()


def test_longest_name_of_a_container_fits():
    code = "from raftq_k8s.wrapper.container import _hold_name; print(_hold_name('raftq ' + 36 * 'u' + '/' + 63 * 'c'))"
    done = processes.run([sys.executable, "-c", code], capture_output=True, text=True, timeout=60, check=True)
    assert done.stdout == "True\n"


def test_no_container_here():
    assert claim_container() == ""
    assert container_of_watchdog() is None
