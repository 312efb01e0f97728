"""Reads backup files, and creates a new cluster from a backup or a surviving volume. No agent may be using the volume.

A backup file contains the whole state of a cluster, as returned by `GET /v1/snapshot`. It has one line of metadata,
followed by a snapshot. The checksum at the end of the snapshot reveals a truncated file.

Recovery writes a state to a volume as the first snapshot of a new cluster with a single member. `raft/bootstrap.py`
explains the term and index at which that cluster starts. The new cluster is not paused, and does not know which member
runs the application. Recovery is atomic: the volume keeps its previous contents until the last write, which switches it
to the new cluster.
"""

import io
import re
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any, BinaryIO
from zlib import crc32

import msgspec

from raftq_k8s.raft import bootstrap
from raftq_k8s.raft.bootstrap import VolumeNotRecoverable
from raftq_k8s.raft.membership import Member
from raftq_k8s.raft.messages import Entry, EntryKind
from raftq_k8s.raft.persistence import ReceivedChunk, Restored, Write
from raftq_k8s.raft.types import NO_INDEX, ClusterId, Index, Term
from raftq_k8s.release import release
from raftq_k8s.state.document import UnreadableCommand
from raftq_k8s.state.machine import SnapshotDamaged, SnapshotVerifier, StateMachine
from raftq_k8s.storage.volume import Volume

_FORMAT = 1
_FIRST_LINE = re.compile(rb"raftq-snapshot (\d{1,9}) (\{.*\})\n")
_GZIP_MAGIC = b"\x1f\x8b"
_MAX_HEADER_BYTES = 4096
_READ_BYTES = 1 << 20
_CHUNK_BYTES = 1 << 16


class BackupHeader(msgspec.Struct, frozen=True):
    cluster: ClusterId
    index: Index
    """Index of the last log entry that the backup includes."""
    term: Term

    def encode(self) -> bytes:
        """Return the first line of a backup file.

        The line also records the raftq version that wrote the backup. An older version that cannot read the format can
        then tell the user which version to use.
        """
        fields = msgspec.structs.asdict(self) | {"release": release()}
        return b"raftq-snapshot %d %s\n" % (_FORMAT, msgspec.json.encode(fields))


def read_backup(path: Path) -> tuple[BackupHeader, StateMachine]:
    """Read and verify a backup file. Raises `OSError` or `SnapshotDamaged`."""
    with path.open("rb") as file:
        return read_backup_header(file), read_backup_state(file)


def read_backup_state(file: BinaryIO) -> StateMachine:
    """Read and verify what follows the first line of a backup. Raises `OSError` or `SnapshotDamaged`."""
    state = StateMachine()
    restore = state.start_restore()
    try:
        while chunk := file.read(_READ_BYTES):
            restore.feed(chunk)
        state.install(restore)
    except SnapshotDamaged as error:
        raise SnapshotDamaged(f"the backup is damaged ({error}); use another backup") from error
    return state


def read_backup_header(file: BinaryIO) -> BackupHeader:
    """Read the first line of a backup. Raises `OSError` or `SnapshotDamaged`."""
    line = file.readline(_MAX_HEADER_BYTES)
    if not line:
        raise SnapshotDamaged("it has 0 bytes, so it is not a raftq backup; check the command that has produced it")
    if line.startswith(_GZIP_MAGIC):
        raise SnapshotDamaged("the file is compressed with gzip; decompress it with gunzip first")
    found = _FIRST_LINE.fullmatch(line)
    if found is None:
        raise SnapshotDamaged("the file is not a raftq backup, or its first line is damaged; use another backup")
    version = int(found[1])
    fields = found[2]
    try:
        if version > _FORMAT:
            writer = msgspec.json.decode(fields, type=dict[str, Any]).get("release", "a later release")
            raise SnapshotDamaged(
                f"cannot read the backup: it has format {version}, but this raftq version, {release()}, supports only "
                f"format {_FORMAT}; use the version that wrote it ({writer})"
            )
        return msgspec.json.decode(fields, type=BackupHeader)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise SnapshotDamaged(f"the first line of the backup is damaged ({error}); use another backup") from error


class BackupVerifier:
    """Verifies a backup while its bytes arrive, without holding the document in memory."""

    def __init__(self) -> None:
        self._first_line = b""
        self._snapshot = SnapshotVerifier()

    def feed(self, data: bytes) -> None:
        if not self._first_line.endswith(b"\n"):
            text, newline, data = data.partition(b"\n")
            self._first_line = (self._first_line + text)[:_MAX_HEADER_BYTES] + newline
        self._snapshot.feed(data)

    def finish(self) -> BackupHeader:
        """Return the backup's first line. Raises `SnapshotDamaged` unless a whole, intact backup has been fed."""
        if not _FIRST_LINE.fullmatch(self._first_line):
            raise SnapshotDamaged("it does not begin like a raftq backup")
        header = read_backup_header(io.BytesIO(self._first_line))
        self._snapshot.finish()
        return header


def verify_backup(path: Path) -> None:
    """Verify a backup file without decoding its document. Raises `OSError` or `SnapshotDamaged`."""
    verifier = BackupVerifier()
    with path.open("rb") as file:
        while chunk := file.read(_READ_BYTES):
            verifier.feed(chunk)
    verifier.finish()


class RecoveredCluster(msgspec.Struct, frozen=True):
    cluster: ClusterId
    term: Term
    index: Index
    """Log index at which the new cluster starts. It is deliberately much higher than the last index of the recovered
    data.
    """


def recover(volume: Volume, old: ClusterId, new: ClusterId) -> RecoveredCluster:
    """Create the single-member cluster `new` on a volume that belongs to cluster `old`.

    Use this when `old` has permanently lost its quorum. The new cluster has this volume's data, including uncommitted
    writes. Committed writes that this volume never received are lost.

    The call blocks, and the conversion is atomic. Raises `VolumeNotRecoverable`, `VolumeUnusable` or `WriteFailed`.
    """
    with closing(volume):
        restored = volume.open()
        return _start_cluster(volume, bootstrap.recover_single_member(restored, old, new), read_state(volume, restored))


def start_from_backup(
    volume: Volume, header: BackupHeader, state: StateMachine, cluster: ClusterId
) -> RecoveredCluster:
    """Create a new single-member cluster by restoring a backup into an empty volume.

    The call blocks. Raises `VolumeNotRecoverable`, `VolumeUnusable` or `WriteFailed`.
    """
    with closing(volume):
        restored = volume.open()
        if restored.bootstrap_record is not None:
            raise VolumeNotRecoverable(
                f"cannot restore the backup: the volume of {restored.member} already belongs to cluster "
                f"{restored.bootstrap_record.cluster}; use an empty directory"
            )
        member = Member(restored.member, restored.incarnation)
        new = bootstrap.restore_from_snapshot(member, cluster, header.index, header.term)
        return _start_cluster(volume, new, state)


def read_state(volume: Volume, restored: Restored) -> StateMachine:
    """Rebuild the state from the snapshot and the whole log of an open volume. Raises `VolumeNotRecoverable`.

    Uncommitted entries are applied too, because a single volume does not show which entries are committed.
    """
    after = NO_INDEX if restored.snapshot is None else restored.snapshot.index
    try:
        state = read_snapshot(volume, restored)
        for entry in read_entries(volume, restored, after=after):
            if entry.kind == EntryKind.COMMAND:
                state.apply(entry.index, entry.command)
    except (SnapshotDamaged, UnreadableCommand) as error:
        raise VolumeNotRecoverable(f"the volume of {restored.member} cannot be read: {error}") from error
    return state


def read_snapshot(volume: Volume, restored: Restored) -> StateMachine:
    """Return the state in the snapshot of an open volume, or an empty state. Raises `SnapshotDamaged`."""
    state = StateMachine()
    snapshot = restored.snapshot
    if snapshot is None:
        return state
    restore = state.start_restore()
    offset = 0
    while offset < snapshot.size:
        data = volume.read_snapshot(snapshot.index, offset, _READ_BYTES).result()
        if not data:
            break  # `install` detects that it is truncated
        restore.feed(data)
        offset += len(data)
    state.install(restore)
    return state


def read_entries(volume: Volume, restored: Restored, *, after: Index) -> Iterator[Entry]:
    """Yield the log entries of an open volume that follow the index `after`."""
    index = after
    last = restored.entries[-1].index if restored.entries else restored.base
    while index < last:
        entries = volume.load(Index(index + 1), last, _READ_BYTES).result()
        yield from entries
        index = entries[-1].index


def _start_cluster(volume: Volume, new: bootstrap.NewClusterVolume, state: StateMachine) -> RecoveredCluster:
    state.begin_new_cluster()
    # The document gets a new revision, because the old cluster's watches may have seen changes that this state lacks.
    state.document.restore(new.index, new.index, None)
    size, checksum = 0, 0
    for data in state.freeze().chunks(_CHUNK_BYTES):
        volume.write(Write(received_chunk=ReceivedChunk(new.index, size, data))).result()
        size, checksum = size + len(data), crc32(data, checksum)
    volume.write(new.write(size, checksum)).result()
    return RecoveredCluster(new.bootstrap_record.cluster, new.bootstrap_record.first_term, new.index)
