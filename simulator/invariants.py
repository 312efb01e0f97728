"""The invariants that must hold in every simulation, and the exception that reports a violation.

The modules `*_checks.py` and `observer.py` check invariants 1 to 6, 8 to 10, 12, 15 and 16 after every step, and
`election.py` checks invariant 13. At the end of a run, `workload.py` checks linearizability, `cluster.py` checks
liveness, and `applications.py` checks invariant 14.
"""

from enum import StrEnum


class Invariant(StrEnum):
    """An invariant. Its value is the number and name that appear in violation reports and `simulator/README.md`."""

    ELECTION_SAFETY = "1 election safety"
    """Each term has at most one leader. A member never changes its vote within a term, even after a restart."""
    LEADER_APPEND_ONLY = "2 leader append-only"
    """A leader never overwrites an entry in its own log."""
    LOG_MATCHING = "3 log matching"
    """All log entries with the same index and term have the same content and the same preceding entry."""
    LEADER_COMPLETENESS = "4 leader completeness"
    """A newly elected leader has every entry that was committed in earlier terms. A leader commits an entry by counting
    replicas only if the entry is from its own term."""
    STATE_MACHINE_SAFETY = "5 state-machine safety"
    """Every member applies the commands in order, exactly once, and with the same results. Snapshots at the same index
    are byte-for-byte identical. A member's term and commit index never decrease."""
    DURABLE_BEFORE_REPLY = "6 durable before reply"
    """A member syncs each vote, acknowledged entry, vote refusal period and term to disk before it reports them to a
    peer. A client receives the result of a write only after a quorum has the write on disk."""
    LINEARIZABILITY = "7 linearizability"
    """The reads and writes of each key can be put in one order that agrees with their timing and with every
    response."""
    MEMBERSHIP_SAFETY = "8 membership safety"
    """Any two quorums of successive configurations overlap. At most one membership change is uncommitted at a time. A
    removed incarnation never rejoins. Every member supports the cluster version that is in use. No good volume counts
    as rolled back."""
    EXACTLY_ONCE = "9 exactly once"
    """A rejected command is never committed, and every client request gets exactly one response before its deadline. A
    command in a client session takes effect at most once, no matter how often the client sends it."""
    ONE_LEASE_HOLDER = "10 one lease holder"
    """No leader is elected while another leader holds a leader lease, even if clocks run up to 4% too fast or too slow.
    Fencing tokens only increase. A leader that loses contact with its quorum steps down on time."""
    LIVENESS = "11 liveness"
    """After the faults stop, a leader is established within 10 maximum election timeouts, or keeps making progress with
    replication until it is established. A write succeeds while a minority is down, if a surviving voter may lead. All
    members then converge on the same state, and store no longer vote refusal period than they use. No member is elected
    while it loads a snapshot."""
    QUORUM_CONTACT = "12 quorum contact"
    """If an established leader relies on its quorum until time T, then no leader of a later term was elected before T
    minus one vote refusal period. The application lease depends on this invariant."""
    ONE_PROGRAM = "13 one program"
    """At most one instance of a singleton runs at any moment."""
    WRITES_IN_TERM = "14 writes in a term"
    """A write that names a term takes effect only if the node that receives it leads in that term. Once an application
    has learned that its node leads in a term, and has then read the document, no write that names an earlier term takes
    effect."""
    ELIGIBILITY = "15 eligibility"
    """A member that campaigns and wins while it may not lead never reports a leader or accepts a write in that term."""
    EQUAL_CHECKSUMS = "16 equal checksums"
    """No member finds a difference when it compares the checksum of its document with a leader's."""
    NO_EXCEPTION = "no exception"
    """The simulated code never raises an unhandled exception."""


class Violation(Exception):
    """Raised when an invariant is violated, which stops the simulation."""

    def __init__(self, invariant: Invariant, description: str) -> None:
        super().__init__(f"{invariant}: {description}")
        self.invariant = invariant
        self.description = description
