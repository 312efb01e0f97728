"""Probes the ports of a pod to check whether it is alive, and records the results."""

import asyncio
from typing import Final

from raftq_k8s.control_loop import loop_time
from raftq_k8s.controllers.services.candidates import Candidate
from raftq_k8s.controllers.services.connection_attempt import attempt
from raftq_k8s.controllers.services.probe_state import CLOSED_PORT, TIMEOUT_S, Attempt, PortEvidence, PortState

_SECOND_REFUSAL_S: Final = 0.02
"""Seconds to wait before repeating a refused probe. A program may close its port briefly while it reloads."""


async def ask(candidate: Candidate, evidence: PortEvidence) -> None:
    """Probe the pod's port `candidate.tcp_port`, and record the result in `evidence`.

    Do nothing if the Service has no TCP port. If necessary, also probe `CLOSED_PORT`.
    """
    port, uid = candidate.tcp_port, candidate.pod.uid
    if port is None:
        return
    address, asked_at = next(iter(candidate.addresses.values())), loop_time()
    if evidence.needs_closed_port(uid, asked_at):
        result, closed = await asyncio.gather(
            attempt(address, port, TIMEOUT_S), attempt(address, CLOSED_PORT, TIMEOUT_S)
        )
        evidence.closed_port_asked(uid, closed, asked_at)
    else:
        result = await attempt(address, port, TIMEOUT_S)
    evidence.port_asked(uid, result, asked_at)
    if result is Attempt.REFUSED and evidence.state(uid, asked_at) is PortState.ANSWERS:
        await asyncio.sleep(_SECOND_REFUSAL_S)
        evidence.port_asked(uid, await attempt(address, port, TIMEOUT_S), asked_at)
