"""Copies the members' volumes as backup tools do. It needs the fault-injecting cluster, whose volumes are folders."""

import shutil
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.support.cluster.acknowledged_writes import AcknowledgedWrites
from tests.support.cluster.cluster_access import run
from tests.support.cluster.cluster_faults import Faults
from tests.support.cluster.raftq_release import Release

_WATERMARK = "raftq.watermark"


def volume_folder(release: Release, member: str) -> Path:
    """Return the folder on this machine that is a member's volume."""
    name = release.get("pvc", f"data-{member}")["spec"]["volumeName"]
    return Path(release.get("persistentvolume", name)["spec"]["local"]["path"])


@contextmanager
def unmountable(release: Release, member: str) -> Iterator[None]:
    """Hide a member's volume during the block, so that no new pod can mount it."""
    folder = volume_folder(release, member)
    hidden = folder.rename(folder.with_suffix(".hidden"))
    try:
        yield
    finally:
        hidden.rename(folder)


class VolumeCopies:
    """Keeps one copy of each member's data in `folder`. `sub_path` is where the agent's files are on a volume."""

    def __init__(self, release: Release, faults: Faults, folder: Path, sub_path: str = "") -> None:
        self._release = release
        self._faults = faults
        self._folder = folder
        self._sources = {member: volume_folder(release, member) / sub_path for member in release.members}

    def take_snapshot(self, member: str) -> None:
        """Copy all files of a running member as they are at one moment."""
        with self._faults.stalled(self._release.namespace, [member], "agent"):
            run("cp", "--archive", self._sources[member], self._folder / member)

    def copy_file_by_file(self, member: str, writes: AcknowledgedWrites) -> None:
        """Copy the database of a busy member before its watermark, so that its agent will refuse the copy."""
        self.take_snapshot(member)
        writes.wait_continued(time.monotonic(), writes=25)
        run("cp", "--archive", self._sources[member] / _WATERMARK, self._folder / member)

    def put_back(self, member: str) -> None:
        """Replace a member's files with their copy. Its agent must not be able to write meanwhile."""
        for each in self._sources[member].iterdir():
            if each.is_dir():
                shutil.rmtree(each)
            else:
                each.unlink()
        run("cp", "--archive", f"{self._folder / member}/.", self._sources[member])

    def restore_all(self) -> None:
        """Stop the agents, and put all copies back. Like a backup tool, leave out the agents' EndpointSlices."""
        self._release.stop()
        self._release.kubectl("delete", "endpointslices", "--selector=endpointslice.kubernetes.io/managed-by=raftq")
        for member in self._sources:
            self.put_back(member)
