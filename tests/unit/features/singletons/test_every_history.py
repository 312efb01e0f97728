"""Checks all histories within small bounds: a singleton never runs twice at the same time, and fencing tokens increase.

The model has two agents with the real election coordinator, two containers and one log. Every possible next step is
tried from each state: an agent decides; its proposal is committed, lost, or committed late; another agent is elected
without the old leader knowing; a request arrives late or twice; a container crashes; all volumes are lost and the
agents are reinstalled. Time passes in steps of half a lease, so clock rates and margins are left to
`test_election_histories.py`.
"""

from copy import replace
from typing import NamedTuple

import pytest

from raftq_k8s.features.lease import RaftView
from raftq_k8s.features.singletons import coordinator as rule
from raftq_k8s.features.singletons.coordinator import (
    TOKENS_PER_TERM,
    Election,
    ElectionCoordinator,
    ElectionProposal,
    Grant,
    Leadership,
    PreviousStart,
    Renewed,
    SingletonCandidate,
)
from raftq_k8s.features.singletons.trials import TrialReport
from raftq_k8s.raft.types import NEVER, Index, Term
from raftq_k8s.state.commands import ElectionStarting
from raftq_k8s.state.elections import ElectionsSnapshot, ElectionTable
from tests.support.programs.broken_coordinators import (
    believes_every_report,
    forgets_its_election,
    forgets_its_renewals,
    knows_every_start,
)

pytestmark = pytest.mark.slow

NAME = "shop/orders"
LEASE = 10_000
TICK = LEASE / 2
REFUSAL = 1000.0
EARLIEST = -1.0 * LEASE
"""All times before this one are equivalent, which keeps the number of states small."""


class TwoAtOnce(Exception):
    pass


class Bounds(NamedTuple):
    """The maximum number of times that each kind of event may happen in one history."""

    starts: int = 0
    elections: int = 0
    crashes: int = 0
    losses: int = 0
    ticks: int = 4


class Agent(NamedTuple):
    term: int = 0
    leads: bool = False
    """Whether the agent believes that it is the leader. A replaced leader believes so until the next tick."""
    table: ElectionsSnapshot = ElectionsSnapshot()
    """The state of the log that the agent has applied."""
    leadership: Leadership = Leadership()
    election: Election = Election()
    pending: ElectionProposal | None = None
    """A proposal that is not in the log yet."""


class Container(NamedTuple):
    instance: int = 0
    """Number of the container's instance, which determines its key. It also increases each time the program exits."""
    token: int = 0
    """Fencing token of the start for which the container has received a grant."""
    left: float = 0.0
    """Remaining time for which the container's program may run."""


class State(NamedTuple):
    log: ElectionsSnapshot = ElectionsSnapshot()
    agents: tuple[Agent, Agent] = (Agent(), Agent())
    containers: tuple[Container, Container] = (Container(), Container())
    reports: frozenset = frozenset()
    """Reported exits, each as the fencing token, container and instance of the program."""
    leader: int = 0
    term: int = 0
    latest: tuple[int, int, int] = (0, 0, 0)
    """Fencing token, container and instance of the program that started last."""
    done: Bounds = Bounds(ticks=0)


def put(items, position, item):
    return (*items[:position], item, *items[position + 1 :])


def key(container, instance):
    return b"%d/%d" % (container, instance)


class World:
    """The transitions between the states of the model."""

    report = None
    """What the wrappers send about trials."""

    def __init__(self, bounds):
        self.bounds = bounds

    def begin(self):
        """Return the initial state, in which one agent has long been the leader and programs have run before."""
        known = ElectionsSnapshot(2 * TOKENS_PER_TERM, 1)
        state = self.elected(State(known, (Agent(table=known), Agent(table=known))), 0, 1)
        return self.later(self.later(state))._replace(done=Bounds(ticks=0))

    def next(self, state):
        done, bounds = state.done, self.bounds
        if done.ticks < bounds.ticks:
            yield self.later(state)
        if done.elections < bounds.elections:
            after = state._replace(done=done._replace(elections=done.elections + 1))
            yield self.elected(after, 1 - state.leader, state.term + 1)
            if self.accepts(state, state.leader, state.agents[state.leader].pending):
                survived = self.commit(after, state.leader)  # the next leader has that entry
                yield self.elected(survived, 1 - state.leader, state.term + 1)
        if done.losses < bounds.losses:
            empty = State(containers=state.containers, reports=state.reports, latest=state.latest, done=done)
            yield self.elected(empty._replace(done=done._replace(losses=done.losses + 1)), 0, 1)
        for position, agent in enumerate(state.agents):
            if self.accepts(state, position, agent.pending):
                yield self.commit(state, position)
            if agent.pending is not None:
                yield self.give_up(state, position)
            if agent.leads:
                yield from self.decisions(state, position)
        for position, container in enumerate(state.containers):
            yield from self.ends(state, position, container)

    # ------------------------------------------------------------------------------------------------------- consensus

    def later(self, state):
        agents = tuple(self.agent_later(state, position) for position in range(2))
        containers = tuple(each._replace(left=max(0.0, each.left - TICK)) for each in state.containers)
        done = state.done._replace(ticks=state.done.ticks + 1)
        return state._replace(agents=agents, containers=containers, done=done)

    def agent_later(self, state, position):
        agent = state.agents[position]
        if position != state.leader:  # the agent has heard from its successor, or from nobody
            pending = agent.pending if self.accepts(state, position, agent.pending) else None
            return Agent(table=agent.table, pending=pending)
        return agent._replace(
            leadership=aged(agent.leadership, "elected_at"),
            election=aged(agent.election, "grant_sent_at", "renewed_at"),
        )

    def elected(self, state, position, term):
        agent = state.agents[position]._replace(term=term, leads=True, table=self.applied(state, position))
        state = state._replace(leader=position, term=term, agents=put(state.agents, position, agent))
        return self.decide(state, position, lambda coordinator, raft, table: None)[0]

    def applied(self, state, position):
        """Return the log that an agent has applied when it is elected."""
        return state.log

    def accepts(self, state, position, proposal):
        """Return whether this agent's pending proposal, if it has one, can still be committed."""
        return proposal is not None and position == state.leader and proposal.term == state.term

    def commit(self, state, position):
        proposal = state.agents[position].pending
        log = ElectionTable(state.log)
        log.apply(Index(1), proposal.command)
        agents = put(state.agents, position, state.agents[position]._replace(pending=None))
        agents = put(agents, state.leader, agents[state.leader]._replace(table=log.snapshot()))
        return self.settle(state._replace(log=log.snapshot(), agents=agents), position, proposal)

    def give_up(self, state, position):
        proposal = state.agents[position].pending
        agents = put(state.agents, position, state.agents[position]._replace(pending=None))
        return self.settle(state._replace(agents=agents), position, proposal)

    def settle(self, state, position, proposal):
        if not isinstance(proposal.command, ElectionStarting):
            return state
        return self.decide(state, position, lambda coordinator, raft, table: coordinator.settled(NAME, proposal))[0]

    # ---------------------------------------------------------------------------------------------------------- agents

    def decide(self, state, position, decision):
        """Let an agent make a decision, and return the resulting state and the decision."""
        agent = state.agents[position]
        coordinator, table = ElectionCoordinator(REFUSAL), ElectionTable(agent.table)
        coordinator.leadership, coordinator.elections = agent.leadership, {NAME: agent.election}
        raft = RaftView(0.0, Term(agent.term), agent.leads, REFUSAL, latest_start=Term(table.latest_term))
        coordinator.observe(raft)
        decided = decision(coordinator, raft, table)
        # The waiting list is rebuilt by the next request, and only determines which start is tried.
        election = replace(coordinator.elections.get(NAME, Election()), waiting=(), last_pod=None, unclaimed_grants=0)
        pending = decided if isinstance(decided, ElectionProposal) else agent.pending
        agent = agent._replace(leadership=coordinator.leadership, election=election, pending=pending)
        return state._replace(agents=put(state.agents, position, agent)), decided

    def decisions(self, state, agent):
        for position, container in enumerate(state.containers):
            if container.token:
                yield self.renew(state, agent, position)
        if state.agents[agent].pending is not None:
            return
        after, end = self.decide(state, agent, lambda coordinator, raft, table: coordinator.forget(raft, table, NAME))
        if end is not None:
            yield after
        for token, container, instance in state.reports:
            yield self.decide(state, agent, reported(token, key(container, instance), ""))[0]
        for position, container in enumerate(state.containers):
            if container.token:
                continue
            # Until then the two containers are symmetric.
            if not container.left and (state.done.starts or position == 0):
                yield self.join(state, agent, position)

    def join(self, state, agent, position):
        """Handle a join: send the candidate a grant, tell it to report an earlier start, or propose its start."""
        container, done, place = state.containers[position], state.done, self.place(position)
        candidate = SingletonCandidate(
            key(position, container.instance), place, self.pod(position), LEASE, report=self.report
        )

        def ask(coordinator, raft, table):
            known = coordinator.join(raft, table, NAME, candidate, 0.0)
            if known is None and done.starts < self.bounds.starts:
                return coordinator.next_start(raft, table, NAME, time_of_day=2 + done.losses)
            return known

        after, known = self.decide(state, agent, ask)
        match known:
            case ElectionProposal():
                return after._replace(done=done._replace(starts=done.starts + 1))
            case Grant(token):
                return after._replace(containers=put(state.containers, position, container._replace(token=token)))
            case PreviousStart(token):
                return self.decide(after, agent, reported(token, None, place))[0]
            case _:
                return state

    def renew(self, state, agent, position):
        container = state.containers[position]
        owner = key(position, container.instance)
        after, renewal = self.decide(
            state,
            agent,
            lambda coordinator, raft, table: coordinator.renew(raft, table, NAME, container.token, owner, self.report),
        )
        if not isinstance(renewal, Renewed):
            return after._replace(containers=put(state.containers, position, container._replace(token=0)))
        containers = put(state.containers, position, container._replace(left=max(container.left, renewal.lease_ms)))
        if all(each.left > 0 for each in containers):
            raise TwoAtOnce(str(containers))
        latest = container.token, position, container.instance
        if latest != state.latest and container.token <= state.latest[0]:
            raise TwoAtOnce(f"token {container.token} after {state.latest}")
        return after._replace(containers=containers, latest=latest)

    # ------------------------------------------------------------------------------------------------------- containers

    def pod(self, position):
        return "pod"

    def place(self, position):
        """Return the container's identity, by which its next instance proves that this one has exited."""
        return f"uid/{position}"

    def ends(self, state, position, container):
        """Generate the steps in which the program exits and reports that, or its container crashes."""
        if not container.token and not self.is_known(state, key(position, container.instance)):
            return  # the agents would not know the next instance either
        containers = put(state.containers, position, Container(container.instance + 1))
        if container.token:
            reports = state.reports | {(container.token, position, container.instance)}
            yield state._replace(containers=containers, reports=reports)
        if state.done.crashes < self.bounds.crashes:
            done = state.done._replace(crashes=state.done.crashes + 1)
            yield state._replace(containers=containers, done=done)

    def is_known(self, state, key_digest):
        """Return whether a start of this instance is in the log or may still be committed."""
        starts = [*state.log.holders, *(each.pending.command for each in state.agents if each.pending is not None)]
        return any(getattr(start, "key_digest", None) == key_digest for start in starts)


class RolloutWorld(World):
    """The two containers belong to different revisions, and take part in trials."""

    report = TrialReport()

    def pod(self, position):
        return f"orders-{position}-a"


def aged(value, *times):
    """Return the value as it is one tick later. All times are relative to the present."""
    earlier = {name: getattr(value, name) for name in times}
    return replace(
        value, **{name: time if time == NEVER else max(time - TICK, EARLIEST) for name, time in earlier.items()}
    )


def reported(token, key_digest, container):
    def decision(coordinator, raft, table):
        return coordinator.end(raft, table, NAME, token, key_digest=key_digest, container=container)

    return decision


def search(bounds, world=World):
    """Search all histories and return the number of states. Raise `TwoAtOnce` if two programs can run together."""
    world = world(bounds)
    begin = world.begin()
    seen, level = {begin}, [begin]
    while level:
        following = []
        for state in level:
            for after in world.next(state):
                if after not in seen:
                    seen.add(after)
                    following.append(after)
        level = following
    return len(seen)


@pytest.fixture(autouse=True)
def longest_lease(monkeypatch):
    """Shorten the longest lease to the model's lease."""
    monkeypatch.setattr(rule, "LONGEST_LEASE", LEASE)


@pytest.mark.parametrize(
    ("bounds", "states"),
    [
        (Bounds(starts=2, elections=1), 10_000),
        (Bounds(starts=3, crashes=1), 10_000),
        pytest.param(Bounds(starts=2, elections=1, crashes=1, losses=1), 50_000, marks=pytest.mark.long),
    ],
)
def test_no_history_has_two_programs(bounds, states):
    assert search(bounds) > states


@pytest.mark.parametrize(
    "bounds", [Bounds(starts=2), pytest.param(Bounds(starts=2, elections=1, crashes=1), marks=pytest.mark.long)]
)
def test_no_history_with_trials_has_two_programs(bounds):
    assert search(bounds, RolloutWorld) > search(bounds)


# ------------------------------------------------------------------------------------------ with part of a rule removed

_change, _next_start = ElectionCoordinator._change, ElectionCoordinator.next_start


def grants_what_has_ended(coordinator, name, **changes):
    _change(coordinator, name, **{**changes, "started": changes.get("started") or coordinator._of(name).started})


def counts_tokens_from_the_first(coordinator, raft, table, name, time_of_day):
    return _next_start(coordinator, raft, table, name, 0)


@pytest.mark.parametrize(
    ("owner", "part", "without", "bounds"),
    [
        (ElectionCoordinator, "_may_renew", lambda coordinator, name, holder: True, Bounds(starts=2)),
        (ElectionCoordinator, "_change", grants_what_has_ended, Bounds(starts=2)),
        (ElectionCoordinator, "_change", forgets_its_renewals, Bounds(starts=2)),
        (ElectionCoordinator, "observe", forgets_its_election, Bounds(starts=2, elections=1)),
        (ElectionCoordinator, "observe", knows_every_start, Bounds(starts=2, losses=1)),
        (ElectionCoordinator, "next_start", counts_tokens_from_the_first, Bounds(starts=2, losses=1)),
        (ElectionCoordinator, "end", believes_every_report, Bounds(starts=3)),
        (World, "accepts", lambda world, state, position, proposal: proposal is not None, Bounds(2, elections=1)),
        (World, "applied", lambda world, state, position: state.agents[position].table, Bounds(3, elections=1)),
        # A second instance runs alongside the first.
        (World, "place", lambda world, position: "uid/0", Bounds(starts=2)),
    ],
)
def test_search_finds_a_missing_part(monkeypatch, owner, part, without, bounds):
    monkeypatch.setattr(owner, part, without)
    with pytest.raises(TwoAtOnce):
        search(bounds)
