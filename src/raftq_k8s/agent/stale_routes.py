"""Makes clients reconnect if the Services of the leader routed them to a pod that no longer leads.

An open connection stays with its pod even when the endpoints change. The HTTP API of a former leader therefore makes
its clients reconnect, during the few seconds that Services usually need to follow an election. But while the Kubernetes
API is unavailable, Services keep routing to the former leader, even after its container restarts. Clients that connect
during that time would stay permanently, and each of their requests would have to be forwarded. This module makes them
reconnect once the Services route elsewhere.
"""

import asyncio
import contextlib
import logging
from collections.abc import Awaitable, Callable

from raftq_k8s.api.connections import ROUTE_CHANGE_S
from raftq_k8s.control_loop import ControlLoop
from raftq_k8s.kube.client import KubeError, KubeRejected
from raftq_k8s.node.errors import NotStarted
from raftq_k8s.node.raftq import Raftq

FIRST_DELAY_S, LAST_DELAY_S, REJECTED_DELAY_S = 1.0, 5.0, 60.0
"""Delays between checks of the Services: the initial delay, the maximum, and the maximum if the Kubernetes API rejects
the request, for example because a permission is missing.
"""
PROXY_DELAY_S = 60.0
"""Time for which nodes may keep their old routes after an outage of the Kubernetes API, because kube-proxy can take up
to a minute to retry.
"""

log = logging.getLogger(__name__)


class StaleRoutes:
    def __init__(
        self,
        node: Raftq,
        is_routed_here: Callable[[], Awaitable[bool]],
        reconnect_clients: Callable[[float], None],
        sleep: Callable[[float], Awaitable[None]] = asyncio.sleep,
    ) -> None:
        """Create the controller.

        `is_routed_here` returns whether a Service of the leader routes to this pod, and raises `KubeError` if that is
        unknown. `reconnect_clients` is called with the number of seconds for which clients may still arrive by the old
        route.
        """
        self._node = node
        self._is_routed_here = is_routed_here
        self._reconnect_clients = reconnect_clients
        self._sleep = sleep

    async def run(self) -> None:
        """Check the routes at startup and after each loss of leadership, until cancelled."""
        leadership = self._node.leadership()
        with contextlib.suppress(NotStarted):
            while True:
                await self._follow_routes()  # runs at startup too, because an earlier process in this pod may have led
                while leadership.role != "leader":
                    leadership = await self._node.next_leadership(leadership)
                while leadership.role == "leader":
                    leadership = await self._node.next_leadership(leadership)
                await self._sleep(ROUTE_CHANGE_S)  # during this time, the HTTP API itself makes clients reconnect
        await asyncio.Event().wait()  # the node has stopped

    async def _follow_routes(self) -> None:
        """Wait until no Service of the leader routes to this pod, and make clients reconnect if any may have done so.

        Return early if this member becomes the leader again.
        """
        loop, settle_s = ControlLoop(log), 0.0
        while self._node.leadership().role != "leader":
            longest_s = LAST_DELAY_S
            try:
                if not await self._is_routed_here():
                    if settle_s:
                        log.info(
                            "the Services for the leader no longer route to this pod, so its clients are asked to "
                            "reconnect"
                        )
                        self._reconnect_clients(settle_s)
                    return
                settle_s = max(settle_s, ROUTE_CHANGE_S)
            except KubeError as error:
                settle_s = PROXY_DELAY_S
                if isinstance(error, KubeRejected):
                    longest_s = REJECTED_DELAY_S
            await self._sleep(loop.retry_delay(FIRST_DELAY_S, longest_s))
