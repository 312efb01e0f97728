"""When a member with a stalled disk steps aside, one rule at a time."""

import pytest

from raftq_k8s.handover.disk_stall import DiskStall
from raftq_k8s.handover.peer_health import PeerHealth

VOTERS = {"me": "i0", "a": "i1", "b": "i2"}
A, B = PeerHealth(incarnation="i1"), PeerHealth(incarnation="i2")


def observe(stall, seconds, *, leads=False, voters=VOTERS, **answers):
    """Observe a disk that has hung since second 0, and return whether the member steps aside in the last second."""
    for now in seconds:
        stall.observe(now, now, voters, answers, leads=leads)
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
        pytest.param({"b": PeerHealth.from_response(200, {})}, id="earlier release"),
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
def test_voter_that_cannot_vote_blocks_other_transfers_but_an_earlier_release_does_not(answer, lacks_quorum):
    stall = DiskStall()
    observe(stall, range(11), leads=True, a=A, b=PeerHealth.from_response(200, answer.headers()))
    assert stall.lacks_quorum is lacks_quorum


def test_half_of_the_voters_are_no_majority():
    assert not observe(DiskStall(), range(60), voters={"me": "i0", "a": "i1"}, a=A)


def test_member_has_7_seconds_to_follow_the_others_out_of_a_common_stall():
    stall = DiskStall()
    observe(stall, range(60), a=A, b=B._replace(disk_wait_s=10.0))
    assert not observe(stall, range(60, 67), a=A, b=B)
    assert observe(stall, [67], a=A, b=B)


def test_slow_syncs_of_the_others_do_not_restart_that_time():
    stall = DiskStall()
    observe(stall, range(10), a=A, b=B._replace(disk_wait_s=3.0))
    assert observe(stall, [10], a=A, b=B)


def test_follower_stays_unready_through_a_second_failure_until_its_disk_returns():
    stall = DiskStall()
    observe(stall, range(11), a=A, b=B)
    observe(stall, range(11, 60), a=A)
    assert stall.is_unready
    stall.observe(60, 0.0, VOTERS, {}, leads=False)
    assert not stall.is_unready


def test_answer_carries_the_wait_and_the_volume():
    health = B._replace(disk_wait_s=12.5)
    assert PeerHealth.from_response(200, health.headers()) == health
