"""What must survive a crash, and the contract between the consensus core and storage.

Storage completes writes in the order in which it received them, each as a whole or not at all. A completed write is on
stable storage. After a crash, a write that was not completed may or may not be there.
"""

from typing import NewType

import msgspec

from raftq_k8s.raft.membership import BootstrapRecord
from raftq_k8s.raft.messages import Entry, SnapshotMetadata
from raftq_k8s.raft.types import NO_INDEX, NO_TERM, BootId, Generation, Incarnation, Index, MemberId, Milliseconds, Term

Receipt = NewType("Receipt", int)
"""Id of a write to storage. The ids that one `Consensus` object issues increase and are never reused."""


class KnownProcess(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The most recent process of a peer that this node has accepted in a handshake."""

    member: MemberId
    incarnation: Incarnation
    generation: Generation
    boot: BootId


class HardState(msgspec.Struct, frozen=True, array_like=True):
    term: Term = NO_TERM
    vote: MemberId | None = None
    longest_refusal_period: Milliseconds = 0.0
    """Longest vote refusal period that may still bind this member, in milliseconds. With each heartbeat response, a
    member promises not to vote for that period.

    After a restart, the member refuses votes for at least this long, because it does not know when it last made that
    promise.
    """


class ReceivedChunk(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One chunk of a snapshot, to be written to storage. The snapshot comes from the leader or is this node's own.

    A chunk at offset 0 starts a new snapshot and discards any unfinished one. Storage ignores any other chunk that does
    not continue the unfinished snapshot.
    """

    index: Index
    """Index of the last log entry that the snapshot covers."""
    offset: int
    data: bytes


class Compaction(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Instruction to delete all log entries up to and including `index`. `term` is the term of the entry at `index`.

    With `keep_rest=False`, all later entries are deleted too, because they conflict with a snapshot.
    """

    index: Index
    term: Term
    keep_rest: bool


class Write(msgspec.Struct, frozen=True):
    """Changes that storage must write in one transaction, in the order of the fields.

    A field that is `None` or empty changes nothing. `entries` have consecutive indices, and replace all stored entries
    from the first of those indices onwards.
    """

    bootstrap_record: BootstrapRecord | None = None
    hard_state: HardState | None = None
    known_processes: tuple[KnownProcess, ...] = ()
    """Peer processes whose handshakes this node has accepted. This list replaces the stored one.

    The list is not part of `hard_state`, because every outgoing message waits until `hard_state` is synced. Only the
    answers to handshakes need to wait for this list.
    """
    received_chunk: ReceivedChunk | None = None
    finalized_snapshot: SnapshotMetadata | None = None
    """Metadata of a snapshot whose chunks have all been written. That snapshot then replaces the volume's current
    one."""
    compaction: Compaction | None = None
    entries: tuple[Entry, ...] = ()


class TermStart(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The log index at which a term begins. All entries up to the next `TermStart` have this term."""

    index: Index
    term: Term


class Restored(msgspec.Struct, frozen=True):
    """Contents of a volume at the time when it is opened.

    `base` and `base_term` identify the last entry that compaction deleted. `entries` holds only the most recent entries
    of the log. Older ones are loaded from storage when needed.
    """

    member: MemberId
    incarnation: Incarnation
    generation: Generation
    bootstrap_record: BootstrapRecord | None
    hard_state: HardState
    entries: list[Entry]
    base: Index = NO_INDEX
    base_term: Term = NO_TERM
    term_starts: tuple[TermStart, ...] = ()
    """Log index at which each term begins. This supplies the terms of the older entries that are not in `entries`."""
    configurations: tuple[Entry, ...] = ()
    """Membership changes (`CONFIGURATION` entries) that are in the log but too old to be in `entries`."""
    snapshot: SnapshotMetadata | None = None
    """Metadata of the volume's snapshot, if it has one. The snapshot covers at least all entries up to `base`."""
    known_processes: tuple[KnownProcess, ...] = ()
