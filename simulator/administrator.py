"""A simulated administrator, who pauses and resumes the cluster, and tries whether it accepts a write."""

import msgspec

from raftq_k8s.node.transport import ProposalOutcome, ProposalRejected, ProposalUnknown
from raftq_k8s.raft.types import Milliseconds
from raftq_k8s.state.commands import Command, PauseCluster, ResumeCluster, encode
from simulator.clients import CommandCallback, SimulatedClients
from simulator.determinism import EventRecorder, SimulationRng
from simulator.machine import SimulatedMachine

RETRY_INTERVAL: Milliseconds = 200.0


class SimulatedAdministrator:
    def __init__(
        self, events: EventRecorder, clients: SimulatedClients, machines: list[SimulatedMachine], rng: SimulationRng
    ) -> None:
        self._events = events
        self._clients = clients
        self._machines = machines
        self._rng = rng
        self._sent = 0

    def pause(self, machine: SimulatedMachine, duration: Milliseconds) -> None:
        """Ask a machine to pause the cluster, and later to resume it. Either request may fail."""
        self._send(PauseCluster("maintenance"), machine)
        self._events.after(duration, self._send, ResumeCluster(), machine)

    def keep_resuming(self) -> None:
        """End every pause from now on, including one whose request is still on its way."""
        for machine in self._machines:
            if machine.is_leader and machine.state.paused is not None:
                self._send(ResumeCluster(), machine)
        self._events.after(RETRY_INTERVAL, self.keep_resuming)

    def commit(self, command: Command, timeout: Milliseconds) -> bool:
        """Run the simulation, and keep sending a command to random machines. Return whether it succeeds in time."""
        outcomes: list[ProposalOutcome] = []

        def has_succeeded() -> bool:
            return any(not isinstance(each, ProposalRejected | ProposalUnknown) for each in outcomes)

        deadline = self._events.now + timeout
        while self._events.now < deadline and not has_succeeded():
            self._send(command, self._rng.choice([each for each in self._machines if each.up]), outcomes.append)
            self._events.run_until(self._events.now + RETRY_INTERVAL, has_succeeded)
        return has_succeeded()

    def _send(self, command: Command, machine: SimulatedMachine, callback: CommandCallback = lambda _: None) -> None:
        if machine.up:
            self._sent += 1
            # The number is a mark (`workload.marked_commands`).
            marked = msgspec.msgpack.encode([*msgspec.msgpack.decode(encode(command)), self._sent])
            self._clients.send("administrator", marked, machine, self._rng, callback)
