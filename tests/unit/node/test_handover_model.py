"""`decide_handover` against simulated applications, whose readiness Kubernetes learns late through probes.

The model advances in steps of one second. In every step it checks that leadership moves only to a Ready pod, and never
during a pause. The tests check that leadership ends up on a working pod, and that it does not go in circles.
"""

import math
from dataclasses import dataclass
from itertools import pairwise

import pytest
from hypothesis import Phase, example, given, settings
from hypothesis import strategies as st

from raftq_k8s.node import handover
from raftq_k8s.node.handover import HandOver, LeaderHealth, Peer, PodHealth, decide_handover

HOUR_S = 3600


@dataclass
class SimulatedPod:
    name: str
    phase_s: int
    """When it is probed, within the period."""
    leads: bool = False
    role_changed_at: float = -math.inf
    led_until: float = -math.inf
    ready: bool = False
    ready_until: float = -math.inf
    failures: int = 0


@dataclass
class Cluster:
    pods: list[SimulatedPod]
    period_s: int
    failure_threshold: int

    def __post_init__(self):
        self.now = 0
        self.paused = False
        self.handovers = []
        self.leader = self.pods[0]
        self.leader.leads, self.elected_at = True, 0

    def run(self, seconds, works):
        """`works(pod, age_s)` says whether the application responds, `age_s` after the pod's last change of role."""
        for _ in range(seconds):
            self.now += 1
            for pod in self.pods:
                self._probe(pod, works(pod, self.now - pod.role_changed_at))
            self._decide()

    def elect(self, pod):
        self.leader.leads, self.leader.role_changed_at, self.leader.led_until = False, self.now, self.now
        self.leader, self.elected_at = pod, self.now
        pod.leads, pod.role_changed_at = True, self.now

    def _probe(self, pod, works):
        if (self.now + pod.phase_s) % self.period_s == 0:
            pod.failures = 0 if works else pod.failures + 1
            pod.ready = works or (pod.ready and pod.failures < self.failure_threshold)
        if pod.ready:
            pod.ready_until = self.now

    def _decide(self):
        leader = LeaderHealth(
            pod=PodHealth(self.leader.ready),
            paused=self.paused,
            unready_for_s=self.now - self.leader.ready_until,
            leader_for_s=self.now - self.elected_at,
            member_for_s=self.now,
        )
        if self.leader.ready:
            assert decide_handover(leader, (), ()) is None
            return
        others = {pod.name: pod for pod in self.pods if not pod.leads}
        peers = [
            Peer(name=pod.name, pod=PodHealth(pod.ready), since_leading_s=self.now - pod.led_until)
            for pod in others.values()
        ]
        decision = decide_handover(leader, peers, [self.now - at for at in self.handovers[-16:]])
        if isinstance(decision, HandOver):
            assert others[decision.successor].ready, "handed over to a pod that is no better"
            assert not self.paused, "handed over during a pause"
            self.handovers.append(self.now)
            self.elect(others[decision.successor])


@st.composite
def clusters(draw, longest_period_s=10):
    phases_s = draw(st.lists(st.integers(0, longest_period_s), min_size=2, max_size=5))
    pods = [SimulatedPod(f"raftq-{ordinal}", phase_s) for ordinal, phase_s in enumerate(phases_s)]
    return Cluster(pods, draw(st.integers(1, longest_period_s)), draw(st.integers(1, 3)))


def healthy(pod, age_s):
    return True


def check_start(cluster):
    cluster.run(100, healthy)
    assert cluster.handovers == [], "handed over although all applications work"


def check_ready_only_while_leading(cluster, delay_s=0):
    """The application learns its role `delay_s` late."""
    for successor in (cluster.pods[1], cluster.pods[0], cluster.pods[-1]):
        cluster.run(150, lambda pod, age_s: pod.leads == (age_s > delay_s))
        cluster.elect(successor)
    cluster.run(150, lambda pod, age_s: pod.leads == (age_s > delay_s))
    assert cluster.handovers == [], "handed back to the previous leader"


def check_restart_on_role_change(cluster, restart_s):
    cluster.run(100, healthy)
    cluster.elect(cluster.pods[1])
    cluster.run(12 * restart_s + 200, lambda pod, age_s: age_s > restart_s)
    assert len(cluster.handovers) <= 2 + max(0, math.log2((restart_s + cluster.period_s) / 10)), "went in circles"
    assert cluster.leader.ready


def check_overload(cluster, onset_s, recovery_s):
    cluster.run(100, healthy)
    cluster.run(HOUR_S, lambda pod, age_s: age_s < onset_s if pod.leads else age_s > recovery_s)
    gaps_s = [later - earlier for earlier, later in pairwise(cluster.handovers)]
    assert cluster.handovers
    assert all(gap_s >= min(600, 10 * 2**number) for number, gap_s in enumerate(gaps_s)), "went in circles"


few_examples = settings(max_examples=settings().max_examples // 2, deadline=None)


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


@few_examples
@given(clusters(), st.integers(1, 580))
@example(Cluster([SimulatedPod("raftq-0", 0), SimulatedPod("raftq-1", 1)], 2, 1), 400)
def test_application_that_restarts_when_its_role_changes_comes_to_rest(cluster, restart_s):
    check_restart_on_role_change(cluster, restart_s)


@few_examples
@given(clusters(), st.integers(0, 500), st.integers(0, 120))
def test_overload_that_follows_the_traffic_moves_it_less_and_less_often(cluster, onset_s, recovery_s):
    check_overload(cluster, onset_s, recovery_s)


@few_examples
@given(clusters(longest_period_s=30))
def test_broken_applications_everywhere_cause_no_chain_and_the_first_repair_is_used(cluster):
    cluster.run(100, healthy)
    cluster.run(600, lambda pod, age_s: False)
    handovers = [at for at in cluster.handovers if at > 100]
    assert len(handovers) <= 1 + (cluster.period_s > 10), "only to pods whose probes had not failed yet"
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
    cluster.run(750, lambda pod, age_s: pod is cluster.pods[-1])
    assert cluster.leader is cluster.pods[-1]


@pytest.mark.parametrize(
    ("rule", "replacement", "check"),
    [
        ("_awaits_first_probe", lambda leader: False, check_start),
        ("_is_ready_as_follower", lambda peer, leader: peer.pod.ready, check_ready_only_while_leading),
        ("_is_ready_as_follower", lambda peer, leader: True, check_ready_only_while_leading),
        ("ROLE_CHANGE_S", 30.0, lambda cluster: check_ready_only_while_leading(cluster, 60)),
        ("back_off_left_s", lambda ages_s: 0.0, lambda cluster: check_restart_on_role_change(cluster, 20)),
        ("CALM_S", 1.0, lambda cluster: check_overload(cluster, 30, 5)),
    ],
)
def test_model_finds_a_missing_rule(monkeypatch, rule, replacement, check):
    monkeypatch.setattr(handover, rule, replacement)

    @settings(max_examples=500, derandomize=True, database=None, phases=[Phase.generate], deadline=None)
    @given(clusters())
    def search(cluster):
        check(cluster)

    with pytest.raises(AssertionError, match=r"handed|circles"):
        search()
