"""Checks membership safety (invariant 8): which members may vote, be the leader, and change the configuration.

Any two quorums that make a decision must share a voter, even if they use different configurations. Therefore the
quorums of successive configurations in a log must intersect, and no log may contain two uncommitted changes. A voter is
identified by its name and its incarnation. The checks read the configurations from each machine's disk writes, not from
its memory, so they detect a consensus core that acts on the wrong configuration.
"""

from collections.abc import Callable, Iterable

from raftq_k8s.raft.membership import BootstrapRecord, Member, Membership, decode_membership
from raftq_k8s.raft.messages import Entry, EntryKind, SnapshotMetadata
from raftq_k8s.raft.quorum import bootstrap_configuration
from raftq_k8s.raft.state import RaftState
from raftq_k8s.raft.types import NO_INDEX, Index, MemberId, Term
from simulator.invariants import Invariant, Violation
from simulator.machine import SimulatedMachine

NO_MEMBERS = Membership(voters=())


def halves(membership: Membership) -> tuple[frozenset[Member], ...]:
    voters = frozenset(membership.voters)
    return (voters, frozenset(membership.outgoing)) if membership.outgoing else (voters,)


def is_quorum(membership: Membership, counts: Callable[[Member], bool]) -> bool:
    """Whether `counts` holds for a majority of each half."""
    return all(2 * sum(map(counts, half)) > len(half) for half in halves(membership))


def quorums_intersect(one: Membership, other: Membership) -> bool:
    """Whether any quorum of `one` shares a voter with any quorum of `other`."""
    return any(_majorities_intersect(half, other_half) for half in halves(one) for other_half in halves(other))


def _majorities_intersect(one: frozenset[Member], other: frozenset[Member]) -> bool:
    from_both = max(0, _majority(one) - len(one - other)) + max(0, _majority(other) - len(other - one))
    return from_both > len(one & other)


def _majority(half: frozenset[Member]) -> int:
    return len(half) // 2 + 1


def latest_configuration(machine: SimulatedMachine) -> Membership:
    """The latest configuration in the machine's log, committed or not: the one by which it decides."""
    configurations = machine.history.configurations
    return configurations[-1][1] if configurations else NO_MEMBERS


def configurations_of_turn(machine: SimulatedMachine, raft: RaftState) -> list[Membership]:
    """Return all configurations that the machine may have used for a decision in this turn.

    A configuration that a leader appended in this turn is in effect, but has not been written yet. Entries that the
    leader committed earlier in the turn were counted with the previous configuration.
    """
    memberships = [latest_configuration(machine)]
    for entry in raft.log.entries_between(
        max(Index(machine.history.last_index + 1), raft.log.first_cached), raft.log.last_index
    ):
        if entry.kind == EntryKind.CONFIGURATION and (membership := decode_membership(entry.command)) is not None:
            memberships.append(membership)
    return memberships


def _names(members: set[Member]) -> str:
    return ", ".join(sorted(f"{each.name} ({each.incarnation})" for each in members))


class MembershipChecks:
    def __init__(self) -> None:
        self.committed: list[tuple[Index, Membership]] = []
        """Committed configurations by index; the first one is that of the bootstrap record."""
        self._removed: set[Member] = set()
        self._votes: dict[tuple[Member, Term], MemberId] = {}

    @property
    def latest(self) -> Membership:
        """The latest committed configuration."""
        return self.committed[-1][1] if self.committed else NO_MEMBERS

    def at(self, index: Index) -> Membership:
        """The committed configuration in force at `index`."""
        return next((each for begins, each in reversed(self.committed) if begins <= index), NO_MEMBERS)

    def was_removed(self, member: Member) -> bool:
        return member in self._removed

    # --------------------------------------------------------------------------------------------------- machines' logs

    def started(self, machine: SimulatedMachine) -> None:
        contents = machine.disk.contents
        snapshot, record = contents.snapshot, contents.bootstrap_record
        machine.history.configurations = []
        if snapshot is not None:
            machine.history.configurations.append((snapshot.index, snapshot.membership))
        elif record is not None:
            machine.history.configurations.append((NO_INDEX, bootstrap_configuration(record).membership))
        after = snapshot.index if snapshot is not None else NO_INDEX
        self._add(machine, (entry for entry in contents.entries if entry.index > after))

    def bootstrapped(self, machine: SimulatedMachine, record: BootstrapRecord) -> None:
        machine.history.configurations = [(NO_INDEX, bootstrap_configuration(record).membership)]

    def installed(self, machine: SimulatedMachine, snapshot: SnapshotMetadata) -> None:
        machine.history.configurations = [(snapshot.index, snapshot.membership)]

    def check_append(
        self, machine: SimulatedMachine, entries: tuple[Entry, ...], committed: int, new_leader_term: Term | None
    ) -> None:
        """Check and record the configuration changes among the entries that a machine appends.

        `committed` is the highest committed index. `new_leader_term` is the machine's term if the machine is a leader
        that has not yet committed an entry of that term.
        """
        configurations = machine.history.configurations
        while configurations and configurations[-1][0] >= entries[0].index:
            configurations.pop()
        for entry in entries:
            if entry.kind != EntryKind.CONFIGURATION:
                continue
            if configurations and configurations[-1][0] > committed:
                raise Violation(
                    Invariant.MEMBERSHIP_SAFETY,
                    f"{machine.name} writes a configuration change at index {entry.index} before the previous change, "
                    f"at index {configurations[-1][0]}, is committed",
                )
            if entry.term == new_leader_term:
                raise Violation(
                    Invariant.MEMBERSHIP_SAFETY,
                    f"{machine.name} changes the configuration at index {entry.index} before an entry of its term "
                    f"{new_leader_term} is committed",
                )
            self._add(machine, (entry,))

    def _add(self, machine: SimulatedMachine, entries: Iterable[Entry]) -> None:
        for entry in entries:
            if entry.kind == EntryKind.CONFIGURATION and (membership := decode_membership(entry.command)) is not None:
                machine.history.configurations.append((entry.index, membership))

    # -------------------------------------------------------------------------------------------------------- decisions

    def check_commit(self, machine: SimulatedMachine, entry: Entry) -> None:
        if not self.committed and machine.disk.contents.bootstrap_record is not None:
            self.committed.append(
                (NO_INDEX, bootstrap_configuration(machine.disk.contents.bootstrap_record).membership)
            )
        if entry.kind != EntryKind.CONFIGURATION:
            return
        after = decode_membership(entry.command)
        if after is None or not after.is_valid:
            raise Violation(Invariant.MEMBERSHIP_SAFETY, f"the configuration at index {entry.index} is invalid")
        before = self.latest
        if not quorums_intersect(before, after):
            raise Violation(
                Invariant.MEMBERSHIP_SAFETY,
                f"the configuration change at index {entry.index} allows two quorums with no voter in common: from "
                f"{before} to {after}",
            )
        self._removed |= set(before.members) - set(after.members)
        if back := set(after.members) & self._removed:
            raise Violation(
                Invariant.MEMBERSHIP_SAFETY, f"removed members rejoin at index {entry.index}: {_names(back)}"
            )
        if forgotten := self._removed - set(after.tombstones):
            raise Violation(
                Invariant.MEMBERSHIP_SAFETY,
                f"the configuration at index {entry.index} lacks the tombstones of these removed members: "
                f"{_names(forgotten)}",
            )
        self.committed.append((entry.index, after))

    def record_vote(self, machine: SimulatedMachine, term: Term, candidate: MemberId) -> None:
        first = self._votes.setdefault((machine.member, term), candidate)
        if first != candidate:
            raise Violation(
                Invariant.ELECTION_SAFETY, f"{machine.name} votes for {first} and for {candidate} in term {term}"
            )

    def check_elected(self, machine: SimulatedMachine, term: Term) -> None:
        """A leader needs the votes of a quorum of the configuration in its own log. Its own vote needs no message."""
        membership, own = latest_configuration(machine), machine.member

        def voted(voter: Member) -> bool:
            return voter == own or self._votes.get((voter, term)) == machine.name

        if not is_quorum(membership, voted):
            raise Violation(
                Invariant.MEMBERSHIP_SAFETY,
                f"{machine.name} is elected in term {term} without the votes of a quorum of {membership}",
            )

    def check_candidate(self, machine: SimulatedMachine, term: Term, commit: Index) -> None:
        """Check that a candidate is a voter, or does not yet know that its removal is committed.

        Without such a removed voter, an election might be impossible (Raft dissertation, §4.2.2).
        """
        for index, membership in reversed(machine.history.configurations):
            if machine.member in (*membership.voters, *membership.outgoing):
                return
            if index <= commit:
                break
        raise Violation(
            Invariant.MEMBERSHIP_SAFETY, f"{machine.name} is a candidate in term {term}, but is not a voter"
        )

    def check_leader(self, machine: SimulatedMachine, term: Term, commit: Index) -> None:
        index, membership = machine.history.configurations[-1]
        if index <= commit and machine.member not in (*membership.voters, *membership.outgoing):
            raise Violation(
                Invariant.MEMBERSHIP_SAFETY,
                f"{machine.name} is still the leader of term {term}, although its removal is committed at index "
                f"{index}",
            )
