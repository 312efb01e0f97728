"""Reads the Raft state from a volume's database and verifies its checksums.

This runs at startup and during a migration.
"""

import sqlite3
from typing import NamedTuple

from raftq_k8s.raft.persistence import HardState, KnownProcess, Restored
from raftq_k8s.storage import schema
from raftq_k8s.storage.integrity import BatchNumber, DurablePosition
from raftq_k8s.storage.log_table import LogTable, RestoredLog
from raftq_k8s.storage.schema import LogBase, VolumeOwner
from raftq_k8s.storage.snapshot_table import SnapshotTable
from raftq_k8s.storage.volume import TAIL_BYTES


class VolumeContents(NamedTuple):
    owner: VolumeOwner
    hard_state: HardState
    processes: tuple[KnownProcess, ...]
    base: LogBase
    log: RestoredLog
    log_table: LogTable
    snapshot_table: SnapshotTable
    batch: BatchNumber
    """Sequence number of the last write transaction that the database contains."""

    @property
    def end(self) -> DurablePosition:
        """How far the database has been written. If that is behind the watermark, the volume has lost data."""
        return DurablePosition(self.batch, self.log_table.last_index, self.log_table.checksum)


def read_contents(connection: sqlite3.Connection) -> VolumeContents:
    """Read the Raft state, the log and the snapshot from the database, and verify their checksums.

    Raises `DamagedRecord` or one of `schema.READ_ERRORS`.
    """
    owner, owner_batch = schema.read_owner(connection)
    hard_state, hard_state_batch = schema.read_hard_state(connection)
    processes, processes_batch = schema.read_known_processes(connection)
    base, base_batch = schema.read_log_base(connection)
    snapshot_table = SnapshotTable(connection, base.snapshot)
    snapshot_table.verify()
    log_table = LogTable(connection, base.start)
    log = log_table.read(TAIL_BYTES)
    batch = max(log.batch, base_batch, owner_batch, hard_state_batch, processes_batch)
    return VolumeContents(owner, hard_state, processes, base, log, log_table, snapshot_table, batch)


def restored_state(
    owner: VolumeOwner, hard_state: HardState, processes: tuple[KnownProcess, ...], base: LogBase, log: RestoredLog
) -> Restored:
    return Restored(
        owner.member,
        owner.incarnation,
        owner.generation,
        owner.bootstrap_record,
        hard_state,
        log.tail,
        base.start.base,
        base.start.base_term,
        log.term_starts,
        log.configurations,
        base.snapshot.metadata if base.snapshot is not None else None,
        processes,
    )
