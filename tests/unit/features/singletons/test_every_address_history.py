"""Checks all histories within small bounds: a singleton never runs twice when another cluster inherits an address.

The model (`address_world.py`) has two clusters with the real election coordinator, and two real wrappers that choose
addresses and accept responses with `AgentChoice`. Every possible next step is tried from each state: a wrapper sends a
request; the response arrives, arrives late or is lost; an agent's address passes to the other cluster or back; the
first cluster stops or returns; time passes. Faults within one cluster are left to `test_every_history.py`, and clock
rates and new cluster IDs to `test_two_cluster_histories.py`.
"""

import pytest

from raftq_k8s.wrapper.agent_choice import AgentChoice
from tests.support.programs.address_world import FIRST, KEPT, OTHER, REUSED, Bounds, World
from tests.support.programs.consensus_model import TwoAtOnce


def search(world):
    """Search all histories, and return the states.

    Raise `TwoAtOnce` with the shortest history in which two programs run together, if there is one.
    """
    begin = world.begin()
    origins, states = {begin: None}, [begin]
    for state in states:  # the list grows, so the search is breadth-first
        for step, after in world.next(state):
            if after not in origins:
                origins[after] = state, step
                states.append(after)
                if all(pod.runs for pod in after.pods):
                    raise TwoAtOnce("\n".join(history(origins, after)))
    return states


def history(origins, state):
    if origins[state] is None:
        return ()
    before, step = origins[state]
    return (*history(origins, before), step)


# -------------------------------------------------------------------------------------- states that a search must reach


def other_cluster_refuses(state):
    return any(each and each.cluster == OTHER and each.body is None for each in state.responses)


def other_cluster_grants_while_holder_runs(state):
    response = state.responses[1]
    return state.pods[0].runs and response and response.cluster == OTHER and dict(response.body or ()).get("token")


def wrapper_forgets_the_address(state):
    return state.is_listed and any(pod.choice.members == (KEPT,) for pod in state.pods)


def address_serves_after_passing_back(state):
    asked = zip(state.pods, state.responses, strict=True)
    return state.done.moves == 2 and any(
        pod.choice.address == REUSED and response and response.cluster == FIRST for pod, response in asked
    )


def returned_cluster_renews(state):
    return state.first.leadership.term > 1 and state.first.election.renewed_at >= 0


def standby_takes_over(state):
    return state.pods[1].runs


def wrapper_asks_server_again(state):
    return any(pod.choice._is_checking for pod in state.pods)


REFUSED = (other_cluster_refuses, wrapper_forgets_the_address)
STOPS = (returned_cluster_renews,)
PASSES_BACK = (address_serves_after_passing_back,)
EXPIRES = (standby_takes_over, wrapper_asks_server_again)


def long(*values):
    return pytest.param(*values, marks=pytest.mark.long)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("bounds", "minimum", "situations"),
    [
        (Bounds(moves=2, stops=1, breaks=1), 10_000, REFUSED + STOPS + PASSES_BACK),
        (Bounds(ticks=1, moves=1, stops=1), 20_000, REFUSED + STOPS),
        (Bounds(ticks=2, moves=2), 15_000, REFUSED + PASSES_BACK + EXPIRES),
        long(Bounds(ticks=1, moves=2, stops=1, breaks=1), 100_000, REFUSED + STOPS + PASSES_BACK),
        long(Bounds(ticks=2, moves=2, breaks=1), 100_000, REFUSED + PASSES_BACK + EXPIRES),
    ],
)
def test_no_history_has_two_programs(bounds, minimum, situations):
    states = search(World(bounds))
    assert len(states) > minimum
    assert [each.__name__ for each in situations if not any(map(each, states))] == []


# ------------------------------------------------------------------------------------------ with part of a rule removed

SMALL = Bounds(ticks=1, moves=1, breaks=1)
_begin_request = AgentChoice.begin_request


def names_no_cluster(choice):
    _begin_request(choice)


ACCEPTS_ANY = (AgentChoice, "accepts", lambda choice, cluster: True)
NAMES_NONE = (AgentChoice, "begin_request", names_no_cluster)


def test_search_finds_two_programs_without_rule_2(monkeypatch):
    monkeypatch.setattr(*ACCEPTS_ANY)
    monkeypatch.setattr(*NAMES_NONE)
    with pytest.raises(TwoAtOnce):
        search(World(SMALL))


@pytest.mark.parametrize(
    ("change", "situation"),
    [(ACCEPTS_ANY, other_cluster_refuses), (NAMES_NONE, other_cluster_grants_while_holder_runs)],
)
def test_either_half_of_rule_2_suffices(monkeypatch, change, situation):
    monkeypatch.setattr(*change)
    assert any(map(situation, search(World(SMALL))))
