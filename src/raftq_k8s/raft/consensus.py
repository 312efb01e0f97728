"""Entry points of the Raft core.

The core is deterministic: equal calls give equal outputs, bit for bit. After each call, `take_output` returns what the
caller must do, and `wake_at` is the latest time at which to call `tick`. A late call is safe, because every entry point
first checks the deadlines that have passed.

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
| `other_clusters` | no election while the peers belong to two conflicting clusters |
| `bootstrap` | first configuration of a cluster; recovery |
| `quorum`, `log`, `progress` | counting; entries; state of roles and peers |
| `state`, `output`, `persistence` | shared state; what the caller has to do; what storage holds |
"""

from collections.abc import Collection, Sequence

from raftq_k8s.raft import (
    crash_evidence,
    election,
    handshake,
    joining,
    lease,
    other_clusters,
    reads,
    reconfiguration,
    replication,
    snapshots,
    transfer,
)
from raftq_k8s.raft.config import RaftConfig, SplitMix64
from raftq_k8s.raft.log import Log
from raftq_k8s.raft.membership import ConfigurationChange, Hello, Identity, Member, Rejection
from raftq_k8s.raft.messages import (
    AppendEntries,
    AppendResponse,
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
from raftq_k8s.renamed import keep_earlier_names

MAX_UNSYNCED_ENTRIES = 1 << 16
"""Number of unsynced entries on the leader above which proposals are rejected. The limit is needed because a quorum can
commit entries without the leader's disk."""

_FROM_NON_MEMBERS = AppendEntries | VoteRequest | TimeoutNow | SnapshotChunk | JoinRequest | JoinResponse


class NotLeader(Exception):
    """This node is not the leader. Nothing was done. `leader` is the leader if it is known."""

    def __init__(self, leader: str | None) -> None:
        super().__init__(
            f"this member is not the leader; {f'the leader is {leader}' if leader else 'no leader is known'}"
        )
        self.leader = leader


class TransferInProgress(Exception):
    """The leader accepts no proposals during a leadership transfer, for at most the maximum election timeout."""

    def __init__(self, target: MemberId) -> None:
        super().__init__(f"leadership is being transferred to {target}; try again in a moment")
        self.target = target


class InvalidTransferTarget(ValueError):
    """Leadership cannot be transferred to that node. No transfer was started."""


class Overloaded(Exception):
    """Too many requests are pending. Nothing was done; try again later, or send less at a time."""


class Consensus:
    """The Raft state machine of one member of one cluster.

    `restored` is the content of the member's volume. `now` is in milliseconds, on a monotonic clock that keeps running
    while the machine is suspended. Raises `ValueError` if the volume's bootstrap record is missing, invalid or that of
    another cluster, or if no snapshot covers the compacted part of the log.
    """

    def __init__(self, identity: Identity, restored: Restored, config: RaftConfig, seed: int, now: Instant) -> None:
        record = restored.bootstrap_record
        if record is None:
            raise ValueError(f"the volume of {identity.member} does not belong to a cluster")
        if not record.is_valid:
            raise ValueError(f"invalid bootstrap record: {record}")
        if identity.cluster != record.cluster:
            raise ValueError(
                f"{identity.member} belongs to cluster {identity.cluster}, but its volume belongs to cluster "
                f"{record.cluster}"
            )
        if restored.base > (restored.snapshot.index if restored.snapshot is not None else NO_INDEX):
            raise ValueError(
                f"the log of {identity.member} starts after index {restored.base}, but no snapshot covers the earlier "
                "entries"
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
        """Process a message. Never raises because of its content."""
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
        """Return whether messages of this type are processed from this sender.

        Any accepted process may ask to join, and may be the leader or a candidate, because this node's configuration
        may be out of date. All other messages are processed only from members.
        """
        if isinstance(message, _FROM_NON_MEMBERS):
            return message.source in self.state.accepted
        return self.state.is_current_member(message.source)

    def _record_acknowledgement(self, peer: MemberId, term: Term, now: Instant) -> None:
        reconfiguration.record_acknowledgement(self.state, peer, term, now)
        handshake.record_acknowledgement(self.state, peer, term)

    def _on_log_progress(self, now: Instant) -> None:
        """Continue the operations that wait for acknowledgements or for the commit index."""
        reconfiguration.on_commit_advanced(self.state, now)
        transfer.send_timeout_now(self.state)
        reads.confirm_reads(self.state, now)

    def tick(self, now: Instant) -> None:
        """Process expired timeouts."""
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
        lease.step_down_without_quorum(self.state, now)
        transfer.cancel_if_expired(self.state, now)

    def peer_lost(self, peer: MemberId, now: Instant) -> None:
        """Handle a broken connection to a peer. This is a hint that the peer failed, never a proof."""
        self._check_deadlines(now)
        handshake.peer_lost(self.state, peer)
        election.leader_connection_lost(self.state, peer, now)

    def peer_crashed(self, process: Identity, now: Instant) -> None:
        """Handle evidence that a process has exited. If it was the leader, do not wait for the election timeout.

        The evidence is that its connection closed, and that its kernel refuses a new connection to the address at which
        the process answered before.
        """
        self._check_deadlines(now)
        if crash_evidence.accept(self.state, process, now):
            election.leader_crashed(self.state, process.member, now)

    def rejected_by(self, peer: Identity, rejection: Rejection, now: Instant) -> None:
        """Handle a peer's rejection of this process. If this process is out of date, it stops taking part in Raft."""
        self._check_deadlines(now)
        handshake.rejected_by(self.state, peer, rejection, now)

    def observe_term(self, term: Term, now: Instant) -> None:
        """Handle a term that was seen outside of Raft, for example in a pod annotation.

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
        """Append a batch of commands to the leader's log. Returns the term and the index of the first command.

        A command took effect when the entry at its index is committed with that term. If another term is committed
        there, it never will. Raises `NotLeader`, `TransferInProgress` or `Overloaded`; then nothing was appended.
        """
        self._check_deadlines(now)
        state = self.state
        leader = state.role
        if not isinstance(leader, Leader):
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
        """Start a linearizable read.

        A later output returns `context` either in `reads`, with the index that the state machine must have applied
        before it answers, or in `failed_reads`.
        """
        self._check_deadlines(now)
        reads.start_read(self.state, context, now)

    def lease_read(self, now: Instant) -> Index | None:
        """Return the read index under the leader lease, or `None` if this node has no lease.

        A state machine that has applied this index may answer a read immediately. This relies on bounded clock drift.
        """
        self._check_deadlines(now)
        return reads.lease_read_index(self.state, now)

    # ------------------------------------------------------------------------------------------- members and leadership

    def change(self, change: ConfigurationChange, now: Instant) -> Index:
        """Propose a membership change. Returns the index of its entry; the change is permanent once that is committed
        with the current term. Raises `NotLeader` or `ChangeRejected`."""
        self._check_deadlines(now)
        state = self.state
        if not isinstance(state.role, Leader):
            raise NotLeader(state.leader)
        reconfiguration.propose_change(state, state.role, change, now)
        reconfiguration.on_commit_advanced(state, now)
        return state.configurations.latest_index

    def request_removal(self, name: MemberId, now: Instant) -> None:
        """Remove a member, possibly this one, as soon as the others have a quorum without it. Ignores unknown names."""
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
        """Stop or resume automatic membership changes."""
        self.state.paused = paused

    def transfer(self, target: MemberId, now: Instant) -> None:
        """Start a leadership transfer to a voter, and cancel any transfer to a different voter.

        During the transfer, which lasts at most the maximum election timeout, proposals are rejected and there is no
        leader lease. Raises `NotLeader` or `InvalidTransferTarget`.
        """
        self._check_deadlines(now)
        state = self.state
        if not isinstance(state.role, Leader):
            raise NotLeader(state.leader)
        if reason := transfer.invalid_target_reason(state, target):
            raise InvalidTransferTarget(reason)
        transfer.begin(state, state.role, target, now)

    def cancel_transfer(self, now: Instant) -> None:
        self._check_deadlines(now)
        if isinstance(self.state.role, Leader):
            transfer.cancel(self.state, self.state.role, now)

    def best_transfer_target(self, candidates: Collection[MemberId], now: Instant) -> MemberId | None:
        """Return the best target for a leadership transfer among `candidates`.

        Return `None` if this node is not the leader, or if no candidate is another voter.
        """
        self._check_deadlines(now)
        role = self.state.role
        return transfer.best_target(self.state, role, candidates) if isinstance(role, Leader) else None

    def set_eligible(self, eligible: bool, now: Instant) -> None:
        """Allow or forbid this node to start elections. A leader stays leader."""
        self._check_deadlines(now)
        self.state.eligible = eligible

    # ------------------------------------------------------------------------------------------- output and its results

    def take_output(self) -> Output:
        """Return what the caller must do now. Each item is returned only once."""
        return self.state.take_output()

    def persisted(self, receipt: Receipt, now: Instant) -> None:
        """Record that the write of `receipt` and all earlier writes are on stable storage.

        It is safe to call this late, or never. Raises `ValueError` for a receipt that was never issued.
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

    def applied(self, index: Index) -> None:
        """Record that the state machine has applied all entries up to `index`."""
        state = self.state
        state.applied = max(state.applied, index)
        state.log.trim(state.applied, state.config.cached_log_bytes)

    def entries_loaded(self, request: LoadEntries, entries: tuple[Entry, ...], now: Instant) -> None:
        """Process the result of a `LoadEntries` request. `entries` is empty if they were compacted meanwhile."""
        self._check_deadlines(now)
        replication.send_loaded_entries(self.state, request, self.state.entries_loaded(request, entries))

    def snapshot_chunk_loaded(self, request: LoadChunk, data: bytes | None, now: Instant) -> None:
        """Process the result of a `LoadChunk` request. `data` is `None` if storage has replaced that snapshot."""
        self._check_deadlines(now)
        snapshots.send_chunk(self.state, request, data, now)

    def snapshot_saved(self, metadata: SnapshotMetadata) -> None:
        """Record that storage has finalized a local snapshot, so the entries that it covers may be deleted."""
        if self.state.snapshot is None or self.state.snapshot.index < metadata.index:
            self.state.snapshot_saved(metadata)

    # ---------------------------------------------------------------------------------------------------------- queries

    @property
    def wake_at(self) -> Instant:
        """When to call `tick` if nothing else happens before."""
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
        """When this leader steps down unless a quorum responds again. `None` if it does not lead."""
        role = self.state.role
        return lease.quorum_until(self.state, role) if isinstance(role, Leader) else None

    @property
    def lease_until(self) -> Instant | None:
        """When the leader lease expires, or `None` without a lease. No other leader can be elected before then."""
        role = self.state.role
        if not isinstance(role, Leader):
            return None
        until = lease.lease_until(self.state, role)
        return None if until == NEVER else until

    @property
    def transfer_target(self) -> MemberId | None:
        role = self.state.role
        return role.transfer.target if isinstance(role, Leader) and role.transfer is not None else None

    @property
    def followers(self) -> dict[MemberId, FollowerStatus]:
        """All other members, as this leader knows them. Empty if it does not lead."""
        leader = self.state.role
        if not isinstance(leader, Leader):
            return {}
        return {
            peer: FollowerStatus(
                progress.match_index, leader.catch_up_rounds[peer].last_heard_at, leader.round_trips.get(peer)
            )
            for peer, progress in leader.progress.items()
        }

    def is_current_process(self, sender: Identity) -> bool:
        """Return whether `sender` completed the handshake and was not replaced by a later process since."""
        accepted = self.state.accepted.get(sender.member)
        return accepted is not None and accepted.is_same_process(sender)

    def is_sending_snapshot(self, now: Instant) -> bool:
        """Return whether a peer is making progress in receiving this volume's snapshot.

        Do not replace the snapshot while this is true.
        """
        return snapshots.is_sending(self.state, now)

    @property
    def is_receiving_snapshot(self) -> bool:
        """Whether this node is receiving a snapshot. Storage holds only one unfinished snapshot."""
        return snapshots.is_receiving(self.state)


keep_earlier_names(__name__, {"TransferRefused": "InvalidTransferTarget"})
