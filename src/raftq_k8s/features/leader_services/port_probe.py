"""Probes the ports of a pod to check whether it is alive, and records the results."""

import asyncio
from typing import Final

from raftq_k8s.features.leader_services.candidates import CandidatePod
from raftq_k8s.features.leader_services.connection_attempt import attempt
from raftq_k8s.features.leader_services.probe_state import CLOSED_PORT, TIMEOUT_S, Attempt, PortState, ProbeResults
from raftq_k8s.util.control_loop import loop_time

_SECOND_REFUSAL_S: Final = 0.02
"""Seconds to wait before repeating a refused probe. A program may close its port briefly while it reloads."""


async def probe(candidate: CandidatePod, probes: ProbeResults) -> None:
    """Probe the pod's port `candidate.tcp_port`, and record the result in `probes`.

    Do nothing if the Service has no TCP port. If necessary, also probe `CLOSED_PORT`.
    """
    port = candidate.tcp_port
    uid = candidate.pod.uid
    if port is None:
        return
    address = next(iter(candidate.addresses.values()))
    probed_at = loop_time()
    if probes.needs_closed_port(uid, probed_at):
        result, closed = await asyncio.gather(
            attempt(address, port, TIMEOUT_S), attempt(address, CLOSED_PORT, TIMEOUT_S)
        )
        probes.record_closed_port(uid, closed, probed_at)
    else:
        result = await attempt(address, port, TIMEOUT_S)
    probes.record_port(uid, result, probed_at)
    if result is Attempt.REFUSED and probes.state(uid, probed_at) is PortState.ANSWERS:
        await asyncio.sleep(_SECOND_REFUSAL_S)
        probes.record_port(uid, await attempt(address, port, TIMEOUT_S), probed_at)
