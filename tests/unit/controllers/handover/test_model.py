"""`decide_handover` against simulated applications, whose readiness Kubernetes learns late through probes.

The model advances in steps of one second. In every step it checks that leadership moves only to a Ready pod, and never
during a pause. The tests check that leadership ends up on a working pod, and that it does not go in circles.
"""

import math
from itertools import pairwise

import pytest
from hypothesis import Phase, example, given, settings
from hypothesis import strategies as st

from raftq_k8s.controllers.handover import decision, health_history, listeners, transfer_target
from tests.support.agents import handover_model
from tests.support.agents.handover_model import Cluster, SimulatedPod, clusters, healthy

HOUR_S = 3600


def check_start(cluster):
    cluster.run(100, healthy)
    assert cluster.handovers == [], "handed over although all applications work"


def check_ready_only_while_leading(cluster, delay_s=0):
    """The application learns its role `delay_s` late."""
    for successor in (cluster.pods[1], cluster.pods[0], cluster.pods[-1]):
        cluster.run(150, lambda pod, age_s: pod.leads == (age_s > delay_s))
        cluster.transfer(successor)
    cluster.run(150, lambda pod, age_s: pod.leads == (age_s > delay_s))
    assert cluster.handovers == [], "handed back to the previous leader"


def check_election_beside_a_ready_leader(cluster, away_s=0, transfers=0):
    """Only the first leader has ever been Ready. It is out of reach for `away_s` after another pod is elected."""
    first = cluster.leader
    cluster.run(100, lambda pod, age_s: pod is first)
    cluster.elect(cluster.pods[1])
    for successor in cluster.pods[2:][:transfers]:
        cluster.transfer(successor)
    first.lagging = True
    cluster.run(away_s, lambda pod, age_s: pod is first)
    first.lagging = False
    cluster.run(1, lambda pod, age_s: pod is first)
    assert cluster.leader is first, "not handed back to the Ready former leader"


def check_election_while_only_the_leader_is_ready(cluster, delay_s=30, away_s=20):
    """The application works if its pod led `delay_s` ago, so even a short change of the role shows later."""
    first, leaders = cluster.leader, {}

    def works(pod, age_s):
        leaders[cluster.now] = cluster.leader
        return leaders.get(cluster.now - delay_s) is pod

    cluster.run(200, works)
    cluster.elect(cluster.pods[1])
    first.lagging = True
    cluster.run(away_s, works)
    first.lagging = False
    cluster.run(400, works)
    assert len(cluster.handovers) <= 1, "went in circles"
    assert cluster.leader.ready


def check_restart_on_role_change(cluster, restart_s):
    cluster.run(100, healthy)
    cluster.elect(cluster.pods[1])
    cluster.run(12 * restart_s + 200, lambda pod, age_s: age_s > restart_s)
    assert len(cluster.handovers) <= 2 + max(0, math.log2((restart_s + cluster.period_s) / 10)), "went in circles"
    assert cluster.leader.ready


def overload(cluster, onsets_s, recovery_s):
    """Let each leader break after the next of `onsets_s`, for an hour. Return the gaps between the handovers."""
    cluster.run(100, healthy)

    def works(pod, age_s):
        return age_s < onsets_s[len(cluster.handovers) % len(onsets_s)] if pod.leads else age_s > recovery_s

    cluster.run(HOUR_S, works)
    return [later - earlier for earlier, later in pairwise(cluster.handovers)]


def check_overload(cluster, onset_s, recovery_s):
    gaps_s = overload(cluster, [onset_s], recovery_s)[1:]  # the first leader had settled
    assert gaps_s
    assert all(gap_s >= min(60, 10 * 2**number) for number, gap_s in enumerate(gaps_s)), "went in circles"


few_examples = settings(max_examples=settings().max_examples // 2, deadline=None)
hour_long = settings(max_examples=max(1, settings().max_examples // 8), deadline=None)


@given(clusters())
def test_start_of_healthy_pods_causes_no_handover(cluster):
    check_start(cluster)


@given(clusters(), st.data())
def test_first_handover_goes_to_a_working_pod_in_the_second_of_the_failed_probe(cluster, data):
    working = data.draw(st.sets(st.sampled_from([pod.name for pod in cluster.pods[1:]]), min_size=1))
    cluster.run(100, lambda pod, age_s: pod.leads or pod.name in working)
    cluster.run(100, lambda pod, age_s: pod.name in working)
    assert cluster.handovers == [cluster.pods[0].ready_until + 1]
    assert cluster.leader.name in working


@given(clusters(), st.integers(0, 60))
def test_application_that_is_ready_only_while_it_leads_keeps_each_leader(cluster, delay_s):
    check_ready_only_while_leading(cluster, delay_s)


@given(clusters(), st.integers(0, 100), st.integers(0, 3))
def test_unready_winner_hands_back_as_soon_as_the_ready_former_leader_is_in_reach(cluster, away_s, transfers):
    check_election_beside_a_ready_leader(cluster, away_s, transfers)


@few_examples
@given(clusters(), st.integers(0, 60), st.integers(0, 60))
def test_election_causes_at_most_one_handover_if_only_the_leader_is_ready(cluster, delay_s, away_s):
    check_election_while_only_the_leader_is_ready(cluster, delay_s, away_s)


@few_examples
@given(clusters(), st.integers(1, 49))
@example(Cluster([SimulatedPod("raftq-0", 0), SimulatedPod("raftq-1", 1)], 2, 1), 49)
def test_application_that_restarts_when_its_role_changes_comes_to_rest(cluster, restart_s):
    check_restart_on_role_change(cluster, restart_s)


@hour_long
@given(clusters(), st.integers(0, 29), st.integers(0, 10))
def test_application_that_breaks_whenever_it_leads_ends_at_one_handover_a_minute(cluster, onset_s, recovery_s):
    check_overload(cluster, onset_s, recovery_s)


@hour_long
@given(clusters(), st.lists(st.integers(0, 90), min_size=1, max_size=5), st.integers(0, 120))
@example(Cluster([SimulatedPod(f"raftq-{n}", 0) for n in range(5)], 1, 1), [62, 62, 2, 2, 2], 0)
def test_no_timing_of_the_leaders_failures_causes_more_than_two_handovers_a_minute(cluster, onsets_s, recovery_s):
    assert 0 < len(overload(cluster, onsets_s, recovery_s)) <= 2 * HOUR_S / 60 + 4


@hour_long
@given(clusters(), st.integers(0, 15), st.integers(40, 60))
def test_application_that_also_fails_in_followers_causes_at_most_three_handovers_a_minute(cluster, onset_s, fails_at_s):
    cluster.run(100, healthy)
    cluster.run(HOUR_S, lambda pod, age_s: age_s < onset_s if pod.leads else not 0 <= age_s - fails_at_s < 4)
    assert len(cluster.handovers) <= 3 * HOUR_S / 60 + 4


@hour_long
@given(clusters())
def test_pods_with_full_volumes_seldom_return_the_traffic_to_a_pod_that_breaks_when_it_leads(cluster):
    cluster.run(100, healthy)
    other = cluster.pods[1]
    for pod in cluster.pods:
        pod.volume_full = pod is not other
    cluster.run(HOUR_S, lambda pod, age_s: not (pod is other and pod.leads))
    assert 0 < len(cluster.handovers) <= 2 * (len(cluster.pods) - 1) * HOUR_S / 300


def test_member_without_the_api_and_members_with_full_volumes_hand_over_at_most_twice_a_minute(monkeypatch):
    """The others break when they lead. They cannot learn that the first has lost the API, so they hand back to it."""
    monkeypatch.setattr(handover_model, "NODE_MARKED_S", math.inf)  # the kubelet still reaches the API
    cluster = Cluster([SimulatedPod(f"raftq-{n}", n) for n in range(3)], period_s=2, failure_threshold=3)
    cluster.run(100, healthy)
    first, *others = cluster.pods
    first.api_lost_at, first.silent = cluster.now, True
    for pod in others:
        pod.volume_full = True
    cluster.run(HOUR_S, lambda pod, age_s: pod is first or not pod.leads)
    assert 2 < len(cluster.handovers) <= 2 * HOUR_S / 60 + 4


def check_restarts_of_a_dependency(cluster):
    """All applications fail three times. After the last time, the leader's does not recover."""
    cluster.run(100, healthy)
    for works_for_s in (30, 30, 0):
        cluster.run(50, lambda pod, age_s: False)
        cluster.run(works_for_s, healthy)
    stuck = cluster.leader
    cluster.run(cluster.period_s + 10, lambda pod, age_s: pod is not stuck)
    assert cluster.leader is not stuck, "not handed over, because failures of all pods built up the back-off"


@given(st.lists(st.integers(0, 9), min_size=3, max_size=3))
def test_restarts_of_a_dependency_build_up_no_back_off(phases_s):
    pods = [SimulatedPod(f"raftq-{ordinal}", phase_s) for ordinal, phase_s in enumerate(phases_s)]
    check_restarts_of_a_dependency(Cluster(pods, period_s=10, failure_threshold=3))


def seconds_until_handover(cluster):
    hung, before = cluster.leader, len(cluster.handovers)
    for _ in range(700):
        cluster.run(1, lambda pod, age_s: pod is not hung)
        if len(cluster.handovers) > before:
            break
    return cluster.now - hung.ready_until


@few_examples
@given(clusters(), st.integers(1, 12))
def test_hang_after_short_failures_and_two_healthy_minutes_costs_as_much_as_the_first(cluster, failures):
    costs_s = []
    for _ in range(failures + 1):
        cluster.run(120, healthy)
        costs_s.append(seconds_until_handover(cluster))
    assert set(costs_s) == {1}


@few_examples
@given(clusters(longest_period_s=30))
def test_broken_applications_everywhere_cause_no_chain_and_the_first_repair_is_used(cluster):
    cluster.run(100, healthy)
    cluster.run(600, lambda pod, age_s: False)
    handovers = [at for at in cluster.handovers if at > 100]
    assert len(handovers) <= 2 + (cluster.period_s > 10), "only to pods whose probes had not failed yet"
    repaired = next(pod for pod in cluster.pods if not pod.leads)
    cluster.run(cluster.period_s, lambda pod, age_s: pod is repaired)
    assert cluster.leader is repaired


@few_examples
@given(clusters(), st.lists(st.tuples(st.integers(1, 60), st.sets(st.integers(0, 4)), st.booleans(), st.booleans())))
def test_leadership_reaches_the_working_pod_after_any_history(cluster, history):
    for seconds, broken, cluster.paused, has_crashed in history:
        if has_crashed:
            cluster.elect(next(pod for pod in reversed(cluster.pods) if not pod.leads))
        cluster.run(seconds, lambda pod, age_s, broken=broken: int(pod.name[-1]) not in broken)
    cluster.paused = False
    cluster.run(130, lambda pod, age_s: pod is cluster.pods[-1])
    assert cluster.leader is cluster.pods[-1]


def run_with_port(cluster, seconds, listens):
    """Run an application that passes its probes exactly while it listens."""
    cluster.run(seconds, listens, listens)


@given(clusters(), st.data())
def test_crash_causes_a_handover_to_a_listening_pod_before_any_probe_fails(cluster, data):
    first = cluster.leader
    surviving = data.draw(st.sets(st.sampled_from([pod.name for pod in cluster.pods[1:]]), min_size=1))
    run_with_port(cluster, 100, healthy)
    cluster.run(100, healthy, lambda pod, age_s: pod.name in surviving)
    assert first.ready
    assert cluster.handovers == [101]
    assert cluster.leader.name in surviving


def check_crash_of_all_applications(cluster):
    run_with_port(cluster, 100, healthy)
    run_with_port(cluster, 200, lambda pod, age_s: False)
    assert cluster.handovers == [], "handed over although all applications have crashed"
    returned = cluster.pods[-1]
    run_with_port(cluster, cluster.period_s, lambda pod, age_s: pod is returned)
    assert cluster.leader is returned


@few_examples
@given(clusters())
def test_crash_of_all_applications_causes_no_handover_until_one_returns(cluster):
    check_crash_of_all_applications(cluster)


def check_closed_ports_in_ready_pods(cluster):
    run_with_port(cluster, 100, healthy)
    cluster.run(100, healthy, lambda pod, age_s: pod.leads)
    cluster.run(100, lambda pod, age_s: not pod.leads or pod is not cluster.pods[0], lambda pod, age_s: pod.leads)
    assert len(cluster.handovers) == 1, "not handed over, because followers had closed their ports long ago"


@few_examples
@given(clusters())
def test_follower_that_closed_its_port_long_ago_replaces_an_unready_leader(cluster):
    check_closed_ports_in_ready_pods(cluster)


def check_port_closed_on_purpose(cluster):
    run_with_port(cluster, 100, healthy)
    cluster.transfer(cluster.pods[1])
    cluster.run(50, healthy, lambda pod, age_s: pod.leads)
    cluster.run(50, healthy, lambda pod, age_s: False)
    assert cluster.handovers == [], "handed over although no other pod listens"
    assert cluster.decision is None


@few_examples
@given(clusters())
def test_leader_is_healthy_again_after_all_pods_have_closed_a_port_on_purpose(cluster):
    check_port_closed_on_purpose(cluster)


def check_listening_only_while_leading(cluster, delay_s=20):
    """The port is open if the pod led `delay_s` ago, so a leader's port can close while a follower's is open."""
    leaders = {}

    def listens(pod, age_s):
        leaders[cluster.now] = cluster.leader
        return leaders.get(cluster.now - delay_s) is pod

    for successor, seconds in ((1, 150), (0, 5), (-1, 150), (0, 150)):
        cluster.run(seconds, healthy, listens)
        cluster.transfer(cluster.pods[successor])
    cluster.run(150, healthy, listens)
    assert cluster.handovers == [], "handed over although the application only follows its role"


@few_examples
@given(clusters(), st.integers(0, 60))
def test_application_that_listens_only_while_it_leads_keeps_each_leader(cluster, delay_s):
    check_listening_only_while_leading(cluster, delay_s)


@few_examples
@given(clusters(), st.integers(0, 200))
def test_leader_whose_application_has_not_listened_yet_stays(cluster, start_s):
    cluster.run(250, healthy, lambda pod, age_s: not pod.leads or cluster.now > start_s)
    assert cluster.handovers == []


@hour_long
@given(clusters(), st.integers(1, 29))
def test_application_that_crashes_whenever_it_leads_ends_at_one_handover_a_minute(cluster, onset_s):
    run_with_port(cluster, 100, healthy)
    cluster.run(HOUR_S // 4, healthy, lambda pod, age_s: not pod.leads or age_s < onset_s)
    gaps_s = [later - earlier for earlier, later in pairwise(cluster.handovers)][1:]
    assert gaps_s
    assert all(gap_s >= min(60, 10 * 2**number) for number, gap_s in enumerate(gaps_s))


@few_examples
@given(clusters(), st.integers(1, 9))
def test_application_that_reopens_its_port_when_it_is_elected_keeps_the_leader_or_comes_to_rest(cluster, restart_s):
    run_with_port(cluster, 100, healthy)
    cluster.elect(cluster.pods[1])
    cluster.run(200, healthy, lambda pod, age_s: not pod.leads or age_s > restart_s)
    assert len(cluster.handovers) == (0 if restart_s < listeners.NEW_LEADER_S else 1)


@pytest.mark.parametrize(
    ("rule", "replacement", "check"),
    [
        ("_awaits_first_probe", lambda leader: False, check_start),
        ("_has_just_resigned", lambda peer: False, check_ready_only_while_leading),
        ("_has_just_resigned", lambda peer: False, check_election_while_only_the_leader_is_ready),
        ("_has_just_resigned", lambda peer: peer.since_leading_s < 90, check_election_beside_a_ready_leader),
        ("_routing_defects", lambda peer: (), check_ready_only_while_leading),
        ("ROLE_CHANGE_S", 30.0, lambda cluster: check_ready_only_while_leading(cluster, 60)),
        ("back_off_left_s", lambda ages_s: 0.0, lambda cluster: check_restart_on_role_change(cluster, 20)),
        ("UNRELATED_AFTER_S", math.inf, check_restarts_of_a_dependency),
        ("_can_replace_listener", lambda peer, leader: True, check_port_closed_on_purpose),
        ("FORGET_AFTER_S", 0.0, check_crash_of_all_applications),
        ("FORGET_AFTER_S", math.inf, check_closed_ports_in_ready_pods),
        ("ROLE_CHANGE_S", 0.0, check_listening_only_while_leading),
        ("SETTLED_S", 1.0, lambda cluster: check_overload(cluster, 20, 5)),
    ],
)
@pytest.mark.slow
def test_model_finds_a_missing_rule(monkeypatch, rule, replacement, check):
    for module in (decision, health_history, listeners, transfer_target):
        if hasattr(module, rule):
            monkeypatch.setattr(module, rule, replacement)

    @settings(max_examples=500, derandomize=True, database=None, phases=[Phase.generate], deadline=None)
    @given(clusters())
    def search(cluster):
        check(cluster)

    with pytest.raises(AssertionError, match=r"handed|circles"):
        search()
