"""Checks on random histories that a singleton never runs twice at the same time, and that fencing tokens increase.

The histories stay within the assumptions of `lease.py`. The election coordinators, wrappers and watchdogs are the real
ones, and consensus is replaced by a model (`consensus_model.py`). A leader's uncommitted entries may or may not be
committed by its successor.

Requests and responses arrive late and in any order. Agents and wrappers can freeze at any time, even between a decision
and its execution, but watchdogs do not. Containers are killed and restarted, and one is started twice, as a kubelet may
do after a timeout. Occasionally the cluster is lost, and a new one continues with part of its log or is installed with
empty volumes.
"""

import random

import pytest

from raftq_k8s.programs import desk as rule
from raftq_k8s.programs.desk import Desk, Invitation, PreviousStart
from raftq_k8s.programs.lease import RaftView
from raftq_k8s.run.wrapper import Wrapper
from raftq_k8s.state.elections import ElectionTable
from simulator.candidates import LEASE, SimulatedContainer, SimulatedDesk
from tests.support.programs.broken_desks import (
    believes_every_report,
    changed,
    forgets_its_election,
    forgets_its_renewals,
    knows_every_start,
)
from tests.support.programs.consensus_model import WINDOW, ModelConsensus, ModelMember, TwoAtOnce


class Agent(ModelMember):
    def __init__(self, world):
        super().__init__(world, ElectionTable())
        self.desk = SimulatedDesk(self, world.rng, WINDOW)
        self.pending = []
        """Actions that have been decided but not yet carried out."""

    def look(self):
        leads = self.clock() < self.leads_until
        known = self.world.first_term, self.log.latest_term
        return RaftView(self.clock(), self.term, leads, self.leads_until, *known)

    def table(self):
        return self.log

    def time_of_day(self):
        return 1_800_000_000 + int(self.world.now / 1000)

    def propose(self, proposal, committed):
        self.pending.append(lambda: self.world.propose(self, proposal, committed))

    def act(self):
        if self.pending:
            self.pending.pop(0)()
        self.desk.act()


class World(ModelConsensus):
    def __init__(self, seed, kill_rate):
        self.rng = random.Random(seed)
        self.kill_rate = kill_rate
        self.now = 0.0
        self.log, self.uncommitted = [], []
        self.wire = []
        """Messages in flight, each with its arrival time and the function that handles it."""
        self.term, self.first_term = 0, 1
        self.agents = [Agent(self) for _ in range(3)]
        self.containers = [
            SimulatedContainer(name, self.rng, lambda: self.now, self.send)
            for name in ("uid-a/main", "uid-b/main", self.name_of_twin())
        ]
        self.tokens = []
        self.elect(transfer=True)

    def name_of_twin(self):
        """Return the identity of a container's second instance.

        It is empty, because the first instance holds the name.
        """
        return ""

    # ------------------------------------------------------------------------------------------------------- consensus

    def elected(self):
        for command, _ in self.uncommitted[: self.rng.randint(0, len(self.uncommitted))]:
            self.log.append(command)
        self.uncommitted = []

    def propose(self, agent, proposal, committed):
        """Submit a proposal, which takes effect only in its own term and through that term's leader."""
        if agent is self.leader and proposal.term == self.term:
            self.uncommitted.append((proposal.command, committed))

    def commit(self):
        if self.leader.frozen_until <= self.now and self.uncommitted:
            command, committed = self.uncommitted.pop(0)
            self.log.append(command)
            self.leader.follow_log(len(self.log))
            if self.rng.random() < 0.9:  # otherwise its caller has given up
                committed()

    def continue_elsewhere(self):
        """Replace the cluster with a recovered one, which has part of the log and knows of the earlier terms, or a new
        one.
        """
        is_new = self.rng.random() < 0.5
        self.log = [] if is_new else self.log[: self.rng.randint(0, len(self.log))]
        self.uncommitted = []
        self.agents = [Agent(self) for _ in range(3)]
        for agent in self.agents:
            agent.follow_log(len(self.log))
            agent.log.forget_holders()
        self.term = 0 if is_new else self.term + 1000
        self.first_term = self.term + 1
        self.elect(transfer=True)

    # --------------------------------------------------------------------------------------------------------- network

    def later(self, act):
        delay = self.rng.choice((1.0, 1.0, 1.0, 1.0, 20.0, 300.0, 3000.0))
        self.wire.append((self.now + delay, act))

    def send(self, request, respond, is_open):
        agent = self.leader if self.rng.random() < 0.8 else self.rng.choice(self.agents)

        def arrive():
            if agent.frozen_until > self.now:
                self.later(arrive)
            else:
                agent.desk.receive(request, lambda answer: self.later(lambda: respond(answer)), is_open)

        self.later(arrive)

    # ------------------------------------------------------------------------------------------------------------ time

    def step(self):
        rng = self.rng
        self.now += rng.choice((1.0, 10.0, 50.0, 150.0))
        for container in self.containers:
            container.watch()
            self.check()
        if rng.random() < 0.03:
            self.elect(transfer=rng.random() < 0.3)
        if rng.random() < 0.01:
            rng.choice((*self.agents, *self.containers)).frozen_until = self.now + rng.choice((100.0, 1000.0, 10_000.0))
        if rng.random() < 0.01:
            rng.choice(self.containers).cut_until = self.now + 3 * LEASE
        if rng.random() < self.kill_rate:
            rng.choice(self.containers).start_instance()
        if rng.random() < 0.0005:
            self.continue_elsewhere()
        if self.leader.frozen_until <= self.now and rng.random() < 0.8:
            self.round()
        if rng.random() < 0.7:
            self.commit()
        due = [arrive for at, arrive in self.wire if at <= self.now]
        self.wire = [(at, arrive) for at, arrive in self.wire if at > self.now]
        for arrive in rng.sample(due, len(due)):
            arrive()
        for agent in self.agents:
            if agent.frozen_until <= self.now:
                if agent is not self.leader and rng.random() < 0.3:
                    agent.hear(rng)
                agent.act()
        for container in self.containers:
            if container.frozen_until <= self.now:
                container.act()
            container.watch()
            self.check()

    def check(self):
        running = [container for container in self.containers if container.runs]
        if len(running) > 1:
            raise TwoAtOnce(f"{self.now:.0f}: {[container.name for container in running]}")
        if running and (token := running[0].token) not in self.tokens[-1:]:
            if self.tokens and token < self.tokens[-1]:
                raise TwoAtOnce(f"{self.now:.0f}: token {token} after {self.tokens[-1]}")
            self.tokens.append(token)


@pytest.fixture(autouse=True)
def longest_lease(monkeypatch):
    """Shorten the longest lease to the model's lease, because 60 seconds would fill most of a history."""
    monkeypatch.setattr(rule, "LONGEST_LEASE", LEASE)
    monkeypatch.setattr(rule, "USUAL_LEASE", LEASE)


def lived(seed, kill_rate=0.005, steps=2500):
    """Run one history and return the number of starts."""
    world = World(seed, kill_rate)
    for _ in range(steps):
        world.step()
    return sum(container.starts for container in world.containers)


def test_two_programs_never_run_at_once():
    starts = [lived(seed) for seed in range(20)]
    assert min(starts) > 2  # programs do run, so the check is not vacuous
    assert sum(starts) > 100


# ------------------------------------------------------------------------------------------ with part of a rule removed


def takes_each_for_the_next_instance(desk, table, name, candidate):
    holder = table.holders.get(name)
    if holder is None or holder.key_digest == candidate.key_digest:
        return holder and Invitation(holder.token)
    table._holders[name] = changed(holder, container=candidate.container or "any")
    return PreviousStart(holder.token)


def runs_without_renewal(wrapper, request, answer, asked_at, original=Wrapper.answered):
    original(wrapper, request, answer, asked_at)
    if request.action == "join" and answer["token"]:
        original(wrapper, wrapper.next_request(asked_at), {"lease_ms": 0.9 * LEASE, "stop": False}, asked_at)


@pytest.mark.parametrize(
    ("owner", "part", "without", "seed"),
    [
        (Desk, "_grants", lambda desk, name, holder: True, 0),
        (Desk, "_change", forgets_its_renewals, 0),
        (Desk, "look", forgets_its_election, 0),
        (Desk, "look", knows_every_start, 0),
        (Desk, "end", believes_every_report, 0),
        (Desk, "_find_start", takes_each_for_the_next_instance, 0),
        (World, "name_of_twin", lambda world: "uid-a/main", 0),
        (Wrapper, "answered", runs_without_renewal, 2),
    ],
)
def test_histories_reveal_a_missing_part(monkeypatch, owner, part, without, seed):
    """`test_every_history.py` covers the parts of the rules that matter only in rare orders of events.

    `seed` is the first seed that made two programs run. It may change when the model changes.
    """
    monkeypatch.setattr(owner, part, without)
    with pytest.raises(TwoAtOnce):
        sum(lived(each) for each in (*range(seed, 300), *range(seed)))
