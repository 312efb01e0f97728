"""Asks HTTP clients to reconnect if they reached a former leader through `NAME-leader` or `NAME-leader-direct`.

An open connection stays with its pod even when a Service's endpoints change. The HTTP API therefore asks its clients to
reconnect for 5 seconds after it loses leadership, which is usually long enough for the Services to be updated.

While the Kubernetes API is unavailable, however, the Services keep routing to the former leader, even after its
container restarts. Clients that connect during that time would stay connected to it, and each of their requests would
have to be forwarded. This module asks them to reconnect once the Services route elsewhere.
"""

import asyncio
import contextlib
import logging
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial

from raftq_k8s.controllers.context import Context
from raftq_k8s.controllers.routing.services import ROUTE_CHANGE_S, LeaderRoutes
from raftq_k8s.kube.errors import KubeError, KubeRejected
from raftq_k8s.node.errors import NotStarted
from raftq_k8s.node.raftq import Raftq
from raftq_k8s.util.control_loop import ControlLoop

FIRST_DELAY_S, LAST_DELAY_S, REJECTED_DELAY_S = 1.0, 5.0, 60.0
"""Seconds between checks of whether `NAME-leader` or `NAME-leader-direct` still routes to this pod.

The delay grows from `FIRST_DELAY_S` to `LAST_DELAY_S`. If the Kubernetes API rejects the request, for example because
an RBAC permission is missing, the delay grows to `REJECTED_DELAY_S` instead.
"""
PROXY_DELAY_S = 60.0
"""Seconds that Kubernetes nodes may need to update their Service endpoints once a Kubernetes API outage is over.

kube-proxy can take this long to reconnect to the API.
"""

log = logging.getLogger(__name__)


def setup(context: Context) -> None:
    is_routed_here = partial(
        LeaderRoutes(context.client, context.settings.pods.statefulset).include, context.settings.member
    )
    context.manager.add("stale-routes", StaleRoutes(context.node, is_routed_here, context.reconnect_clients))


@dataclass(eq=False, repr=False)
class StaleRoutes:
    node: Raftq
    is_routed_here: Callable[[], Awaitable[bool]]
    """Returns whether either Service routes to this pod. It raises `KubeError` if it cannot tell."""
    reconnect_clients: Callable[[float], None]
    """See `Context.reconnect_clients`."""
    sleep: Callable[[float], Awaitable[None]] = asyncio.sleep

    async def run(self) -> None:
        """Check the Services at startup and after each loss of leadership, until cancelled."""
        leadership = self.node.leadership()
        with contextlib.suppress(NotStarted):
            while True:
                await self._follow_routes()  # runs at startup too, because an earlier process in this pod may have led
                while leadership.role != "leader":
                    leadership = await self.node.next_leadership(leadership)
                while leadership.role == "leader":
                    leadership = await self.node.next_leadership(leadership)
                await self.sleep(ROUTE_CHANGE_S)  # during this time, the HTTP API itself makes clients reconnect
        await asyncio.Event().wait()  # the node has stopped

    async def _follow_routes(self) -> None:
        """Wait until neither `NAME-leader` nor `NAME-leader-direct` routes to this pod. Then ask clients to reconnect.

        The clients are not asked if the first check already shows that the Services route elsewhere. Return early if
        this member becomes the leader.
        """
        loop, settle_s = ControlLoop(log), 0.0
        while self.node.leadership().role != "leader":
            longest_s = LAST_DELAY_S
            try:
                if not await self.is_routed_here():
                    if settle_s:
                        log.info(
                            "asking clients to reconnect: this pod is not the leader, and the Kubernetes Services "
                            "for the leader do not route to this pod"
                        )
                        self.reconnect_clients(settle_s)
                    return
                settle_s = max(settle_s, ROUTE_CHANGE_S)
            except KubeError as error:
                settle_s = PROXY_DELAY_S
                if isinstance(error, KubeRejected):
                    longest_s = REJECTED_DELAY_S
            await self.sleep(loop.retry_delay(FIRST_DELAY_S, longest_s))
