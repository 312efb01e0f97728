"""Checks on random histories that a singleton does not run twice when another cluster inherits an agent's address.

Each cluster has the real election coordinators and the faults of `test_election_histories.py`. The wrappers choose
addresses and accept responses with the real `AgentChoice`. Agents get new addresses, and their former ones go to the
other cluster.
"""

from itertools import count

import pytest

from raftq_k8s.features.singletons import coordinator as rule
from raftq_k8s.wrapper.agent_choice import AgentChoice, AgentFailure
from simulator.candidates import LEASE, SimulatedContainer
from tests.support.programs.consensus_model import TwoAtOnce
from tests.support.programs.election_world import World

pytestmark = pytest.mark.slow

SERVICE = ("raftq", 7480)


class OtherCluster(World):
    """A cluster that is only ever reached by mistake."""

    name = "other"

    def check(self):
        """Its own containers are not of interest."""

    def continue_elsewhere(self):
        """It is never replaced."""


class TwoClusters(World):
    def __init__(self, seed):
        self.name = "first"
        super().__init__(seed, kill_rate=0.001)
        self.other = OtherCluster(seed + 1, kill_rate=0.0)
        self.foreign_requests = 0
        self._free = ((f"10.0.0.{number}", 7480) for number in count())
        self._addresses = [next(self._free) for _ in range(3)]
        self.containers = [self._container(name) for name in ("uid-a/main", "uid-b/main", "uid-c/main")]
        self.other.containers = [SimulatedContainer("", self.rng, lambda: 0.0, lambda *request: None)]

    def continue_elsewhere(self):
        super().continue_elsewhere()
        self.name += "+"

    def step(self):
        if self.rng.random() < 0.01:
            self._addresses[self.rng.randrange(3)] = next(self._free)
        while self.other.now < self.now:
            self.other.step()
        super().step()

    def _container(self, name):
        choice, waits = AgentChoice([SERVICE]), False

        def send(request, respond, is_open):
            nonlocal waits
            if waits:
                choice.fail(self.now, AgentFailure.TIMEOUT)
            elif request.body.get("hold_ms"):
                choice.return_to_server(self.now)
            named, waits = choice.begin_request(), True
            cluster = self if choice.address in (SERVICE, *self._addresses) else self.other
            identity = cluster.name
            members = list(self._addresses) if cluster is self else [("10.1.0.1", 7480)]
            self.foreign_requests += cluster is self.other

            def receive(answer):
                nonlocal waits
                if not is_open():
                    return
                if answer is not None and choice.accepts(identity):
                    waits = False
                    choice.learn(self.now, identity, members, is_success=True)
                    respond(answer)
                else:
                    choice.reject(identity)

            if named not in (None, identity):
                receive(None)
            else:
                cluster.send(request, receive, is_open)

        return SimulatedContainer(name, self.rng, lambda: self.now, send)


@pytest.fixture(autouse=True)
def longest_lease(monkeypatch):
    monkeypatch.setattr(rule, "LONGEST_LEASE", LEASE)
    monkeypatch.setattr(rule, "USUAL_LEASE", LEASE)


def lived(seed):
    world = TwoClusters(seed)
    for _ in range(2500):
        world.step()
    return world


@pytest.mark.parametrize("seeds", [4, pytest.param(200, marks=pytest.mark.long)])
def test_two_programs_never_run_at_once(seeds):
    worlds = [lived(seed) for seed in range(seeds)]
    assert sum(world.foreign_requests for world in worlds) > seeds  # the fault happens
    assert sum(container.starts for world in worlds for container in world.containers) > seeds


def test_histories_reveal_a_wrapper_that_neither_names_nor_checks_its_cluster(monkeypatch):
    monkeypatch.setattr(AgentChoice, "accepts", lambda choice, cluster: True)
    monkeypatch.setattr(AgentChoice, "begin_request", lambda choice: None)
    with pytest.raises(TwoAtOnce):
        all(lived(seed) for seed in range(100))
