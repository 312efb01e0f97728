"""Cuts the power of local agents, so that they lose what they have not synced. Tests need `LOOP_MOUNTS.mark`.

A killed process leaves the page cache behind, so each agent gets a file system that is also shut down without a flush.
This does not imitate torn sectors, or a disk's own cache.
"""

import fcntl
import os
import struct
from contextlib import ExitStack
from pathlib import Path

from raftq_k8s.cli.demo.local_cluster import LocalAgent
from tests.support import processes
from tests.support.waiting import until

_EXT4_IOC_SHUTDOWN = 0x8004587D
_WITHOUT_FLUSH = struct.pack("I", 2)


def use_loop_volume(agent: LocalAgent) -> None:
    """Give an agent an ext4 file system before its first start.

    The mount is in a namespace of the agent. Otherwise, a container that starts meanwhile would inherit the mount, and
    keep a dead file system in use. The long commit interval leaves it to the syncs to store anything.
    """
    processes.run(["mkfs.ext4", "-q", _image(agent), "512M"], check=True, capture_output=True)
    script = 'mount -o loop,commit=600 "$1" "$2" && shift 2 && exec "$@"'
    agent.command_prefix[:0] = ["unshare", "--mount", "sh", "-c", script, "sh", str(_image(agent)), str(agent.data)]


async def cut_power(*agents: LocalAgent) -> None:
    """Kill the agents at the same time, and discard what they have not synced. They must have opened their volumes."""
    with ExitStack() as stack:
        volumes = [_open_volume(agent, stack) for agent in agents]
        for agent in agents:
            agent.process.kill()
        for volume in volumes:
            fcntl.ioctl(volume, _EXT4_IOC_SHUTDOWN, _WITHOUT_FLUSH)
        for agent in agents:
            await agent.kill()
    await until(lambda: not any(map(_loop_devices, agents)), "the loop devices to be detached", every_s=0.05)


def _open_volume(agent: LocalAgent, stack: ExitStack) -> int:
    volume = os.open(f"/proc/{agent.process.pid}/root{agent.data}", os.O_RDONLY)
    stack.callback(os.close, volume)
    if os.fstat(volume).st_dev not in _loop_devices(agent):
        raise RuntimeError(f"refusing to shut down the file system of {agent.data}, which is not the agent's own")
    return volume


def _loop_devices(agent: LocalAgent) -> list[int]:
    command = ["losetup", "--noheadings", "--output", "NAME", "--associated", _image(agent)]
    names = processes.run(command, check=True, capture_output=True, text=True).stdout.split()
    return [Path(name).stat().st_rdev for name in names]


def _image(agent: LocalAgent) -> Path:
    return agent.data.with_suffix(".ext4")
