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
"""Identifies one write of one `Consensus` object. Never reused."""


class KnownProcess(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The latest process of a peer whose handshake was accepted."""

    member: MemberId
    incarnation: Incarnation
    generation: Generation
    boot: BootId


class HardState(msgspec.Struct, frozen=True, array_like=True):
    term: Term = NO_TERM
    vote: MemberId | None = None
    longest_refusal_period: Milliseconds = 0.0
    """Longest vote refusal period that this voter ever announced. A restarted voter does not know when it last heard
    from a leader, and refuses votes for this long."""


class ReceivedChunk(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Part of an incoming snapshot. Offset 0 starts it and drops any other unfinished one. Storage ignores a chunk that
    does not continue the unfinished snapshot."""

    index: Index
    """Last entry that the snapshot covers."""
    offset: int
    data: bytes


class Compaction(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Delete the log up to `index`, so that it starts after (`index`, `term`).

    With `keep_rest=False`, also delete the later entries, which conflict with the snapshot.
    """

    index: Index
    term: Term
    keep_rest: bool


class Write(msgspec.Struct, frozen=True):
    """One transaction, carried out in the order of the fields. `None` and an empty tuple write nothing.

    `entries` are contiguous, and replace everything in the log from the first one's index on.
    """

    bootstrap_record: BootstrapRecord | None = None
    hard_state: HardState | None = None
    known_processes: tuple[KnownProcess, ...] = ()
    """Known processes, which replace those on the volume. They are separate from the hard state because every message
    waits for the hard state, while only the acceptance of a handshake waits for these."""
    received_chunk: ReceivedChunk | None = None
    finalized_snapshot: SnapshotMetadata | None = None
    """Metadata of the unfinished snapshot once all of its chunks have arrived. It replaces this volume's snapshot."""
    compaction: Compaction | None = None
    entries: tuple[Entry, ...] = ()


class TermStart(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Entries from `index` up to the next `TermStart` have this term."""

    index: Index
    term: Term


class Restored(msgspec.Struct, frozen=True):
    """Contents of a volume when it is opened. The log starts after (`base`, `base_term`). `entries` is its contiguous
    tail; earlier entries are loaded when they are needed."""

    member: MemberId
    incarnation: Incarnation
    generation: Generation
    bootstrap_record: BootstrapRecord | None
    hard_state: HardState
    entries: list[Entry]
    base: Index = NO_INDEX
    base_term: Term = NO_TERM
    term_starts: tuple[TermStart, ...] = ()
    """Terms of the entries between `base` and `entries`."""
    configurations: tuple[Entry, ...] = ()
    """`CONFIGURATION` entries between `base` and `entries`."""
    snapshot: SnapshotMetadata | None = None
    """Snapshot on the volume. It covers the log at least up to `base`."""
    known_processes: tuple[KnownProcess, ...] = ()
