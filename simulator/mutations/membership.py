"""Bugs in configuration changes, and in the handshakes that keep stale processes out."""

from collections.abc import Mapping
from copy import replace
from typing import Any

from raftq_k8s.raft import handshake, joining, membership, quorum, reconfiguration, transfer
from raftq_k8s.raft.membership import Hello, Member, Membership, Rejection
from raftq_k8s.raft.progress import Leader
from raftq_k8s.raft.quorum import Configuration, ConfigurationHistory
from raftq_k8s.raft.state import RaftState
from raftq_k8s.raft.types import Index, Instant, MemberId
from simulator.invariants import Invariant
from simulator.mutations.fault_plans import (
    at_least_two_voters,
    cut_off_during_change,
    rolled_back_volume,
    second_process,
)
from simulator.mutations.registry import Mutation, mutation, register

CHANGES = ("join", "leave", "replace-voters", "wipe", "crash", "partition")

_of = quorum.configuration_of


@mutation(
    "learner-votes",
    Invariant.MEMBERSHIP_SAFETY,
    "a learner counts as a voter",
    quorum.configuration_of,
    faults=CHANGES,
    frequency=2.0,
    seed=1,
)
def _learners_vote(members: Membership) -> Configuration:
    voters = tuple(member for member in members.members if member not in members.outgoing or member in members.voters)
    counted = _of(replace(members, voters=voters, learners=()))
    return replace(counted, membership=members)


@mutation(
    "one-half-only",
    Invariant.MEMBERSHIP_SAFETY,
    "a joint configuration needs a majority of only the new voters",
    quorum.configuration_of,
    faults=("join", "leave", "replace-voters", "partition", "pause"),
    frequency=3.0,
    adjust_plan=at_least_two_voters,
    seed=3,
)
def _new_half_only(members: Membership) -> Configuration:
    counted = _of(members)
    return replace(counted, halves=counted.halves[:1])


@mutation(
    "truncated-stays-in-force",
    Invariant.MEMBERSHIP_SAFETY,
    "a configuration stays in effect after its log entry is truncated",
    ConfigurationHistory.truncate,
    adjust_plan=cut_off_during_change,
    seed=5,
)
def _keep_truncated(self: ConfigurationHistory, first: Index) -> bool:
    return False


_blocked_reason = reconfiguration.blocked_reason


@mutation(
    "change-before-first-commit",
    Invariant.MEMBERSHIP_SAFETY,
    "a leader changes the configuration before it has committed an entry of its term",
    reconfiguration.blocked_reason,
    faults=("join", "leave", "replace-voters", "crash", "transfer", "slow-disk"),
    frequency=3.0,
    seed=5,
)
def _change_before_first_commit(state: RaftState, leader: Leader) -> str | None:
    return None if state.commit < leader.first_index else _blocked_reason(state, leader)


@mutation(
    "two-changes-at-once",
    Invariant.MEMBERSHIP_SAFETY,
    "a leader changes the configuration before the last change is committed",
    reconfiguration.blocked_reason,
    faults=CHANGES,
    frequency=3.0,
    seed=1,
)
def _two_changes_at_once(state: RaftState, leader: Leader) -> str | None:
    changing = state.configurations.latest_index > state.commit or state.configuration.is_joint
    return None if changing and state.commit >= leader.first_index else _blocked_reason(state, leader)


_committed_index = quorum.committed_index


@mutation(
    "removed-leader-counts-itself",
    Invariant.MEMBERSHIP_SAFETY,
    "a leader that is no longer a voter counts itself towards the quorum",
    quorum.committed_index,
    faults=("leave", "join", "replace-voters", "slow-network"),
    frequency=4.0,
)
def _count_removed_leader(held: Mapping[MemberId, Index], counted: Configuration) -> Index:
    """A member in `held` that is neither voter nor learner is the leader."""
    others = [index for name, index in held.items() if name not in (*counted.all_voters, *counted.learners)]
    if not others or counted.is_joint:
        return _committed_index(held, counted)
    indices = sorted([*(held.get(voter, Index(0)) for voter in counted.voters), *others], reverse=True)
    return indices[quorum.majority(len(counted.voters)) - 1]


def _continue_leading(state: RaftState, leader: Leader, now: Instant) -> None:
    pass


def _ignore_removal(self: RaftState, rejection: Rejection, now: Instant) -> None:
    pass


register(
    Mutation(
        "removed-leader-stays",
        Invariant.MEMBERSHIP_SAFETY,
        "a leader stays leader after its removal is committed",
        ((transfer.transfer_after_removal, _continue_leading), (RaftState.fence, _ignore_removal)),
        ("leave", "join", "replace-voters"),
        3.0,
    )
)

_removed = membership._without_member


@mutation(
    "tombstone-forgotten",
    Invariant.MEMBERSHIP_SAFETY,
    "removed members leave no tombstone",
    membership._without_member,
    faults=("leave", "join", "wipe"),
    frequency=3.0,
)
def _without_tombstone(members: Membership, gone: Member) -> Membership:
    return replace(_removed(members, gone), tombstones=members.tombstones)


def _version_of_leader(state: RaftState) -> int:
    return state.config.supported_versions.newest


register(
    Mutation(
        "version-of-the-leader",
        Invariant.MEMBERSHIP_SAFETY,
        "the cluster version is raised as soon as the leader supports it",
        ((joining._common_version, _version_of_leader), (reconfiguration._newest_known_version, _version_of_leader)),
        faults=("crash", "transfer"),
        seed=2,
    )
)


@mutation(
    "rolled-back-votes",
    Invariant.MEMBERSHIP_SAFETY,
    "the handshake accepts a process with an old copy of its volume",
    handshake._is_rolled_back,
    adjust_plan=rolled_back_volume,
)
def _never_rolled_back(state: RaftState, hello: Hello) -> bool:
    return False


def _never_older(state: RaftState, identity: Any) -> None:
    return None


register(
    Mutation(
        "second-process-votes",
        Invariant.MEMBERSHIP_SAFETY,
        "the handshake accepts the older of two processes on one volume",
        ((handshake._stale_process, _never_older), (handshake._is_rolled_back, _never_rolled_back)),
        adjust_plan=second_process,
    )
)
