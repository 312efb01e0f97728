"""Membership changes (Raft dissertation chapter 4). The leader proposes a change as a log entry. The change takes
effect on each member as soon as the entry is in that member's log.

**One change at a time.** Configurations that differ by a single voter have no disjoint majorities (§4.1). A joint
configuration requires both majorities (§4.3). Neither argument holds for configurations that are two changes apart, so
no change is proposed while another is uncommitted. Nor is a change proposed before an entry of the leader's own term is
committed, because until then a rival could commit a different change (Ongaro's correction of 2015).

**Availability.** The leader changes the voters only if enough of the resulting voters are available to form a quorum.

**Leases, reads and transfers during a change.** They count quorums in the new configuration, while a rival may campaign
with the previous one. As the two are one change apart, their majorities still share a voter. With an even older
configuration a rival cannot win: the change after it is committed, so every majority has a voter with a longer log.
Vote refusals that a member announced before it was a voter count. Those of a previous incarnation are dropped.

**Joint configurations** are left automatically: once one is committed, the leader appends the configuration that has
only the new voters.

**Removed members** learn of their removal from the log entry (best effort), or when their next handshake is rejected. A
removed leader keeps leading, without counting itself, until the change is committed (§4.2.2), and then tells another
voter to campaign immediately. A removed voter may still campaign until it knows that the change is committed, because
it may be the only member that has the entry (figure 4.6). A removed member can rejoin only as a new incarnation, with
an empty volume.
"""

from raftq_k8s.raft import membership, replication, transfer
from raftq_k8s.raft.membership import ChangeRejected, Member, Membership, Rejection, encode_membership
from raftq_k8s.raft.messages import Entry, EntryKind
from raftq_k8s.raft.progress import CatchUpRounds, Leader, Progress
from raftq_k8s.raft.quorum import Configuration, configuration_of, is_quorum
from raftq_k8s.raft.state import RaftState
from raftq_k8s.raft.types import NEVER, Index, Instant, MemberId, Term


def propose_change(state: RaftState, leader: Leader, change: membership.ConfigurationChange, now: Instant) -> None:
    """Append a membership change to the leader's log. Raises `ChangeRejected` if it is invalid or not safe now."""
    if reason := blocked_reason(state, leader):
        raise ChangeRejected(reason)
    after = configuration_of(membership.apply_change(state.configuration.membership, change))
    for member in after.membership.members:
        if not (state.configuration.includes(member) or _supports_cluster_version(state, member)):
            version = after.membership.cluster_version
            raise ChangeRejected(
                f"cannot add {member.name} (volume ID {member.incarnation}): it is not connected to the leader, or its "
                f"raftq version is too old. Check that {member.name} is running with that volume ID, and upgrade it "
                f"if it does not support protocol version {version}"
            )
    if isinstance(change, membership.RaiseClusterVersion):
        # A committed version cannot be lowered again, and a member that does not support it is shut out.
        newest = _newest_known_version(state)
        if change.version > newest:
            raise ChangeRejected(
                f"cannot raise the cluster version to {change.version}: a member supports only versions up to "
                f"{newest}; choose a lower version, or upgrade all members first"
            )
    if isinstance(change, membership.PromoteLearner) and not has_caught_up(state, leader, change.member.name, now):
        raise ChangeRejected(f"cannot promote {change.member.name}: it has not caught up with the leader's log yet")
    if after.halves != state.configuration.halves and not is_quorum(_available_members(state, leader, now), after):
        voters = ", ".join(after.all_voters)
        raise ChangeRejected(
            f"cannot change the membership, because the cluster would lose its quorum: too few of the resulting voters "
            f"({voters}) are connected and caught up"
        )
    _append_configuration(state, leader, after.membership, now)


def blocked_reason(state: RaftState, leader: Leader) -> str | None:
    """Return why the leader cannot propose a membership change at the moment, or `None` if it can."""
    if state.commit < leader.first_index:
        return "cannot change the membership yet: the new leader has not committed its first log entry"
    if state.configurations.latest_index > state.commit:
        return "cannot change the membership yet: the previous change is not committed"
    if state.configuration.is_joint:
        return "cannot change the membership yet: a replacement of voters is still in progress"
    if leader.transfer is not None:
        return f"cannot change the membership while leadership is being transferred to {leader.transfer.target}"
    return None


def _newest_known_version(state: RaftState) -> int:
    """Return the highest protocol version that no member is known to lack."""
    known = [versions for name, versions in state.protocol_versions.items() if name in state.configuration.incarnations]
    return min(each.newest for each in (state.config.supported_versions, *known))


def _supports_cluster_version(state: RaftState, member: Member) -> bool:
    """Return whether a new member has announced in a handshake that it supports the cluster version."""
    process = state.accepted.get(member.name)
    if process is None or process.incarnation != member.incarnation:
        return False
    return state.protocol_versions[member.name].newest >= state.configuration.membership.cluster_version


def has_caught_up(state: RaftState, leader: Leader, peer: MemberId, now: Instant) -> bool:
    rounds = leader.catch_up_rounds.get(peer)
    return rounds is not None and rounds.is_caught_up(state.config.minimum_election_timeout, now)


def _available_members(state: RaftState, leader: Leader, now: Instant) -> set[MemberId]:
    """Return the leader's own name and the names of all peers that are connected, responding and caught up."""
    responding = {peer for peer in state.peers if peer in state.connected and leader.refusals.get(peer, NEVER) > now}
    return {state.me} | {peer for peer in responding if has_caught_up(state, leader, peer, now)}


def _append_configuration(state: RaftState, leader: Leader, latest: Membership, now: Instant) -> None:
    before = state.configuration
    entry = Entry(Index(state.log.last_index + 1), state.term, EntryKind.CONFIGURATION, encode_membership(latest))
    state.log.append([entry])
    leader.uncommitted_bytes += len(entry.command)
    state.configurations.append([entry])
    for name in state.peers:
        if name not in state.configurations.latest.incarnations:
            replication.replicate(state, leader, name)  # the last message to a removed member
    state.adopt_configuration()
    _forget_former_members(state, leader, before)
    track_new_peers(state, leader, now)
    replication.send_round(state, leader, now)
    replication.advance_commit(state, now)


def _forget_former_members(state: RaftState, leader: Leader, before: Configuration) -> None:
    """Stop tracking removed members and replaced incarnations, so that their acknowledgements no longer count."""
    for name, incarnation in before.incarnations.items():
        if not state.configuration.includes(Member(name, incarnation)):
            leader.progress.pop(name, None)
            leader.catch_up_rounds.pop(name, None)
            leader.refusals.pop(name, None)
            leader.lease_refusals.pop(name, None)
            leader.acknowledged_rounds.pop(name, None)
            leader.round_trips.pop(name, None)


def track_new_peers(state: RaftState, leader: Leader, now: Instant) -> None:
    """Start replication to members that this leader does not track yet."""
    last = state.log.last_index
    for peer in state.peers:
        if peer not in leader.progress:
            leader.progress[peer] = Progress(
                Index(last + 1), state.config.max_inflight, state.config.max_inflight_bytes
            )
            leader.catch_up_rounds[peer] = CatchUpRounds(last, now)


def record_acknowledgement(state: RaftState, peer: MemberId, term: Term, now: Instant) -> None:
    """Record how far `peer` has caught up with the leader's log. Call this when the peer answers an append or a
    snapshot chunk.
    """
    leader = state.role
    if isinstance(leader, Leader) and term == state.term:
        leader.catch_up_rounds[peer].record_acknowledged(
            leader.progress[peer].match_index, state.log.last_index, state.config.minimum_election_timeout, now
        )


def on_commit_advanced(state: RaftState, now: Instant) -> None:
    """Act on a newly committed membership change, if there is one.

    This rejects removed members, and lets the leader end a committed joint configuration.
    """
    configuration = state.configurations.take_committed(state.commit)
    if configuration is not None:
        _on_configuration_committed(state, configuration, now)
    leader = state.role
    if isinstance(leader, Leader) and state.configuration.is_joint and _may_leave_joint(state, leader):
        _append_configuration(state, leader, membership.leave_joint_configuration(state.configuration.membership), now)


def _may_leave_joint(state: RaftState, leader: Leader) -> bool:
    committed = state.configurations.latest_index <= state.commit and state.commit >= leader.first_index
    return committed and leader.transfer is None


def _on_configuration_committed(state: RaftState, configuration: Configuration, now: Instant) -> None:
    """Enforce a newly committed configuration. Reject each peer that was removed or does not support the cluster
    version.

    If either applies to this node, it stops taking part in Raft. A leader that is no longer a voter transfers its
    leadership.
    """
    tombstones = configuration.membership.tombstones
    version = configuration.membership.cluster_version
    state.removal_requests = {member: None for member in state.removal_requests if configuration.includes(member)}
    for process in state.accepted_processes:
        if Member(process.member, process.incarnation) in tombstones:
            state.reject_process(process, removed_member(state, process.member))
        elif state.protocol_versions[process.member].newest < version:
            state.reject_process(process, unsupported_version(state, process.member, version))
    if isinstance(state.role, Leader) and not state.is_voter:
        transfer.transfer_after_removal(state, state.role, now)
    if Member(state.me, state.identity.incarnation) in tombstones:
        state.fence(removed_member(state, state.me), now)
    if version > state.config.supported_versions.newest:
        state.fence(unsupported_version(state, state.me, version), now)


def unsupported_version(state: RaftState, member: MemberId, version: int) -> Rejection:
    return Rejection(
        "version",
        f"the raftq version of {member} is too old for this cluster; upgrade it (cluster {state.identity.cluster} "
        f"requires protocol version {version})",
    )


def removed_member(state: RaftState, member: MemberId) -> Rejection:
    return Rejection(
        "removed", f"{member} was removed from cluster {state.identity.cluster} and cannot rejoin with the same volume"
    )
