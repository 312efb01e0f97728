"""Asks the proxy in the leader's pod whether it has a leader to forward to.

A proxy that cannot follow the agents, for example because it cannot verify their certificate, drops every client while
its pod stays Ready. The result is only reported. It changes neither the readiness nor the leader, because the other
pods' proxies have the same CA and the same token.
"""

import logging
import re
from collections.abc import Sequence
from typing import Final

import aiohttp

from raftq_k8s.controllers.context import Context
from raftq_k8s.controllers.pods.readiness import PodReadiness
from raftq_k8s.kube.runtime import Reconciler, Result
from raftq_k8s.node.status import RaftRole
from raftq_k8s.util.application_session import create_application_session
from raftq_k8s.util.control_loop import loop_time

INTERVAL_S: Final = 2.0
TOLERANCE_S: Final = 5.0
"""Seconds that a proxy may need to find the leader, after its own start or after an election."""
_TIMEOUT_S: Final = 2.0
_METRICS_PORT: Final = re.compile(r"(?:^| )--metrics-listen[= ]\S*:([0-9]{1,5})(?= |$)")
_NO_LEADER: Final = b"raftq_proxy_leader_known 0"

log = logging.getLogger(__name__)


def find_metrics_port(proxy_arguments: Sequence[str]) -> int | None:
    """Return the port of a proxy's metrics, or `None` if it serves none."""
    ports = _METRICS_PORT.findall(" ".join(proxy_arguments))
    return int(ports[-1]) if ports else None


class ProxyHistory:
    def __init__(self) -> None:
        self._lacks_leader_since: float | None = None
        self.is_lost = False
        """Whether the proxy has reported no leader in every check for `TOLERANCE_S`."""

    def observe(self, now: float, *, lacks_leader: bool) -> None:
        if not lacks_leader:
            self._lacks_leader_since = None
        elif self._lacks_leader_since is None:
            self._lacks_leader_since = now
        self.is_lost = self._lacks_leader_since is not None and now - self._lacks_leader_since >= TOLERANCE_S


def setup(context: Context) -> None:
    context.on_role_change(context.manager.add("proxy-check", ProxyCheck(context)).enqueue)


class ProxyCheck(Reconciler):
    def __init__(self, context: Context) -> None:
        super().__init__(log)
        self._node = context.node
        self._member = context.settings.member
        self._readiness = context.manager.get(PodReadiness)
        self.history = ProxyHistory()

    async def reconcile(self) -> Result:
        leads = self._node.status().role is RaftRole.LEADER
        lacks_leader = leads and await self._reports_no_leader()
        self.history.observe(loop_time(), lacks_leader=lacks_leader)
        return Result(requeue_after=INTERVAL_S if leads else None)

    async def _reports_no_leader(self) -> bool:
        pod = self._readiness.pod(self._member)
        if pod is None or (port := find_metrics_port(pod.proxy_arguments)) is None:
            return False
        try:
            async with (
                create_application_session(None, _TIMEOUT_S) as http,
                http.get(f"http://127.0.0.1:{port}/metrics", allow_redirects=False) as response,
            ):
                return _NO_LEADER in (await response.read()).splitlines()
        except aiohttp.ClientError, OSError:  # the readiness probe reports a proxy that does not respond
            return False
