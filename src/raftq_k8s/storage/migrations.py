"""Migrates volumes from earlier formats, one format version at a time.

A volume is migrated when it is opened. All steps and the new format number are written in one transaction, which
commits only after every record has been read and verified in the new format. A crash therefore leaves either the old
format or the new one, and a damaged volume is left unchanged. Entries and snapshots keep their rows and checksums.

| Format | Written by | Differences from the next format |
| --- | --- | --- |
| 1 | the first 0.1.0 release | Other table and watermark file names. The hard state held the known processes. |
| 2 | the second 0.1.0 release, 0.2.0 and later | |

A release refuses a volume whose format is newer than its own. A new format needs a migration step here, and a stored
volume in `tests/compatibility`.
"""

import sqlite3
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Final

import msgspec

from raftq_k8s.raft.persistence import HardState, KnownProcess
from raftq_k8s.raft.types import MemberId, Milliseconds, Term
from raftq_k8s.storage import schema
from raftq_k8s.storage.contents import read_contents
from raftq_k8s.storage.integrity import DurablePosition, describe_loss


class DataLost(Exception):
    """The database is behind its watermark, so it has lost writes. The message says where the database now ends."""


def migrate(connection: sqlite3.Connection, path: Path, watermark: DurablePosition) -> None:
    """Migrate an open volume to the current format. If the migration fails, the volume is left unchanged.

    Raises `DataLost`, `DamagedRecord` or one of `schema.READ_ERRORS`.
    """
    if schema.read_format(connection) == schema.FORMAT_VERSION:
        return
    schema.set_durability(connection, path)
    connection.execute("BEGIN IMMEDIATE")
    try:
        take_steps(connection)
        if (loss := describe_loss(read_contents(connection).end, watermark)) is not None:
            raise DataLost(loss)
        connection.execute("COMMIT")
    except BaseException:
        if connection.in_transaction:
            connection.execute("ROLLBACK")
        raise
    # Checkpoint now, because code that checks a volume without opening it for writing reads only the main file.
    connection.execute("PRAGMA wal_checkpoint(TRUNCATE)")


def take_steps(connection: sqlite3.Connection) -> None:
    """Apply all outstanding migration steps in the caller's transaction. Raises `DamagedRecord`."""
    for earlier in range(schema.read_format(connection), schema.FORMAT_VERSION):
        _STEPS[earlier](connection)
        connection.execute(f"PRAGMA user_version = {earlier + 1}")


class _HardStateWithProcesses(msgspec.Struct, frozen=True, array_like=True):
    """The `hard_state` row as stored in volume format 1. It also lists the known peer processes."""

    term: Term
    vote: MemberId | None
    longest_refusal_period: Milliseconds
    processes: tuple[KnownProcess, ...]


def _from_1(connection: sqlite3.Connection) -> None:
    owner, owner_batch = schema.read_owner(connection, 1)
    query = "SELECT state, batch, checksum FROM hard_state"
    decode = msgspec.msgpack.Decoder(_HardStateWithProcesses).decode
    hard_state, state_batch = schema.read_single_row(
        connection, query, decode, "the record of the term and vote", "hard_state"
    )
    base, base_batch = schema.read_log_base(connection, "base")
    connection.execute("ALTER TABLE identity RENAME COLUMN birth TO bootstrap_record")
    connection.execute("ALTER TABLE base RENAME TO log_base")
    connection.execute("ALTER TABLE parts RENAME TO snapshot_chunks")
    connection.execute(schema.KNOWN_PROCESSES_TABLE)
    new_state = HardState(hard_state.term, hard_state.vote, hard_state.longest_refusal_period)
    for row in (
        schema.write_owner(owner, owner_batch),
        schema.write_hard_state(new_state, state_batch),
        schema.write_known_processes(hard_state.processes, state_batch),
        schema.write_log_base(base, base_batch),
    ):
        connection.execute(*row)


_STEPS: Final[Mapping[int, Callable[[sqlite3.Connection], None]]] = {1: _from_1}
