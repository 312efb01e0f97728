"""The judge of `make soak-routing` counts the outages that raftq could have ended, and no others."""

import pytest

from tests.soak.outage_history import MemberState, Outage, PastHandover, Sample, back_off_ends_at, format_samples, judge

LEADER = {"leads": True}
UNREADY = {"ready": False}
UNREADY_LEADER = LEADER | UNREADY
DOWN = {"agent": None}
NO_API = {"reaches_api": False}
RELABELLED = {"selected": False}
FULL = {"volume_full": True}


def failed(at: float, **changes: dict[str, object]) -> Sample:
    """Return a failed connection. The members `a`, `b` and `c` are fit followers, except for `changes`."""
    return Sample(at, tuple(MemberState(name, name)._replace(**changes.get(name, {})) for name in "abc"), voters=3)


def served(at: float, by: str, **changes: dict[str, object]) -> Sample:
    return failed(at, **{by: LEADER}, **changes)._replace(answered_by=by, served=True)


def only_outage(*samples: Sample) -> Outage:
    (outage,) = judge(samples).outages
    return outage


HANDOVER_TO_B = (served(-1, "a"), served(0, "b", a=UNREADY))
"""The back-off after this handover ends at 10."""


def test_working_service_has_no_outage() -> None:
    assert judge([served(0, "a"), served(50, "b"), served(99, "b")]) == ([], ())


@pytest.mark.parametrize(
    ("members", "limit_s"),
    [
        ({}, 10),
        ({"a": UNREADY_LEADER, "b": DOWN}, 10),
        ({"a": UNREADY_LEADER, "b": NO_API}, 10),
        ({"a": LEADER | RELABELLED}, 10),
        ({"a": UNREADY_LEADER, "b": FULL, "c": FULL}, 10),
        ({"a": UNREADY_LEADER | NO_API}, 30),
    ],
)
def test_outage_beside_a_fit_member_is_a_violation_after_the_limit(members, limit_s: float) -> None:
    assert not only_outage(failed(0, **members), served(limit_s, "c")).is_violation
    assert only_outage(failed(0, **members), served(limit_s + 0.1, "c")).is_violation


def test_outage_that_has_not_ended_is_counted() -> None:
    assert only_outage(failed(0), failed(11)).is_violation


def test_stall_of_a_quorum_is_not_counted() -> None:
    stalled = {"stalled": True}
    outage = only_outage(failed(0, b=stalled, c=stalled), failed(18), served(20, "a"))
    assert (outage.total_s, outage.counted_s) == (20, 2)


def test_stalled_agent_remembers_its_handover() -> None:
    samples = [*HANDOVER_TO_B, served(1, "b", a={"stalled": True}), served(2, "b")]
    assert judge(samples).handovers == (PastHandover(0, "a"),)


@pytest.mark.parametrize("defect", [UNREADY, DOWN, NO_API, RELABELLED, {"broken": True}])
def test_count_begins_when_a_member_becomes_fit(defect) -> None:
    others = {"a": UNREADY_LEADER, "b": UNREADY}
    outage = only_outage(failed(0, **others, c=defect), failed(60, **others), served(62, "c"))
    assert (outage.total_s, outage.counted_s) == (62, 2)


def test_count_restarts_after_a_lost_quorum_and_keeps_its_maximum() -> None:
    assert only_outage(failed(0), failed(8, a=DOWN, b=DOWN), failed(60), served(67, "c")).counted_s == 8


def test_half_of_the_voters_are_no_quorum() -> None:
    assert only_outage(failed(0, a=DOWN)._replace(voters=4), served(60, "c")).counted_s == 0


def test_count_begins_when_kubernetes_shows_the_fault() -> None:
    broken = LEADER | {"broken": True}
    assert only_outage(failed(0, a=broken), failed(30, a=broken | UNREADY), served(33, "b")).counted_s == 3


def test_answers_of_a_follower_are_an_outage_without_failed_connections() -> None:
    outage = only_outage(failed(0)._replace(answered_by="a"), failed(11), served(12, "b"))
    assert (outage.counted_s, outage.failed_s) == (12, 1)


@pytest.mark.parametrize(("working_s", "counted_s"), [(0.5, [15.5]), (1, [8, 7])])
def test_only_a_stable_recovery_ends_an_outage(working_s: float, counted_s: list[float]) -> None:
    outages = judge([failed(0), served(8, "a"), failed(8 + working_s), served(16, "a")]).outages
    assert [each.counted_s for each in outages] == counted_s


def test_first_broken_leader_has_no_back_off() -> None:
    assert only_outage(served(0, "a"), failed(1, a=UNREADY_LEADER), served(12, "b")).is_violation


def test_back_off_is_excused_only_for_the_documented_delay() -> None:
    outage = only_outage(*HANDOVER_TO_B, *(failed(at, b=UNREADY_LEADER) for at in range(2, 22)))
    assert (outage.back_off_s, outage.counted_s) == (8, 11)


@pytest.mark.parametrize(
    "members",
    [
        pytest.param({"c": UNREADY_LEADER}, id="elected-unready"),
        pytest.param({"b": UNREADY_LEADER | NO_API}, id="lost-api"),
        pytest.param({"b": UNREADY_LEADER | DOWN}, id="terminating"),
        pytest.param({"b": UNREADY}, id="no-label"),
        pytest.param({"b": LEADER}, id="ready"),
        pytest.param({"b": LEADER | FULL}, id="full"),
        pytest.param({"b": UNREADY_LEADER | RELABELLED}, id="relabelled"),
        pytest.param({"b": UNREADY_LEADER, "a": {"agent": "restarted"}}, id="handover-forgotten"),
    ],
)
def test_back_off_excuses_no_other_outage(members) -> None:
    outage = only_outage(*HANDOVER_TO_B, *(failed(at, **members) for at in range(2, 8)))
    assert (outage.back_off_s, outage.counted_s) == (0, 5)


def test_handover_by_a_leader_that_was_elected_unready_starts_no_back_off() -> None:
    assert not judge([failed(0, a=UNREADY_LEADER), served(1, "b", a=UNREADY), served(2, "b")]).handovers


@pytest.mark.parametrize(("led_s", "counts"), [(59, True), (60, False)])
def test_handover_counts_only_if_the_leader_broke_soon_after_its_election(led_s: float, counts: bool) -> None:
    healthy, broken = failed(0, a=LEADER | {"led_s": led_s}), failed(5, a=UNREADY_LEADER | {"led_s": led_s + 5})
    assert bool(judge([healthy, broken, served(6, "b", a=UNREADY), served(7, "b")]).handovers) is counts


@pytest.mark.parametrize("defect", [FULL, RELABELLED])
def test_handover_by_a_ready_leader_starts_no_back_off(defect) -> None:
    assert not judge([served(0, "a"), served(1, "b", a=defect), served(2, "b")]).handovers


def test_handover_after_a_crash_starts_a_back_off_before_kubernetes_shows_the_crash() -> None:
    assert judge([served(0, "a"), served(1, "b", a={"broken": True}), served(2, "b")]).handovers


def test_back_off_carries_over_to_the_next_round() -> None:
    handovers = judge([*HANDOVER_TO_B, served(1, "b")]).handovers
    (outage,) = judge([served(1, "b"), failed(2, b=UNREADY_LEADER), served(5, "b")], handovers).outages
    assert outage.back_off_s == 3


@pytest.mark.parametrize(
    ("times", "delay_s"), [([0], 10), ([0, 10], 20), ([0, 10, 30], 40), (range(9), 60), ([0, 69], 20), ([0, 70], 10)]
)
def test_back_off_doubles_up_to_a_maximum_and_is_reset_by_a_quiet_period(times, delay_s: float) -> None:
    assert back_off_ends_at([PastHandover(at, "a") for at in times]) == times[-1] + delay_s


def test_new_leader_is_excused_only_for_the_grace_period_since_its_start() -> None:
    new = {"agent": "new"} | UNREADY
    outage = only_outage(served(-1, "a"), served(0, "a", b=new), *(failed(at, b=new | LEADER) for at in range(3, 22)))
    assert (outage.startup_s, outage.counted_s) == (7, 11)


def test_grace_period_ends_when_the_pod_is_ready() -> None:
    new = {"agent": "new"}
    outage = only_outage(served(-1, "a"), served(0, "a", b=new), failed(1, b=new | UNREADY_LEADER), served(5, "a"))
    assert (outage.startup_s, outage.counted_s) == (0, 4)


def test_timeline_shows_only_changes() -> None:
    lines = format_samples([served(5, "a"), served(6, "a"), failed(7, a=UNREADY_LEADER)]).splitlines()
    assert [" ".join(line.split()) for line in lines] == [
        "0.0 a as leader a(leader) b() c()",
        "2.0 - a(leader, unready) b() c()",
    ]
