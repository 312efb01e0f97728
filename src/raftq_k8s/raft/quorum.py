"""Quorum calculations for votes, commits and heartbeats, and the membership configurations that they use.

A joint configuration (dissertation §4.3) needs a majority of both the old and the new voters. Each function checks
both, so that callers cannot forget one.
"""

from bisect import bisect_right
from collections.abc import Collection, Iterable, Mapping, Sequence
from enum import Enum

import msgspec

from raftq_k8s.raft.membership import BootstrapRecord, Member, Membership, decode_membership
from raftq_k8s.raft.messages import Entry, EntryKind
from raftq_k8s.raft.persistence import Restored
from raftq_k8s.raft.types import NEVER, NO_INDEX, Incarnation, Index, Instant, MemberId


class Configuration(msgspec.Struct, frozen=True):
    """A `Membership` in the form that quorum calculations use. Names are sorted, so that results are deterministic."""

    membership: Membership
    voters: tuple[MemberId, ...]
    learners: tuple[MemberId, ...]
    halves: tuple[tuple[MemberId, ...], ...]
    """Groups of voters that each need a majority: two in a joint configuration, otherwise one."""
    all_voters: tuple[MemberId, ...]
    """Names of all voters. In a joint configuration, this includes both the old and the new voters."""
    incarnations: dict[MemberId, Incarnation]
    """Incarnation of every member, learners included."""

    @property
    def is_joint(self) -> bool:
        return len(self.halves) > 1

    def includes(self, member: Member) -> bool:
        return self.incarnations.get(member.name) == member.incarnation

    def peers_of(self, member: MemberId) -> tuple[MemberId, ...]:
        return tuple(name for name in self.incarnations if name != member)


def configuration_of(membership: Membership) -> Configuration:
    voters, outgoing = _names(membership.voters), _names(membership.outgoing)
    return Configuration(
        membership=membership,
        voters=voters,
        learners=_names(membership.learners),
        halves=(voters, outgoing) if outgoing else (voters,),
        all_voters=tuple(sorted({*voters, *outgoing})),
        incarnations={member.name: member.incarnation for member in membership.members},
    )


def _names(members: Iterable[Member]) -> tuple[MemberId, ...]:
    return tuple(member.name for member in members)


def bootstrap_configuration(record: BootstrapRecord) -> Configuration:
    return configuration_of(Membership(voters=tuple(sorted(record.members, key=lambda member: member.name))))


class ConfigurationHistory:
    """The membership configurations in a member's log, each with the index of its entry.

    A configuration takes effect as soon as it is in the log, even before it is committed (Raft dissertation §4.1). If
    its entry is truncated, the previous configuration applies again. The oldest configuration in the history is always
    committed.
    """

    __slots__ = ("_configurations", "_indices", "_last_committed")

    def __init__(self, first: Configuration, index: Index = NO_INDEX) -> None:
        self._indices = [index]
        self._configurations = [first]
        self._last_committed = -1
        """Position in `_configurations` of the configuration that `take_committed` last returned, or -1 before its
        first result."""

    @property
    def latest(self) -> Configuration:
        return self._configurations[-1]

    @property
    def latest_index(self) -> Index:
        return self._indices[-1]

    def at(self, index: Index) -> Configuration:
        """Return the configuration in force at `index`, which must not precede the first configuration."""
        return self._configurations[bisect_right(self._indices, index) - 1]

    def possibly_in_force(self, commit: Index) -> list[Configuration]:
        """Return the configurations that members may currently be using: the last committed one and all later ones."""
        return self._configurations[bisect_right(self._indices, commit) - 1 :]

    def append(self, entries: Iterable[Entry]) -> bool:
        """Record any configurations in newly appended log entries, and return whether there were any."""
        count = len(self._indices)
        for entry in entries:
            if entry.kind is EntryKind.CONFIGURATION and (membership := decode_membership(entry.command)) is not None:
                self._indices.append(entry.index)
                self._configurations.append(configuration_of(membership))
        return len(self._indices) > count

    def truncate(self, first: Index) -> bool:
        """Drop the configurations at log index `first` and later, and return whether there were any."""
        if self._indices[-1] < first:
            return False
        keep = bisect_right(self._indices, first - 1)
        del self._indices[keep:], self._configurations[keep:]
        return True

    def take_committed(self, commit: Index) -> Configuration | None:
        """Return the latest committed configuration, or `None` if an earlier call has already returned it."""
        following = self._last_committed + 1
        if following == len(self._indices) or self._indices[following] > commit:
            return None
        self._last_committed = bisect_right(self._indices, commit) - 1
        return self._configurations[self._last_committed]

    def compact(self, base: Index) -> None:
        """Drop the configurations that had already been superseded at log index `base`."""
        dropped = bisect_right(self._indices, base) - 1
        if dropped > 0:
            del self._indices[:dropped], self._configurations[:dropped]
            self._last_committed = max(-1, self._last_committed - dropped)


def restored_configurations(record: BootstrapRecord, restored: Restored) -> ConfigurationHistory:
    """Return the configurations of a log that was read from a volume."""
    entries = (*restored.configurations, *restored.entries)
    snapshot = restored.snapshot
    if snapshot is None:
        history = ConfigurationHistory(bootstrap_configuration(record))
        history.append(entries)
    else:
        history = ConfigurationHistory(configuration_of(snapshot.membership), snapshot.index)
        history.append(entry for entry in entries if entry.index > snapshot.index)
    return history


class VoteResult(Enum):
    WON = "won"
    LOST = "lost"
    PENDING = "pending"


def majority(voters: int) -> int:
    return voters // 2 + 1


def tolerable_failures(connected: Collection[bool]) -> int:
    """Return how many more voters may fail before the quorum is lost. The result is negative once it is lost.

    `connected` holds, for each voter, whether it is reachable. The result is only reported: no quorum decision of Raft
    counts connections.
    """
    return sum(connected) - majority(len(connected))


def vote_result(votes: Mapping[MemberId, bool], configuration: Configuration) -> VoteResult:
    """Return the result of an election. Voters missing from `votes` have not answered."""
    results = [_majority_vote_result(votes, half) for half in configuration.halves]
    if VoteResult.LOST in results:
        return VoteResult.LOST
    return VoteResult.PENDING if VoteResult.PENDING in results else VoteResult.WON


def _majority_vote_result(votes: Mapping[MemberId, bool], voters: Sequence[MemberId]) -> VoteResult:
    granted = sum(votes.get(voter) is True for voter in voters)
    refused = sum(votes.get(voter) is False for voter in voters)
    if granted >= majority(len(voters)):
        return VoteResult.WON
    return VoteResult.LOST if len(voters) - refused < majority(len(voters)) else VoteResult.PENDING


def is_quorum(members: Collection[MemberId], configuration: Configuration) -> bool:
    """Return whether these members alone can commit entries and elect a leader."""
    return all(sum(voter in members for voter in half) >= majority(len(half)) for half in configuration.halves)


def committed_index(match: Mapping[MemberId, Index], configuration: Configuration) -> Index:
    """Return the highest index that a quorum has on stable storage.

    Members missing from `match` have acknowledged nothing.
    """
    return min(
        sorted((match.get(voter, NO_INDEX) for voter in half), reverse=True)[majority(len(half)) - 1]
        for half in configuration.halves
    )


def acknowledged_round(rounds: Mapping[MemberId, int], configuration: Configuration) -> int:
    """Return the last heartbeat round that a quorum has acknowledged.

    Rounds start at 1; members missing from `rounds` have acknowledged none.
    """
    return min(
        sorted((rounds.get(voter, 0) for voter in half), reverse=True)[majority(len(half)) - 1]
        for half in configuration.halves
    )


def refused_by_quorum_until(refusals: Mapping[MemberId, Instant], configuration: Configuration) -> Instant:
    """Return the time at which a quorum's promise not to elect a new leader expires. Return `NEVER` if no quorum has
    made that promise.

    `refusals` gives that time for each voter. If the voters keep their promises, no other leader can be elected before
    the result, because any two quorums share a voter.
    """
    return min(
        sorted((refusals.get(voter, NEVER) for voter in half), reverse=True)[majority(len(half)) - 1]
        for half in configuration.halves
    )
