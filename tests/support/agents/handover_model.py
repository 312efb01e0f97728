"""A simulated cluster around the pure modules that decide on handovers. It advances in steps of one second.

Kubernetes learns late whether an application works, through probes. An agent learns late that it has lost the API,
through its watch, and Kubernetes marks its pod even later. A Raft election ignores all of that. Only an agent's own
check of the application's port has no delay. An idle agent notices a hung disk only at its next probe.
"""

import math
import random
from collections import deque
from dataclasses import dataclass, field

from hypothesis import strategies as st

from raftq_k8s.controllers.handover.decision import HandOver, LeaderHealth, decide_handover, find_causes
from raftq_k8s.controllers.handover.disk_stall import DiskStall
from raftq_k8s.controllers.handover.health_history import ApiContact, FullVolumeHistory, ReadinessHistory
from raftq_k8s.controllers.handover.listeners import LEADER_INTERVAL_S, ListenerHistory, Listeners, counting_ports
from raftq_k8s.controllers.handover.peer_health import PeerHealth
from raftq_k8s.controllers.handover.transfer_target import (
    UNSELECTED,
    Peer,
    PodHealth,
    choose_successor,
    resigned_members,
)
from raftq_k8s.node.status import Failover, TransferCause
from raftq_k8s.raft.membership import Member, Membership
from raftq_k8s.raft.quorum import configuration_of
from raftq_k8s.status.history import MAX_FAILOVERS
from raftq_k8s.status.node import DISK_BUSY_S, DISK_STALLED_S
from raftq_k8s.storage.sqlite import PROBE_INTERVAL_S

KEEP_ALIVE_S, PERIODIC_LIST_S, LIST_INTERVAL_S, NODE_MARKED_S, UNHEALTHY_AFTER_S = 12, 32, 2, 30, 30
CONFIRMED_BY_A_LIST = {"pod-not-ready", "pod-not-selected", "disk-full", "disk-stalled", "preference"}
PORT, TOLERANCE_S = 8080, 0.05


@dataclass(eq=False)
class SimulatedPod:
    name: str
    phase_s: int
    """When it is probed, within the period."""
    nofailover: bool = False
    priority: int = 0
    in_zone: bool = False
    refuses_transfers: bool = False
    """It does not take over, and does not say so beforehand."""
    silent: bool = False
    """It does not answer the leader's query about its health in time."""
    lagging: bool = False
    volume_full: bool = False
    selected: bool = True
    revision: int = 0
    created_at: float = 0
    drained: bool = False
    terminating: bool = False
    leads: bool = False
    role_changed_at: float = -math.inf
    led_until: float = -math.inf
    ready: bool = False
    ready_until: float = -math.inf
    failures: int = 0
    unhealthy_since: float = math.inf
    api_lost_at: float = math.inf
    listens: bool | None = None
    """Whether the application's routed port has a listener. `None` if the agent does not check any port."""
    disk_hung_at: float = math.inf
    operation_s: float = 1
    """The duration of each storage operation, on a disk that works."""
    idle_s: float = 0
    """The pause after each storage operation."""
    # The agent's memory
    disk_wait_s: float = 0
    stall: DiskStall = field(default_factory=DiskStall)
    started_at: float = 0
    seems_ready: bool | None = False
    seems_selected: bool = True
    must_list: bool = False
    full_volume: FullVolumeHistory = field(default_factory=FullVolumeHistory)
    contact: ApiContact = field(default_factory=ApiContact)
    history: ReadinessHistory = field(default_factory=lambda: ReadinessHistory(0))
    ports: ListenerHistory = field(default_factory=lambda: ListenerHistory(0, TOLERANCE_S))

    @property
    def has_api(self):
        return self.api_lost_at == math.inf

    @property
    def works(self):
        return self.ready and self.selected and self.unhealthy_since == math.inf

    @property
    def may_lead(self):
        return not (self.nofailover or self.drained) and self.disk_wait_s < DISK_STALLED_S


@dataclass
class Cluster:
    pods: list[SimulatedPod]
    period_s: int
    failure_threshold: int

    def __post_init__(self):
        self.now = 0
        self.paused = False
        self.has_disk_faults = False
        self.api_is_frozen = False
        """Connections to a frozen API server stay open, so only the periodic list notices it."""
        self.handovers, self.attempts = [], {}
        self.failovers = deque(maxlen=MAX_FAILOVERS)
        self.preferred = self.label_holder = None
        self.decision = None
        self.leader = self.labelled = self.pods[0]
        self.leader.leads, self.elected_at = True, 0
        self._observe(self.leader)

    def run(self, seconds, works, listens=None):
        """`works(pod, age_s)` says whether the application responds, `age_s` after the pod's last change of role.

        `listens` says in the same way whether its port has a listener.
        """
        for _ in range(seconds):
            self.now += 1
            if self.has_disk_faults:
                self._watch_disks()
            for pod in self.pods:
                self._probe(pod, works(pod, self.now - pod.role_changed_at))
                self._watch(pod)
                if listens is not None:
                    pod.listens = listens(pod, self.now - pod.role_changed_at)
                    self._observe(pod)
            self._decide()
            self.label_holder = None
            if self.leader.has_api:
                self.labelled = None if self.leader.drained else self.leader
            elif self.labelled is not None and self.labelled.has_api:
                self.labelled = None

    def elect(self, pod):
        """Let `pod` win an election that the leader has not asked for."""
        self._change_leader(pod, "silent")

    def transfer(self, pod):
        self._change_leader(pod, "transfer")

    def _change_leader(self, pod, reason):
        previous = self.leader
        self.failovers.append(Failover(self.now, previous.name, pod.name, 0, reason, 0.0))
        previous.leads, previous.role_changed_at, previous.led_until = False, self.now, self.now
        self.leader, self.elected_at, self.attempts = pod, self.now, {}
        self.preferred = self.label_holder = None
        pod.leads, pod.role_changed_at = True, self.now
        self._observe(previous)
        self._observe(pod)

    def transfer_on_request(self):
        if (successor := choose_successor(self._peers(), TransferCause.REQUESTED)) is not None:
            self._try_transfer(successor.name)

    def restart(self, pod):
        """Restart the agent. A terminating pod is replaced."""
        pod.created_at = self.now if pod.terminating else pod.created_at
        pod.drained = pod.terminating = pod.ready = pod.seems_ready = False
        pod.started_at, pod.must_list = self.now, True
        pod.contact, pod.history, pod.full_volume = ApiContact(), ReadinessHistory(self.now), FullVolumeHistory()
        pod.ports = ListenerHistory(self.now, TOLERANCE_S)

    def hang_disks(self, *hung):
        """Let the disks of exactly these pods hang from now on."""
        self.has_disk_faults = True
        for pod in self.pods:
            pod.disk_hung_at = min(pod.disk_hung_at, self.now) if pod in hung else math.inf

    def slow_down_disks(self, operations_s, idle_s):
        """Give each pod's storage operations a duration. An infinite one is a hang."""
        for pod, operation_s in zip(self.pods, operations_s, strict=True):
            pod.operation_s, pod.idle_s = operation_s, idle_s
        self.hang_disks(*(pod for pod in self.pods if pod.operation_s == math.inf))

    def _watch_disks(self):
        for pod in self.pods:
            if pod.disk_hung_at < math.inf:
                pod.disk_wait_s = max(0, self.now - pod.disk_hung_at - min(pod.phase_s, PROBE_INTERVAL_S))
            else:
                elapsed_s = (self.now + pod.phase_s) % (pod.operation_s + pod.idle_s)
                pod.disk_wait_s = elapsed_s if elapsed_s < pod.operation_s else 0
        configuration = configuration_of(Membership(tuple(Member(pod.name, pod.name) for pod in self.pods)))
        for pod in self.pods:
            others = (each for each in self.pods if each is not pod and not each.silent)
            answers = {each.name: PeerHealth(disk_wait_s=each.disk_wait_s, incarnation=each.name) for each in others}
            connected = {each.name for each in self.pods if each is not pod}
            pod.stall.observe(self.now, pod.disk_wait_s, configuration, connected, answers, leads=pod.leads)
            if pod.stall.steps_aside:
                has_stalled = pod.disk_hung_at < math.inf or pod.operation_s > DISK_STALLED_S
                assert has_stalled, "stepped aside although its disk works"
                assert self._majority_seems_to_write(), "stepped aside without a majority that can write"

    def _majority_seems_to_write(self):
        """No rule can know of a disk that has only just hung."""
        writing = [pod for pod in self.pods if self.now - pod.disk_hung_at < PROBE_INTERVAL_S + DISK_BUSY_S]
        return 2 * sum(pod.operation_s <= DISK_BUSY_S for pod in writing) > len(self.pods)

    def _probe(self, pod, works):
        if not pod.has_api:  # the kubelet cannot report
            pod.ready &= self.now - pod.api_lost_at < NODE_MARKED_S or not any(each.has_api for each in self.pods)
        elif (self.now + pod.phase_s) % self.period_s == 0:
            works &= not (pod.drained or pod.stall.is_unready)
            pod.failures = 0 if works else pod.failures + 1
            pod.ready = works or (pod.ready and pod.failures < self.failure_threshold)
        if pod.ready:
            pod.ready_until = self.now

    def _watch(self, pod):
        seems_ready = pod.ready and pod.selected
        if pod.has_api:
            pod.seems_selected = pod.selected
        if pod.must_list or not pod.has_api:
            self._list_if_due(pod)
            seems_ready = seems_ready if pod.has_api else pod.seems_ready
            seems_ready = None if pod.contact.is_lost(self.now) else seems_ready
        if seems_ready != pod.seems_ready:
            pod.seems_ready = seems_ready
            self._observe(pod)

    def _list_if_due(self, pod):
        pod.must_list |= (self.now + 3 * pod.phase_s) % PERIODIC_LIST_S == 0
        pod.must_list |= not self.api_is_frozen and self.now - pod.api_lost_at >= KEEP_ALIVE_S
        if pod.must_list and (self.now + pod.phase_s) % LIST_INTERVAL_S == 0:
            pod.must_list = not pod.has_api
            (pod.contact.succeeded if pod.has_api else pod.contact.failed)(self.now)

    def _observe(self, pod):
        if pod.listens is not None:
            self._check_port(pod)
        ready = bool(pod.seems_ready) and not pod.ports.listeners.crashed_ports()
        pod.history.observe(self.now, ready=ready, leads=pod.leads, pod_age_s=self.now - pod.created_at)

    def _check_port(self, pod):
        """Check the port, and repeat that for as long as the agent tolerates a gap."""
        at = self.now
        while True:
            pod.ports.observe(at, {PORT: pod.listens}, leads=pod.leads, pod_age_s=self.now - pod.created_at)
            if pod.ports.next_check_s >= LEADER_INTERVAL_S:
                return
            at += pod.ports.next_check_s

    def _counting_ports(self):
        return counting_ports(pod.ports.listeners for pod in self.pods if pod.leads or not pod.silent)

    def _peers(self):
        return [self._peer(pod) for pod in self.pods if not pod.leads]

    def _peer(self, pod):
        self._observe(pod)
        ready = pod.ready if self.leader.has_api else None if pod.silent else pod.seems_ready
        health = None if ready is None else PodHealth(ready, pod.terminating)
        listeners = Listeners() if pod.silent else pod.ports.listeners
        has_crashed = bool(listeners.lost) and bool(listeners.crashed_ports(self._counting_ports()))
        reports_silent_port = not pod.silent and pod.listens is False and bool(pod.ports.silent([PORT]))
        return Peer(
            name=pod.name,
            caught_up=not pod.lagging,
            volume_full=pod.volume_full,
            may_lead=pod.may_lead or pod.silent,
            disk_wait_s=0 if pod.silent else pod.disk_wait_s,
            pod=UNSELECTED if self.leader.has_api and not pod.selected else health,
            application_healthy=pod.unhealthy_since == math.inf and not has_crashed,
            open_ports=listeners.open,
            is_starting=reports_silent_port and PORT in self._counting_ports(),
            pod_age_s=self.now - pod.created_at,
            reaches_api=None if pod.silent else pod.contact.reaches_api(self.now),
            ready_as_follower=pod.history.ready_as_follower and not pod.silent,
            answered=not pod.silent,
            outdated=pod.revision == self.leader.revision,
            preference=(pod.priority, pod.in_zone),
            since_leading_s=self.now - pod.led_until,
            resigned=pod.name in resigned_members(self.failovers),
            since_attempt_s=self.now - self.attempts.get(pod.name, -math.inf),
        )

    def _decide(self):
        pod, self.decision = self.leader, None
        pod.full_volume.observe(is_full=pod.volume_full)
        health = PodHealth(pod.seems_ready, pod.terminating) if pod.seems_selected else UNSELECTED
        closed_ports = pod.ports.listeners.lost and pod.ports.listeners.crashed_ports(self._counting_ports())
        closed_for_s = pod.ports.closed_for_s(min(closed_ports, default=None), self.now)
        leader = LeaderHealth(
            pod=None if pod.seems_ready is None else health,
            application_failed=self.now - pod.unhealthy_since >= UNHEALTHY_AFTER_S,
            closed_ports=closed_ports,
            has_lost_api=pod.contact.is_lost(self.now),
            volume_full=pod.volume_full,
            lacks_quorum=pod.stall.lacks_quorum,
            steps_aside=pod.stall.steps_aside,
            doubtful_disks=pod.stall.doubtful_disks,
            handed_back_by=pod.full_volume.handed_back_by(self.now),
            preferred=self.preferred and self.preferred.name,
            drained=pod.drained,
            paused=self.paused,
            ready_as_follower=pod.history.ready_as_follower,
            unhealthy_for_s=max(0, self.now - pod.unhealthy_since, closed_for_s),
            unready_for_s=pod.history.unready_for_s(self.now),
            label_holder=self.label_holder and self.label_holder.name,
            leader_for_s=self.now - self.elected_at - 0.5,  # within a step, the election comes after the probes
            member_for_s=self.now - pod.started_at,
        )
        if not find_causes(leader):
            return
        for each in self.pods:
            each.must_list |= leader.has_lost_api
        histories = [each.history for each in self.pods if each.leads or not each.silent]
        ages_s = [self.now - at for history in histories for at in history.handovers]
        peers = self._peers()
        pod.ports.remember((port for peer in peers for port in peer.open_ports), self.now)
        self.decision = decide_handover(leader, peers, ages_s)
        if isinstance(self.decision, HandOver):
            self._hand_over(self.decision)

    def _hand_over(self, handover):
        previous, cause = self.leader, handover.cause
        assert previous.drained or not self.paused, "handed over during a pause"
        has_crashed = cause is TransferCause.APPLICATION_UNHEALTHY and previous.unhealthy_since == math.inf
        if (cause in CONFIRMED_BY_A_LIST or has_crashed) and not previous.has_api:
            previous.must_list = True
        elif cause is TransferCause.API_UNREACHABLE and previous.has_api:  # the confirming list succeeds
            previous.contact.succeeded(self.now)
        elif self._try_transfer(handover.successor):
            served = previous.works and previous.has_api and previous.seems_ready and not previous.drained
            served &= previous.listens is not False
            if served or cause is TransferCause.POD_NOT_READY:
                assert self.leader.works, "handed over to a pod that is no better"
            if has_crashed:
                assert self.leader.listens, "handed over to a pod whose port is closed too"
            if previous.has_api and not previous.drained:
                assert self.leader.selected, "handed over to a pod that no Service selects"
            if cause is TransferCause.DISK_FULL:
                previous.full_volume.handed_over(self.leader.name, self.now)
            self.handovers.append(self.now)
            previous.history.handovers += [self.now] * handover.adds_back_off
        self.preferred = None

    def _try_transfer(self, name):
        successor = next(pod for pod in self.pods if pod.name == name)
        assert successor.may_lead or successor.silent, "handed over to a member that may not lead"
        self.attempts[name] = self.now
        if successor.may_lead and not successor.refuses_transfers:
            self.transfer(successor)
        return successor.leads


@st.composite
def clusters(draw, longest_period_s=10):
    phases_s = draw(st.lists(st.integers(0, longest_period_s), min_size=2, max_size=5))
    pods = [SimulatedPod(f"raftq-{ordinal}", phase_s) for ordinal, phase_s in enumerate(phases_s)]
    return Cluster(pods, draw(st.integers(1, longest_period_s)), draw(st.integers(1, 3)))


def healthy(pod, age_s):
    return True


def settled_cluster(seed, members):
    """Return a cluster with the chart's readiness probe, whose pods have been healthy for a while."""
    rng = random.Random(seed)
    cluster = Cluster([SimulatedPod(f"raftq-{n}", rng.randrange(6)) for n in range(members)], 2, 3)
    cluster.run(20, healthy)
    return cluster


def _check_preference_is_ignored(cluster, preferred):
    leader, cluster.preferred = cluster.leader, preferred
    cluster.run(1, healthy)
    cluster.preferred = None
    assert cluster.leader is leader, "handed over although nobody can be elected"


def play_disk_faults(seed, members):
    """Hang and repair random disks, and check the outcome of each fault that lasts."""
    rng, cluster = random.Random(seed), settled_cluster(seed, members)
    for seconds in rng.choices([1, 4, 9, 12, 30, 30], k=12):
        hung = rng.sample(cluster.pods, rng.randint(0, members))
        cluster.hang_disks(*hung)
        cluster.run(seconds, healthy)
        if cluster.leader.stall.lacks_quorum:
            _check_preference_is_ignored(cluster, rng.choice(cluster.pods))
        if seconds == 30:
            assert cluster.labelled.ready, "left the Service without an endpoint"
        if seconds == 30 and 2 * len(hung) < members:
            assert {pod for pod in cluster.pods if not pod.ready} == set(hung), "looks healthy with a hung disk"
