"""Checks on random histories that two applications never run at the same time, given the lease's assumptions.

Consensus is replaced by a model (`consensus_model.py`). Agents can freeze at any time, even between a decision and its
execution, but their watchdogs do not. Agents are killed together with their watchdog. In a container, that leaves no
process behind. Elsewhere, the application's child processes may run until its lease expires. Occasionally all members
but one are lost, and the survivor continues as a new cluster with part of the log.
"""

import math
import random
from typing import NamedTuple

import pytest

from raftq_k8s.features.application import application_lease as rule
from raftq_k8s.features.application.application_lease import (
    AcquireLease,
    ApplicationLease,
    ApplicationView,
    LeaseTimings,
    ReleaseLease,
    StartApplication,
    StopApplication,
    TransferLeadership,
)
from raftq_k8s.features.lease import LeaseDeadlines
from raftq_k8s.state.commands import ApplicationStarting, ApplicationStopped
from raftq_k8s.state.machine import ClusterFlags
from tests.support.programs.consensus_model import WINDOW, ModelConsensus, ModelMember, TwoAtOnce

STOP = 6000.0
NAMES = ("a", "b", "c")


class Orphan(NamedTuple):
    """An application whose agent and watchdog have died. It stops when its lease expires."""

    rate: float
    kill_at: float


class Agent(ModelMember):
    def __init__(self, world, name, in_container):
        super().__init__(world, ClusterFlags())
        self.name, self.in_container = name, in_container
        self.place = f"{name}@{world.next_place()}"
        self.watched: LeaseDeadlines | None = None
        """Last lease sent to the watchdog, while the application runs."""
        self.start_process()

    def start_process(self):
        self.lease = ApplicationLease(self.place, LeaseTimings(WINDOW, STOP, unhealthy_after=3000.0))
        self.pending = None

    def is_witness(self):
        """Return whether a restart of this agent proves that its previous application has exited."""
        return self.in_container

    def restart(self):
        """Kill the agent and its watchdog, and start both again."""
        if not self.in_container:
            self.leave_orphan()
        self.watched = None
        if not self.is_witness():
            self.place = f"{self.name}@{self.world.next_place()}"
        self.leads_until = -math.inf
        self.start_process()

    def leave_orphan(self):
        if self.watched is not None:
            self.world.orphans.append(Orphan(self.rate, self.watched.kill_at))

    def raft(self):
        leads = self.clock() < self.leads_until
        return ApplicationView(
            *(self.clock(), self.term, leads, self.leads_until, self.world.first_term, self.log.snapshot.latest_term),
            leader=self.world.leader.name,
            applied=True,
            holder=self.log.snapshot.application,
        )

    def watch(self):
        """Act as the watchdog, which relies only on the latest lease and its own clock."""
        if self.watched is not None and self.clock() >= self.watched.kill_at:
            self.watched = None

    def act(self):
        rng = self.world.rng
        if self.pending is not None:
            doing, self.pending = self.pending, None
            doing()
            return
        if rng.random() < 0.01:
            self.lease.report_health(rng.random() < 0.6, self.clock())
        if rng.random() < 0.002:
            self.lease.suspended = not self.lease.suspended
        act = self.lease.next_action(self.raft())
        if self.watched is not None and self.lease.lease is not None:
            self.watched = self.lease.lease
        match act:
            case AcquireLease(term):
                self.pending = lambda: self.world.submit(
                    self, ApplicationStarting(term, self.place, self.lease.timings.stops_within_ms)
                )
            case StartApplication():
                self.lease.starting(self.raft())
                lease = self.lease.lease
                self.pending = lambda: self.start(lease)
            case StopApplication():
                self.pending = self.stop
            case ReleaseLease(term):
                self.pending = lambda: self.release(term)
            case TransferLeadership():
                self.pending = self.hand_over

    def start(self, lease):
        if self.clock() < lease.terminate_at:  # the watchdog starts it
            self.watched = lease
            self.lease.promoted(lease.term)
        else:
            self.lease.start_failed(lease.term)

    def stop(self):
        if self.world.rng.random() < 0.3:
            self.pending = self.stop  # the application is slow to stop
            return
        self.watched = None
        self.lease.stopped()

    def release(self, term):
        if not self.world.submit(self, ApplicationStopped(term)):
            self.lease.release_unknown(term)

    def hand_over(self):
        gives_up = self.lease.needs_new_term(self.term)
        if self.clock() < self.leads_until and (gives_up or self.world.rng.random() < 0.7):
            self.world.elect(transfer=True)
        self.lease.transfer_ended(self.clock())


class World(ModelConsensus):
    def __init__(self, seed, restart_rate):
        self.rng = random.Random(seed)
        self.restart_rate = restart_rate
        self.now = 0.0
        self.log = []
        self.late = []
        self.places = 0
        self.orphans = []
        self.agents = [Agent(self, name, self.rng.random() < 0.5) for name in NAMES]
        self.leader = self.agents[0]
        self.term = 0
        self.first_term = 1
        self.starts = 0
        self.elect(transfer=True)

    def next_place(self):
        self.places += 1
        return self.places

    def recover(self):
        """Recover from a lost quorum.

        The survivor has part of the log, and each application stops when its lease expires.
        """
        for agent in self.agents:
            agent.leave_orphan()
        self.log, self.late = self.log[: self.rng.randint(0, len(self.log))], []
        self.agents = [Agent(self, name, self.rng.random() < 0.5) for name in NAMES]
        self.leader = self.agents[0]
        self.term += 1000
        self.first_term = self.term + 1
        self.elect(transfer=True)

    def restart(self, agent):
        agent.restart()
        self.has_leader = self.has_leader and agent is not self.leader

    def elected(self):
        self.has_leader = True

    def submit(self, agent, command):
        """Submit a command, and return whether its outcome is known."""
        if agent.clock() < agent.leads_until and agent is not self.leader:
            return False  # the command is appended to a log that is never committed
        fate = self.rng.random()
        if fate < 0.15:
            self.late.append(command)  # the command is delivered again at a random later time
        if fate < 0.1:
            return False
        self.log.append(command)
        if fate < 0.2:
            return False
        agent.follow_log(len(self.log))
        return True

    def step(self):
        rng = self.rng
        self.now += rng.choice((1.0, 20.0, 100.0, 300.0))
        for agent in self.agents:
            agent.watch()
        self.check()
        if rng.random() < 0.05:
            self.elect(transfer=rng.random() < 0.3)
        if self.late and rng.random() < 0.05:
            self.log.append(self.late.pop(rng.randrange(len(self.late))))
        if rng.random() < 0.01:
            rng.choice(self.agents).frozen_until = self.now + rng.choice((100.0, 2000.0, 20_000.0))
        if rng.random() < self.restart_rate:
            self.restart(rng.choice(self.agents))
        if rng.random() < 0.0005:
            self.recover()
        if self.has_leader and self.leader.frozen_until <= self.now and rng.random() < 0.7:
            self.round()
        for agent in rng.sample(self.agents, len(self.agents)):
            if agent.frozen_until > self.now:
                continue
            if agent is not self.leader and rng.random() < 0.3:
                agent.hear(rng)
            for _ in range(rng.randint(0, 3)):
                ran = agent.watched is not None
                agent.act()
                self.starts += not ran and agent.watched is not None
                self.check()

    def check(self):
        self.orphans = [orphan for orphan in self.orphans if self.now * orphan.rate < orphan.kill_at]
        running = [agent for agent in self.agents if agent.watched is not None]
        if len(running) + len(self.orphans) > 1:
            raise TwoAtOnce(f"{self.now:.0f}: {[(agent.place, agent.watched) for agent in running]}, {self.orphans}")


@pytest.fixture(autouse=True)
def longest_lease(monkeypatch):
    """Shorten the longest lease to the model's lease, because 60 seconds would fill most of a history."""
    monkeypatch.setattr(rule, "LONGEST_LEASE", STOP)


def lived(seed, restart_rate, steps=1500):
    """Run one history and return the number of starts. `restart_rate` is the probability of a restart in each step."""
    world = World(seed, restart_rate)
    for _ in range(steps):
        world.step()
    return world.starts


@pytest.mark.slow
def test_two_applications_never_run_at_once():
    starts = [lived(seed, restart_rate=0.01) for seed in range(20)]
    assert min(starts) > 2  # the application does run, so the check is not vacuous
    assert sum(lived(seed, restart_rate=0.1) for seed in range(60, 90)) > 30


@pytest.mark.long
def test_two_applications_never_run_at_once_in_many_histories():
    assert min(lived(seed, restart_rate=0.01) for seed in range(20, 60)) > 2


def does_not_wait(lease, raft, original):
    act = original(lease, raft)
    if raft.leads and raft.holder is not None and isinstance(act, rule.Wait) and lease.phase == rule.NotRunning():
        return AcquireLease(raft.term)
    return act


def starts_again_after_an_unknown_release(lease, raft, original):
    lease._released_term = 0
    return original(lease, raft)


def releases_before_it_has_stopped(lease, raft, original):
    act = original(lease, raft)
    if isinstance(act, StopApplication) and lease._holds(raft.holder):
        return ReleaseLease(raft.holder.term)
    return act


def relies_on_the_time_of_the_last_observation(lease, raft, original):
    act = original(lease, raft)
    if raft.leads and isinstance(lease.phase, rule.ApplicationRunning):
        lease.lease = LeaseDeadlines(raft.term, raft.now + STOP / 2, raft.now + STOP + WINDOW)
    return act


@pytest.mark.slow
@pytest.mark.parametrize(
    "wrong",
    [
        does_not_wait,
        starts_again_after_an_unknown_release,
        releases_before_it_has_stopped,
        relies_on_the_time_of_the_last_observation,
    ],
)
def test_histories_reveal_a_wrong_rule(monkeypatch, wrong):
    original = ApplicationLease.next_action
    monkeypatch.setattr(ApplicationLease, "next_action", lambda lease, raft: wrong(lease, raft, original))
    with pytest.raises(TwoAtOnce):
        # The rarest violation needs seed 175.
        sum(lived(seed, restart_rate=0.0) for seed in (*range(170, 300), *range(170)))


def restarted_leader_continues(world, agent):
    leads_until = agent.leads_until
    agent.restart()
    agent.leads_until = leads_until


@pytest.mark.slow
@pytest.mark.parametrize(
    ("owner", "part", "without", "first_seed"),
    [
        (Agent, "is_witness", lambda agent: True, 0),  # even outside a container
        (World, "restart", restarted_leader_continues, 50),  # in the term whose lease it has released
        (ApplicationView, "may_lack_start", False, 9),
    ],
)
def test_histories_reveal_a_missing_part(monkeypatch, owner, part, without, first_seed):
    """`first_seed` is the first seed that revealed the fault. Other seeds are tried too, in case the model changes."""
    monkeypatch.setattr(owner, part, without)
    with pytest.raises(TwoAtOnce):
        sum(lived(seed, restart_rate=0.1) for seed in (*range(first_seed, 300), *range(first_seed)))
