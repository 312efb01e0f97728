"""Earlier formats of a volume, and the step from each one to the next.

A volume is migrated when it is opened. All steps are one transaction, with the number of the format, and it is
committed only after every record was read and verified in the new format. So a crash leaves the old format or the new
one, and a damaged volume stays as it was. Entries and snapshots keep their rows and checksums.

| format | written by | what the next one changed |
| --- | --- | --- |
| 1 | 8fbebe1 | names of tables, and of the file of the watermark; known processes were a part of the hard state |
| 2 | 530d61d, 0.2.0 and later | |

An earlier release refuses a volume of a later format. A new format needs a step here, and a stored volume in
`tests/compatibility`.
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
    """The volume ends before its watermark. The message says where."""


def migrate(connection: sqlite3.Connection, path: Path, watermark: DurablePosition) -> None:
    """Bring an open volume to the current format, or leave it as it is.

    Raises `DataLost`, `DamagedRecord`, and the errors of `schema.READ_ERRORS`.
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
    # Who looks at a volume without opening it reads the main file only.
    connection.execute("PRAGMA wal_checkpoint(TRUNCATE)")


def take_steps(connection: sqlite3.Connection) -> None:
    """Take each step to the current format, in the caller's transaction. Raises `DamagedRecord`."""
    for earlier in range(schema.read_format(connection), schema.FORMAT_VERSION):
        _STEPS[earlier](connection)
        connection.execute(f"PRAGMA user_version = {earlier + 1}")


class _HardStateWithProcesses(msgspec.Struct, frozen=True, array_like=True):
    """Row of `hard_state` in format 1."""

    term: Term
    vote: MemberId | None
    longest_refusal_period: Milliseconds
    processes: tuple[KnownProcess, ...]


def _from_1(connection: sqlite3.Connection) -> None:
    owner, owner_batch = schema.read_owner(connection, 1)
    query = "SELECT state, batch, checksum FROM hard_state"
    decode = msgspec.msgpack.Decoder(_HardStateWithProcesses).decode
    hard_state, state_batch = schema.read_single_row(connection, query, decode, "its term and vote", "hard_state")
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
