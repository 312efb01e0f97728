"""State shared by the modules of the protocol, and the operations that several of them need.

**No message is sent too early.** A vote or acknowledgement waits in the outbox until the bytes it depends on are on
stable storage.

**Nothing is applied out of order.** Committed entries wait until the snapshot before them is installed, and until
earlier entries that are not in memory have been loaded.
"""

from collections.abc import Sequence

from raftq_k8s.raft import output, progress, types
from raftq_k8s.raft.config import RaftConfig, SplitMix64, VersionRange
from raftq_k8s.raft.log import TRIM_STEP, Log
from raftq_k8s.raft.membership import Identity, Member, Membership, Rejection
from raftq_k8s.raft.messages import Entry, Message, ReadIndexResponse, SnapshotMetadata, VoteResponse
from raftq_k8s.raft.output import LoadEntries, Outgoing, Output
from raftq_k8s.raft.persistence import Compaction, HardState, KnownProcess, Receipt, ReceivedChunk, Write
from raftq_k8s.raft.progress import Follower, Leader
from raftq_k8s.raft.quorum import Configuration, ConfigurationHistory, configuration_of
from raftq_k8s.raft.types import NEVER, NO_INDEX, NO_TERM, Index, Instant, MemberId, Milliseconds, Term, TransferId

MAX_LOADED_BYTES = 1 << 17
"""Maximum size in bytes of one batch of entries that is loaded from storage for the state machine."""

MAX_APPLY_BATCH = TRIM_STEP
"""Maximum number of cached log entries that are passed to the state machine in one batch.

The limit lets the node process messages between batches, and lets cache eviction keep up.
"""


class RaftState:
    """State of one member. Code outside of this package reads it through `Consensus.state`, and never changes it."""

    __slots__ = (
        "_apply_after", "_compacting", "_finalized_snapshot", "_handshakes", "_installing", "_keep_after",
        "_known_leader", "_load_requests", "_loaded_entries", "_loads_in_progress", "_messages", "_snapshot_to_install",
        "accepted", "applied", "applying", "commit", "comparison", "config", "configuration", "configurations",
        "connected", "crash_evidence", "election_at", "elections", "eligible", "fenced", "identity", "ignored_messages",
        "incoming_snapshot", "is_voter", "known_processes", "known_processes_changed", "last_cancelled_transfer",
        "leader_changes", "leave_request_at", "log", "longest_refusal_period", "me", "meets_peers_until", "now",
        "other_members", "outbox", "own_votes", "paused", "peer_histories", "peers", "protocol_versions", "reads",
        "received_chunk", "refuse_forced_votes_until", "refuse_votes_until", "removal_requests", "rng", "role",
        "snapshot", "stored_history", "term", "turning_down_since", "vote", "wanted_version", "yield_until",
    )  # fmt: skip

    def __init__(
        self,
        identity: Identity,
        configurations: ConfigurationHistory,
        hard_state: HardState,
        known_processes: Sequence[KnownProcess],
        log: Log,
        snapshot: SnapshotMetadata | None,
        config: RaftConfig,
        rng: SplitMix64,
    ) -> None:
        self.identity = identity
        self.me = identity.member
        self.config = config
        self.rng = rng
        self.log = log
        self.now: Instant = NEVER
        """The current time, as last passed to a method of `Consensus`."""
        self.reads = progress.ReadState(identity)
        self._init_membership(configurations)
        self._init_elections(hard_state)
        self._init_peers(known_processes)
        self._init_snapshots(snapshot)
        self._init_applying(snapshot)
        self._init_output()
        self._init_statistics()

    def _init_membership(self, configurations: ConfigurationHistory) -> None:
        self.configurations = configurations
        self.configuration: Configuration
        """Latest configuration in the log, committed or not."""
        self.peers: tuple[MemberId, ...]
        """Names of all other members, both voters and learners."""
        self.is_voter: bool
        """Whether this member, with its current incarnation, is a voter in `configuration`."""
        self.adopt_configuration()
        self.paused = False
        """Whether automatic membership changes, such as promotions and removals, are paused."""
        self.fenced: Rejection | None = None
        """Reason why this process has permanently stopped taking part in Raft, such as its removal. Otherwise
        `None`."""
        self.wanted_version = self.config.automatic_version
        """Highest cluster version that this node activates as the leader. It activates only a version that every member
        supports.
        """
        self.removal_requests: dict[Member, None] = {}
        """Members to remove as soon as that is possible, in the order of their requests."""
        self.leave_request_at: Instant = NEVER

    def _init_elections(self, hard_state: HardState) -> None:
        self.term = hard_state.term
        self.vote = hard_state.vote
        self.longest_refusal_period = hard_state.longest_refusal_period
        self.role: progress.Role = Follower(None)
        self.eligible = True
        """Whether this node may become the leader."""
        self.turning_down_since: Instant = types.FOREVER
        """Time since which this ineligible node has refused pre-votes to shorter logs while nobody was elected."""
        self.refuse_votes_until: Instant = NEVER
        """Time at which this node stops refusing votes. A node refuses votes for a while when it starts or hears from a
        leader.
        """
        self.crash_evidence = progress.CrashEvidence()
        self.refuse_forced_votes_until: Instant = NEVER
        """Earliest time at which this node may vote in a leadership transfer. A node that has just started refuses even
        those votes.
        """
        self.last_cancelled_transfer: tuple[Term, TransferId] = (NO_TERM, types.NO_TRANSFER)
        """Term and id of the last leadership transfer that is known to be cancelled.

        All earlier transfers also count as cancelled.
        """
        self.election_at: Instant = NEVER
        """When the election timeout expires. `FOREVER` while an election waits for this node to load its snapshot."""
        self.yield_until: Instant = NEVER
        """Earliest time at which this node may start its own election. It is set when the node grants a vote or
        pre-vote, to give that candidate time to win, and cleared when a leader is known.
        """
        self.meets_peers_until: Instant | None = None
        """Earliest time for the first election of a recovered or restored cluster. `None` in all other clusters."""

    def _init_peers(self, known_processes: Sequence[KnownProcess]) -> None:
        self.known_processes = {Member(peer.member, peer.incarnation): peer for peer in known_processes}
        """For each peer name and incarnation, the latest process that this node has accepted in a handshake.

        It is stored on the volume.
        """
        self.stored_history: progress.StoredHistory | None = progress.StoredHistory(
            self.log.last_term, dict(self.known_processes)
        )
        """What the leader's messages are checked against. `None` once this node has caught up."""
        self.known_processes_changed = False
        """Whether `known_processes` has changed since the last write."""
        self.accepted: dict[MemberId, Identity] = {}
        """Identity of each peer whose handshake this node has accepted, by name."""
        self.connected: set[MemberId] = set()
        self.protocol_versions: dict[MemberId, VersionRange] = {}
        self.peer_histories: dict[MemberId, progress.PeerHistory] = {}
        self.other_members: dict[MemberId, progress.OtherMember] = {}
        """Members of other clusters that have tried to connect to this node, by name."""

    def _init_snapshots(self, snapshot: SnapshotMetadata | None) -> None:
        self.snapshot = snapshot
        """Metadata of the snapshot on this node's volume, or `None`.

        A snapshot from the leader is recorded here as soon as its last chunk arrives, before it is synced.
        """
        self.incoming_snapshot: progress.IncomingSnapshot | None = None
        self.received_chunk: ReceivedChunk | None = None
        """Snapshot chunk from the leader that the next write will store."""
        self._finalized_snapshot: SnapshotMetadata | None = None
        """Metadata of the snapshot from the leader that the next disk write will complete, or `None`."""
        self._installing: tuple[Receipt, SnapshotMetadata] | None = None
        """Write id and metadata of a snapshot from the leader that is being synced to disk. The snapshot is installed
        when that write completes.
        """
        self._compacting: tuple[Receipt, Compaction] | None = None
        self._keep_after: Index = NO_INDEX
        """Index up to which the log may be compacted. Later entries are kept."""
        if snapshot is not None:
            self.snapshot_saved(snapshot)

    def _init_applying(self, snapshot: SnapshotMetadata | None) -> None:
        self._snapshot_to_install = snapshot
        """Snapshot that the next output asks the state machine to install."""
        self._apply_after = snapshot.index if snapshot is not None else NO_INDEX
        """Index of the last entry in the snapshot to load. The state machine gets no further entries until it has
        loaded that snapshot.
        """
        self.commit = self._apply_after
        self.applying = self._apply_after
        """Index of the last entry that was passed to the state machine. It may not have been applied yet."""
        self.applied = NO_INDEX
        self.comparison = progress.Comparison()
        self._load_requests: list[output.LoadRequest] = []
        self._loads_in_progress: set[LoadEntries] = set()
        self._loaded_entries: tuple[Entry, ...] = ()
        """Committed entries that were loaded from storage and are waiting to be applied."""

    def _init_output(self) -> None:
        self.outbox = output.Outbox()
        self.own_votes: list[VoteResponse] = []
        """This node's votes for itself that are waiting to be counted. A vote is added once it is synced to disk."""
        self._messages: list[Message] = []
        self._handshakes: list[output.PeerAccepted | output.PeerRejected] = []

    def _init_statistics(self) -> None:
        self.elections = {"won": 0, "lost": 0, "pre-vote-lost": 0}
        """Number of this node's own elections, by outcome. Elections that end without a result are not counted."""
        self.leader_changes = 0
        self.ignored_messages: dict[str, int] = {}
        """Number of ignored messages by reason."""
        self._known_leader: MemberId | None = None

    # ------------------------------------------------------------------------------------------------------- membership

    def adopt_configuration(self) -> None:
        """Update `configuration`, `peers` and `is_voter` from the latest configuration in the log."""
        configuration = self.configurations.latest
        self.configuration = configuration
        self.peers = configuration.peers_of(self.me)
        self.is_voter = self.me in configuration.all_voters and configuration.includes(self._own_member)

    @property
    def _own_member(self) -> Member:
        return Member(self.me, self.identity.incarnation)

    @property
    def may_campaign(self) -> bool:
        """Whether this node's membership allows it to stand for election.

        The node must be a voter in the last committed configuration or in a later one.

        A removed voter may therefore campaign until it knows that its removal is committed. Its log may be the only one
        that is up-to-date enough to win (Raft dissertation §4.2.2).
        """
        return self.is_voter or any(
            self.me in earlier.all_voters and earlier.includes(self._own_member)
            for earlier in self.configurations.possibly_in_force(self.commit)
        )

    def replace_entries(self, entries: Sequence[Entry]) -> None:
        """Replace the log from `entries[0].index` onwards with `entries`. Then update the cluster configuration from
        the log.
        """
        self.log.overwrite(entries)
        truncated = self.configurations.truncate(entries[0].index)
        if self.configurations.append(entries) or truncated:
            self.adopt_configuration()

    def is_current_member(self, peer: MemberId) -> bool:
        """Return whether the peer is a member and has completed a handshake.

        Its incarnation must be the one in the configuration. Votes and acknowledgements count only from such peers.
        """
        accepted = self.accepted.get(peer)
        return accepted is not None and accepted.incarnation == self.configuration.incarnations.get(peer)

    @property
    def cluster_version(self) -> int:
        """The committed cluster version, which decides which commands and formats may be used."""
        return self.configurations.at(self.commit).membership.cluster_version

    def membership_at(self, index: Index) -> Membership:
        """Return the membership at log index `index`. That entry must be applied and not yet compacted."""
        return self.configurations.at(index).membership

    def member(self, name: MemberId) -> Member:
        return Member(name, self.configuration.incarnations[name])

    @property
    def only_passes_on_log(self) -> bool:
        return isinstance(self.role, Leader) and self.role.only_passes_on_log

    @property
    def leading(self) -> Leader | None:
        """This node's role if it acts as the leader for its callers. A node that only passes on its log does not."""
        role = self.role
        return role if isinstance(role, Leader) and not role.only_passes_on_log else None

    @property
    def leader(self) -> MemberId | None:
        match self.role:
            case Leader(only_passes_on_log=False):
                return self.me
            case Follower(leader=leader):
                return leader
            case _:
                return None

    @property
    def leadership(self) -> output.LeadershipState:
        role = Follower(None) if self.only_passes_on_log else self.role
        established = isinstance(role, Leader) and self.commit >= role.first_index
        return output.LeadershipState(progress.ROLE_NAMES[type(role)], self.term, self.leader, established)

    def count_ignored(self, reason: str) -> None:
        self.ignored_messages[reason] = self.ignored_messages.get(reason, 0) + 1

    # ------------------------------------------------------------------------------------------------------- handshakes

    @property
    def accepted_processes(self) -> list[Identity]:
        """Peer processes whose handshake this node has accepted. A process is included even if its identity is not
        synced to disk yet.
        """
        waiting = [each.identity for each in self.outbox.waiting if isinstance(each, output.PeerAccepted)]
        return [*self.accepted.values(), *waiting]

    def reject_process(self, process: Identity, rejection: Rejection) -> None:
        """Reject the handshake of a peer process, even if this node accepted it earlier."""
        known = self.accepted.get(process.member)
        if known is not None and known.is_same_process(process):
            del self.accepted[process.member]

        def keep(outgoing: Outgoing) -> bool:
            return not (isinstance(outgoing, output.PeerAccepted) and outgoing.identity.is_same_process(process))

        self.outbox.retain(keep)
        self.send(output.PeerRejected(process, rejection))

    # ------------------------------------------------------------------------------------------------ terms and leaders

    def become_follower(self, term: Term, leader: MemberId | None, now: Instant) -> None:
        """Become a follower in `term`, which must not be below the current term. `leader` is `None` if the leader is
        unknown.

        The vote is kept unless the term increases.
        """
        if term > self.term:
            self.term = term
            self.vote = None
            self.save_hard_state()
        match self.role:
            case Follower() as follower:
                follower.leader = leader
            case Leader(pending_reads=reads):
                self.role = Follower(leader)
                self.reset_election_timer(now)
                for read in reads:
                    self.fail_read(read.origin, output.ReadFailure.LEADERSHIP_LOST)
            case progress.PreCandidate() | progress.Candidate():  # pragma: no branch
                self.role = Follower(leader)
        self.count_leader_change()

    def fence(self, rejection: Rejection, now: Instant) -> None:
        """Permanently stop taking part in Raft: send no more votes or acknowledgements, and start no elections."""
        if self.fenced is None:
            self.fenced = rejection
            self.become_follower(self.term, None, now)

    def discard_messages(self) -> None:
        """Drop all unsent messages, except answers to handshakes."""
        self._messages.clear()
        self.outbox.retain(lambda outgoing: isinstance(outgoing, output.PeerAccepted | output.PeerRejected))

    def count_leader_change(self) -> None:
        leader = self.leader
        if leader is not None and leader != self._known_leader:
            self._known_leader = leader
            self.leader_changes += 1

    def fail_read(self, origin: progress.ReadOrigin, reason: output.ReadFailure) -> None:
        match origin:
            case progress.FollowerRead(peer, request_id):
                self.send(ReadIndexResponse(self.me, peer, self.term, request_id, False, NO_INDEX))
            case context:
                self.reads.fail(context, reason)

    def record_cancelled_transfer(self, term: Term, transfer: TransferId) -> None:
        self.last_cancelled_transfer = max(self.last_cancelled_transfer, (term, transfer))

    @property
    def cancelled_transfer(self) -> TransferId:
        """Id of the latest leadership transfer that was cancelled in the current term, or `NO_TRANSFER`."""
        term, transfer = self.last_cancelled_transfer
        return transfer if term == self.term else types.NO_TRANSFER

    def end_election(self) -> None:
        """Forget the waits of the last election, because it has produced a leader."""
        self.turning_down_since = types.FOREVER
        self.yield_until = NEVER

    def reset_election_timer(self, now: Instant) -> None:
        self.election_at = max(now + self.random_election_timeout(), self.refuse_votes_until)

    def random_election_timeout(self) -> Milliseconds:
        return self.rng.uniform(self.config.minimum_election_timeout, self.config.maximum_election_timeout)

    # -------------------------------------------------------------------------------------------- snapshots and storage

    @property
    def is_loading(self) -> bool:
        """Whether the state machine has yet to load a snapshot, either after a start or from the leader."""
        return self.applied < self._apply_after

    def snapshot_saved(self, metadata: SnapshotMetadata) -> None:
        """Record that the volume has this snapshot, and decide how much of the log may be compacted.

        Up to `entries_kept_behind_snapshot` of the covered entries stay in the log for slow peers. Only entries that
        are still in memory stay, so that large entries cannot fill the volume.
        """
        self.snapshot = metadata
        evicted = min(metadata.index, Index(self.log.first_cached - 1))
        self._keep_after = max(Index(metadata.index - self.config.entries_kept_behind_snapshot), evicted)

    def install_snapshot(self, last_chunk: ReceivedChunk, metadata: SnapshotMetadata) -> None:
        """Replace the log with a snapshot received from the leader.

        The state machine is told to load the snapshot only after its last chunk is synced.
        """
        self.received_chunk, self._finalized_snapshot = last_chunk, metadata
        self.log.reset_to_snapshot(metadata.index, metadata.term, self.commit)
        self.configurations = ConfigurationHistory(configuration_of(metadata.membership), metadata.index)
        self.adopt_configuration()
        self.snapshot = metadata
        self.commit = self.applying = self._apply_after = metadata.index

    def load_chunk(self, request: output.LoadChunk) -> None:
        self._load_requests.append(request)

    def load_entries(self, request: LoadEntries) -> None:
        """Ask storage to load entries, unless an identical request is already in progress."""
        if request not in self._loads_in_progress:
            self._loads_in_progress.add(request)
            self._load_requests.append(request)

    def entries_loaded(self, request: LoadEntries, entries: tuple[Entry, ...]) -> tuple[Entry, ...]:
        """Record that storage has answered `request`. Return the loaded `entries` if they are still in the log.

        Otherwise return an empty tuple. While they were loading, uncommitted entries may have been overwritten and
        committed ones compacted.
        """
        self._loads_in_progress.discard(request)
        if (
            not entries
            or entries[0].index <= self.log.base
            or not self.log.matches(entries[-1].index, entries[-1].term)
        ):
            return ()
        # Entries loaded for a peer can be applied too, but only the committed ones.
        if request.first == self.applying + 1:
            self._loaded_entries = entries[: max(0, self.commit - self.applying)]
        return entries

    # ----------------------------------------------------------------------------------------------------------- output

    def save_hard_state(self) -> None:
        """Mark the hard state (such as the term or vote) as changed, so that the next `Output` writes it."""
        self.outbox.hard_state_changed = True

    def send(self, outgoing: Outgoing) -> None:
        """Send a message as soon as the current term and vote are synced to disk. Usually they already are."""
        if self.outbox.may_send_now(outgoing, self._count_dropped):
            self._release(outgoing)

    def _count_dropped(self) -> None:
        self.count_ignored("outbox-full")

    def send_after_writes(self, outgoing: Outgoing) -> None:
        """Send a message as soon as all changes made so far are synced to disk."""
        self.outbox.add_after_writes(outgoing)

    def persisted(self, receipt: Receipt) -> None:
        """Record that all writes up to `receipt` are on stable storage, and send the messages that waited for them.

        This also completes any log compaction or snapshot installation in those writes.
        """
        self.outbox.record_persisted(receipt, self.now)
        persisted = self.outbox.persisted
        self.log.persisted(receipt)
        self.log.trim(self.applied, self.config.cached_log_bytes)
        if self._compacting is not None and self._compacting[0] <= persisted:
            self.log.compact(self._compacting[1].index)
            self.configurations.compact(self.log.base)
            self._compacting = None
        if self._installing is not None and self._installing[0] <= persisted:
            self._snapshot_to_install = self._installing[1]
            self._installing = None
        for outgoing in self.outbox.take_released():
            self._release(outgoing)

    def _release(self, outgoing: Outgoing) -> None:
        match outgoing:
            case VoteResponse() if outgoing.destination == self.me:
                self.own_votes.append(outgoing)
            case output.PeerAccepted():
                self.accepted[outgoing.identity.member] = outgoing.identity
                self.connected.add(outgoing.identity.member)
                self._handshakes.append(outgoing)
            case output.PeerRejected():
                self._handshakes.append(outgoing)
            case _:
                self._messages.append(outgoing)

    def take_output(self) -> Output:
        if not self._has_output:
            return output.NO_OUTPUT
        receipt, write = self._take_write()
        for outgoing in self.outbox.assign_receipts(self._count_dropped):
            self._release(outgoing)
        messages, self._messages = self._messages, []
        handshakes, self._handshakes = self._handshakes, []
        install, self._snapshot_to_install = self._snapshot_to_install, None
        committed = self._take_entries_to_apply()
        loads, self._load_requests = self._load_requests, []
        return Output(
            receipt=receipt,
            write=write,
            messages=tuple(messages),
            install_snapshot=install,
            committed=committed,
            loads=tuple(loads),
            handshakes=tuple(handshakes),
            reads=self.reads.take_confirmed(),
            failed_reads=self.reads.take_failed(),
        )

    @property
    def _has_output(self) -> bool:
        """Whether `take_output` may have anything to return. This cheap check avoids building an empty `Output`."""
        return bool(
            self._messages
            or self.outbox.has_without_receipt
            or self.outbox.hard_state_changed
            or self.known_processes_changed
            or self.log.has_unwritten
            or self.commit > self.applying
            or self.received_chunk is not None
            or self._snapshot_to_install
            or self._load_requests
            or self._compactable > self.log.base
            or self._handshakes
            or self.reads.confirmed
            or self.reads.failed
        )

    def _take_entries_to_apply(self) -> tuple[Entry, ...]:
        """Return the next batch of committed entries to apply.

        The batch is empty while the state machine loads a snapshot, or while the entries are being loaded from storage.
        """
        first = Index(self.applying + 1)
        if first > self.commit or self.is_loading:
            return ()
        if first >= self.log.first_cached:
            committed = self.log.entries_between(first, min(self.commit, Index(self.applying + MAX_APPLY_BATCH)))
        elif self._loaded_entries and self._loaded_entries[0].index == first:
            committed, self._loaded_entries = self._loaded_entries, ()
        else:
            last = min(self.commit, Index(self.log.first_cached - 1))
            self.load_entries(LoadEntries(first, last, MAX_LOADED_BYTES))
            return ()
        self.applying = committed[-1].index
        return committed

    def _take_write(self) -> tuple[Receipt | None, Write | None]:
        compaction = self._next_compaction()
        changed = self.outbox.hard_state_changed
        if not (
            changed
            or self.known_processes_changed
            or self.log.has_unwritten
            or self.received_chunk is not None
            or compaction is not None
        ):
            return None, None
        receipt = self.outbox.next_receipt(self.now)
        hard_state = HardState(self.term, self.vote, self.longest_refusal_period) if changed else None
        known_processes = tuple(self.known_processes.values()) if self.known_processes_changed else ()
        self.known_processes_changed = False
        chunk, self.received_chunk = self.received_chunk, None
        finalized, self._finalized_snapshot = self._finalized_snapshot, None
        if finalized is not None:
            self._installing = receipt, finalized
        elif compaction is not None:
            self._compacting = receipt, compaction
        entries = self.log.take_unwritten(receipt) if self.log.has_unwritten or finalized is not None else ()
        return receipt, Write(
            hard_state=hard_state,
            known_processes=known_processes,
            received_chunk=chunk,
            finalized_snapshot=finalized,
            compaction=compaction,
            entries=entries,
        )

    @property
    def _compactable(self) -> Index:
        """Last index up to which entries may be deleted now."""
        return self._keep_after if self._compacting is None and self._keep_after <= self.log.stable else NO_INDEX

    def _next_compaction(self) -> Compaction | None:
        if self._finalized_snapshot is not None:
            return Compaction(self._finalized_snapshot.index, self._finalized_snapshot.term, keep_rest=False)
        return self.log.next_compaction(self._compactable)
