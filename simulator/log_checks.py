"""Checks every log write, commit and applied command (invariants 2 to 6).

Each written entry, together with the term of the preceding entry, is compared with the first entry that any member
wrote at the same index and term. By induction, two logs that contain the same entry also contain the same preceding
entries. Compacted logs are covered too: a snapshot must contain only committed entries and end with the correct term,
and replicas that have applied the same commands must write identical snapshots.
"""

from bisect import bisect_left, bisect_right
from zlib import crc32

from raftq_k8s.raft.membership import Member, Membership
from raftq_k8s.raft.messages import Entry, EntryKind, SnapshotMetadata
from raftq_k8s.raft.persistence import Compaction, Write
from raftq_k8s.raft.progress import Leader
from raftq_k8s.raft.state import RaftState
from raftq_k8s.raft.types import NO_INDEX, Index, MemberId, Term
from raftq_k8s.state import commands
from raftq_k8s.state.commands import AdvanceTime, CommandResult
from raftq_k8s.state.machine import SnapshotRestore, StateMachine
from simulator.invariants import Invariant, Violation
from simulator.machine import SimulatedMachine
from simulator.membership_checks import MembershipChecks, configurations_of_turn, is_quorum
from simulator.session_checks import MAX_SESSIONS, SESSION_IDLE_MS, SessionChecks

MAX_DOCUMENT_BYTES = 1 << 20


class LogChecks:
    def __init__(self, memberships: MembershipChecks, sessions: SessionChecks) -> None:
        self.machines: dict[MemberId, SimulatedMachine] = {}
        self.committed: list[Entry] = []
        self.outcomes: dict[bytes, str] = {}
        """What the client of each command was told last: `open`, `refused`, `applied` or `unknown`."""
        self.snapshots = 0
        self.installed_snapshots = 0
        """Snapshots that replaced a log."""
        self._memberships, self._sessions = memberships, sessions
        self._committed_in: list[Term] = []
        """The term in which each entry was committed."""
        self._committed_terms: set[Term] = set()
        """Terms of committed entries."""
        self._commands: list[Entry] = []
        """Committed entries that carry a command."""
        self._results: list[CommandResult] = []
        self._index_of: dict[bytes, Index] = {}
        self._written: dict[tuple[Index, Term], tuple[Entry, Term]] = {}
        """Each entry that was ever written, and the term of the entry before it."""
        self._snapshot_sums: dict[int, tuple[int, int]] = {}
        """Size and checksum of the first snapshot, by the number of commands that it covers."""

    # ---------------------------------------------------------------------------------------------------------- writing

    def started(self, machine: SimulatedMachine) -> None:
        contents, history = machine.disk.contents, machine.history
        history.base, history.base_term = contents.base, contents.base_term
        history.terms = [entry.term for entry in contents.entries]
        self._memberships.started(machine)

    def check_write(self, machine: SimulatedMachine, write: Write) -> None:
        if write.bootstrap_record is not None:
            self._memberships.bootstrapped(machine, write.bootstrap_record)
        if write.finalized_snapshot is not None:
            self._check_snapshot(machine, write.finalized_snapshot)
        if write.compaction is not None:
            self._check_compaction(machine, write.compaction, write)
        if write.entries:
            self._check_append(machine, write.entries)

    def _check_snapshot(self, machine: SimulatedMachine, snapshot: SnapshotMetadata) -> None:
        self.snapshots += 1
        self._check_committed_end(machine, snapshot.index, snapshot.term)
        if snapshot.membership != self._memberships.at(snapshot.index):
            raise Violation(
                Invariant.LOG_MATCHING,
                f"the snapshot of {machine.name} at index {snapshot.index} does not contain the configuration that was "
                "committed at that index",
            )
        checksum = snapshot.size, snapshot.checksum
        if self._snapshot_sums.setdefault(self.command_count(snapshot.index), checksum) != checksum:
            raise Violation(
                Invariant.STATE_MACHINE_SAFETY,
                f"the snapshot of {machine.name} at index {snapshot.index} differs from an earlier snapshot of the "
                "same commands",
            )

    def _check_committed_end(self, machine: SimulatedMachine, index: Index, term: Term) -> None:
        if index > len(self.committed) or self.committed[index - 1].term != term:
            raise Violation(
                Invariant.LOG_MATCHING,
                f"{machine.name} compacts its log up to entry {index} of term {term}, which is not committed",
            )

    def _check_compaction(self, machine: SimulatedMachine, compaction: Compaction, write: Write) -> None:
        history, snapshot = machine.history, write.finalized_snapshot
        self._check_committed_end(machine, compaction.index, compaction.term)
        if compaction.keep_rest:
            goes_back = compaction.index < history.base
        else:
            # An installed snapshot may end before entries committed in the same turn, if the same write brings those.
            goes_back = compaction.index + len(write.entries) < history.commit
        if goes_back:
            raise Violation(
                Invariant.STATE_MACHINE_SAFETY,
                f"{machine.name} reverts to an older snapshot at index {compaction.index}",
            )
        history.terms = history.terms[compaction.index - history.base :] if compaction.keep_rest else []
        history.base, history.base_term = compaction.index, compaction.term
        if snapshot is not None and not compaction.keep_rest:
            self.installed_snapshots += 1
            self._memberships.installed(machine, snapshot)

    def _check_append(self, machine: SimulatedMachine, entries: tuple[Entry, ...]) -> None:
        history, raft = machine.history, machine.raft
        role = raft.role if raft is not None else None
        first_index = entries[0].index
        new_leader_term = None
        if raft is not None and type(role) is Leader:
            if history.role_at_write is role and first_index <= history.last_written:
                raise Violation(
                    Invariant.LEADER_APPEND_ONLY, f"the leader {machine.name} overwrites its own entry {first_index}"
                )
            new_leader_term = raft.term if raft.term not in self._committed_terms else None
        history.role_at_write, history.last_written = role, entries[-1].index
        if not history.base < first_index <= history.last_index + 1:
            raise Violation(
                Invariant.LOG_MATCHING,
                f"{machine.name} writes entry {first_index} outside of its log, which ends at index "
                f"{history.last_index}",
            )
        before = history.term_before(first_index)
        del history.terms[first_index - history.base - 1 :]
        for entry in entries:
            first, first_before = self._written.setdefault((entry.index, entry.term), (entry, before))
            if first != entry or first_before != before:
                raise Violation(
                    Invariant.LOG_MATCHING,
                    f"{machine.name} writes entry {entry.index} of term {entry.term} with different content, or after "
                    "a different entry, than when it was first written",
                )
            before = entry.term
            history.terms.append(before)
        self._memberships.check_append(machine, entries, len(self.committed), new_leader_term)

    # ------------------------------------------------------------------------------------------------------- committing

    def check_commit(self, machine: SimulatedMachine, raft: RaftState) -> None:
        """Check a commit index that has moved."""
        history, log, commit, known = machine.history, raft.log, raft.commit, len(self.committed)
        if commit < history.commit:
            raise Violation(Invariant.STATE_MACHINE_SAFETY, f"the commit index of {machine.name} decreases to {commit}")
        if commit > log.last_index:
            raise Violation(
                Invariant.STATE_MACHINE_SAFETY,
                f"{machine.name} commits index {commit}, which is past the end of its log",
            )
        term = log.term_at(commit)
        if commit <= known and term != self.committed[commit - 1].term:
            raise Violation(
                Invariant.STATE_MACHINE_SAFETY,
                f"{machine.name} commits entry {commit} of term {term}, but an entry of term "
                f"{self.committed[commit - 1].term} is already committed at that index",
            )
        if commit > known:
            for entry in _entries(machine, raft, Index(known + 1), commit):
                self._record_commit(machine, entry, raft.term)
            self._check_quorum_holds(machine, configurations_of_turn(machine, raft), self.committed[-1])
        if type(raft.role) is Leader and term != raft.term:
            raise Violation(
                Invariant.LEADER_COMPLETENESS,
                f"{machine.name}, the leader of term {raft.term}, commits entry {commit} of the earlier term {term} by "
                "counting replicas",
            )
        history.commit = commit

    def _record_commit(self, machine: SimulatedMachine, entry: Entry, term: Term) -> None:
        self._memberships.check_commit(machine, entry)
        self.committed.append(entry)
        self._committed_terms.add(entry.term)
        self._committed_in.append(max(term, self._committed_in[-1]) if self._committed_in else term)
        if entry.kind is not EntryKind.COMMAND:
            self._check_version(self._memberships.latest)
            return
        self._commands.append(entry)
        if entry.command not in self.outcomes:
            if not isinstance(
                commands.decode(entry.command), AdvanceTime
            ):  # the only command that leaders propose themselves
                raise Violation(
                    Invariant.EXACTLY_ONCE, f"no client sent the command that is committed at index {entry.index}"
                )
            return
        earlier = self._index_of.setdefault(entry.command, entry.index)
        if earlier != entry.index:
            raise Violation(
                Invariant.EXACTLY_ONCE,
                f"the same command is committed at index {earlier} and again at index {entry.index}",
            )
        if self.outcomes[entry.command] == "refused":
            raise Violation(
                Invariant.EXACTLY_ONCE, f"the command at index {entry.index} is committed after it was rejected"
            )

    def _check_version(self, membership: Membership) -> None:
        for each in membership.members:
            machine = self.machines.get(each.name)
            if machine is not None and machine.config.supported_versions.newest < membership.cluster_version:
                raise Violation(
                    Invariant.MEMBERSHIP_SAFETY,
                    f"cluster version {membership.cluster_version} is in use, but {each.name} does not support it",
                )

    def _check_quorum_holds(self, machine: SimulatedMachine, memberships: list[Membership], entry: Entry) -> None:
        def holds(voter: Member) -> bool:
            return voter.name in self.machines and self.machines[voter.name].disk.holds(entry, voter.incarnation)

        if not any(is_quorum(membership, holds) for membership in memberships):
            held = [voter.name for voter in memberships[-1].members if holds(voter)]
            raise Violation(
                Invariant.DURABLE_BEFORE_REPLY,
                f"{machine.name} commits entry {entry.index} of term {entry.term}, but only {held} have it on disk, "
                f"and they are not a quorum of {memberships[-1]}",
            )

    def check_elected(self, machine: SimulatedMachine, raft: RaftState) -> None:
        before = bisect_left(self._committed_in, raft.term)
        if before:
            last = self.committed[before - 1]
            if last.index >= raft.log.base and raft.log.term_at(last.index) != last.term:
                raise Violation(
                    Invariant.LEADER_COMPLETENESS,
                    f"{machine.name} is elected in term {raft.term} without entry {last.index} of term {last.term}, "
                    f"which was committed in term {self._committed_in[before - 1]}",
                )

    # --------------------------------------------------------------------------------------------------------- applying

    def check_applied(
        self, name: MemberId, position: int, index: Index, command: bytes, result: CommandResult, changed: bool
    ) -> None:
        """Check the command that a replica applied as its `position`-th. `changed`: whether its document changed."""
        if position >= len(self._commands) or self._commands[position].index != index:
            raise Violation(
                Invariant.STATE_MACHINE_SAFETY,
                f"{name} applies entry {index} out of order, as command number {position + 1}",
            )
        if self._commands[position].command != command:
            raise Violation(
                Invariant.STATE_MACHINE_SAFETY,
                f"{name} applies a command that differs from the one committed at index {index}",
            )
        if position == len(self._results):
            self._results.append(result)
            self._sessions.check_applied(index, command, result, changed)
        elif self._results[position] != result:
            raise Violation(
                Invariant.STATE_MACHINE_SAFETY,
                f"entry {index} has the result {result} on {name}, but had the result {self._results[position]} when "
                "it was first applied",
            )

    def check_restored(self, name: MemberId, applied: int, index: Index, size: int, checksum: int) -> int:
        """Check the state that a replica has restored from a snapshot at `index`, after `applied` commands of its own.

        `size` and `checksum` are those of a snapshot of the restored state. Returns the number of commands in it.
        """
        count = self.command_count(index)
        if count < applied:
            raise Violation(
                Invariant.STATE_MACHINE_SAFETY, f"the state of {name} reverts to an older snapshot at index {index}"
            )
        if self._snapshot_sums.get(count) != (size, checksum):
            raise Violation(
                Invariant.STATE_MACHINE_SAFETY,
                f"the state that {name} restored at index {index} does not match the snapshot for that index",
            )
        return count

    def command_count(self, index: Index) -> int:
        """Number of commands up to `index`."""
        return bisect_right(self._commands, index, key=_index)

    def index_of(self, command: bytes) -> Index | None:
        return self._index_of.get(command)


def _index(entry: Entry) -> Index:
    return entry.index


def _entries(machine: SimulatedMachine, raft: RaftState, first: Index, last: Index) -> list[Entry]:
    """Entries of a machine's log, from its disk where memory no longer holds them."""
    log, contents = raft.log, machine.disk.contents
    if first <= max(log.base, NO_INDEX):
        raise Violation(
            Invariant.STATE_MACHINE_SAFETY,
            f"{machine.name} has a snapshot up to index {log.base}, which includes entries that were never committed",
        )
    on_disk = contents.entries[first - contents.base - 1 : max(0, log.first_cached - contents.base - 1)]
    return [*on_disk, *log.entries_between(max(first, log.first_cached), last)]


class TrackedStateMachine(StateMachine):
    """The real state machine; it reports each applied command and restored snapshot to the checks."""

    def __init__(self, logs: LogChecks, name: MemberId) -> None:
        super().__init__(MAX_DOCUMENT_BYTES, MAX_SESSIONS, SESSION_IDLE_MS)
        self._logs, self._name = logs, name
        self._applied = 0

    def apply(self, index: Index, command: bytes) -> CommandResult:
        result = super().apply(index, command)
        changed = self.document._changed == index
        self._logs.check_applied(self._name, self._applied, index, command, result, changed)
        self._applied += 1
        return result

    def install(self, restoring: SnapshotRestore) -> None:
        super().install(restoring)
        state = self.serialized()
        index = self.document.applied_index
        self._applied = self._logs.check_restored(self._name, self._applied, index, len(state), crc32(state))

    def serialized(self) -> bytes:
        """The state in the format of a snapshot."""
        return b"".join(self.freeze().chunks(1 << 16))
