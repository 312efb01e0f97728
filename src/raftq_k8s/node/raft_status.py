"""Reads the status of a node and of its cluster's members from the Raft core."""

from collections.abc import Callable
from copy import replace

from raftq_k8s.node.peers import KnownPeers
from raftq_k8s.node.status import MemberStatus, NodeStatus, RaftRole, time_left
from raftq_k8s.raft import other_clusters
from raftq_k8s.raft.consensus import Consensus
from raftq_k8s.raft.membership import Member
from raftq_k8s.raft.types import NO_INDEX, Instant, MemberId


def with_raft_state(
    status: NodeStatus, consensus: Consensus, reaches: Callable[[MemberId], bool], now: Instant
) -> NodeStatus:
    """Add the fields that only a member of a cluster has. `reaches` returns whether a member is connected."""
    state = consensus.state
    is_leader = status.role is RaftRole.LEADER
    voters = state.configuration.voters
    return replace(
        status,
        quorum_left_ms=time_left(consensus.quorum_until if is_leader else None, now),
        lease_left_ms=time_left(consensus.lease_until if is_leader else None, now),
        commit_index=state.commit,
        last_index=state.log.last_index,
        last_term=state.log.last_term,
        base_index=state.log.base,
        voters=voters,
        learners=state.configuration.learners,
        connected=tuple(voter for voter in voters if reaches(voter)),
        elections=dict(state.elections),
        leader_changes=state.leader_changes,
        ignored_messages=status.ignored_messages | state.ignored_messages,
        fenced=state.fenced.kind if state.fenced is not None else None,
        passes_on_log=state.only_passes_on_log,
        other_clusters=other_clusters.present(state),
    )


def member_statuses(
    consensus: Consensus, peers: KnownPeers, connected: Callable[[MemberId], bool], now: Instant
) -> tuple[MemberStatus, ...]:
    """Return the status of each member, sorted by name. Uncommitted membership changes are included."""
    state = consensus.state
    followers = consensus.followers
    membership = state.configuration.membership
    last_index = state.log.last_index

    def status_of(member: Member) -> MemberStatus:
        status = MemberStatus(
            name=member.name,
            incarnation=member.incarnation,
            kind="learner" if member in membership.learners else "voter",
            connected=member.name == state.me or connected(member.name),
            match_index=None,
            lag=None,
            rtt_ms=None,
            last_seen_ms=None,
            http_address=peers.http_address(member.name),
            volume_full=peers.is_disk_full(member.name),
        )
        if (follower := followers.get(member.name)) is None:
            return status
        silence = now - follower.last_heard_at
        has_responded = follower.match_index > NO_INDEX or follower.round_trip is not None
        is_responding = status.connected and silence <= state.config.maximum_election_timeout
        return replace(
            status,
            match_index=follower.match_index,
            lag=last_index - follower.match_index if has_responded else None,
            rtt_ms=follower.round_trip if is_responding else None,
            last_seen_ms=silence,
        )

    return tuple(map(status_of, membership.members))
