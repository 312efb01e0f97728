"""In the model of the handover, the Service has a working endpoint whenever a member is fit to lead.

docs/guarantees.md states this promise, its times and its exceptions. The judge here uses the true state of the
simulated pods, not what the agents believe.
"""

import contextlib
import math
import random
import re
from collections import defaultdict
from copy import replace
from itertools import takewhile

import msgspec
import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from raftq_k8s.controllers.handover import decision, health_history, transfer_target
from raftq_k8s.controllers.handover.decision import KeepLeadership
from raftq_k8s.node.status import TransferCause
from tests.support.agents import handover_model
from tests.support.agents.handover_model import UNHEALTHY_AFTER_S, Cluster, SimulatedPod, clusters, healthy

ROUTING_S = 3
"""The part of the promised times that is left for the label, the EndpointSlice and kube-proxy."""
PROMISED_S, PROMISED_WITHOUT_API_S = 10, 30
STARTUP_S, ROLE_CHANGE_S, SETTLED_S, LONGEST_BACK_OFF_S = 10, 90, 60, 60


class Scenario:
    """Random events in a cluster, and a judge that runs after every second."""

    def __init__(self, seed):
        self.random = rng = random.Random(seed)
        pods = [SimulatedPod(f"raftq-{n}", rng.randrange(10)) for n in range(rng.choice([3, 3, 5]))]
        for pod in pods[1:]:
            pod.priority, pod.nofailover = rng.randrange(3), rng.random() < 0.2
            pod.refuses_transfers, pod.in_zone = rng.random() < 0.1, rng.random() < 0.3
        self.cluster = Cluster(pods, rng.randint(1, 10), rng.randint(1, 3))
        self.broken, self.crashed = set(), set()
        self.has_port = seed % 3 == 1
        """Whether the agents know a routed port. In the other scenarios, only the probes show a fault."""
        self.tenure, self.worked_until = None, -math.inf
        self.suspect_at = -math.inf
        """When the leadership last left a pod that may have been broken by leading, or went to a last resort."""
        self.was_ready_as_follower = set()
        self.outage_s, self.limit_s = 0, PROMISED_S

    def play(self):
        self.wait(self.random.choice([0, 20, 100]))
        faults = [self.break_probe, self.break_check, self.cut_api, self.fill_volume, self.relabel, self.slow_down]
        faults += [self.crash] * 2 * self.has_port
        moves = [self.drain, self.kill, self.elect, self.transfer, self.prefer, self.roll_out]
        for event in self.random.choices([*faults, *moves, self.fail_briefly, self.pause, *[self.repair] * 9], k=25):
            event(self.random.choice([self.cluster.leader, *self.cluster.pods]))
            self.outage_s = 0  # the time counts from the last event
            self.wait(self.random.choice([1, 3, 15, 40]))

    def break_probe(self, pod):
        self.broken.add(pod)

    def crash(self, pod):
        self.crashed.add(pod)

    def break_check(self, pod):
        pod.unhealthy_since = min(pod.unhealthy_since, self.cluster.now + 0.75)

    def cut_api(self, pod):
        pod.api_lost_at = min(pod.api_lost_at, self.cluster.now)

    def fill_volume(self, pod):
        pod.volume_full = True

    def relabel(self, pod):
        pod.selected = False

    def slow_down(self, pod):
        pod.silent, pod.lagging = self.random.choice([(True, False), (False, True)])

    def fail_briefly(self, _):
        """Let the probe of whichever pod leads fail several times, each time just long enough to show."""
        gap_s = self.random.choice([5, 70, 120])
        for _ in range(self.random.randint(1, 6)):
            pod, self.outage_s = self.cluster.leader, 0
            self.broken.add(pod)
            self.wait(self.cluster.period_s * self.cluster.failure_threshold + 3)
            self.broken.discard(pod)
            self.wait(gap_s)

    def pause(self, _):
        self.cluster.paused = True

    def repair(self, pod):
        self.broken.discard(pod)
        self.crashed.discard(pod)
        self.cluster.paused = False
        pod.unhealthy_since = pod.api_lost_at = math.inf
        pod.selected, pod.volume_full, pod.silent, pod.lagging = True, False, False, False
        if pod.drained:
            self.kill(pod)

    def drain(self, pod):
        pod.drained = True

    def kill(self, pod):
        self.cluster.restart(pod)
        self.was_ready_as_follower.discard(pod)
        if pod.leads:
            self.cluster.elect(self.random.choice([each for each in self.cluster.pods if each.may_lead]))

    def elect(self, pod):
        if pod.may_lead and not pod.leads:
            previous = self.cluster.leader
            self.cluster.elect(pod)
            self.cluster.label_holder = previous if previous.works else None

    def transfer(self, _):
        self.cluster.transfer_on_request()

    def prefer(self, pod):
        self.cluster.preferred = pod

    def roll_out(self, _):
        """Replace the pods from the highest ordinal down, until one does not become Ready."""
        update = self.broken.add if self.random.random() < 0.3 else self.broken.discard
        for pod in reversed(self.cluster.pods):
            pod.terminating, self.outage_s = True, 0
            self.drain(pod)
            self.wait(3)
            self.kill(pod)
            pod.revision, self.outage_s = pod.revision + 1, 0
            update(pod)
            self.wait(self.cluster.period_s)
            if not pod.ready:
                return

    def wait(self, seconds):
        for _ in range(seconds):
            self._note_working_leader()
            self.cluster.run(1, self._responds, self._listens if self.has_port else None)
            self._note_working_leader()
            self._judge()

    def _listens(self, pod, age_s):
        return pod not in self.crashed

    def _responds(self, pod, age_s):
        return pod not in self.broken and pod not in self.crashed

    def _note_working_leader(self):
        cluster, leader = self.cluster, self.cluster.leader
        if self.tenure != (leader, cluster.elected_at):
            is_suspect = self.tenure and seems_broken(self.tenure[0], cluster.now) and self._may_be_broken_by_leading()
            if is_suspect or leader.volume_full:
                self.suspect_at = cluster.now
            self.tenure, self.worked_until = (leader, cluster.elected_at), -math.inf
        if not seems_broken(leader, cluster.now):
            self.worked_until = cluster.now

    def _may_be_broken_by_leading(self):
        return self.worked_until - self.tenure[1] <= SETTLED_S

    def _judge(self):
        cluster, endpoint = self.cluster, self.cluster.labelled
        for pod in cluster.pods:
            is_new = cluster.now - pod.created_at < ROLE_CHANGE_S and pod.led_until < pod.started_at
            is_settled = cluster.now - max(pod.led_until, pod.started_at) > ROLE_CHANGE_S
            if pod.seems_ready and not pod.leads and (is_new or is_settled):
                self.was_ready_as_follower.add(pod)
        works = endpoint is not None and endpoint.ready and endpoint.selected
        works = works and cluster.now - endpoint.unhealthy_since < UNHEALTHY_AFTER_S
        better = [pod for pod in cluster.pods if can_serve(pod)]
        if works:  # only the writes to the document are at stake
            tried = cluster.leader.full_volume.handed_back_by(cluster.now)
            better = [pod for pod in better if not pod.volume_full and pod.name not in tried]
        if (works and not cluster.leader.volume_full) or not better or self._is_excused(better):
            self.outage_s, self.limit_s = 0, PROMISED_S
            return
        self.outage_s += 1
        if not cluster.leader.has_api:
            self.limit_s = PROMISED_WITHOUT_API_S
        assert self.outage_s <= self.limit_s - ROUTING_S, f"no endpoint beside a fit member: {cluster.decision}"

    def _is_excused(self, better):
        cluster, leader = self.cluster, self.cluster.leader
        if leader.drained:
            return False
        if cluster.paused:
            return True
        if not leader.has_api and all(pod.silent for pod in better):
            return True
        if cluster.decision == KeepLeadership("back-off") and all(pod.volume_full for pod in better):
            return cluster.now - cluster.handovers[-1] <= LONGEST_BACK_OFF_S  # none of these pods is fit
        if not leader.selected:
            return False
        if cluster.decision == KeepLeadership("back-off"):
            was_elected_broken = self.worked_until == -math.inf
            return (
                cluster.now - self.suspect_at <= LONGEST_BACK_OFF_S
                and self._may_be_broken_by_leading()
                and not was_elected_broken
                and leader.has_api
            )
        since_election = list(takewhile(lambda change: change.reason == "transfer", reversed(cluster.failovers)))
        resigned = {change.from_ for change in since_election if cluster.now - change.at < ROLE_CHANGE_S}
        all_resigned = all(pod.name in resigned for pod in better)
        has_witness = any(pod.leads or not pod.silent for pod in self.was_ready_as_follower)
        return cluster.now - leader.started_at < STARTUP_S or (all_resigned and not has_witness)


def seems_broken(pod, now):
    return not (pod.ready or pod.seems_ready) or pod.unhealthy_since <= now or pod.listens is False


def can_serve(pod):
    is_unable = pod.refuses_transfers or pod.lagging or pod.listens is False
    return pod.may_lead and pod.works and pod.has_api and not is_unable


@pytest.mark.parametrize(
    "seeds",
    [
        range(50),
        pytest.param(range(50, 1000), marks=pytest.mark.slow),
        *(pytest.param(range(first, first + 500), marks=pytest.mark.long) for first in range(1000, 20_000, 500)),
    ],
    ids=str,
)
def test_service_has_an_endpoint_whenever_a_member_is_fit(seeds):
    for seed in seeds:
        with naming(seed):
            Scenario(seed).play()


def test_model_varies_every_input_of_the_decision(monkeypatch):
    seen = defaultdict(set)

    def record(leader, peers, ages_s):
        for facts in (leader, *peers):
            for name, value in msgspec.structs.asdict(facts).items():
                seen[type(facts).__name__, name].add(value)
        return decision.decide_handover(leader, peers, ages_s)

    monkeypatch.setattr(handover_model, "decide_handover", record)
    for seed in range(15):
        Scenario(seed).play()
        handover_model.play_disk_faults(seed, members=3)
    assert [name for name, values in seen.items() if len(values) < 2] == []


@contextlib.contextmanager
def naming(seed):
    try:
        yield
    except AssertionError as error:
        error.add_note(f"seed {seed}")
        raise


@settings(max_examples=30, deadline=None)
@given(clusters())
def test_leader_without_the_api_hands_over_before_kubernetes_marks_its_node(cluster):
    cluster.run(20, healthy)
    cluster.leader.api_lost_at = cluster.now
    for _ in range(60):
        cluster.run(1, healthy)
        assert cluster.labelled.ready
    assert len(cluster.handovers) == 1


def check_outage_of_the_whole_api(seed):
    """The members lose the API together, and the leader regains it up to a second after the others.

    If no request of a member has failed by then, the agents cannot tell this from an outage of the leader alone.
    """
    rng = random.Random(seed)
    cluster = Cluster([SimulatedPod(f"raftq-{n}", rng.randrange(10)) for n in range(3)], 1, 1)
    cluster.api_is_frozen = rng.random() < 0.5
    cluster.run(20, healthy)
    for pod in cluster.pods:
        pod.api_lost_at = cluster.now
    cluster.run(rng.randrange(1, 28), healthy)
    leader, *followers = cluster.pods
    unaware = [pod for pod in followers if not pod.contact.is_failing]
    for pod in followers:
        pod.api_lost_at = math.inf
    excused = []
    if not cluster.api_is_frozen:
        cluster.run(1, healthy)
        excused = [cluster.now] if cluster.leader in unaware else []
    leader.api_lost_at = math.inf
    cluster.run(20, healthy)
    assert cluster.handovers == excused, "handed over although all members had lost the API"


@given(st.integers())
@example(292)  # the outage ends just as the leader asks an unaware member
def test_outage_of_the_whole_api_moves_nothing_while_it_lasts(seed):
    check_outage_of_the_whole_api(seed)


def ignoring(**facts):
    """Return a `choose_successor` that assumes these facts about every peer."""
    return lambda peers, cause: transfer_target.choose_successor([replace(peer, **facts) for peer in peers], cause)


def with_room(peers):
    return [peer for peer in peers if not peer.volume_full]


def without(cause, find_causes=decision.find_causes):
    return lambda leader: [each for each in find_causes(leader) if each is not cause]


MISSING_RULES = {
    "changed labels": ("find_causes", without(TransferCause.POD_NOT_SELECTED)),
    "full volume": ("find_causes", without(TransferCause.DISK_FULL)),
    "serving successor": ("_needs_serving_successor", lambda cause, leader, peers: False),
    "successor's labels": ("choose_successor", ignoring(pod=transfer_target.READY)),
    "last resort": ("choose_successor", lambda peers, cause: transfer_target.choose_successor(with_room(peers), cause)),
    "settled leader": ("SETTLED_S", 600.0),
    "longest back-off": ("MAX_BACK_OFF_S", 600.0),
    "lost API": ("find_causes", without(TransferCause.API_UNREACHABLE)),
    "drained leader": ("find_causes", without(TransferCause.SHUTDOWN)),
    "nofailover": ("choose_successor", ignoring(may_lead=True)),
    "failed attempts": ("choose_successor", ignoring(since_attempt_s=math.inf)),
    "successor's API": ("choose_successor", ignoring(reaches_api=True)),
    "successor's health": ("choose_successor", ignoring(application_healthy=True)),
    "trust": ("_followers_can_be_ready", lambda leader, peers: False),
    "exemptions": ("_needs_back_off", lambda cause, leader, successor: leader.unready_for_s <= leader.leader_for_s),
}

# The seeds at which the searches for rare faults start. They only save time: if the model changes, the search goes on.
FIRST_SEEDS = {"settled leader": 84, "longest back-off": 289, "lost API": 32, "drained leader": 20, "exemptions": 85}


def play(seed):
    check_outage_of_the_whole_api(seed)
    Scenario(seed).play()


def search(monkeypatch, first_seed=0):
    """Return the first error that the patch causes, and check that its seed passes without the patch."""
    for seed in (*range(first_seed, 1000), *range(first_seed)):
        try:
            play(seed)
        except AssertionError as error:
            monkeypatch.undo()
            with naming(seed):
                play(seed)
            return str(error)
    pytest.fail("the model does not notice that the rule is missing")


@pytest.mark.slow
@pytest.mark.parametrize("rule", MISSING_RULES)
def test_model_finds_a_missing_rule(monkeypatch, rule):
    monkeypatch.setattr(decision, *MISSING_RULES[rule])
    assert re.search(r"handed|no endpoint", search(monkeypatch, FIRST_SEEDS.get(rule, 0)))


@pytest.mark.slow
def test_model_finds_that_an_idle_member_is_taken_to_reach_the_api(monkeypatch):
    monkeypatch.setattr(health_history.ApiContact, "reaches_api", lambda contact, now: not contact.is_failing)
    assert "all members had lost" in search(monkeypatch)


def depose_the_only_ready_pod():
    """The former leader lags briefly after the election. Random scenarios hardly ever contain these events."""
    scenario = Scenario(0)
    leader, *followers = scenario.cluster.pods
    scenario.broken.update(followers)
    scenario.wait(100)
    scenario.elect(next(pod for pod in followers if pod.may_lead))
    leader.lagging = True
    scenario.wait(1)
    scenario.repair(leader)
    scenario.wait(PROMISED_S)


def test_model_finds_that_a_deposed_leader_is_taken_to_have_resigned(monkeypatch):
    depose_the_only_ready_pod()  # the control
    monkeypatch.setattr(decision, "_has_just_resigned", lambda peer: peer.since_leading_s < ROLE_CHANGE_S)
    with pytest.raises(AssertionError, match="no endpoint"):
        depose_the_only_ready_pod()
