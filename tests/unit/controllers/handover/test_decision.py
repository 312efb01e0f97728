"""The rules by which an unhealthy leader hands over, one at a time."""

import math

import pytest

from raftq_k8s.controllers.handover.decision import (
    UNSELECTED,
    HandOver,
    KeepLeadership,
    LeaderHealth,
    Peer,
    PodHealth,
    back_off_left_s,
    decide_handover,
)
from raftq_k8s.controllers.handover.health_history import ReadinessHistory

READY, UNREADY = PodHealth(True), PodHealth(False)
TERMINATING = PodHealth(True, terminating=True)
A, B = Peer(name="raftq-1", pod=READY), Peer(name="raftq-2", pod=READY)


def decide(*peers, handovers=(), **leader):
    return decide_handover(LeaderHealth(**{"pod": UNREADY, **leader}), peers, handovers)


@pytest.mark.parametrize(
    ("pod", "since_attempt_s", "successor"),
    [(UNREADY, math.inf, "raftq-1"), (UNREADY, 1.0, "raftq-2"), (READY, 1.0, "raftq-1")],
)
def test_only_an_unready_leader_looks_beyond_a_listener_that_failed_to_take_over(pod, since_attempt_s, successor):
    ports = frozenset({8080})
    listener = Peer(name="raftq-1", pod=READY, open_ports=ports, since_attempt_s=since_attempt_s)
    silent = Peer(name="raftq-2", pod=READY, answered=False)
    assert decide(listener, silent, pod=pod, closed_ports=ports).successor == successor


def test_listener_that_failed_to_take_over_is_preferred_to_a_member_that_reports_no_listener():
    ports = frozenset({8080})
    listener = Peer(name="raftq-1", pod=READY, open_ports=ports, since_attempt_s=1.0)
    assert decide(listener, Peer(name="raftq-2", pod=READY), closed_ports=ports).successor == "raftq-1"


def test_stalled_leader_that_may_step_aside_needs_no_back_off():
    decision = decide(A, pod=READY, steps_aside=True, handovers=[1.0])
    assert decision == HandOver("raftq-1", "disk-stalled", adds_back_off=False)


@pytest.mark.parametrize("facts", [{"pod": UNREADY}, {"pod": READY, "volume_full": True}])
def test_leader_stays_while_nobody_could_be_elected_unless_it_is_drained(facts):
    assert decide(A, lacks_quorum=True, **facts) == KeepLeadership("no-successor")
    assert decide(A, lacks_quorum=True, drained=True, **facts).cause == "shutdown"


def test_stalled_leader_stays_during_a_pause_and_without_a_ready_follower():
    stalled = {"pod": READY, "steps_aside": True}
    assert decide(A, paused=True, **stalled) == KeepLeadership("paused")
    assert decide(Peer(name="raftq-1", pod=UNREADY), **stalled) == KeepLeadership("no-successor")


def test_unready_winner_hands_over_to_the_label_holder_despite_start_up_and_back_off():
    just_started = {"unready_for_s": math.inf, "member_for_s": 0.0, "leader_for_s": 0.0, "handovers": [1.0]}
    holder = Peer(name="raftq-2", pod=READY, since_leading_s=1.0)
    assert decide(A, holder, **just_started) == KeepLeadership("starting")
    decision = decide(A, holder, label_holder="raftq-2", **just_started)
    assert decision == HandOver("raftq-2", "pod-not-ready", adds_back_off=False)


@pytest.mark.parametrize(
    ("fault", "cause"),
    [({"application_failed": True}, "application-unhealthy"), ({"pod": UNSELECTED}, "pod-not-selected")],
)
def test_winner_that_is_broken_in_another_way_also_prefers_the_label_holder(fault, cause):
    holder = Peer(name="raftq-2", since_leading_s=1.0)
    assert decide(A, holder, label_holder="raftq-2", **fault) == HandOver("raftq-2", cause, adds_back_off=False)
    assert decide(A, holder, label_holder="raftq-2", paused=True, **fault) == KeepLeadership("paused")


@pytest.mark.parametrize("defect", [{"answered": False}, {"may_lead": False}, {"application_healthy": False}])
def test_label_holder_that_cannot_take_over_is_passed_over(defect):
    assert decide(A, Peer(name="raftq-2", pod=READY, **defect), label_holder="raftq-2").successor == "raftq-1"


def test_unready_leader_hands_over_at_once():
    assert decide(A, B) == HandOver("raftq-1", "pod-not-ready")


@pytest.mark.parametrize("pod", [READY, None, PodHealth(False, terminating=True)], ids=["ready", "unknown", "deleted"])
def test_leader_has_no_cause_unless_its_running_pod_is_known_to_be_unready(pod):
    assert decide(A, B, pod=pod) is None


@pytest.mark.parametrize(
    "no_better",
    [{"pod": UNREADY}, {"pod": None}, {"pod": TERMINATING}, {"pod": READY, "application_healthy": False}],
    ids=["unready", "unknown", "terminating", "unhealthy"],
)
def test_pod_that_is_no_better_is_no_successor(no_better):
    peer = Peer(name="raftq-1", **no_better)
    assert decide(peer) == KeepLeadership("no-successor")
    assert decide(peer, B).successor == "raftq-2"


@pytest.mark.parametrize("cause", [{}, {"pod": READY, "application_failed": True}], ids=["readiness", "health check"])
def test_pause_and_back_off_hold_for_both_causes(cause):
    assert decide(A, paused=True, **cause) == KeepLeadership("paused")
    assert decide(A, handovers=[9.0], **cause) == KeepLeadership("back-off")
    assert decide(A, handovers=[10.0], **cause).successor == "raftq-1"


def test_failed_health_check_prefers_a_ready_pod_but_needs_none():
    """No pod is known without Kubernetes, and some applications are ready only while they lead."""
    for pod in (UNREADY, None):
        assert decide(Peer(name="raftq-1", pod=pod), application_failed=True) == HandOver(
            "raftq-1", "application-unhealthy"
        )
    assert decide(Peer(name="raftq-1", pod=UNREADY), B, application_failed=True).successor == "raftq-2"


def test_new_member_waits_for_its_first_probe():
    never_ready = {"unready_for_s": math.inf, "leader_for_s": 1.0}
    assert decide(A, member_for_s=9.0, **never_ready) == KeepLeadership("starting")
    assert decide(A, member_for_s=10.0, **never_ready).successor == "raftq-1"
    assert decide(A, member_for_s=5.0, leader_for_s=5.0, unready_for_s=0.1).successor == "raftq-1"


def test_unready_leader_distrusts_only_a_pod_that_has_just_resigned():
    elected_unready = {"unready_for_s": 100.0, "leader_for_s": 1.0}
    previous = Peer(name="raftq-1", pod=READY, since_leading_s=89.0, resigned=True)
    assert decide(previous, **elected_unready) == KeepLeadership("no-successor")
    assert decide(previous, B, **elected_unready).successor == "raftq-2"
    assert decide(Peer(name="raftq-1", since_leading_s=90.0, resigned=True), **elected_unready).successor == "raftq-1"
    assert decide(previous, unready_for_s=0.1, leader_for_s=9.0) == KeepLeadership("no-successor")


def test_unready_winner_hands_back_to_the_deposed_leader_despite_the_back_off():
    deposed = Peer(name="raftq-1", since_leading_s=1.0)
    decision = decide(deposed, unready_for_s=math.inf, leader_for_s=1.0, handovers=[1.0])
    assert decision == HandOver("raftq-1", "pod-not-ready", adds_back_off=False)


@pytest.mark.parametrize("recently", ["since_leading_s", "since_attempt_s"])
def test_pod_that_was_tried_longest_ago_is_chosen(recently):
    assert decide(Peer(name="raftq-1", pod=READY, **{recently: 500.0}), B).successor == "raftq-2"


def test_pod_that_was_broken_before_its_election_does_not_back_off():
    assert decide(A, handovers=[1.0], unready_for_s=100.0, leader_for_s=0.1).successor == "raftq-1"
    assert decide(A, handovers=[1.0], unready_for_s=0.1, leader_for_s=1.0) == KeepLeadership("back-off")


def test_previous_leader_is_trusted_once_any_pod_has_been_ready_as_a_follower():
    elected_unready = {"unready_for_s": 100.0, "leader_for_s": 1.0}
    previous = Peer(name="raftq-1", since_leading_s=1.0, resigned=True)
    witness = Peer(name="raftq-2", may_lead=False, ready_as_follower=True)
    assert decide(previous, witness, **elected_unready).successor == "raftq-1"
    assert decide(previous, ready_as_follower=True, **elected_unready).successor == "raftq-1"


@pytest.mark.parametrize("broken", [{"unready_for_s": 100.0}, {"unhealthy_for_s": 100.0, "pod": READY}], ids=str)
def test_failed_health_check_skips_the_back_off_only_for_a_fit_successor(broken):
    leader = {"application_failed": True, "leader_for_s": 1.0, "handovers": [1.0], **broken}
    assert decide(A, **leader) == HandOver("raftq-1", "application-unhealthy", adds_back_off=False)
    assert decide(Peer(name="raftq-1", pod=UNREADY), **leader) == KeepLeadership("back-off")


def test_leader_without_the_api_needs_a_member_with_proof_of_contact():
    leader, in_contact = {"pod": None, "has_lost_api": True}, Peer(name="raftq-2", reaches_api=True)
    assert decide(A, **leader) == KeepLeadership("api-unavailable")
    assert decide(A, in_contact, paused=True, **leader) == KeepLeadership("paused")
    assert decide(A, in_contact, handovers=[1.0], **leader) == HandOver("raftq-2", "api-unreachable", False)


def test_drained_leader_hands_over_despite_pause_and_back_off_but_not_to_a_terminating_pod():
    assert decide(A, drained=True, paused=True, handovers=[1.0]) == HandOver("raftq-1", "shutdown", False)
    assert decide(Peer(name="raftq-1", pod=TERMINATING), drained=True) == KeepLeadership("no-successor")


@pytest.mark.parametrize(("pod_age_s", "is_proof"), [(5.0, True), (3600.0, False)], ids=["new pod", "restarted agent"])
def test_brief_readiness_of_a_follower_is_proof_unless_a_previous_process_may_have_led(pod_age_s, is_proof):
    history = ReadinessHistory(0.0)
    history.observe(1.0, ready=True, leads=False, pod_age_s=pod_age_s)
    history.observe(20.0, ready=False, leads=False, pod_age_s=pod_age_s + 19)
    assert history.ready_as_follower is is_proof


@pytest.mark.parametrize(("after_s", "is_proof"), [(89.0, False), (91.0, True)])
def test_pod_that_becomes_ready_after_leading_is_proof_only_if_leading_cannot_be_the_reason(after_s, is_proof):
    history = ReadinessHistory(0.0)
    history.observe(1.0, ready=False, leads=True, pod_age_s=1.0)
    history.observe(2.0, ready=False, leads=False, pod_age_s=2.0)
    history.observe(2.0 + after_s, ready=True, leads=False, pod_age_s=2.0 + after_s)
    assert history.ready_as_follower is is_proof


def test_back_off_doubles_up_to_its_maximum():
    ages_s, waits_s = [], []
    for _ in range(9):
        waits_s.append(wait_s := back_off_left_s(ages_s))
        ages_s = [0.0, *(age_s + wait_s for age_s in ages_s)]
    assert waits_s == [0, 10, 20, 40, 60, 60, 60, 60, 60]


def test_back_off_starts_again_a_minute_after_the_wait():
    assert back_off_left_s([0.0, 79.0, 89.0]) == 40
    assert back_off_left_s([0.0, 80.0, 90.0]) == 10


@pytest.mark.parametrize("failure", ["unready_for_s", "unhealthy_for_s"])
@pytest.mark.parametrize(("worked_for_s", "counts"), [(59.0, True), (60.0, False)])
def test_leader_that_has_worked_for_a_minute_does_not_lengthen_the_back_off(failure, worked_for_s, counts):
    assert decide(A, leader_for_s=worked_for_s + 100, **{failure: 100.0}).adds_back_off is counts


def test_leader_that_serves_with_a_full_volume_needs_a_fit_successor():
    unready, full = Peer(name="raftq-0", pod=UNREADY), Peer(name="raftq-1", volume_full=True)
    never_leads = Peer(name="raftq-1", may_lead=False)
    assert decide(unready, full, never_leads, pod=READY, volume_full=True) == KeepLeadership("no-successor")
    assert decide(unready, full, B, pod=READY, volume_full=True) == HandOver("raftq-2", "disk-full", False)
    assert decide(B, pod=READY, volume_full=True, handovers=[1.0]) == KeepLeadership("back-off")


def test_unready_leader_takes_a_ready_pod_with_a_full_volume_before_an_unready_one_with_room():
    unready, full = Peer(name="raftq-0", pod=UNREADY), Peer(name="raftq-1", volume_full=True)
    assert decide(unready, full, B, volume_full=True) == HandOver("raftq-2", "pod-not-ready")
    assert decide(unready, full, volume_full=True) == HandOver("raftq-1", "pod-not-ready")
    assert decide(unready, volume_full=True) == HandOver("raftq-0", "disk-full")


def test_last_resort_counts_towards_the_back_off_because_it_may_hand_back_at_once():
    full = Peer(name="raftq-1", volume_full=True, reaches_api=True)
    for fault in ({"pod": UNREADY}, {"pod": UNSELECTED}, {"pod": None, "has_lost_api": True}):
        assert decide(full, unready_for_s=100.0, leader_for_s=0.1, **fault).adds_back_off


def test_relabelled_leader_ignores_the_back_off_and_needs_a_ready_pod_if_followers_can_be_ready():
    unready = Peer(name="raftq-1", pod=UNREADY)
    assert decide(A, pod=UNSELECTED, handovers=[1.0]) == HandOver("raftq-1", "pod-not-selected", False)
    assert decide(unready, pod=UNSELECTED).successor == "raftq-1"
    assert decide(unready, pod=UNSELECTED, ready_as_follower=True) == KeepLeadership("no-successor")


def test_preferred_member_that_is_not_fit_blocks_nothing():
    assert decide(A, B, pod=READY, preferred="raftq-2") == HandOver("raftq-2", "preference", False)
    assert decide(A, Peer(name="raftq-2", volume_full=True), pod=READY, preferred="raftq-2") is None
