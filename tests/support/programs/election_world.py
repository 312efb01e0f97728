"""One cluster with three candidates of a singleton, for random histories. See `test_election_histories.py`."""

import random

from raftq_k8s.features.lease import RaftView
from raftq_k8s.state.elections import ElectionTable
from simulator.candidates import LEASE, SimulatedContainer, SimulatedCoordinator
from tests.support.programs.consensus_model import WINDOW, ModelConsensus, ModelMember, TwoAtOnce


class Agent(ModelMember):
    def __init__(self, world):
        super().__init__(world, ElectionTable())
        self.coordinator = SimulatedCoordinator(self, world.rng, WINDOW)
        self.pending = []
        """Actions that have been decided but not yet carried out."""

    def view(self):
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
        self.coordinator.act()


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
                agent.coordinator.receive(request, lambda answer: self.later(lambda: respond(answer)), is_open)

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
