"""Entry points of the Raft core.

The core is deterministic: the same sequence of calls always gives the same outputs. After each call, `take_output`
returns what the caller must do, and `wake_at` is the latest time at which to call `tick`. A late call is safe, because
every entry point first checks the deadlines that have passed.

| module | rules |
| --- | --- |
| `election` | who asks for votes, and who gets them |
| `lease` | vote refusal periods; until when a leader may act |
| `crash_evidence` | immediate replacement of a leader whose process has exited |
| `replication` | how followers get the log; what is committed |
| `snapshots` | snapshot transfer to peers that need compacted entries |
| `reads` | linearizable reads |
| `transfer` | leadership transfer |
| `reconfiguration` | membership changes |
| `joining` | joining and leaving; automatic membership changes |
| `handshake` | which processes a member talks to |
| `restored_copies` | how a member notices that its volume is from another history |
| `checksums` | how members notice that their documents differ; who stops then |
| `other_clusters` | no election while the peers belong to two conflicting clusters |
| `bootstrap` | first configuration of a cluster; recovery |
| `config` | timing and limits; clusters whose members run different versions |
| `quorum`, `log`, `progress` | counting; entries; state of roles and peers |
| `state`, `output`, `persistence` | shared state; what the caller has to do; what storage holds |
"""

from collections.abc import Collection, Sequence

from raftq_k8s.raft import (
    checksums,
    crash_evidence,
    election,
    handshake,
    joining,
    lease,
    other_clusters,
    reads,
    reconfiguration,
    replication,
    restored_copies,
    snapshots,
    transfer,
)
from raftq_k8s.raft.config import RaftConfig, SplitMix64
from raftq_k8s.raft.log import Log
from raftq_k8s.raft.membership import ConfigurationChange, Hello, Identity, Member, Rejection
from raftq_k8s.raft.messages import (
    AppendEntries,
    AppendResponse,
    Checksum,
    Entry,
    JoinRequest,
    JoinResponse,
    LeaveRequest,
    Message,
    ReadIndexRequest,
    ReadIndexResponse,
    SnapshotChunk,
    SnapshotMetadata,
    SnapshotResponse,
    TimeoutNow,
    VoteRequest,
    VoteResponse,
    is_valid,
)
from raftq_k8s.raft.output import FollowerStatus, LoadChunk, LoadEntries, Output, ReadContext
from raftq_k8s.raft.persistence import HardState, Receipt, Restored
from raftq_k8s.raft.progress import Leader
from raftq_k8s.raft.quorum import restored_configurations
from raftq_k8s.raft.state import RaftState
from raftq_k8s.raft.types import MAX_TERM_JUMP, NEVER, NO_INDEX, Index, Instant, MemberId, Term

MAX_UNSYNCED_ENTRIES = 1 << 16
"""Limit on the log entries that wait to be written to the leader's disk. Above it, proposals are rejected.

This backlog could otherwise grow without limit, because the followers alone can commit entries.
"""

_FROM_NON_MEMBERS = AppendEntries | VoteRequest | TimeoutNow | SnapshotChunk | JoinRequest | JoinResponse


class NotLeader(Exception):
    """The request was not carried out, because this node is not the leader.

    `leader` is the name of the leader, or `None` if no leader is known.
    """

    def __init__(self, leader: str | None) -> None:
        super().__init__(
            f"this member is not the leader; {f'the leader is {leader}' if leader else 'no leader is known'}"
        )
        self.leader = leader


class TransferInProgress(Exception):
    """A proposal was rejected because leadership is being transferred to `target`.

    A transfer lasts at most the maximum election timeout.
    """

    def __init__(self, target: MemberId) -> None:
        super().__init__(f"leadership is being transferred to {target}; try again in a moment")
        self.target = target


class InvalidTransferTarget(ValueError):
    """The requested member cannot take over leadership, so no transfer was started."""


class Overloaded(Exception):
    """Too many requests are pending. Nothing was done; try again later, or send less at a time."""


class Consensus:
    """The Raft algorithm for one member, without any I/O.

    `restored` is the content of the member's volume. `now` is in milliseconds, on a monotonic clock that keeps running
    while the machine is suspended.

    Raises `ValueError` if the volume's bootstrap record is missing, is invalid or belongs to another cluster. Also
    raises it if no snapshot covers the compacted part of the log.
    """

    def __init__(self, identity: Identity, restored: Restored, config: RaftConfig, seed: int, now: Instant) -> None:
        record = restored.bootstrap_record
        if record is None:
            raise ValueError(f"cannot start Raft: the volume of {identity.member} does not belong to a cluster")
        if not record.is_valid:
            raise ValueError(f"cannot start Raft: the volume has an invalid bootstrap record: {record}")
        if identity.cluster != record.cluster:
            raise ValueError(
                f"cannot start Raft: {identity.member} belongs to cluster {identity.cluster}, but its volume belongs "
                f"to cluster {record.cluster}"
            )
        if restored.base > (restored.snapshot.index if restored.snapshot is not None else NO_INDEX):
            raise ValueError(
                f"cannot start Raft: the log entries of {identity.member} up to index {restored.base} were deleted, "
                "but no snapshot covers them"
            )
        hard_state = restored.hard_state
        if hard_state.term < record.first_term - 1:
            hard_state = HardState(Term(record.first_term - 1), None, hard_state.longest_refusal_period)
        log = Log(restored.entries, restored.base, restored.base_term, restored.term_starts)
        configurations = restored_configurations(record, restored)
        self.state = RaftState(
            identity,
            configurations,
            hard_state,
            restored.known_processes,
            log,
            restored.snapshot,
            config,
            SplitMix64(seed),
        )
        """State of this member. Callers may read it, but only the modules of this package change it."""
        self.state.now = now
        lease.refuse_votes_after_restart(self.state, now)
        me = Member(identity.member, identity.incarnation)
        if other_clusters.is_new_cluster(record, me, hard_state.term, hard_state.vote):
            other_clusters.begin_new_cluster(self.state)

    # --------------------------------------------------------------------------------------------------- messages, time

    def step(self, message: Message | Hello, now: Instant) -> None:
        """Process a message from a peer. An invalid message is counted and ignored, and never raises an exception."""
        self._check_deadlines(now)
        state = self.state
        if isinstance(message, Hello):
            self._on_hello(message, now)
            return
        if state.fenced is not None:
            state.count_ignored("fenced")
            return
        if message.destination != state.me or not self._is_accepted_sender(message):
            state.count_ignored("not-a-member")
            return
        if not is_valid(message):
            state.count_ignored("invalid-message")
            return
        match message:
            case AppendEntries() | SnapshotChunk() if not restored_copies.admits(state, message, now):
                pass
            case _ if not checksums.admits(state, message):
                pass
            case AppendEntries():
                replication.on_append_entries(state, message, now)
                reconfiguration.on_commit_advanced(state, now)
            case AppendResponse():
                replication.on_append_response(state, message, now)
                self._record_acknowledgement(message.source, message.term, now)
                self._on_log_progress(now)
            case VoteRequest():
                election.on_vote_request(state, message, now)
            case VoteResponse():
                if message.granted and not message.pre_vote:
                    handshake.record_vote(state, message.source, message.term)
                election.on_vote_response(state, message, now)
            case TimeoutNow():
                election.on_timeout_now(state, message, now)
            case ReadIndexRequest():
                reads.on_read_index_request(state, message, now)
            case ReadIndexResponse():
                reads.on_read_index_response(state, message, now)
            case SnapshotChunk():
                snapshots.on_snapshot_chunk(state, message, now)
                reconfiguration.on_commit_advanced(state, now)
            case SnapshotResponse():
                snapshots.on_snapshot_response(state, message, now)
                self._record_acknowledgement(message.source, message.term, now)
                replication.continue_replication(state, message.source, now)
                self._on_log_progress(now)
            case JoinRequest():
                joining.on_join_request(state, message, now)
            case LeaveRequest():
                joining.on_leave_request(state, message)
            case JoinResponse():  # pragma: no branch
                state.count_ignored("late-join")

    def _on_hello(self, hello: Hello, now: Instant) -> None:
        previous = self.state.accepted.get(hello.identity.member)
        if handshake.on_hello(self.state, hello) and previous is not None and previous.is_replaced_by(hello.identity):
            self.peer_crashed(previous, now)

    def _is_accepted_sender(self, message: Message) -> bool:
        """Return whether the sender is allowed to send this type of message.

        Appends, snapshot chunks, vote requests, `TimeoutNow` and join messages only need a completed handshake, because
        this node may not know yet that the sender is a member. For all other messages, the sender must be a member.
        """
        if isinstance(message, _FROM_NON_MEMBERS):
            return message.source in self.state.accepted
        return self.state.is_current_member(message.source)

    def _record_acknowledgement(self, peer: MemberId, term: Term, now: Instant) -> None:
        reconfiguration.record_acknowledgement(self.state, peer, term, now)
        handshake.record_acknowledgement(self.state, peer, term)

    def _on_log_progress(self, now: Instant) -> None:
        """Continue any membership change, leadership transfer or read that was waiting for replication."""
        reconfiguration.on_commit_advanced(self.state, now)
        transfer.send_timeout_now(self.state)
        reads.confirm_reads(self.state, now)

    def tick(self, now: Instant) -> None:
        """Do the work that is due at `now`, such as sending heartbeats, starting an election or repeating requests."""
        self._check_deadlines(now)
        if self.state.fenced is not None:
            return
        election.campaign_if_due(self.state, now)
        replication.send_round_if_due(self.state, now)
        reconfiguration.on_commit_advanced(self.state, now)
        joining.manage_members(self.state, now)
        joining.send_leave_request_if_due(self.state, now)
        transfer.send_timeout_now(self.state)
        reads.retry_if_due(self.state, now)
        reads.confirm_reads(self.state, now)

    def _check_deadlines(self, now: Instant) -> None:
        self.state.now = now
        lease.lower_stored_period(self.state, now)
        lease.step_down_without_quorum(self.state, now)
        transfer.cancel_if_expired(self.state, now)

    def peer_lost(self, peer: MemberId, now: Instant) -> None:
        """Handle a broken connection to a peer. The peer may still be running."""
        self._check_deadlines(now)
        handshake.peer_lost(self.state, peer)
        election.leader_connection_lost(self.state, peer, now)

    def peer_crashed(self, process: Identity, now: Instant) -> None:
        """Handle evidence that a peer's process has exited. `crash_evidence` says what counts, and what it changes."""
        self._check_deadlines(now)
        if crash_evidence.accept(self.state, process, now):
            election.leader_crashed(self.state, process.member, now)

    def rejected_by(self, peer: Identity, rejection: Rejection, now: Instant) -> None:
        """Handle a peer's rejection of this node's handshake. `handshake` says which rejections fence this node."""
        self._check_deadlines(now)
        handshake.rejected_by(self.state, peer, rejection, now)

    def observe_term(self, term: Term, now: Instant) -> None:
        """Handle a term that was seen outside of Raft.

        If the term is higher than the current one, adopt it and step down, so that the next election uses a term above
        it. A term that is more than `MAX_TERM_JUMP` ahead is ignored.
        """
        self._check_deadlines(now)
        if term > self.state.term + MAX_TERM_JUMP:
            self.state.count_ignored("invalid-message")
        elif term > self.state.term:
            self.state.become_follower(term, None, now)

    # ------------------------------------------------------------------------------------------------- writes and reads

    def propose(self, commands: Sequence[bytes], now: Instant) -> tuple[Term, Index]:
        """Append a batch of commands to the leader's log, and return the term and index of the first command.

        A command takes effect if the entry that is committed at its index has the returned term. Otherwise it is lost.
        Raises `NotLeader`, `TransferInProgress` or `Overloaded` without appending anything.
        """
        self._check_deadlines(now)
        state = self.state
        if (leader := state.leading) is None:
            raise NotLeader(state.leader)
        if leader.transfer is not None:
            raise TransferInProgress(leader.transfer.target)
        if leader.uncommitted_bytes > state.config.max_uncommitted_bytes:
            raise Overloaded(
                f"the leader is overloaded: {leader.uncommitted_bytes} bytes are not committed yet; try again later"
            )
        if state.log.unsynced_count > MAX_UNSYNCED_ENTRIES:
            raise Overloaded(
                f"the leader is overloaded: {state.log.unsynced_count} log entries are waiting to be written to disk; "
                "try again later"
            )
        return state.term, replication.append_commands(state, leader, commands)

    def read(self, context: ReadContext, now: Instant) -> None:
        """Start a linearizable read, identified by `context`.

        The result appears in a later `Output`. `Output.reads` gives the log index that must be applied before the read
        is answered. `Output.failed_reads` reports a failure.
        """
        self._check_deadlines(now)
        reads.start_read(self.state, context, now)

    def lease_read(self, now: Instant) -> Index | None:
        """Return the commit index if the leader lease allows this node to answer a read. Otherwise return `None`.

        The read may be answered as soon as that index is applied, without contacting a quorum. This relies on bounded
        clock drift.
        """
        self._check_deadlines(now)
        return reads.lease_read_index(self.state, now)

    # ------------------------------------------------------------------------------------------- members and leadership

    def change(self, change: ConfigurationChange, now: Instant) -> Index:
        """Propose a membership change, and return the index of its log entry.

        The change is permanent once that entry is committed with the current term. Raises `NotLeader` or
        `ChangeRejected`.
        """
        self._check_deadlines(now)
        state = self.state
        if (leader := state.leading) is None:
            raise NotLeader(state.leader)
        reconfiguration.propose_change(state, leader, change, now)
        reconfiguration.on_commit_advanced(state, now)
        return state.configurations.latest_index

    def request_removal(self, name: MemberId, now: Instant) -> None:
        """Request the removal of a member. Unknown names are ignored.

        The leader removes the member once the remaining members can form a quorum and the cluster is not paused. A
        follower forwards only a request for its own removal.
        """
        self._check_deadlines(now)
        joining.request_removal(self.state, name, now)

    def request_version(self, version: int, now: Instant) -> None:
        """Request a higher cluster version.

        While this node leads, it raises the version once all members support it.
        """
        self._check_deadlines(now)
        self.state.wanted_version = max(self.state.wanted_version, version)
        joining.manage_members(self.state, now)

    def set_paused(self, paused: bool) -> None:
        """Stop or resume automatic membership changes. New members are still added as learners during a pause."""
        self.state.paused = paused

    def transfer(self, target: MemberId, now: Instant) -> None:
        """Start a leadership transfer to a voter, and cancel any transfer to a different voter.

        During the transfer, which lasts at most the maximum election timeout, proposals are rejected and there is no
        leader lease. Raises `NotLeader` or `InvalidTransferTarget`.
        """
        self._check_deadlines(now)
        state = self.state
        if (leader := state.leading) is None:
            raise NotLeader(state.leader)
        if reason := transfer.invalid_target_reason(state, target):
            raise InvalidTransferTarget(reason)
        transfer.begin(state, leader, target, now)

    def best_transfer_target(self, candidates: Collection[MemberId], now: Instant) -> MemberId | None:
        """Return the best target for a leadership transfer among `candidates`.

        Return `None` if this node is not the leader, or if no candidate is another voter.
        """
        self._check_deadlines(now)
        leader = self.state.leading
        return transfer.best_target(self.state, leader, candidates) if leader is not None else None

    def set_eligible(self, eligible: bool, now: Instant) -> None:
        """Set whether this node may become the leader. A leader that becomes ineligible does not step down."""
        self._check_deadlines(now)
        self.state.eligible = eligible

    # ------------------------------------------------------------------------------------------- output and its results

    def take_output(self) -> Output:
        """Return the pending work for the caller: a write, messages to send, entries to apply and results of reads.

        Each item is returned only once.
        """
        return self.state.take_output()

    def persisted(self, receipt: Receipt, now: Instant) -> None:
        """Record that the disk write with the id `receipt` is on stable storage, as are all earlier writes.

        Calling this late only delays progress. Raises `ValueError` for a receipt that was never issued.
        """
        self._check_deadlines(now)
        state = self.state
        state.persisted(receipt)
        own_votes, state.own_votes = state.own_votes, []
        for vote in own_votes:
            election.on_vote_response(state, vote, now)
        replication.advance_commit(state, now)
        reconfiguration.on_commit_advanced(state, now)
        reads.confirm_reads(state, now)

    def applied(self, index: Index, checksum: int = 0) -> None:
        """Record that the state machine has applied all entries up to `index`, and its document's checksum there.

        Call this for `next_comparison` too, or that comparison is skipped.
        """
        state = self.state
        state.applied = max(state.applied, index)
        checksums.applied(state, Checksum(index, checksum))
        state.log.trim(state.applied, state.config.cached_log_bytes)
        election.resume_after_loading(state)

    def caught_up(self) -> None:
        """Record that this node has caught up with a leader. It no longer suspects its volume of being a copy."""
        self.state.stored_history = None

    def entries_loaded(self, request: LoadEntries, entries: tuple[Entry, ...], now: Instant) -> None:
        """Process the entries that storage loaded for `request`. Pass an empty tuple if they have been compacted."""
        self._check_deadlines(now)
        replication.send_loaded_entries(self.state, request, self.state.entries_loaded(request, entries))

    def snapshot_chunk_loaded(self, request: LoadChunk, data: bytes | None, now: Instant) -> None:
        """Process the snapshot chunk that storage loaded for `request`.

        Pass `None` if the snapshot has been replaced.
        """
        self._check_deadlines(now)
        snapshots.send_chunk(self.state, request, data, now)

    def snapshot_saved(self, metadata: SnapshotMetadata) -> None:
        """Record that storage has finished saving this node's own snapshot. The log entries in that snapshot may now be
        deleted.
        """
        if self.state.snapshot is None or self.state.snapshot.index < metadata.index:
            self.state.snapshot_saved(metadata)

    # ---------------------------------------------------------------------------------------------------------- queries

    @property
    def wake_at(self) -> Instant:
        """Latest time at which the caller should call `tick`. Any other call can change this time."""
        state = self.state
        retry_at = min(reads.wake_at(state), joining.wake_at(state))
        if isinstance(state.role, Leader):
            leader = state.role
            round_at = min(leader.next_round_at, leader.commit_broadcast_at)
            return min(round_at, lease.quorum_until(state, leader), transfer.wake_at(leader), retry_at)
        if state.fenced is not None:
            return reads.wake_at(state)
        return min(state.election_at, retry_at)

    @property
    def quorum_until(self) -> Instant | None:
        """Deadline for the next response from a quorum. If it passes, this leader steps down.

        The value is `None` if this node is not the leader.
        """
        leader = self.state.leading
        return lease.quorum_until(self.state, leader) if leader is not None else None

    @property
    def lease_until(self) -> Instant | None:
        """Time at which the leader lease expires, or `None` if this node has no lease.

        No other leader can be elected before that time, provided that clock drift is bounded.
        """
        role = self.state.role
        if not isinstance(role, Leader):
            return None
        until = lease.lease_until(self.state, role)
        return None if until == NEVER else until

    @property
    def next_comparison(self) -> Index | None:
        """The index for which a leader's checksum is waiting, or `None`."""
        expected = self.state.comparison.expected
        return None if expected is None else expected.index

    @property
    def transfer_target(self) -> MemberId | None:
        leader = self.state.leading
        return leader.transfer.target if leader is not None and leader.transfer is not None else None

    @property
    def followers(self) -> dict[MemberId, FollowerStatus]:
        """Replication status of every other member, by name. Empty if this node is not the leader."""
        if (leader := self.state.leading) is None:
            return {}
        return {
            peer: FollowerStatus(
                progress.match_index, leader.catch_up_rounds[peer].last_heard_at, leader.round_trips.get(peer)
            )
            for peer, progress in leader.progress.items()
        }

    def is_current_process(self, sender: Identity) -> bool:
        """Return whether `sender` is the process that this node currently accepts under that member name."""
        accepted = self.state.accepted.get(sender.member)
        return accepted is not None and accepted.is_same_process(sender)

    def is_sending_snapshot(self, now: Instant) -> bool:
        """Return whether this node is sending its snapshot to a peer, and the transfer is making progress.

        Do not replace the snapshot while this is true, because the transfer would have to restart.
        """
        return snapshots.is_sending(self.state, now)

    @property
    def is_receiving_snapshot(self) -> bool:
        """Whether this node is receiving a snapshot from the leader.

        Do not start a local snapshot while this is true, because storage holds only one unfinished snapshot.
        """
        return snapshots.is_receiving(self.state)
