"""Consensus as a model, for random histories: who leads, what is committed, and that nobody is elected within a vote
refusal period of a round acknowledged by a quorum, unless leadership is transferred. Clocks differ in rate by up to a
tenth."""

import math

from raftq_k8s.raft.types import Index

WINDOW = 1000.0
"""The vote refusal period."""


class TwoAtOnce(Exception):
    pass


class ModelMember:
    def __init__(self, world, log):
        """`log`: what this member makes of the commands that it has read."""
        self.world = world
        self.rate = world.rng.uniform(0.955, 1.045)
        self.term = 0
        self.leads_until = -math.inf
        """On its own clock; minus infinity while it follows."""
        self.read = 0
        self.log = log
        self.frozen_until = 0.0

    def clock(self):
        return self.world.now * self.rate

    def follow_log(self, upto):
        for index in range(self.read, upto):
            self.log.apply(Index(index + 1), self.world.log[index])
        self.read = max(self.read, upto)

    def hear(self, rng):
        """It hears of the newer term."""
        self.term, self.leads_until = self.world.term, -math.inf
        self.follow_log(rng.randint(self.read, len(self.world.log)))


class ModelConsensus:
    """Has `rng`, `now`, `log`, `term`, and the members `agents`."""

    no_election_before = 0.0

    def elect(self, transfer=False):
        awake = [agent for agent in self.agents if agent.frozen_until <= self.now]
        if not awake or (self.now < self.no_election_before and not transfer):
            return
        self.term += 1
        self.leader = self.rng.choice(awake)
        self.elected()
        self.leader.term = self.term
        self.round()
        self.leader.follow_log(len(self.log))

    def elected(self):
        """Before the new leader reads the log."""

    def round(self):
        """The leader of the newest term hears a majority."""
        self.no_election_before = self.now + WINDOW / 1.045
        self.leader.leads_until = self.now * self.leader.rate + 0.9 * WINDOW
