"""The folder of `raftq snapshot backup`: the names of its files, and which files are deleted.

**A verified backup displaces only older backups of the same cluster.** A file's first line gives its cluster and its
revision, and the revision decides what is older, so a wrong clock cannot delete newer data. Runs need no lock: all of
them order the files in the same way, so none deletes the newest valid one.

A file is never deleted if its name is not one that this command or the CronJob of 0.9.0 gives, or if its first line
cannot be read.
"""

import re
from collections import Counter
from collections.abc import Iterable
from datetime import datetime
from pathlib import Path
from typing import NamedTuple

from raftq_k8s.cli.common.atomic_file import delete_forgotten
from raftq_k8s.cli.common.output import warn
from raftq_k8s.node.offline_recovery import read_backup_header, verify_backup
from raftq_k8s.state.machine import SnapshotDamaged

_NAME = re.compile(r"backup-([\w-]+-)?\d{4}-\d\d-\d\dT\d{6}(\.\d{3})?Z\.raftq")
"""The names of backups. Those of 0.9.0 lack the cluster and the milliseconds."""


class BackupFile(NamedTuple):
    """A backup in the folder. The backups of one cluster sort from the oldest to the newest."""

    revision: int
    name: str
    cluster: str


def displaced(files: Iterable[BackupFile], verified: BackupFile, keep: int) -> list[BackupFile]:
    """Return the files to delete, so that `verified` and the `keep - 1` backups of its cluster before it remain."""
    older = [each for each in files if each.cluster == verified.cluster and each < verified]
    return sorted(older, reverse=True)[keep - 1 :]


class BackupFolder:
    """The folder as one run sees it. A file that cannot be read or deleted only causes a warning."""

    def __init__(self, path: Path, cluster: str, keep: int) -> None:
        self.cluster = cluster
        self.deleted: list[Path] = []
        self._path = path
        self._keep = keep
        self._files: list[BackupFile] = []

    def new_path(self, now: datetime) -> Path:
        """Return the path for a backup that starts at `now`, in UTC. The milliseconds tell overlapping runs apart."""
        cluster = re.sub(r"[^A-Za-z0-9-]", "_", self.cluster)
        return self._path / f"backup-{cluster}-{now:%Y-%m-%dT%H%M%S}.{now.microsecond // 1000:03}Z.raftq"

    def make_room(self, confirmed_revision: int) -> None:
        """List the folder, and delete what killed runs have left and what its newest valid backup displaces.

        Raises `OSError` if the folder cannot be listed.
        """
        delete_forgotten(self._path, "backup-*Z.raftq")
        self._files = [found for path in sorted(self._path.iterdir()) if (found := _identify(path))]
        for file in sorted(self._files, reverse=True):
            # A cluster is behind its own backups if all its volumes were restored from old copies.
            if file.cluster == self.cluster and file.revision <= confirmed_revision:
                if _is_valid(self._path / file.name):
                    self.prune(file)
                    return
                self._files.remove(file)  # it must not take the place of a valid backup

    def prune(self, verified: BackupFile) -> None:
        """Delete the files that `verified` displaces, among those that `make_room` has listed."""
        for file in displaced(self._files, verified, self._keep):
            self._files.remove(file)
            path = self._path / file.name
            try:
                path.unlink(missing_ok=True)
            except OSError as error:
                warn(f"cannot delete {path}: {error.strerror}")
            else:
                self.deleted.append(path)

    def other_clusters(self) -> dict[str, int]:
        """Return the number of backups of each other cluster."""
        return dict(Counter(each.cluster for each in self._files if each.cluster != self.cluster))


def _identify(path: Path) -> BackupFile | None:
    if not _NAME.fullmatch(path.name) or path.is_symlink() or not path.is_file():
        return None
    try:
        with path.open("rb") as file:
            header = read_backup_header(file)
    except (OSError, SnapshotDamaged) as error:
        _warn_of_unusable(path, error)
        return None
    return BackupFile(header.index, path.name, header.cluster)


def _is_valid(path: Path) -> bool:
    try:
        verify_backup(path)
    except (OSError, SnapshotDamaged) as error:
        _warn_of_unusable(path, error)
        return False
    return True


def _warn_of_unusable(path: Path, error: OSError | SnapshotDamaged) -> None:
    if not isinstance(error, FileNotFoundError):  # an overlapping run has deleted the file
        warn(f"{path} is ignored: {error.strerror if isinstance(error, OSError) else error}")
