"""Joining and leaving a cluster, and automatic membership changes by the leader.

**Joining.** When a process without a cluster finds members of a cluster, it asks them to add it under the incarnation
of its own volume. It repeats the request until a committed configuration includes it, and only then stores that it
belongs to that cluster. The leader adds it as a learner. If its name belongs to another incarnation, either that volume
was lost, or two processes are configured with the same name. So the old incarnation is replaced only after it has been
silent for `RaftConfig.replace_incarnation_after`.

**Promotion.** A learner that has caught up becomes a voter while there are fewer than `max_voters` (dissertation
§4.2.1). If several have caught up, the one that did so first is promoted first.

**Replacement.** A dead voter remains a voter, because it may return. Only with `replace_dead_after` does a caught-up
learner take its place. This happens in one joint configuration, so that the cluster tolerates no fewer failures
meanwhile.

**Leaving.** A member repeats its request to the leader until it has been removed. A request applies only to the process
that it was made for: a member that restarts stays, unless it asks again. Members are removed one at a time, and never
if the remaining members would lack a quorum (`reconfiguration`).

Automatic changes stop while the cluster is paused, except that a member with a new name is still added as a learner.
The pause is part of the replicated state, so a new leader promotes and removes nobody in `manage_members` before it has
applied all entries of earlier terms.
"""

from raftq_k8s.raft import membership, reconfiguration
from raftq_k8s.raft.membership import BootstrapRecord, ConfigurationChange, Identity, Member
from raftq_k8s.raft.messages import JoinRequest, JoinResponse, LeaveRequest
from raftq_k8s.raft.progress import Leader
from raftq_k8s.raft.state import RaftState
from raftq_k8s.raft.types import FOREVER, NEVER, NO_TERM, ClusterId, Incarnation, Instant, MemberId, Milliseconds

MAX_KNOWN_MEMBERS = 64
"""Maximum number of cluster members that a joining node keeps track of. Initial members are tracked even beyond this
limit."""


class JoinClient:
    """Asks an existing cluster to add this node. It also tracks the cluster members found so far."""

    def __init__(self, identity: Identity, retry_interval: Milliseconds) -> None:
        self._identity = identity
        self._retry_interval = retry_interval
        self._retry_at: Instant = NEVER
        self._reachable: dict[MemberId, BootstrapRecord] = {}
        self._met: dict[MemberId, tuple[Incarnation, ClusterId]] = {}
        """Incarnation and cluster of every member found so far, reachable or not."""
        self._leader: MemberId | None = None
        self._answer = ""
        self.record: BootstrapRecord | None = None
        """Bootstrap record of the cluster that has added this node, or `None` until the node has been added."""

    @property
    def has_found_cluster(self) -> bool:
        return bool(self._met)

    @property
    def _clusters(self) -> set[ClusterId]:
        return {cluster for _, cluster in self._met.values()}

    def may_remember(self, cluster: ClusterId) -> bool:
        """Return whether this joining node may remember another member of `cluster`. Join requests go to the remembered
        members.

        The first member found is always tracked. Later ones must belong to a known cluster, and are limited by
        `MAX_KNOWN_MEMBERS`. The caller tracks the initial members without this check.
        """
        return not self._met or (cluster in self._clusters and len(self._met) < MAX_KNOWN_MEMBERS)

    def has_met(self, member: Member) -> bool:
        """Return whether this peer, with this incarnation, is already known to belong to a cluster."""
        return member.name in self._met and self._met[member.name][0] == member.incarnation

    def add_member(self, member: Member, record: BootstrapRecord) -> None:
        self._reachable[member.name] = record
        self._met[member.name] = (member.incarnation, record.cluster)

    def peer_lost(self, member: MemberId) -> None:
        """Mark a member as unreachable, but remember which cluster it belongs to."""
        self._reachable.pop(member, None)

    def remove_member(self, member: MemberId) -> None:
        """Forget a peer that now has a new volume and belongs to no cluster."""
        self._reachable.pop(member, None)
        self._met.pop(member, None)

    @property
    def wake_at(self) -> Instant:
        return self._retry_at if self._may_request else FOREVER

    def next_requests(self, now: Instant) -> list[JoinRequest]:
        """Return the join requests to send now.

        If the last response named the leader, only the leader is asked. Otherwise every reachable member is asked.
        """
        if not self._may_request or now < self._retry_at:
            return []
        self._retry_at = now + self._retry_interval
        targets = [self._leader] if self._leader in self._reachable else sorted(self._reachable)
        self._leader = None
        return [JoinRequest(self._identity.member, name, NO_TERM, self._identity.incarnation) for name in targets]

    def on_response(self, response: JoinResponse) -> None:
        record = self._reachable.get(response.source)
        if record is None or response.incarnation != self._identity.incarnation or not self._may_request:
            return
        if response.granted:
            self.record = record
        elif response.leader in self._reachable and response.leader != response.source:
            self._leader = response.leader
            self._retry_at = NEVER
        else:
            self._answer = f"{response.source} responded: {response.reason}"

    @property
    def _may_request(self) -> bool:
        return self.record is None and bool(self._reachable) and len(self._clusters) == 1

    @property
    def waiting_for(self) -> str:
        """Human-readable description of what must happen before this process is a member."""
        clusters = sorted(self._clusters)
        if len(clusters) > 1:
            return (
                f"cannot join a cluster, because the peers belong to different clusters ({', '.join(clusters)}); "
                "check which cluster this member should join"
            )
        me = self._identity
        return (
            f"waiting to be added to cluster {clusters[0]} as {me.member} (volume ID {me.incarnation}); "
            f"{self._answer or 'no response from the leader yet'}"
        )


def on_join_request(state: RaftState, request: JoinRequest, now: Instant) -> None:
    member = Member(request.source, request.incarnation)
    if state.accepted[request.source].incarnation != request.incarnation:
        state.count_ignored("incarnation")
    elif state.configurations.at(state.commit).includes(member):
        _answer(state, member, granted=True, reason="")
    elif not isinstance(state.role, Leader):
        leader = state.leader or "unknown"
        _answer(state, member, granted=False, reason=f"{state.me} is not the leader; the leader is {leader}")
    else:
        _answer(state, member, granted=False, reason=_add_or_replace(state, state.role, member, now))


def _add_or_replace(state: RaftState, leader: Leader, member: Member, now: Instant) -> str:
    """Try to add `member` as a learner. Return the status text for the response to its join request."""
    if not state.configuration.includes(member):
        previous = state.configuration.incarnations.get(member.name)
        if previous is not None and state.paused:
            return (
                f"{member.name} cannot rejoin with a new volume while the cluster is paused (its previous volume had "
                f"the ID {previous}); end the pause first (in Kubernetes, run raftq --namespace AGENTS_NAMESPACE "
                "resume)"
            )
        silence = state.config.replace_incarnation_after
        if previous is not None and now < leader.catch_up_rounds[member.name].last_heard_at + silence:
            return (
                f"{member.name} cannot rejoin with a new volume yet: the leader waits for {silence:g} ms, in case "
                f"{member.name} is still running with its previous volume (ID {previous}). Any message from that "
                "process restarts the wait"
            )
        change = membership.AddLearner(member) if previous is None else membership.ReplaceIncarnation(member)
        if (rejection := _try_change(state, leader, change, now)) is not None:
            return rejection
    return f"{member.name} is being added"


def _try_change(state: RaftState, leader: Leader, change: ConfigurationChange, now: Instant) -> str | None:
    """Propose a membership change. Return `None` on success, or the reason why it was rejected."""
    try:
        reconfiguration.propose_change(state, leader, change, now)
    except membership.ChangeRejected as rejection:
        return str(rejection)
    return None


def _answer(state: RaftState, member: Member, *, granted: bool, reason: str) -> None:
    state.send(JoinResponse(state.me, member.name, state.term, member.incarnation, granted, state.leader, reason))


def on_leave_request(state: RaftState, request: LeaveRequest) -> None:
    member = Member(request.source, request.incarnation)
    if state.configuration.includes(member):
        state.removal_requests[member] = None


def manage_members(state: RaftState, now: Instant) -> None:
    """Propose the next automatic membership change, if one is due and allowed. Do nothing unless this node is the
    leader.
    """
    leader = state.role
    if not isinstance(leader, Leader) or reconfiguration.blocked_reason(state, leader) is not None:
        return
    if state.paused or state.applied < leader.first_index:
        return
    for change in _due_changes(state, leader, now):
        if _try_change(state, leader, change, now) is None:
            return


def _due_changes(state: RaftState, leader: Leader, now: Instant) -> list[ConfigurationChange]:
    """Return the automatic membership changes that are due, most urgent first."""
    due: list[ConfigurationChange] = [
        membership.RemoveMember(member) for member in state.removal_requests if state.configuration.includes(member)
    ]
    promotable = _promotable_learners(state, leader, now)
    if len(state.configuration.voters) < state.config.max_voters:
        due += [membership.PromoteLearner(member) for member in promotable]
    if promotable:
        due += [_replace_voter(state, dead, promotable[0]) for dead in _dead_voters(state, leader, now)]
    version = min(_common_version(state), state.wanted_version)
    if version > state.configuration.membership.cluster_version:
        due.append(membership.RaiseClusterVersion(version))
    return due


def _promotable_learners(state: RaftState, leader: Leader, now: Instant) -> list[Member]:
    """Return the learners that may become voters: they have caught up, and their removal has not been requested."""
    names = [name for name in state.configuration.learners if reconfiguration.has_caught_up(state, leader, name, now)]
    names.sort(key=lambda name: (leader.catch_up_rounds[name].caught_up_since, name))
    return [member for member in map(state.member, names) if member not in state.removal_requests]


def _dead_voters(state: RaftState, leader: Leader, now: Instant) -> list[Member]:
    """Return the voters that have not responded for `replace_dead_after` milliseconds, longest silent first."""
    silence = state.config.replace_dead_after
    if silence is None:
        return []
    last_heard = {
        name: leader.catch_up_rounds[name].last_heard_at for name in state.configuration.voters if name != state.me
    }
    dead = [name for name, heard_at in last_heard.items() if now >= heard_at + silence]
    return [state.member(name) for name in sorted(dead, key=lambda name: (last_heard[name], name))]


def _replace_voter(state: RaftState, dead: Member, successor: Member) -> membership.ReplaceVoters:
    remaining = [voter for voter in state.configuration.membership.voters if voter != dead]
    return membership.ReplaceVoters((*remaining, successor))


def _common_version(state: RaftState) -> int:
    """Return the highest protocol version that every member supports. Return 0 if any member has not completed a
    handshake.
    """
    known = [state.protocol_versions[peer].newest if state.is_current_member(peer) else 0 for peer in state.peers]
    return min([state.config.supported_versions.newest, *known])


def request_removal(state: RaftState, name: MemberId, now: Instant) -> None:
    """Queue the removal of a member, and try to carry it out. Unknown names are ignored."""
    if name in state.configuration.incarnations:
        state.removal_requests[state.member(name)] = None
        manage_members(state, now)
        send_leave_request_if_due(state, now)


def send_leave_request_if_due(state: RaftState, now: Instant) -> None:
    """Send a `LeaveRequest` to the leader if this member wants to leave. At most one request is sent per heartbeat
    interval.
    """
    if now < wake_at(state):
        return
    state.leave_request_at = now + state.config.heartbeat
    leader = state.leader
    if leader is not None:
        state.send(LeaveRequest(state.me, leader, state.term, state.identity.incarnation))


def wake_at(state: RaftState) -> Instant:
    leaving = Member(state.me, state.identity.incarnation) in state.removal_requests
    return state.leave_request_at if leaving and not isinstance(state.role, Leader) else FOREVER
