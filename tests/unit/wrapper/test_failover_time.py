"""Checks with simulated time that `--lease 5` outlasts the loss of the Raft leader's node, and works behind a mesh."""

from itertools import product

import pytest

from raftq_k8s.wrapper.election_client import CandidateState
from tests.support.programs.simulated_agents import LEASE, PODS, SERVICE, Outage, SimulatedAgents

ELECTIONS = ((400, 400), (400, 1400), (800, 1400))
"""Milliseconds from the loss until the followers notice it and until there is a new leader, with the profile `fast`."""
ALL_ELECTIONS = [(noticed, at) for noticed in (400, 600, 800) for at in range(400, 1401, 200) if noticed <= at]


def every_routing(monkeypatch, first, outage, duration, **options):
    """Generate one run for each way in which the Service can route the new connections after the loss."""
    plans = [()]
    while plans:
        plan, used = plans.pop(), []

        def route(now, plan=plan, used=used):
            if now < outage.lost_at:
                return first
            used.append(plan[len(used)] if len(used) < len(plan) else PODS[0])
            return used[-1]

        with monkeypatch.context() as patch:
            run = SimulatedAgents(route, outage, **options).run(patch, outage.lost_at + duration)
        yield run
        plans += [(*used[:position], pod) for position in range(len(plan), len(used)) for pod in PODS[1:]]


def stops(monkeypatch, times, elections):
    """Generate the histories in which a healthy program is stopped."""
    for first, lost_at, (noticed, elected) in product(PODS, times, elections):
        outage = Outage(lost_at, lost_at + noticed, lost_at + elected)
        for run in every_routing(monkeypatch, first, outage, 3000):
            if run.was_stopped:
                yield outage, run.requests[-8:]


AROUND_A_RENEWAL = range(1000, 1560, 40)
AROUND_THE_RETURN_TO_SERVER = range(9600, 10_800, 40)


def test_loss_of_the_leaders_node_stops_no_program(monkeypatch):
    assert next(stops(monkeypatch, AROUND_A_RENEWAL, ELECTIONS), None) is None


@pytest.mark.long
def test_loss_of_the_leaders_node_stops_no_program_at_any_moment(monkeypatch):
    times = (*range(1000, 1560, 20), *AROUND_THE_RETURN_TO_SERVER)
    assert next(stops(monkeypatch, times, ALL_ELECTIONS), None) is None


def test_connection_attempts_of_a_whole_second_would_stop_the_program(monkeypatch):
    monkeypatch.setattr(CandidateState, "connect_timeout_ms", 1000.0)
    assert next(stops(monkeypatch, AROUND_A_RENEWAL, ELECTIONS), None) is not None


def test_standby_reaches_the_new_leader_before_the_lease_of_a_lost_holder_expires(monkeypatch):
    for first, lost_at, (noticed, elected) in product(PODS, range(2550, 5100, 100), ELECTIONS):
        outage = Outage(lost_at, lost_at + noticed, lost_at + elected)
        for run in every_routing(monkeypatch, first, outage, LEASE - 500, is_holder=False):
            _, _, pod = run.requests[-1]
            assert pod in PODS[1:], (outage, run.requests)


@pytest.mark.parametrize("mesh", ["503", "reset", "drop", "ignore"])
def test_program_behind_a_mesh_outlasts_a_failed_request(monkeypatch, mesh):
    for breaks_at in AROUND_A_RENEWAL:
        network = SimulatedAgents(lambda now: PODS[1], mesh=mesh)
        network.breaks_at = breaks_at
        assert not network.run(monkeypatch, 8000).was_stopped
        assert sum(host != SERVICE for _, host, _ in network.requests) <= 1


@pytest.mark.parametrize("connect_ms", [300.0, 950.0])
def test_program_starts_and_keeps_running_on_a_slow_network(monkeypatch, connect_ms):
    network = SimulatedAgents(lambda now: PODS[1])
    network.connect_ms = connect_ms
    assert not network.run(monkeypatch, 60_000).was_stopped


def test_wrapper_stays_with_a_follower_that_forwards(monkeypatch):
    run = SimulatedAgents(lambda now: PODS[1]).run(monkeypatch, 60_000)
    assert {(host, pod) for _, host, pod in run.requests} == {(SERVICE, PODS[1])}
