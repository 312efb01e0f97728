"""Downloads, inspects and replays the copies on the mounted volumes, one at a time.

A replay runs on this machine, and yields the copy's document and the facts that `comparison.py` needs.
"""

import hashlib
import shutil
from collections.abc import AsyncIterator
from contextlib import closing, suppress
from pathlib import Path
from typing import NamedTuple
from zlib import crc32

from raftq_k8s.cli.common.output import say
from raftq_k8s.cli.rebuild.comparison import Copy, EntryMark
from raftq_k8s.cli.rebuild.installation import Installation
from raftq_k8s.cli.rebuild.preflight import require_version
from raftq_k8s.cli.rebuild.remote_volume import RemoteVolume, VolumeFacts, VolumeFailed
from raftq_k8s.cli.rebuild.stopped_agents import Mounted
from raftq_k8s.node.offline_recovery import read_entries, read_snapshot
from raftq_k8s.raft.bootstrap import VolumeNotRecoverable
from raftq_k8s.raft.messages import EntryKind
from raftq_k8s.raft.types import NO_INDEX, Index
from raftq_k8s.state.document import UnreadableCommand
from raftq_k8s.state.machine import SnapshotDamaged, StateMachine
from raftq_k8s.storage.integrity import create_watermark
from raftq_k8s.storage.offline import VolumeReport, inspect_volume
from raftq_k8s.storage.schema import DATABASE_FILE
from raftq_k8s.storage.sqlite import SqliteVolume
from raftq_k8s.storage.volume import Volume, VolumeUnusable, WriteFailed

UNREADABLE = (VolumeUnusable, VolumeNotRecoverable, WriteFailed, SnapshotDamaged, UnreadableCommand)
"""The errors of a copy that is damaged, or that a newer release has written."""


class Download(NamedTuple):
    name: str
    """The member's name for a volume, and `MEMBER/archive/NAME` for an archive."""
    folder: Path
    """The directory on this machine that has the files, until the next copy is downloaded."""
    report: VolumeReport


class Survey:
    def __init__(self, installation: Installation, mounted: Mounted) -> None:
        self._image: str = installation.agent["image"]
        self._mounted = mounted.volumes
        self.volumes: dict[RemoteVolume, VolumeFacts] = {}
        """The volumes that respond."""
        self.unreachable = dict(mounted.problems)
        """Why a volume is not among `volumes`, by the name of its member."""
        self.unread: dict[str, str] = {}
        """Why a copy on one of `volumes` could not be read, by its name."""

    async def describe_volumes(self) -> None:
        """Fill in `volumes`. Raises `CannotContinue` if the agents' image is too old."""
        for volume in self._mounted:
            try:
                self.volumes[volume] = await volume.describe()
            except VolumeFailed as error:
                self.unreachable[volume.member] = str(error)
            else:
                require_version(self.volumes[volume].version, self._image)

    async def download_copies(self, scratch: Path) -> AsyncIterator[Download]:
        """Yield each copy that could be downloaded to the directory `scratch`. Raises `OSError` for this machine."""
        folder = scratch / "copy"
        for volume, facts in self.volumes.items():
            for each in facts.folders:
                name = volume.member if each == "." else f"{volume.member}/{_printable(each)}"
                say(f"reading {name}")
                shutil.rmtree(folder, ignore_errors=True)
                folder.mkdir()
                try:
                    await volume.download(each, folder)
                    report = inspect_volume(folder)
                except (VolumeFailed, VolumeUnusable) as error:
                    self.unread[name] = _printable(str(error))
                else:
                    yield Download(name, folder, report)

    def replay(self, download: Download) -> tuple[Copy, StateMachine] | None:
        """Replay a copy, and change its downloaded files. Return `None` if it has no cluster or nothing is readable.

        A copy that is read only in part is also added to `unread`. Raises `OSError` for this machine.
        """
        try:
            return replay_folder(download.name, download.folder, download.report)
        except UNREADABLE as error:
            self.unread[download.name] = str(error)
            return replay_without_wal(download.name, download.folder)


def _printable(text: str) -> str:
    """Escape control characters, and the bytes of a file name that are not UTF-8."""
    return "".join(each if each.isprintable() else ascii(each)[1:-1] for each in text)


def replay_folder(name: str, folder: Path, report: VolumeReport) -> tuple[Copy, StateMachine] | None:
    """Replay the downloaded files in `folder`, and change them. Return `None` if they belong to no cluster.

    `report` is their inspection. The watermark is ignored, so a copy that lacks only its last writes is read too.
    Raises one of `UNREADABLE`, or `OSError`.
    """
    if not report.sound:
        create_watermark(folder)
        if report.cluster is None or not inspect_volume(folder).sound:
            raise VolumeUnusable(report.problems[-1])
    if report.cluster is None or report.member is None:
        return None
    return replay(name, SqliteVolume(folder, report.member, reserve_bytes=0))


def replay_without_wal(name: str, folder: Path) -> tuple[Copy, StateMachine] | None:
    """Replay a copy that `replay_folder` has rejected, without SQLite's write-ahead log. Return `None` if that fails.

    That file does not fit the database if SQLite has run a checkpoint while a backup tool copied the two. Opening the
    volume verifies raftq's own checksums, so SQLite's complaints about unused pages do not matter. Raises `OSError`.
    """
    with suppress(FileNotFoundError, *UNREADABLE):
        (folder / f"{DATABASE_FILE}-wal").unlink()
        report = inspect_volume(folder)
        if report.cluster is not None and report.member is not None:
            return replay(name, SqliteVolume(folder, report.member, reserve_bytes=0))
    return None


def replay(name: str, volume: Volume) -> tuple[Copy, StateMachine]:
    """Apply the snapshot and the whole log of a volume that belongs to a cluster. Raises one of `UNREADABLE`."""
    entries: dict[int, EntryMark] = {}
    with closing(volume):
        restored = volume.open()
        assert restored.bootstrap_record is not None
        state = read_snapshot(volume, restored)
        snapshot_index = NO_INDEX if restored.snapshot is None else restored.snapshot.index
        checksums = {state.document.revision: state.document.checksum}
        for entry in read_entries(volume, restored, after=restored.base):
            entries[entry.index] = EntryMark(entry.term, crc32(entry.command))
            if entry.index > snapshot_index and entry.kind == EntryKind.COMMAND:
                state.apply(entry.index, entry.command)
                if state.document.revision == entry.index:
                    checksums[entry.index] = state.document.checksum
    text, revision = state.document.whole()
    writes: set[int] = set(checksums)
    if state.document.key_count:
        writes.update(written_at for _, (_, written_at) in state.document.items())
    last_index = Index(max(entries, default=restored.base))
    digest = hashlib.sha256(text)
    digest.update(b" %d" % revision)
    copy = Copy(
        name=name,
        cluster=restored.bootstrap_record.cluster,
        last_term=entries[last_index].term if entries else restored.base_term,
        last_index=last_index,
        base_term=restored.base_term,
        entries=entries,
        writes=writes - {0},
        revision=revision,
        checksums=checksums,
        digest=digest.hexdigest(),
    )
    return copy, state
