"""Finds a proxy that refuses clients at its connection limit. Only the proxy's own metrics show that."""

import asyncio
import re
from collections.abc import Iterator
from typing import TYPE_CHECKING

from raftq_k8s.cli.common.findings import Finding
from raftq_k8s.cli.doctor.installation.proxy import find_proxies
from raftq_k8s.client import ClientError
from raftq_k8s.client.http import HttpRequest, HttpTransport, NoResponse, RequestNotSent

if TYPE_CHECKING:
    from raftq_k8s.cli.remote.cluster import RemoteCluster

PROXY = "proxy"
_TIMEOUT_S = 3.0
_NEARLY_FULL = 0.9
"""The share of its limit from which a proxy that has refused clients counts as still refusing them."""


async def check_proxies(remote: "RemoteCluster") -> list[Finding]:
    """Check the proxy in each pod. Other checks report the pods that do not respond."""

    async def check(pod: str, port: int) -> list[Finding]:
        if (local_port := await remote.forward(pod, port)) is None:
            return []
        try:
            response = await http.send(f"http://127.0.0.1:{local_port}", HttpRequest("GET", "/metrics"), _TIMEOUT_S)
        except (RequestNotSent, NoResponse, ClientError):
            return []
        return list(check_limit(pod, response.body.decode(errors="replace")))

    async with HttpTransport() as http:
        checks = (check(pod.metadata.name, port) for pod in remote.pods for _, port in find_proxies(pod))
        return [finding for findings in await asyncio.gather(*checks) for finding in findings]


def check_limit(pod: str, metrics: str) -> Iterator[Finding]:
    """Yield a warning if the text of a proxy's `/metrics` shows that the proxy is refusing clients."""

    def total(series: str) -> int:
        return sum(map(int, re.findall(rf"(?m)^raftq_proxy_{series} (\d+)$", metrics)))

    refused = total(r'failures_total\{.*reason="limit"\}')
    connections = total(r"connections\{.*\}")
    limit = total("connection_limit")
    if refused and connections >= _NEARLY_FULL * limit:
        found = (
            f"the proxy in {pod} is refusing clients: it holds {connections:,} of at most {limit:,} connections, and "
            f"has refused {refused:,} since it started"
        )
        advice = (
            "raise the limit as docs/proxy.md#connection-limit describes, or look for clients that leak connections"
        )
        yield Finding.warning(PROXY, found, advice)
