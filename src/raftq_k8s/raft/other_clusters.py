"""Rules that keep a node from starting elections while some of its peers belong to another cluster.

Two clusters on one set of peers serve different data. Each has its own quorum, so Raft does not prevent this. It
happens when a backup is restored for several members, or for one member while others keep their old volumes. An
administrator must then decide which cluster to keep. Until then, these nodes start no election:

1. *New clusters.* A restored or recovered volume is a cluster with a single member, which needs no other vote. It
   delays its first election until it has had time to connect to its peers, and for as long as a peer belongs to another
   cluster. Two kinds of peers do not delay it: members that the recovery removed, unless they were recovered too,
   and other new clusters whose member has a higher name, because those wait for this one.
2. *Old volumes.* If a member of this node's cluster has since led a new cluster, the new cluster supersedes this one.

**Running clusters are not affected.** Neither rule applies to a node that has known a leader of its cluster since it
started, and votes are granted in any case. So members of another cluster never stop a running cluster: it keeps its
leader, and can elect the next one.
"""

from raftq_k8s.raft.bootstrap import random_term_gap
from raftq_k8s.raft.membership import BootstrapRecord, Hello, Member
from raftq_k8s.raft.progress import OtherMember
from raftq_k8s.raft.state import RaftState
from raftq_k8s.raft.types import ClusterId, MemberId, Milliseconds, Term

MAX_OTHERS = 64
"""Maximum number of peers from other clusters that a node remembers.

The limit keeps peers with arbitrary names from filling the memory.
"""

REMEMBERED: Milliseconds = 60_000.0
"""Milliseconds for which a node remembers a peer from another cluster. The time restarts with each connection attempt
of that peer.
"""

MEETING_ELECTION_TIMEOUTS = 3
"""Minimum delay before the first election of a recovered or restored cluster. The value is a multiple of the maximum
election timeout.

The delay gives the node time to find its peers.
"""


def is_new_cluster(record: BootstrapRecord, member: Member, term: Term, vote: MemberId | None) -> bool:
    """Return whether the cluster of `member` is a recovered or restored one that still awaits its first election.

    `term` and `vote` are the values on the member's volume. A bootstrapped cluster never matches, because its term
    stays below `record.first_term` until its first election.
    """
    return record.members == (member,) and (term, vote) == (record.first_term, None)


def begin_new_cluster(state: RaftState) -> None:
    """Delay the first election of a recovered or restored cluster, so that this node has time to find its peers."""
    state.meets_peers_until = state.now + MEETING_ELECTION_TIMEOUTS * state.config.maximum_election_timeout


def met(state: RaftState, hello: Hello) -> None:
    """Remember a member of another cluster whose handshake was rejected."""
    name = hello.identity.member
    if name in state.other_members or len(state.other_members) < MAX_OTHERS:
        state.other_members[name] = OtherMember(hello, state.now)


def present(state: RaftState) -> dict[MemberId, ClusterId]:
    """Return the peers that belong to other clusters, each with its cluster id. A peer is listed if it tried to connect
    in the last 60 seconds.
    """
    return {name: hello.identity.cluster for name, hello in _present(state).items() if hello.identity.cluster}


def open_question(state: RaftState) -> str | None:
    """Return a message if this node must not start an election because of another cluster. Otherwise return `None`.

    Either a peer belongs to a conflicting cluster, or this cluster was just recovered or restored and is still looking
    for such peers. The message is for the administrator.
    """
    if state.leader_changes:
        return None
    mine = state.identity.cluster
    meets_until = state.meets_peers_until
    for name, hello in _present(state).items():
        theirs = hello.identity.cluster
        if meets_until is not None and _is_obstacle(state, hello):
            return (
                f"{name} belongs to cluster {theirs}, but this member has started the new cluster {mine}, and only "
                "one of the two clusters may elect a leader. Either may have writes that the other lacks, so delete no "
                "volume. Stop your clients, and choose the data to keep (see docs/recovery.md#two-clusters-exist)"
            )
        if meets_until is None and _continues_this_cluster(state, hello):
            return (
                f"{name} has replaced this cluster ({mine}) with cluster {theirs}, by a recovery or from a backup. "
                "This member may have writes that the new cluster lacks, so do not delete its volume. To move its data "
                "to an archive and join the new cluster without those writes, run: "
                f"raftq recover --join {theirs} --server URL_OF_THIS_MEMBER"
            )
    return (
        f"the new cluster {mine} is looking for peers before it elects a leader"
        if meets_until and state.now < meets_until
        else None
    )


def _present(state: RaftState) -> dict[MemberId, Hello]:
    since = state.now - REMEMBERED
    return {name: other.hello for name, other in sorted(state.other_members.items()) if other.met_at >= since}


def _is_obstacle(state: RaftState, hello: Hello) -> bool:
    """Return whether the sender of `hello` delays this new cluster's first election, under rule 1 of this module."""
    peer, record = hello.identity, hello.bootstrap_record
    if record is None:
        return True
    assert state.identity.cluster is not None
    member = Member(peer.member, peer.incarnation)
    was_removed = member in state.configuration.membership.tombstones
    is_older = record.first_term < state.log.last_term
    # The random gaps put two recoveries of one cluster in any order, so compare without this cluster's gap. Version
    # 0.1.0 added no gap, so that comparison is limited to peers that have started a cluster alone.
    lowest_recovered_term = state.log.last_term - random_term_gap(state.identity.cluster)
    was_recovered_too = record.members == (member,) and record.first_term >= lowest_recovered_term
    if was_removed and is_older and not was_recovered_too:
        return False
    return peer.member < state.me or not is_new_cluster(record, member, hello.term, hello.vote)


def _continues_this_cluster(state: RaftState, hello: Hello) -> bool:
    """Return whether the peer has replaced this node's cluster with a new one, by recovering it or restoring a backup.

    That is the case if the peer is listed as a member here, but has since started a newer single-member cluster and
    held an election in it.
    """
    peer, record = hello.identity, hello.bootstrap_record
    return (
        record is not None
        and peer.member in state.configuration.incarnations
        and record.members == (Member(peer.member, peer.incarnation),)
        and hello.term > record.first_term > state.log.last_term
    )
