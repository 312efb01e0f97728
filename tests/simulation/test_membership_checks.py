"""Tests `quorums_intersect` against a comparison of every pair of quorums."""

from itertools import chain, combinations

import pytest

from raftq_k8s.raft.membership import Member, Membership
from raftq_k8s.raft.types import Incarnation, MemberId
from simulator.membership_checks import halves, is_quorum, quorums_intersect


def voters(names: str) -> tuple[Member, ...]:
    """A capital letter is another incarnation of the same name."""
    return tuple(sorted((Member(MemberId(name.lower()), Incarnation(name)) for name in names), key=str))


def members(names: str, outgoing: str = "") -> Membership:
    return Membership(voters=voters(names), outgoing=voters(outgoing))


def quorums(membership: Membership) -> list[set[Member]]:
    members = sorted(frozenset().union(*halves(membership)), key=str)
    subsets = chain.from_iterable(combinations(members, size) for size in range(len(members) + 1))
    return [set(subset) for subset in subsets if is_quorum(membership, set(subset).__contains__)]


PAIRS = [
    (members(one, one_out), members(other, other_out))
    for one, one_out in (("a", ""), ("ab", ""), ("abc", ""), ("abcd", ""), ("ade", "abc"))
    for other, other_out in (("a", ""), ("b", ""), ("abc", ""), ("abC", ""), ("abcd", ""), ("cde", ""), ("cde", "abc"))
]


@pytest.mark.parametrize(("one", "other"), PAIRS)
def test_quorums_intersect_if_and_only_if_every_two_of_them_do(one: Membership, other: Membership) -> None:
    meet = all(first & second for first in quorums(one) for second in quorums(other))
    # For two joint configurations the check is stricter than necessary: it wants one half of each to intersect.
    assert quorums_intersect(one, other) == meet or (meet and one.outgoing and other.outgoing)


def test_member_with_another_volume_is_another_voter() -> None:
    assert not quorums_intersect(members("abc"), members("abC"))
    assert quorums_intersect(members("abc"), members("ab"))


def test_quorum_of_joint_configuration_needs_both_halves() -> None:
    joint = members("abc", outgoing="cde")
    assert is_quorum(joint, set(voters("bcd")).__contains__)
    assert not is_quorum(joint, set(voters("abc")).__contains__)
