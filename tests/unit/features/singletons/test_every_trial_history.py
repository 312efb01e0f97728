"""Checks all histories of a rollout within small bounds: a broken release is tried once, and never becomes ready.

The model has the real election coordinator and the wrappers' real `TrialState`, one pod of a revision that works, and
pods of a new revision. Every possible next step is tried from each state: a request is served and its response arrives
or is lost; the program becomes healthy, stays unhealthy or exits; a container restarts; a new pod is replaced; the Raft
leader changes and forgets everything. `test_every_history.py` has the leases and the log, also with trials.
"""

import json
from typing import NamedTuple

import msgspec
import pytest

from raftq_k8s.features.singletons import trials
from raftq_k8s.features.singletons.coordinator import (
    Election,
    ElectionCoordinator,
    ElectionProposal,
    Renewed,
    SingletonCandidate,
)
from raftq_k8s.features.singletons.trials import TrialReport, outcome_of
from raftq_k8s.state.elections import ElectionsSnapshot, ElectionTable
from raftq_k8s.wrapper.health_record import Health
from raftq_k8s.wrapper.trial import PATIENCE, TrialState
from tests.support.programs.coordinator_member import LEASE, ORDERS, Member

pytestmark = pytest.mark.slow

TRIAL_MS = 30_000.0
OLD = "orders-1-a"
_HEALTH = {"passed": Health.READY, "failed": Health.WAITING}


class Violation(Exception):
    pass


class Faults(NamedTuple):
    """The number of times that each kind of fault may still happen."""

    leader_changes: int = 0
    restarts: int = 0
    replacements: int = 0
    lost_responses: int = 0


class Pod(NamedTuple):
    name: str
    stored: str = "null"
    """The wrapper's file, which survives restarts."""
    token: int = 0
    runs: bool = False
    verdict: str = ""
    """How the current run has turned out, if it has lasted long enough."""


class State(NamedTuple):
    pods: tuple[Pod, ...]
    faults: Faults
    log: ElectionsSnapshot = ElectionsSnapshot(7, 1)
    election: Election = Election()
    first_runs: int = 0
    """Number of runs of the new revision that began as its trial."""


def wrapper(pod):
    made = TrialState(TRIAL_MS, json.loads(pod.stored))
    if pod.verdict:
        made.observe(_HEALTH[pod.verdict], 0.0)
        made.observe(_HEALTH[pod.verdict], PATIENCE * TRIAL_MS)
    return made


def report(pod):
    return msgspec.convert(wrapper(pod).report(), TrialReport)


def spend(state, fault):
    return state._replace(faults=state.faults._replace(**{fault: getattr(state.faults, fault) - 1}))


def with_pod(state, pod):
    return state._replace(pods=tuple(pod if each.name == pod.name else each for each in state.pods))


class World:
    def __init__(self, *, works):
        self.works = works

    def begin(self, faults, new_pods):
        state = self.settled(State((Pod(OLD),), Faults()))
        return state._replace(pods=(*state.pods, *(Pod(f"orders-2-{each}") for each in "ab"[:new_pods])), faults=faults)

    def next(self, state):
        faults = state.faults
        if faults.leader_changes:
            yield spend(state, "leader_changes")._replace(election=Election())
        for pod in state.pods:
            yield self.ask(state, pod)
            if faults.lost_responses:
                yield self.ask(spend(state, "lost_responses"), pod, is_heard=False)
            if pod.runs and not pod.verdict:
                yield self.run_long(state, pod)
            if faults.restarts:
                yield self.exit(spend(state, "restarts"), pod)
            if faults.replacements and pod.name != OLD:
                yield self.exit(spend(state, "replacements"), pod._replace(stored="null"))
        yield self.start(state)

    def settled(self, state):
        """Return the state in which the election comes to rest if there are no further faults."""
        for _ in range(12):
            before = state
            for position in range(len(state.pods)):
                state = self.ask(state, state.pods[position])
                if state.pods[position].runs:
                    state = self.run_long(state, state.pods[position])
            state = self.start(state)
            if state == before:
                return state
        raise Violation(f"the singleton keeps moving: {state}")

    def leader(self, state):
        made = Member(ElectionTable(state.log)).lead(term=1)
        made.coordinator.elections[ORDERS] = state.election
        return made

    def keep(self, state, leader):
        election = leader.coordinator.elections[ORDERS]
        waiting = tuple(sorted(election.waiting, key=lambda each: each.candidate.pod))
        return state._replace(log=leader.table.snapshot(), election=Election(waiting, trials=election.trials))

    def start(self, state):
        leader = self.leader(state)
        if ORDERS not in leader.table.holders and isinstance(proposal := leader.propose(), ElectionProposal):
            leader.commit(proposal)
            leader.coordinator.leave(ORDERS, proposal.command.key_digest)
            known, waiting = leader.coordinator.trials(leader.table, ORDERS), state.election.waiting
            if outcome_of(known, proposal.command.pod) == "failed" and any(w.candidate.pod == OLD for w in waiting):
                raise Violation(f"a failed revision was chosen although the old pod waits: {state}")
        return self.keep(state, leader)

    def ask(self, state, pod, *, is_heard=True):
        """Serve the pod's next request, which is `renew` if it has a fencing token, and otherwise `join`."""
        leader, key = self.leader(state), pod.name.encode()
        if pod.token:
            answer = leader.coordinator.renew(leader.raft, leader.table, ORDERS, pod.token, key, report(pod))
            assert isinstance(answer, Renewed)
        else:
            answer = leader.join(SingletonCandidate(key, "", pod.name, LEASE, report=report(pod)))
        state, known = self.keep(state, leader), leader.coordinator.trials(leader.table, ORDERS)
        if not is_heard:
            return state
        hearing, outcome = wrapper(pod), outcome_of(known, pod.name)
        hearing.answered({"trials": msgspec.to_builtins(known), "outcome": outcome})
        pod = pod._replace(stored=json.dumps(hearing.to_store()))
        if not isinstance(answer, Renewed):
            return with_pod(state, pod._replace(token=answer.token) if answer else pod)
        if answer.stop:
            return self.exit(state, pod)
        is_trial = not pod.runs and pod.name != OLD and outcome == "running"
        return with_pod(state, pod._replace(runs=True))._replace(first_runs=state.first_runs + is_trial)

    def run_long(self, state, pod):
        return with_pod(state, pod._replace(verdict="passed" if self.works or pod.name == OLD else "failed"))

    def exit(self, state, pod):
        """End the pod's program or wrapper, and record that exit in the log."""
        leader = self.leader(state)
        leader.coordinator.leave(ORDERS, pod.name.encode())
        if (holder := leader.table.holders.get(ORDERS)) is not None and holder.pod == pod.name:
            leader.commit(leader.end(holder.token, holder.key_digest))
        return with_pod(self.keep(state, leader), Pod(pod.name, pod.stored))

    def check(self, state):
        if sum(pod.runs for pod in state.pods) > 1:
            raise Violation(f"two programs run: {state}")
        if state.first_runs > 1:
            raise Violation(f"the new revision has had a second trial: {state}")
        if not wrapper(state.pods[0]).readiness.is_ready:
            raise Violation(f"the old pod is no longer ready: {state}")
        end = self.settled(state)
        old, *new = end.pods
        ready = [wrapper(pod).readiness.is_ready for pod in new]
        if not self.works and (any(ready) or not old.runs):
            raise Violation(f"a broken release was not stopped: {state}")
        if not any(pod.runs for pod in end.pods) or any(ready) != all(ready):
            raise Violation(f"the election does not settle: {state}")
        return all(ready)


def search(faults, *, works, new_pods=1):
    """Check all histories. Return the number of states, and the number from which the rollout can no longer succeed."""
    world = World(works=works)
    level = [world.begin(faults, new_pods)]
    seen, stopped = set(level), 0
    while level:
        stopped += sum(not world.check(state) for state in level)
        level = {after for state in level for after in world.next(state)} - seen
        seen |= level
    return len(seen), stopped


@pytest.fixture(autouse=True)
def without_time(monkeypatch):
    monkeypatch.setattr(trials, "STEADY_MS", 0.0)


@pytest.mark.parametrize("works", [True, False], ids=["working", "broken"])
@pytest.mark.parametrize(
    ("faults", "new_pods"),
    [
        (Faults(leader_changes=1, restarts=1), 1),
        pytest.param(Faults(leader_changes=2, restarts=2, lost_responses=1), 1, marks=pytest.mark.long),
        pytest.param(Faults(restarts=1, lost_responses=1), 2, marks=pytest.mark.long),
        pytest.param(Faults(replacements=1), 2, marks=pytest.mark.long),
    ],
)
def test_new_revision_has_one_trial_and_is_ready_only_if_it_works(faults, new_pods, works):
    states, stopped = search(faults, works=works, new_pods=new_pods)
    assert states > 100
    assert 0 < stopped < states if works else stopped == states  # a restart during the trial fails a working release


def test_change_of_the_raft_leader_does_not_fail_a_working_release():
    states, stopped = search(Faults(leader_changes=2, lost_responses=1), works=True)
    assert (states > 100, stopped) == (True, 0)


_learn = ElectionCoordinator._learn


def ignores_the_wrappers_records(coordinator, table, name, pod, report, *own):
    _learn(coordinator, table, name, pod, TrialReport(), *own)


@pytest.mark.parametrize(
    ("owner", "part", "without"),
    [
        (trials, "settle", lambda records, holder_token: records),
        (trials, "gives_way", lambda records, holder_pod, standbys, run: outcome_of(records, "orders-2-a") is None),
        (trials, "priority", lambda records, pod, takes_part: int(pod == OLD)),
        (ElectionCoordinator, "_learn", ignores_the_wrappers_records),
    ],
)
def test_search_finds_a_missing_rule(monkeypatch, owner, part, without):
    begin = World(works=False).begin(Faults(leader_changes=1, restarts=1), 1)
    monkeypatch.setattr(World, "begin", lambda world, faults, new_pods: begin)
    monkeypatch.setattr(owner, part, without)
    with pytest.raises(Violation):
        search(begin.faults, works=False)
