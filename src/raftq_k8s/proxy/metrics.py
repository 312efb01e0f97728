"""Serves the proxy's metrics and probes.

aiohttp's server and prometheus_client are not used, because they would add about 4 MiB to every sidecar.
"""

import asyncio
import math
from collections.abc import Sequence
from contextlib import closing, suppress

from raftq_k8s.proxy.forwarder import DropReason, Forwarder
from raftq_k8s.proxy.leader_watch import LeaderWatch

_REQUEST_TIMEOUT_S = 5.0
_MAX_SILENCE_S = {b"agent=1": math.inf, b"agent=recent": 10.0}
"""For each query of `/readyz`, the time within which an agent must have answered."""


def render_metrics(forwarders: Sequence[Forwarder]) -> str:
    """Return the metrics in the Prometheus text format."""
    ports = [(f'{{port="{each.port}"}}', each) for each in forwarders]
    families = {
        ("leader_known", "1 if the proxy has a leader to forward to, otherwise 0"): [
            ("", int(all(each.destination for each in forwarders)))
        ],
        ("connections", "Open client connections, including those that wait for a leader"): [
            (labels, each.connections) for labels, each in ports
        ],
        ("connection_limit", "Open client connections of all ports together at which new clients are refused"): [
            ("", each.slots.limit) for each in forwarders[:1]
        ],
        ("connections_accepted_total", "Accepted client connections"): [
            (labels, each.accepted) for labels, each in ports
        ],
        ("leader_change_closes_total", "Connections closed because their leader changed or was not confirmed"): [
            (labels, each.closed_by_change) for labels, each in ports
        ],
        ("memory_slowdowns_total", "Connections that got smaller buffers than they could use, for lack of memory"): [
            (labels, each.slowed) for labels, each in ports
        ],
        ("failures_total", "Client connections that were dropped without reaching a leader, or for lack of memory"): [
            (f'{{port="{each.port}",reason="{reason}"}}', each.dropped[reason])
            for each in forwarders
            for reason in DropReason
        ],
    }
    lines = []
    for (suffix, meaning), samples in families.items():
        name = f"raftq_proxy_{suffix}"
        kind = "counter" if suffix.endswith("_total") else "gauge"
        lines += [f"# HELP {name} {meaning}", f"# TYPE {name} {kind}"]
        lines += [f"{name}{labels} {value}" for labels, value in samples]
    return "\n".join(lines) + "\n"


async def respond(
    forwarders: Sequence[Forwarder], watch: LeaderWatch, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
) -> None:
    """Answer one HTTP request. The probes ignore the leader, because readiness helps to decide which pod leads.

    `/readyz?agent=1` stops a rollout of proxies that cannot follow any agent, as with an expired certificate.
    `/readyz?agent=recent` also fails if the proxy loses all agents later. It is for proxies outside the members' pods.
    """
    with closing(writer), suppress(OSError, asyncio.IncompleteReadError, asyncio.LimitOverrunError):
        async with asyncio.timeout(_REQUEST_TIMEOUT_S):
            head = await reader.readuntil(b"\r\n\r\n")
        max_silence_s = _MAX_SILENCE_S.get(head.partition(b"?")[2].partition(b" ")[0])
        match head.partition(b"?")[0].split()[:2]:
            case [b"GET", b"/metrics"]:
                status, body = "200 OK", render_metrics(forwarders)
            case [b"GET", b"/readyz"] if max_silence_s is not None and watch.silence_s() >= max_silence_s:
                status, body = "503 Service Unavailable", "no agent answers; the proxy's log has the cause\n"
            case [b"GET", b"/readyz" | b"/livez"]:
                status, body = "200 OK", "ok\n"
            case _:
                status, body = "404 Not Found", "use GET with /metrics, /readyz or /livez\n"
        headers = f"Content-Type: text/plain; version=0.0.4\r\nContent-Length: {len(body)}\r\nConnection: close"
        writer.write(f"HTTP/1.1 {status}\r\n{headers}\r\n\r\n{body}".encode())
