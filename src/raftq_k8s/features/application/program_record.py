"""Records in the Raft log which program holds the application lease.

Another agent can then release the lease, even if the agent that granted it has died. `raftq run --server` and its agent
are separate processes. If the agent is killed, the program keeps running until its lease expires, and the next agent
process knows nothing about it. The program's full identity is therefore written to the log before the program is told
to run. Two kinds of request prove to any later agent that the program has exited:

- a `stopped` report with the program's key, which belongs to that start alone;
- any request from the next instance of the program's container.

The agent then commits `ApplicationStopped(t)`, which releases the lease of whatever runs in term t. It must therefore
first make sure that no newer program runs in that term. It does so by checking that its own term is later than t, then
asking the leader for the commit index, and then checking that the log still records the same program. This is
sufficient because an agent tells a program to run in term t only while it knows of no later term. Within its own term,
an agent follows the rules in `application_lease.py`.
"""

import contextlib
from typing import Final

import msgspec

from raftq_k8s.features.application.application_lease import PROGRAM_SEPARATOR
from raftq_k8s.features.application.program_claim import ProgramIdentity
from raftq_k8s.node.errors import COMMIT_ERRORS
from raftq_k8s.node.raftq import Raftq
from raftq_k8s.raft.types import Term
from raftq_k8s.state.commands import ApplicationStarting, ApplicationStopped
from raftq_k8s.state.machine import ApplicationHolder

_TIMEOUT_S: Final = 0.8
"""Timeout in seconds for a Raft commit or read. It is below the 1-second request timeout of `raftq run --server`."""


class ProgramRecord:
    def __init__(self, node: Raftq, agent: str, stops_within_ms: int) -> None:
        """Create the record. `agent` is this agent's name as the holder of the application lease in the Raft log."""
        self._node = node
        self._agent = agent
        self._stops_within_ms = stops_within_ms

    async def names(self, program: ProgramIdentity, term: Term) -> bool:
        """Try to record in the Raft log that `program` will run in `term`. Return whether it is recorded."""
        holder = ApplicationHolder(term, _holder(self._agent, program), self._stops_within_ms)
        if self._node.state.application != holder:
            command = ApplicationStarting(holder.term, holder.holder, holder.stops_within_ms)
            with contextlib.suppress(*COMMIT_ERRORS):
                await self._node.submit(command, _TIMEOUT_S)
        return self._node.state.application == holder and self._node.status().term == term

    def is_about(self, program: ProgramIdentity) -> bool:
        """Return whether `program` holds the application lease according to the Raft log."""
        named = _program_of(self._node.state.application)
        return named is not None and named.key == program.key

    async def release(self, asks: ProgramIdentity, *, has_stopped: bool) -> bool:
        """Release the application lease if a program's request proves that the holder has exited.

        This applies only to a holder that was started in an earlier term.

        `asks` is the program that sent the request. `has_stopped` is whether the request is an exit report. Return
        whether the lease was released. Raise `NoLeader`, `NotStarted`, `Overloaded` or `OutcomeUnknown` if that is
        unknown; the program must then repeat its report.
        """
        if not (has_stopped and asks.key) and not _proves_end(asks, self._node.state.application, has_stopped):
            return False
        for _ in range(2):  # an agent that has just started learns the current term only from the first read
            term = self._node.status().term
            await self._node.read(_TIMEOUT_S)
            holder = self._node.state.application
            if holder is None or not _proves_end(asks, holder, has_stopped):
                return False
            if holder.term < term:
                await self._node.submit(ApplicationStopped(holder.term), _TIMEOUT_S)
                return True
        return False


def _holder(agent: str, program: ProgramIdentity) -> str:
    return f"{agent}{PROGRAM_SEPARATOR}{msgspec.json.encode(program).decode()}" if program.key else agent


def _program_of(holder: ApplicationHolder | None) -> ProgramIdentity | None:
    program = "" if holder is None else holder.holder.partition(PROGRAM_SEPARATOR)[2]
    return msgspec.json.decode(program, type=ProgramIdentity) if program else None


def _proves_end(asks: ProgramIdentity, holder: ApplicationHolder | None, has_stopped: bool) -> bool:
    former = _program_of(holder)
    return former is not None and (asks.replaces(former) or (has_stopped and asks.key == former.key))
