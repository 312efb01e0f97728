"""When a member with a stalled disk steps aside, one rule at a time."""

import pytest

from raftq_k8s.controllers.handover.disk_stall import DiskStall
from raftq_k8s.controllers.handover.peer_health import PeerHealth
from raftq_k8s.raft.membership import Member, Membership
from raftq_k8s.raft.quorum import configuration_of

MEMBERS = tuple(Member(name, f"i{number}") for number, name in enumerate(["me", "a", "b", "c", "d"]))
TWO, THREE, FIVE = (configuration_of(Membership(MEMBERS[:size])) for size in (2, 3, 5))
A, B, C, D = (PeerHealth(incarnation=member.incarnation) for member in MEMBERS[1:])


def observe(stall, seconds, *, leads=False, voters=THREE, connected=frozenset(), **answers):
    """Observe a disk that has hung since second 0, and return whether the member steps aside in the last second."""
    for now in seconds:
        stall.observe(now, now, voters, connected, answers, leads=leads)
    return stall.steps_aside


@pytest.mark.parametrize("leads", [True, False])
def test_member_steps_aside_after_10_seconds_and_only_a_follower_turns_unready(leads):
    stall = DiskStall()
    assert not observe(stall, range(10), leads=leads, a=A, b=B)
    assert observe(stall, [10], leads=leads, a=A, b=B)
    assert stall.is_unready is not leads


@pytest.mark.parametrize(
    "others",
    [
        pytest.param({}, id="silent"),
        pytest.param({"b": B._replace(disk_wait_s=5.0)}, id="waiting"),
        pytest.param({"b": PeerHealth.from_response(200, {})}, id="no headers"),
        pytest.param({"b": PeerHealth(incarnation="new")}, id="empty volume"),
        pytest.param({"b": A}, id="reused address"),
        pytest.param({"learner": B}, id="no voter"),
    ],
)
def test_voter_counts_only_on_its_own_word_that_its_disk_works(others):
    assert not observe(DiskStall(), range(60), a=A, **others)


@pytest.mark.parametrize(
    ("answer", "lacks_quorum"),
    [(B, False), (PeerHealth(), False), (B._replace(disk_wait_s=5.0), True), (PeerHealth(incarnation=""), True)],
)
def test_voter_that_cannot_vote_blocks_other_transfers_but_a_response_without_its_volume_does_not(answer, lacks_quorum):
    stall = DiskStall()
    observe(stall, range(11), leads=True, connected={"a", "b"}, a=A, b=PeerHealth.from_response(200, answer.headers()))
    assert stall.lacks_quorum is lacks_quorum


@pytest.mark.parametrize(
    ("others", "lacks_quorum"),
    [
        pytest.param({"connected": {"a", "b"}}, False, id="no HTTP"),
        pytest.param({"a": A, "b": B._replace(disk_wait_s=3.0)}, False, id="slow"),
        pytest.param({"connected": {"a"}, "a": A}, True, id="down"),
    ],
)
def test_doubt_neither_starts_a_handover_nor_blocks_one(others, lacks_quorum):
    stall = DiskStall()
    assert not observe(stall, range(60), leads=True, **others)
    assert stall.lacks_quorum is lacks_quorum


def test_half_of_the_voters_are_no_majority():
    assert not observe(DiskStall(), range(60), voters=TWO, a=A)


def test_joint_configuration_needs_a_majority_of_the_old_and_of_the_new_voters():
    joint = configuration_of(Membership(voters=MEMBERS[2:], outgoing=MEMBERS[:3]))
    assert not observe(DiskStall(), range(60), voters=joint, b=B, c=C, d=D)
    assert observe(DiskStall(), range(60), voters=joint, a=A, b=B, c=C)


@pytest.mark.parametrize("wait_s", [2.0, 10.0])
def test_member_steps_aside_only_8_seconds_after_the_others_have_waited(wait_s):
    stall = DiskStall()
    observe(stall, range(60), a=A, b=B._replace(disk_wait_s=wait_s))
    assert not observe(stall, range(60, 68), a=A, b=B)
    assert observe(stall, [68], a=A, b=B)


def test_slow_disks_that_take_turns_are_no_quick_majority():
    stall = DiskStall()
    observe(stall, range(7), voters=FIVE, a=A, b=B, c=C, d=D._replace(disk_wait_s=3.0))
    assert not observe(stall, range(7, 14), voters=FIVE, a=A, b=B, c=C._replace(disk_wait_s=3.0), d=D)


def test_member_waits_for_the_answer_of_every_voter_that_seems_to_be_up():
    stall, quorum = DiskStall(), {"a": A, "b": B, "c": C}
    assert stall.has_enough_answers(FIVE, set(quorum), quorum)
    assert not stall.has_enough_answers(FIVE, {"a"}, {"a": A})
    assert not stall.has_enough_answers(FIVE, {"d"}, quorum)
    observe(stall, [2], voters=FIVE, d=D)
    assert not stall.has_enough_answers(FIVE, set(quorum), quorum)


def test_follower_stays_unready_through_a_second_failure_until_its_disk_returns():
    stall = DiskStall()
    observe(stall, range(11), a=A, b=B)
    observe(stall, range(11, 60), a=A)
    assert stall.is_unready
    stall.observe(60, 0.0, THREE, set(), {}, leads=False)
    assert not stall.is_unready


def test_answer_carries_the_wait_and_the_volume():
    health = B._replace(disk_wait_s=12.5)
    assert PeerHealth.from_response(200, health.headers()) == health
