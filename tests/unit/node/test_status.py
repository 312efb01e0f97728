"""Roles, times and log messages."""

import math
from collections.abc import Callable

import pytest

from raftq_k8s import RaftRole
from raftq_k8s.node.exclusion import describe_fencing
from raftq_k8s.node.status import (
    MAX_TIME_LEFT,
    NO_LEADERSHIP,
    SlowDisk,
    describe_leadership_change,
    describe_membership,
    role_of,
    time_left,
)
from raftq_k8s.raft.membership import Member, Membership, Rejection, encode_membership
from raftq_k8s.raft.messages import Entry, EntryKind
from raftq_k8s.raft.output import LeadershipState
from raftq_k8s.raft.types import Incarnation, Index, MemberId, Term

ME, OTHER = MemberId("a"), MemberId("b")
FOLLOWER = LeadershipState("follower", Term(3), OTHER, established=False)
CANDIDATE = LeadershipState("candidate", Term(4), None, established=False)
LEADER = LeadershipState("leader", Term(4), ME, established=False)
ESTABLISHED = LeadershipState("leader", Term(4), ME, established=True)


def test_pre_candidate_reports_the_role_follower() -> None:
    pre_candidate = LeadershipState("pre-candidate", Term(3), None, established=False)
    assert role_of(pre_candidate) is role_of(FOLLOWER) is RaftRole.FOLLOWER
    assert (role_of(CANDIDATE), role_of(LEADER)) == (RaftRole.CANDIDATE, RaftRole.LEADER)


@pytest.mark.parametrize(("until", "left"), [(None, 0.0), (90.0, 0.0), (150.0, 50.0), (math.inf, MAX_TIME_LEFT)])
def test_time_left_is_a_json_number(until: float | None, left: float) -> None:
    assert time_left(until, 100.0) == left


@pytest.mark.parametrize(
    ("before", "after"),
    [
        pytest.param(NO_LEADERSHIP, FOLLOWER, id="leader-found"),
        pytest.param(FOLLOWER, LeadershipState("follower", Term(3), None, established=False), id="leader-lost"),
        pytest.param(FOLLOWER, CANDIDATE, id="candidate"),
        pytest.param(CANDIDATE, LEADER, id="elected"),
        pytest.param(LEADER, ESTABLISHED, id="established"),
        pytest.param(ESTABLISHED, FOLLOWER, id="replaced"),
        pytest.param(ESTABLISHED, CANDIDATE, id="deposed"),
    ],
)
def test_leadership_changes_are_described(
    before: LeadershipState, after: LeadershipState, snapshot: Callable[..., None]
) -> None:
    description = describe_leadership_change(ME, before, after)
    assert description
    snapshot(description)


def test_unchanged_leadership_is_not_described() -> None:
    assert describe_leadership_change(ME, FOLLOWER, FOLLOWER) == ""


def test_committed_configurations_are_described(snapshot: Callable[..., None]) -> None:
    a, b, c = (Member(MemberId(name), Incarnation("volume")) for name in "abc")
    entry = Entry(Index(7), Term(1), EntryKind.CONFIGURATION, encode_membership(Membership((a,), (b,), (c,))))
    snapshot(describe_membership(entry))
    unreadable = Entry(Index(8), Term(1), EntryKind.CONFIGURATION, b"?")
    snapshot(describe_membership(unreadable))


def test_slow_disk_is_reported_once_until_it_is_fast_for_a_minute(snapshot: Callable[..., None]) -> None:
    disk = SlowDisk("/data", minimum_election_timeout=200.0)
    reports = []
    for now, duration in ((1_000, 100), (1_300, 300), (1_600, 300), (1_601, 1), (61_599, 1), (61_600, 1)):
        disk.written(duration, now)
        reports.append(disk.update(0.0, now))
    assert [bool(report) for report in reports] == [False, True, False, False, False, True]
    snapshot("\n".join(filter(None, reports)))
    assert disk.sync_time == 0.0


def test_single_slow_write_is_no_slow_disk() -> None:
    """The process was stalled. Two writes that waited for the same sync complete together."""
    disk = SlowDisk("/data", minimum_election_timeout=200.0)
    for now in (1_000.0, 1_001.0, 90_000.0):
        disk.written(300.0, now)
        assert disk.update(0.0, now) is None


def test_hanging_write_is_reported_before_it_completes() -> None:
    disk = SlowDisk("/data", minimum_election_timeout=200.0)
    assert disk.update(999.0, 2_000.0) is None
    assert "1000" in (disk.update(1_000.0, 2_001.0) or "")
    assert disk.sync_time == 1_000.0


def test_rolled_back_member_is_told_how_it_rejoins(snapshot):
    snapshot(describe_fencing(Rejection("rolled-back", "the volume is an old copy")))
