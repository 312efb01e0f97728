"""Cuts the power of local programs, so that they lose what they have not synced. Tests need `LOOP_MOUNTS.mark`.

A killed process leaves the page cache behind, so each one gets a file system that is also shut down without a flush.
This does not imitate torn sectors, or a disk's own cache.
"""

import fcntl
import os
import struct
from collections.abc import Iterable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from pathlib import Path

from raftq_k8s.cli.demo.local_cluster import LocalAgent
from tests.support import processes
from tests.support.waiting import until

_EXT4_IOC_SHUTDOWN = 0x8004587D
_WITHOUT_FLUSH = struct.pack("I", 2)


def create_loop_volume(folder: Path) -> list[str]:
    """Create an ext4 file system, and return the prefix of a command that sees it at `folder`.

    The mount is in a namespace of the command. Otherwise, a container that starts meanwhile would inherit the mount,
    and keep a dead file system in use. The long commit interval leaves it to the syncs to store anything.
    """
    processes.run(["mkfs.ext4", "-q", _image(folder), "512M"], check=True, capture_output=True)
    script = 'mount -o loop,commit=600 "$1" "$2" && shift 2 && exec "$@"'
    return ["unshare", "--mount", "sh", "-c", script, "sh", str(_image(folder)), str(folder)]


def use_loop_volume(agent: LocalAgent) -> None:
    """Give an agent an ext4 file system before its first start."""
    agent.command_prefix[:0] = create_loop_volume(agent.data)


async def cut_power(*agents: LocalAgent) -> None:
    """Kill the agents at the same time, and discard what they have not synced. They must have opened their volumes."""
    with discarding_unsynced({agent.data: agent.process.pid for agent in agents}):
        for agent in agents:
            agent.process.kill()
    for agent in agents:
        await agent.kill()
    await until(lambda: are_detached(agent.data for agent in agents), "the loop devices to be detached", every_s=0.05)


@contextmanager
def discarding_unsynced(users: Mapping[Path, int]) -> Iterator[None]:
    """Shut down loop volumes after the block, which must kill their users. `users` has a process ID for each folder."""
    with ExitStack() as stack:
        volumes = [_open_volume(folder, pid, stack) for folder, pid in users.items()]
        yield
        for volume in volumes:
            fcntl.ioctl(volume, _EXT4_IOC_SHUTDOWN, _WITHOUT_FLUSH)


def are_detached(folders: Iterable[Path]) -> bool:
    """Return whether the loop volumes of these folders can be mounted again."""
    return not any(map(_loop_devices, folders))


def _open_volume(folder: Path, pid: int, stack: ExitStack) -> int:
    volume = os.open(f"/proc/{pid}/root{folder}", os.O_RDONLY)
    stack.callback(os.close, volume)
    if os.fstat(volume).st_dev not in _loop_devices(folder):
        raise RuntimeError(f"refusing to shut down the file system of {folder}, which is not the process's own")
    return volume


def _loop_devices(folder: Path) -> list[int]:
    command = ["losetup", "--noheadings", "--output", "NAME", "--associated", _image(folder)]
    names = processes.run(command, check=True, capture_output=True, text=True).stdout.split()
    return [Path(name).stat().st_rdev for name in names]


def _image(folder: Path) -> Path:
    return folder.with_suffix(".ext4")
