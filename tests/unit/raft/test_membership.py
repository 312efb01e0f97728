"""Membership after a configuration change."""

from collections.abc import Callable

import pytest

from raftq_k8s.raft.membership import (
    MAX_TOMBSTONES,
    AddLearner,
    ChangeRejected,
    ConfigurationChange,
    Member,
    Membership,
    PromoteLearner,
    RaiseClusterVersion,
    RemoveMember,
    ReplaceIncarnation,
    ReplaceVoters,
    apply_change,
)
from raftq_k8s.raft.types import Incarnation, MemberId

MEMBERSHIP = Membership(tuple(Member(MemberId(name), Incarnation(f"i-{name}")) for name in "abc"))


@pytest.mark.parametrize(
    "change",
    [
        pytest.param(AddLearner(Member(MemberId("b"), Incarnation("other"))), id="add-other-incarnation"),
        pytest.param(AddLearner(Member(MemberId("b"), Incarnation("i-b"))), id="add-member"),
        pytest.param(AddLearner(Member(MemberId(""), Incarnation("x"))), id="add-nameless"),
        pytest.param(PromoteLearner(Member(MemberId("b"), Incarnation("i-b"))), id="promote-voter"),
        pytest.param(RemoveMember(Member(MemberId("b"), Incarnation("other"))), id="remove-other-incarnation"),
        pytest.param(ReplaceIncarnation(Member(MemberId("b"), Incarnation("i-b"))), id="replace-by-itself"),
        pytest.param(ReplaceIncarnation(Member(MemberId("z"), Incarnation("i-z"))), id="replace-stranger"),
        pytest.param(ReplaceVoters(()), id="no-voters"),
        pytest.param(
            ReplaceVoters((Member(MemberId("z"), Incarnation("1")), Member(MemberId("z"), Incarnation("2")))),
            id="voter-twice",
        ),
        pytest.param(ReplaceVoters((Member(MemberId("b"), Incarnation("other")),)), id="voter-of-other-incarnation"),
        pytest.param(ReplaceVoters(tuple(Member(MemberId(n), Incarnation(f"i-{n}")) for n in "cab")), id="same-voters"),
        pytest.param(RaiseClusterVersion(1), id="same-version"),
    ],
)
def test_invalid_change_is_rejected(change: ConfigurationChange, snapshot: Callable[..., None]) -> None:
    with pytest.raises(ChangeRejected) as raised:
        apply_change(MEMBERSHIP, change)
    snapshot(str(raised.value))


def test_last_voter_cannot_be_removed(snapshot: Callable[..., None]) -> None:
    with pytest.raises(ChangeRejected) as raised:
        apply_change(Membership(MEMBERSHIP.voters[:1]), RemoveMember(MEMBERSHIP.voters[0]))
    snapshot(str(raised.value))


def test_tombstones_are_bounded() -> None:
    """Pods without persistent volumes leave a tombstone at each start. Unbounded, a snapshot chunk would exceed the
    message size."""
    starts = [Member(MemberId("b"), Incarnation(f"volume{number}")) for number in range(MAX_TOMBSTONES + 2)]
    remaining = Member(MemberId("a"), Incarnation("kept"))
    membership = apply_change(Membership(voters=(remaining,)), AddLearner(starts[0]))
    for start in starts[1:]:
        membership = apply_change(membership, ReplaceIncarnation(start))
    assert membership.is_valid
    assert membership.tombstones == tuple(starts[1:-1])
    assert apply_change(membership, RemoveMember(starts[-1])).tombstones == tuple(starts[2:])


def test_removed_incarnation_cannot_rejoin(snapshot: Callable[..., None]) -> None:
    removed = MEMBERSHIP.voters[2]
    membership = apply_change(MEMBERSHIP, RemoveMember(removed))
    for change in (AddLearner(removed), ReplaceVoters((removed,))):
        with pytest.raises(ChangeRejected) as raised:
            apply_change(membership, change)
        snapshot(str(raised.value))
