"""Runs the health check of the application in this pod (`application_health_check`).

There are two kinds of applications:

- An application that the agent starts on the leader is checked while it serves as the leader
  (`StartedApplicationWatch`). A failed check has the same effect as the application's own report `{"healthy": false}`,
  and `application_lease.py` decides what happens next.
- An application that runs in every pod is checked continuously by every agent (`PermanentApplicationWatch`), and
  `controllers/handover/decision.py` decides what happens next.
"""

import asyncio
import logging
import math
from collections.abc import Callable, Collection
from ipaddress import ip_address
from typing import Final

import aiohttp

from raftq_k8s.features.application.application_controller import ApplicationController
from raftq_k8s.raft.types import Instant, Milliseconds
from raftq_k8s.util.application_session import create_application_session
from raftq_k8s.util.boottime import boottime
from raftq_k8s.util.control_loop import ControlLoop
from raftq_k8s.util.host_port import is_loopback, parse_ip
from raftq_k8s.wrapper.probes import split_health_check

_MAX_INTERVAL_S: Final = 1.0
_MAX_TIMEOUT_S: Final = 5.0

log = logging.getLogger(__name__)


class ApplicationHealthCheck:
    """An HTTP or TCP health check.

    A URL is healthy if it responds with a status from 200 to 399, as with Kubernetes probes. `HOST:PORT` is healthy if
    it accepts a connection. The kernel accepts connections even for a frozen process.
    """

    def __init__(self, target: str, timeout_s: float, own_addresses: Collection[str] = ()) -> None:
        """Create the check. `own_addresses` are the IP addresses of this pod (the setting `pod_ips`).

        Raise `ValueError` if the target is malformed, or if its host is neither loopback nor one of `own_addresses`.
        """
        self._target = target
        self._timeout_s = timeout_s
        parts = split_health_check(target)
        self._host, self._port = parts.hostname or "", parts.port
        self._is_url = parts.scheme != "tcp"
        if not is_loopback(self._host) and parse_ip(self._host) not in {ip_address(each) for each in own_addresses}:
            raise ValueError(
                f"cannot check {target!r}: the host must be localhost or an address in the setting pod_ips"
            )

    async def find_problem(self) -> str | None:
        """Run the check, and return why it failed, or `None` if the application is healthy."""
        try:
            async with asyncio.timeout(self._timeout_s):
                if self._is_url:
                    async with (
                        create_application_session(tls=None) as session,  # like the kubelet, it verifies no certificate
                        session.get(self._target, allow_redirects=False) as response,
                    ):
                        status = response.status
                    return None if 200 <= status < 400 else f"{self._target} responded with status {status}"
                _, writer = await asyncio.open_connection(self._host, self._port)
                writer.close()
                return None
        except TimeoutError:
            return f"{self._target} did not respond within {self._timeout_s:g} s"
        except (aiohttp.ClientError, OSError) as error:
            return f"{self._target}: {error}"


def check_timeout_s(unhealthy_after: Milliseconds) -> float:
    return min(_MAX_TIMEOUT_S, unhealthy_after / 2000)


def check_interval_s(unhealthy_after: Milliseconds) -> float:
    return min(_MAX_INTERVAL_S, unhealthy_after / 5000)


class StartedApplicationWatch:
    def __init__(self, application: ApplicationController, check: ApplicationHealthCheck, interval_s: float) -> None:
        self._application = application
        self._check = check
        self._interval_s = interval_s
        self._has_failed = False
        """Whether the application was marked as unhealthy by a failed health check, as opposed to its own report.

        A successful check must not clear a failure that the application reported.
        """

    @property
    def is_healthy(self) -> bool:
        return self._application.state().healthy

    async def run(self) -> None:
        """Check the application's health periodically while it serves as the leader, until cancelled."""
        while True:
            term = self._application.promoted_in()
            if term is None:
                await self._application.next_promoted(None)
                continue
            problem = await self._check.find_problem()
            if self._application.promoted_in() == term:
                self._report(problem)
            await asyncio.sleep(self._interval_s)

    def _report(self, problem: str | None) -> None:
        if problem is not None and self._application.state().healthy:
            log.warning("the application is unhealthy: %s", problem)
            self._application.report_health(False)
            self._has_failed = True
        elif problem is None and self._has_failed:
            log.info("the application is healthy again")
            self._application.report_health(True)
            self._has_failed = False


class PermanentApplicationWatch:
    def __init__(
        self, check: ApplicationHealthCheck, unhealthy_after: Milliseconds, *, clock: Callable[[], Instant] = boottime
    ) -> None:
        self._check = check
        self._unhealthy_after = unhealthy_after
        self._clock = clock
        self._loop = ControlLoop(log)
        self._unhealthy_since: Instant = math.inf
        self.problem: str | None = "the application has not been checked yet"
        """Why the application failed its last check, or `None` if it passed."""
        self.has_failed = False
        """Whether the application's health checks have been failing continuously for `unhealthy_after` ms or longer."""
        self._listeners: list[Callable[[], object]] = []

    def subscribe(self, listener: Callable[[], object]) -> None:
        """Call `listener` whenever `has_failed` becomes true."""
        self._listeners.append(listener)

    @property
    def is_healthy(self) -> bool:
        return self.problem is None

    @property
    def unhealthy_for_s(self) -> float:
        """Seconds for which the checks have been failing without interruption. 0 if the last check passed."""
        return max(0.0, self._clock() - self._unhealthy_since) / 1000

    async def run(self) -> None:
        while True:
            await self.check()
            await asyncio.sleep(check_interval_s(self._unhealthy_after))

    async def check(self) -> None:
        began = self._clock()
        self.problem = await self._check.find_problem()
        if self.problem is None:
            self._loop.resolved("the application is healthy again")
            self._unhealthy_since = math.inf
            self.has_failed = False
            return
        self._loop.report("the application is unhealthy", self.problem)
        self._unhealthy_since = min(self._unhealthy_since, began)
        if not self.has_failed and self._clock() - self._unhealthy_since >= self._unhealthy_after:
            self.has_failed = True
            for listener in self._listeners:
                listener()
