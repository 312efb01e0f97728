"""Checks on random histories that a singleton never runs twice at the same time, and that fencing tokens increase.

The histories stay within the assumptions of `lease.py`. The election coordinators, wrappers and watchdogs are the real
ones, and consensus is replaced by a model (`consensus_model.py`). A leader's uncommitted entries may or may not be
committed by its successor.

Requests and responses arrive late and in any order. Agents and wrappers can freeze at any time, even between a decision
and its execution, but watchdogs do not. Containers are killed and restarted, and one is started twice, as a kubelet may
do after a timeout. Occasionally the cluster is lost, and a new one continues with part of its log or is installed with
empty volumes.
"""

import pytest

from raftq_k8s.features.singletons import coordinator as rule
from raftq_k8s.features.singletons.coordinator import ElectionCoordinator, Grant, PreviousStart
from raftq_k8s.wrapper.election_client import CandidateState
from simulator.candidates import LEASE
from tests.support.programs.broken_coordinators import (
    believes_every_report,
    changed,
    forgets_its_election,
    forgets_its_renewals,
    knows_every_start,
)
from tests.support.programs.consensus_model import TwoAtOnce
from tests.support.programs.election_world import World

pytestmark = pytest.mark.slow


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


def takes_each_for_the_next_instance(coordinator, table, name, candidate):
    holder = table.holders.get(name)
    if holder is None or holder.key_digest == candidate.key_digest:
        return holder and Grant(holder.token)
    table._holders[name] = changed(holder, container=candidate.container or "any")
    return PreviousStart(holder.token)


def runs_without_renewal(wrapper, request, answer, asked_at, original=CandidateState.answered):
    original(wrapper, request, answer, asked_at)
    if request.action == "join" and answer["token"]:
        original(wrapper, wrapper.next_request(asked_at), {"lease_ms": 0.9 * LEASE, "stop": False}, asked_at)


@pytest.mark.parametrize(
    ("owner", "part", "without", "seed"),
    [
        (ElectionCoordinator, "_may_renew", lambda coordinator, name, holder: True, 148),
        (ElectionCoordinator, "_change", forgets_its_renewals, 0),
        (ElectionCoordinator, "observe", forgets_its_election, 0),
        (ElectionCoordinator, "observe", knows_every_start, 0),
        (ElectionCoordinator, "end", believes_every_report, 7),
        (ElectionCoordinator, "_find_start", takes_each_for_the_next_instance, 0),
        (World, "name_of_twin", lambda world: "uid-a/main", 0),
        (CandidateState, "answered", runs_without_renewal, 2),
    ],
)
def test_histories_reveal_a_missing_part(monkeypatch, owner, part, without, seed):
    """`test_every_history.py` covers the parts of the rules that matter only in rare orders of events.

    `seed` is a seed that made two programs run. It may change when the model changes.
    """
    monkeypatch.setattr(owner, part, without)
    with pytest.raises(TwoAtOnce):
        sum(lived(each) for each in (*range(seed, 300), *range(seed)))
