"""Replays a copy of a volume on this machine, to get its document and the facts that `comparison.py` needs."""

import hashlib
from contextlib import closing, suppress
from pathlib import Path
from zlib import crc32

from raftq_k8s.cli.rebuild.comparison import Copy, EntryMark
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
