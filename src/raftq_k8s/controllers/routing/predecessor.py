"""Tells a new leader whether the pod that still has the label keeps serving its clients.

While that pod serves, the label can wait for a slow bridge, and no connection fails. After a crash, a deletion or the
loss of a node, waiting could lengthen the outage. Kubernetes reports those late, and only the former leader knows why
it has handed over, so the new leader asks that pod's agent. A pod whose agent does not answer in time does not serve.
"""

import asyncio
from typing import Final

from raftq_k8s.controllers.context import Context
from raftq_k8s.controllers.handover.peer_health import PeerHealth
from raftq_k8s.controllers.handover.successors import SHORT_WAIT_S
from raftq_k8s.controllers.pods.readiness import PodReadiness

_POLL_S: Final = 0.2


def keeps_serving(answer: PeerHealth | None) -> bool:
    """Return whether an agent's answer shows a working application in a pod that is not shutting down."""
    if answer is None:
        return False
    listens = not answer.listeners.lost and not answer.silent_ports
    return answer.application_healthy and answer.may_lead and answer.pod_ready is True and listens


class Predecessor:
    def __init__(self, context: Context) -> None:
        self._node = context.node
        self._member = context.settings.member
        self._readiness = context.manager.get(PodReadiness)
        self._ask = context.ask_peer

    async def wait_while_serving(self, first_answer_s: float) -> None:
        """Wait until no other pod is known to serve with the label. Its agent must answer within `first_answer_s`."""
        timeout_s = first_answer_s
        while (address := self._address()) and keeps_serving(await self._ask(address, timeout_s, check_api=False)):
            timeout_s = max(first_answer_s, SHORT_WAIT_S)
            await asyncio.sleep(_POLL_S)

    def _address(self) -> str | None:
        own = self._readiness.pod(self._member)
        if own is not None and own.health.terminating:
            return None  # waiting would delay this agent's shutdown, which the label controller's next request starts
        for each in self._node.members.statuses():
            pod = self._readiness.pod(each.name)
            if each.name != self._member and each.connected and pod is not None and pod.is_serving:
                return each.http_address
        return None
