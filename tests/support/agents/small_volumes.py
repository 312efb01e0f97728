"""Volumes on small file systems, which a test fills beside their agents."""

import os
import sys
from contextlib import suppress
from pathlib import Path

from raftq_k8s.cli.demo.local_cluster import LocalAgent

_PREFIX = (sys.executable, str(Path(__file__).with_name("small_volume_agent.py")))


def use_small_volume(agent: LocalAgent, size: str) -> None:
    """To be called before the agent starts. Its volume is lost when it ends."""
    agent.command_prefix = [*_PREFIX, size, str(agent.data), *agent.command_prefix]


def volume(agent: LocalAgent) -> Path:
    """Path of the volume in the mount namespace of the agent."""
    assert agent.process is not None
    return Path(f"/proc/{agent.process.pid}/root{agent.data}")


def fill(agent: LocalAgent, left_bytes: int = 0) -> None:
    """Fill the file system except for the reserve, to the last byte or up to `left_bytes`, while the agent writes
    there."""
    ballast = os.open(volume(agent) / "ballast", os.O_WRONLY | os.O_CREAT)
    if left_bytes:
        found = os.statvfs(volume(agent))
        os.posix_fallocate(ballast, 0, found.f_bavail * found.f_frsize - left_bytes)
        os.close(ballast)
        return
    try:
        for chunk_bytes in (1 << 20, 1 << 12):
            with suppress(OSError):
                while True:
                    os.write(ballast, bytes(chunk_bytes))
    finally:
        os.close(ballast)


def free_space(agent: LocalAgent) -> None:
    (volume(agent) / "ballast").unlink()
