"""Runs a singleton's election on a simulated cluster, and checks that at most one instance runs (invariant 13)."""

from collections.abc import Callable, Sequence
from copy import replace
from functools import partial
from itertools import count

import msgspec

from raftq_k8s.features.lease import RaftView, view_raft
from raftq_k8s.features.singletons.coordinator import ElectionProposal
from raftq_k8s.node.transport import ProposalOutcome, ProposalRejected, ProposalUnknown
from raftq_k8s.raft.config import ELECTION_VERSION
from raftq_k8s.raft.types import Milliseconds
from raftq_k8s.state.elections import ElectionTable
from raftq_k8s.wrapper.election_client import ElectionRequest
from simulator.candidates import Answer, SimulatedContainer, SimulatedCoordinator
from simulator.clients import SimulatedClients
from simulator.determinism import EventRecorder, SimulationRng
from simulator.faults import FaultPlan
from simulator.invariants import Invariant, Violation
from simulator.machine import SimulatedMachine

_TICK: tuple[Milliseconds, Milliseconds] = (10.0, 80.0)
_DELAYS: Sequence[Milliseconds] = (0.5, 0.5, 2.0, 2.0, 20.0, 300.0, 3000.0)
_marks = count()


class _Member:
    """One process of a member."""

    def __init__(
        self, machine: SimulatedMachine, clients: SimulatedClients, rng: SimulationRng, *, has_run_programs: bool
    ) -> None:
        """Wrap a machine's current process.

        `has_run_programs` is whether the cluster has run singletons before. If so, a leader does not wait for
        singletons that an earlier cluster may have started.
        """
        self._machine, self._clients, self._rng = machine, clients, rng
        self._has_run_programs = has_run_programs

    def view(self) -> RaftView:
        now, record = self._machine.clock, self._machine.disk.contents.bootstrap_record
        first_term = 0 if record is None else record.first_term
        latest_start = max(self.table().latest_term, first_term if self._has_run_programs else 0)
        raft = view_raft(now, self._machine.driver.status(now), record, latest_start)
        consensus = self._machine.consensus
        knows_elections = consensus is not None and consensus.state.cluster_version >= ELECTION_VERSION
        return replace(raft, leads=raft.leads and knows_elections)

    def table(self) -> ElectionTable:
        return self._machine.state.elections

    def time_of_day(self) -> int:
        return int(self._machine.clock / 1000)

    def propose(self, proposal: ElectionProposal, committed: Callable[[], None]) -> None:
        def resolved(outcome: ProposalOutcome) -> None:
            if not isinstance(outcome, ProposalRejected | ProposalUnknown):
                committed()

        # The last field is a mark (see `marked_commands`), because the same exit may be reported several times.
        marked = [*msgspec.msgpack.decode(msgspec.msgpack.encode(proposal.command)), next(_marks)]
        self._clients.send(
            "election", msgspec.msgpack.encode(marked), self._machine, self._rng, resolved, proposal.term
        )


class SimulatedElection:
    def __init__(
        self,
        plan: FaultPlan,
        events: EventRecorder,
        machines: Sequence[SimulatedMachine],
        clients: SimulatedClients,
        rng: SimulationRng,
    ) -> None:
        self._events, self._machines, self._clients, self._rng = events, machines, clients, rng
        self._has_run_programs = rng.chance(0.8)
        self._coordinators: dict[tuple[str, int], SimulatedCoordinator] = {}
        """By member and start of its process."""
        self.containers = [
            SimulatedContainer(f"uid-{number}/main" if number else "", rng, lambda: events.now, self._send)
            for number in range(plan.candidates)
        ]

    def start(self) -> None:
        self._events.after(0.0, self._tick)

    def _tick(self) -> None:
        rng, now = self._rng, self._events.now
        for container in self.containers:
            if rng.chance(0.003):
                container.start_instance()
            if rng.chance(0.003):
                container.frozen_until = now + rng.choice((300.0, 3000.0, 10_000.0))
            if rng.chance(0.003):
                container.cut_until = now + 10_000.0
            container.watch()
            if not self._clients.stopped and container.frozen_until <= now:
                container.act()
                container.watch()
        for machine in self._machines:
            if machine.up and not machine.frozen and not self._clients.stopped:
                self._coordinator(machine).act()
        self._check()
        self._events.after(rng.uniform(*_TICK), self._tick)

    def _check(self) -> None:
        running = [container.name or "an unnamed container" for container in self.containers if container.runs]
        if len(running) > 1:
            raise Violation(Invariant.ONE_PROGRAM, f"the singleton runs simultaneously in {' and '.join(running)}")

    def _coordinator(self, machine: SimulatedMachine) -> SimulatedCoordinator:
        process = machine.name, machine.boot
        if process not in self._coordinators:
            member = _Member(machine, self._clients, self._rng, has_run_programs=self._has_run_programs)
            self._coordinators[process] = SimulatedCoordinator(member, self._rng, machine.config.vote_refusal_period)
        return self._coordinators[process]

    def _send(self, request: ElectionRequest, respond: Callable[[Answer], None], is_open: Callable[[], bool]) -> None:
        leaders = [machine for machine in self._machines if machine.is_leader]
        machine = self._rng.choice(leaders if leaders and self._rng.chance(0.8) else self._machines)
        self._later(self._deliver, machine, request, lambda answer: self._later(respond, answer), is_open)

    def _deliver(
        self,
        machine: SimulatedMachine,
        request: ElectionRequest,
        respond: Callable[[Answer], None],
        is_open: Callable[[], bool],
    ) -> None:
        if machine.frozen:
            self._later(partial(self._deliver, machine, request, respond, is_open))
        elif machine.up and not self._clients.stopped:
            self._coordinator(machine).receive(request, respond, is_open)

    def _later(self, act: Callable[..., None], *arguments: object) -> None:
        self._events.after(self._rng.choice(_DELAYS), act, *arguments)
