"""Health check of the application in this agent's pod (`application_health_check`), by HTTP request or TCP connect."""

import asyncio
from collections.abc import Collection
from ipaddress import ip_address

import aiohttp

from raftq_k8s.util.application_session import create_application_session
from raftq_k8s.util.host_port import is_loopback, parse_ip
from raftq_k8s.wrapper.probes import split_health_check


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
