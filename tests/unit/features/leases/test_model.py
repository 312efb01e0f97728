"""A model of programs that elect themselves by a Lease: it is never released while its holder lives.

The real `prove_end` and `Holder` run against a model of Kubernetes: nodes with clocks, kubelets whose reports come
late, and programs that follow client-go. Random histories decide about everything else. One fault is left out, which
the rule cannot see: two instances of one container that run at the same time.

By hand, for many histories:

    .venv/bin/python tests/unit/features/leases/test_model.py 10000
"""

import random
import sys
from collections import Counter
from datetime import timedelta
from itertools import count

import pytest

from raftq_k8s.features.leases import proof
from raftq_k8s.features.leases.proof import Holder, holder_pod, prove_end
from raftq_k8s.kube.objects import (
    Container,
    ContainerState,
    ContainerStatus,
    Lease,
    LeaseMeta,
    LeaseSpec,
    ObjectMeta,
    Pod,
    PodSpec,
    PodStatus,
    Running,
    StatusCondition,
    Terminated,
)
from raftq_k8s.kube.rules import termination
from raftq_k8s.kube.rules.termination import Unproven, UnprovenReason
from tests.support.kube.recorded_pod import NOON

pytestmark = pytest.mark.slow

STEP_S = 0.25
LENGTH_S = 150.0
LEASE_S, DEADLINE_S, RETRY_S = 15.0, 10.0, 2.0
REPORT_S = 4.0
"""Longest time that a report of the kubelet is on its way."""
FAULTS = ("crash", "lose", "delete", "force", "collect", "freeze", "cut off", "silence", "clock")
"""Each history has some of them: so those meet more often that are harmless alone."""


class Node:
    def __init__(self, name):
        self.name, self.clock_s = name, 0.0
        self.frozen_until = self.cut_off_until = self.silent_until = 0.0
        """Until then its kubelet stands still; nothing of it reaches the API; its kubelet does not reach the API."""


class Program:
    """One instance of a container, with client-go's algorithm."""

    def __init__(self, pod, container, number, now):
        self.pod, self.container, self.id = pod, container, f"c{number}"
        self.identity = f"{pod.name}_{pod.identity or f'{number:08x}-0000-4000-8000-000000000000'}"
        self.started, self.finished, self.code, self.is_lost = pod.node.clock_s + now, None, 0, False
        self.seen, self.seen_at, self.next_look, self.renewed = None, now, now + 0.5, None

    @property
    def lives(self):
        return self.finished is None


class ModelPod:
    def __init__(self, name, node, now, *, is_numbered, identity, sidecar):
        self.name, self.node, self.is_numbered, self.identity = name, node, is_numbered, identity
        self.containers = ["manager", "proxy"] if sidecar else ["manager"]
        self.newest, self.last, self.starts_at, self.crashes = {}, {}, dict.fromkeys(self.containers, now + 0.5), 0
        self.ends_at = None
        """When the kubelet stops it."""
        self.is_over = False
        self.is_listed = True
        """Whether the API has its object."""
        self.reports, self.shown = [], None


class World:
    """One random history."""

    def __init__(self, seed):
        self.random, self.now, self.log, self.numbers = random.Random(seed), 0.0, [], count(1)
        self.nodes = [Node(name) for name in "ABC"]
        self.pods, self.programs = [], []
        self.holder, self.taken, self.renewed, self.version, self.writer = "", 0.0, 0.0, 0, None
        self.is_numbered = self.random.random() < 0.2
        self.identity = self.random.choice([None, None, None, "fixed"])
        self.sidecar = self.random.random() < 0.3
        self.container = self.random.choice([None, "manager"]) if self.sidecar else None
        self.known, self.lease, self.read_pod, self.asked_at = None, None, None, 0.0
        self.released = 0
        self.faults = self.random.sample(FAULTS, self.random.choice([1, 2, 3, 5]))
        for number in range(2):
            self.start_pod(number)

    def note(self, *what):
        self.log.append(f"{self.now:6.2f} " + " ".join(map(str, what)))

    # ------------------------------------------------------------------------------------------------------- Kubernetes

    def start_pod(self, number):
        name = f"web-{number}" if self.is_numbered else f"web-{next(self.numbers):05d}"
        node = self.random.choice([each for each in self.nodes if each.cut_off_until <= self.now] or self.nodes)
        options = {"is_numbered": self.is_numbered, "identity": self.identity, "sidecar": self.sidecar}
        self.pods.append(ModelPod(name, node, self.now, **options))
        self.note("pod", name, "on", node.name)

    def remove(self, pod):
        """Its object is gone, and its controller makes another one."""
        pod.is_listed = False
        self.start_pod(int(pod.name.rpartition("-")[2]))

    def record(self, pod):
        """What the kubelet knows of a pod."""
        statuses = []
        for name in pod.containers:
            newest, last = pod.newest.get(name), pod.last.get(name)
            state = ContainerState() if newest is None else recorded(newest)
            if newest is not None and not newest.lives and not pod.is_over and self.now >= newest.waits_at:
                state, last = ContainerState(), newest  # in back-off
            earlier = ContainerState() if last is None else recorded(last)
            statuses.append(ContainerStatus(name, newest.id if newest is not None else "", state, earlier))
        conditions = (StatusCondition("Ready", "False", "PodFailed"),) if pod.is_over else ()
        return Pod(
            ObjectMeta(pod.name, pod.name, "1", generate_name=generated_name(pod)),
            PodSpec(tuple(map(Container, pod.containers))),
            PodStatus("Failed" if pod.is_over else "Running", conditions, tuple(statuses)),
        )

    def sync(self, pod):
        """One look of the kubelet at a pod."""
        before = pod.reports[-1][1] if pod.reports else pod.shown
        if pod.ends_at is not None and self.now >= pod.ends_at:
            for each in pod.newest.values():
                if each.lives:
                    self.end(each, self.random.choice([0, 137]))
            if not pod.is_over:
                pod.is_over = True
                self.note("kubelet has ended", pod.name)
        report = self.record(pod)
        for name in pod.containers:
            newest = pod.newest.get(name)
            if newest is not None and not newest.lives and name not in pod.starts_at:
                pod.crashes += 1
                pod.starts_at[name] = self.now + (0.25 if pod.crashes < 2 else 10.0)
            if name in pod.starts_at and self.now >= pod.starts_at[name] and not pod.is_over:
                del pod.starts_at[name]
                if newest is not None:
                    pod.last[name] = newest
                pod.newest[name] = Program(pod, name, next(self.numbers), self.now)
                self.programs.append(pod.newest[name])
                self.note("start", pod.newest[name].identity)
        if report != before:
            pod.reports.append((self.now + self.random.choice([0.25, 0.25, 0.5, 1.0, REPORT_S]), report))

    def deliver(self, pod):
        if pod.node.cut_off_until > self.now or pod.node.silent_until > self.now:
            del pod.reports[:-1]  # the kubelet sends the latest one when it can
            pod.reports = [(max(due, pod.node.silent_until), each) for due, each in pod.reports]
            return
        while pod.reports and pod.reports[0][0] <= self.now:
            pod.shown = pod.reports.pop(0)[1]
            if pod.is_listed and pod.shown.is_over and pod.ends_at is not None:
                self.remove(pod)

    def end(self, program, code):
        program.finished, program.code = program.pod.node.clock_s + self.now, code
        program.waits_at = self.now + 0.5
        self.note("end of", program.identity, program.container)

    # --------------------------------------------------------------------------------------------------------- programs

    def elect(self, program):
        """One attempt of `tryAcquireOrRenew`."""
        clock, mine = program.pod.node.clock_s + self.now, self.holder == program.identity
        program.next_look = self.now + RETRY_S * (1.0 if mine else self.random.uniform(1.0, 2.2))
        if program.pod.node.cut_off_until <= self.now:
            if program.seen != self.version:
                program.seen, program.seen_at = self.version, self.now
            if not self.holder or mine or self.now > program.seen_at + LEASE_S:
                if not mine:
                    self.taken = clock
                    self.note("TAKEN by", program.identity, f"at {clock:.2f}")
                self.holder, self.renewed, self.writer = program.identity, clock, program
                self.version += 1
                program.seen, program.seen_at, program.renewed = self.version, self.now, self.now
                return
        if program.renewed is not None and self.now > program.renewed + DEADLINE_S:
            self.end(program, 1)  # as client-go's users do when they lose the Lease

    # ------------------------------------------------------------------------------------------------------------ agent

    def act(self):
        """The next step of the agent: read the Lease, read the pod, write."""
        if self.lease is None:
            meta = LeaseMeta("operator", "1", str(self.version))
            self.lease = Lease(meta, LeaseSpec(self.holder, at(self.taken), at(self.renewed)))
            if not self.holder or self.known is None or self.known.identity != self.holder:
                self.known = Holder(self.holder, self.now) if self.holder else None
            self.asked_at = self.now
        elif self.read_pod is None:
            named = [each for each in self.pods if each.name == holder_pod(self.lease) and each.shown is not None]
            listed = [each for each in named if each.is_listed]
            self.read_pod = (listed or named or [None])[-1]
            if listed and self.known is not None:
                self.known.observe(self.read_pod.shown, self.asked_at)
            if self.read_pod is None or self.known is None:
                self.lease = self.read_pod = None
        else:
            lease, pod, self.lease, self.read_pod = self.lease, self.read_pod, None, None
            try:
                found = prove_end(lease, pod.shown, self.container, self.known.seen_running)
            except Unproven:
                return
            if self.is_current(lease):
                self.note("RELEASED", self.holder, found)
                assert not self.writer.lives, "its holder lives"
                self.holder, self.version, self.released = "", self.version + 1, self.released + 1

    def is_current(self, lease):
        """Whether the API carries out a write that names this state."""
        return lease.metadata.resource_version == str(self.version)

    # ----------------------------------------------------------------------------------------------------------- faults

    def fail(self):
        pod, node = self.random.choice(self.pods[-3:]), self.random.choice(self.nodes)
        if self.writer is not None and self.random.random() < 0.5:
            pod = self.writer.pod
            node = pod.node
        running = [each for each in pod.newest.values() if each.lives]
        match self.random.choice(["crash", *self.faults]):
            case "crash" if running:
                self.end(self.random.choice(running), 137)
            case "lose" if running:
                lost = self.random.choice(running)
                lost.is_lost = True
                self.note("runtime loses", lost.identity)
            case "delete" if pod.is_listed and pod.ends_at is None:
                pod.ends_at = self.now + self.random.choice([0.5, 5.0])
                self.note("delete", pod.name)
            case "force" if pod.is_listed:
                pod.ends_at = self.now + self.random.choice([2.0, 30.0])
                self.note("delete by force", pod.name)
                self.remove(pod)
            case "collect" if pod.is_listed and pod.shown is not None:
                self.note("control plane calls it failed", pod.name)
                status = pod.shown.status
                failed = PodStatus("Failed", status.conditions, status.container_statuses)
                pod.shown = Pod(pod.shown.metadata, pod.shown.spec, failed)
            case "freeze":
                node.frozen_until = self.now + self.random.choice([3.0, 30.0])
                self.note("kubelet stands still on", node.name)
            case "cut off":
                node.cut_off_until = self.now + self.random.choice([3.0, 20.0, 40.0])
                node.silent_until = node.cut_off_until + self.random.choice([0.0, 5.0, 20.0])
                self.note("node is cut off", node.name)
            case "silence":
                node.silent_until = self.now + self.random.choice([5.0, 20.0])
                self.note("kubelet does not reach the API from", node.name)
            case "clock":
                node.clock_s += self.random.choice([-60.0, -20.0, -5.0, -2.0, 20.0, 60.0])
                self.note("clock of", node.name, "is set to", node.clock_s)

    def run(self):
        next_fault = 10.0
        while self.now < LENGTH_S:
            self.now += STEP_S
            if self.now >= next_fault:
                self.fail()
                next_fault = self.now + self.random.choice([0.5, 2.0, 6.0, 12.0, 25.0])
            for program in self.programs:
                if program.lives and program.container == "manager" and self.now >= program.next_look:
                    self.elect(program)
            for pod in self.pods:
                if pod.node.frozen_until <= self.now:
                    self.sync(pod)
                self.deliver(pod)
            for _ in range(self.random.choice([0, 1, 1, 3])):
                self.act()
        return self.released


def generated_name(pod):
    return "" if pod.is_numbered else "web-"


def at(seconds):
    return NOON + timedelta(seconds=seconds)


def recorded(program):
    started = at(program.started // 1)
    if program.is_lost:
        return ContainerState(terminated=Terminated(program.id, 255, "Error", "", started, at(program.started + 60)))
    if program.lives:
        return ContainerState(running=Running(started))
    return ContainerState(
        terminated=Terminated(program.id, program.code, "Error", "", started, at(program.finished // 1))
    )


def search(seeds):
    """Number of releases."""
    released = 0
    for seed in seeds:
        world = World(seed)
        try:
            released += world.run()
        except AssertionError as error:
            raise AssertionError(f"seed {seed}: {error}\n" + "\n".join(world.log)) from None
    return released


def test_no_lease_is_released_whose_holder_lives():
    assert search(range(40)) > 20


@pytest.mark.long
def test_no_lease_is_released_whose_holder_lives_in_many_histories():
    search(range(40, 500))


def last_end(pod, container):
    """Whatever the container does now."""
    for each in pod.container(container).instances:
        if isinstance(each, Terminated):
            return each
    raise Unproven(UnprovenReason.RUNS, "it has never ended")


def observe_all(self, pod, asked_at_s):
    self.seen_running |= {f"c{number}" for number in range(500)}


@pytest.mark.parametrize(
    ("missing", "broken", "seeds"),
    [
        ("an end that nobody saw is none", (termination, "_LOST_EXIT_CODE", None), range(20)),
        ("no next instance is on record", (proof, "recorded_end", last_end), range(20)),
        ("the record is that of the holder", (proof, "_check_instance", lambda *arguments: None), range(20)),
        ("the instance was seen with its holder", (Holder, "observe", observe_all), range(230, 240)),
        (
            "the identity is new in each process",
            (proof, "_has_unique_identity", lambda *arguments: True),
            range(100, 110),
        ),
        ("names of pods are unique", (sys.modules[__name__], "generated_name", lambda pod: "web-"), range(50, 60)),
        (
            "the kubelet itself has ended the pod",
            (Pod, "is_over", property(lambda self: self.status.phase == "Failed")),
            range(560, 570),
        ),
        ("writes are conditional", (World, "is_current", lambda self, lease: True), range(390, 400)),
    ],
)
def test_model_notices_a_missing_rule(monkeypatch, missing, broken, seeds):
    monkeypatch.setattr(*broken)
    with pytest.raises(AssertionError, match="its holder lives"):
        search(seeds)


if __name__ == "__main__":
    released = Counter[int]()
    for number in range(int(sys.argv[1])):
        released[search([number])] += 1
    print("histories by releases:", dict(sorted(released.items())))
