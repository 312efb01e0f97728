"""Forwards loopback ports to the ports of pods through the Kubernetes API, like `kubectl port-forward`.

This requires permission to forward ports. For other accounts, `pod_proxy.py` provides read-only substitutes.
"""

import asyncio
import json
from contextlib import suppress

import aiohttp

from raftq_k8s.cli.kubeconfig.client import RemoteClient
from raftq_k8s.kube.errors import KubeError, KubeUnreachable
from raftq_k8s.util.agent_address import PROBLEM_PREFIX

_CHUNK_BYTES = 1 << 16
HTTP_PORT = 7480
_DATA = b"\0"
_TLS_HANDSHAKE = b"\x16"
"""The first byte that a TLS client sends."""
_SETUP_ROUND_TRIPS = 5
"""The handshakes of TCP, TLS and the WebSocket with the API server, that of TLS with the agent, and the request."""


def estimate_setup_s(round_trip_s: float | None, opening_s: float | None) -> float:
    """Return the seconds that the first request through a forwarded port takes longer than a direct one.

    `round_trip_s` was measured to the API server. `opening_s` is the time that a port-forward took to open, which also
    shows a slow kubelet. `None` means not measured.
    """
    return _SETUP_ROUND_TRIPS * (round_trip_s or 0.0) + (opening_s or 0.0)


async def forward(api: RemoteClient, pod: str, port: int) -> int:
    """Start forwarding a free loopback port to `port` of the pod, and return the local port number.

    Forwarding continues until `api` is closed.
    """
    connections: set[asyncio.Task[None]] = set()

    def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if api.is_closed:
            writer.close()
            return
        # If asyncio created this task, it would log the task's cancellation as an error.
        task = asyncio.create_task(serve(reader, writer))
        connections.add(task)
        task.add_done_callback(connections.discard)
        task.add_done_callback(lambda _: writer.close())

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        request = b""
        try:
            # In HTTP the client sends first, so wait for its request before connecting to the pod.
            request = await reader.read(_CHUNK_BYTES) if port == HTTP_PORT else b""
            async with api.forward_port(pod, port) as channels:
                sending = asyncio.create_task(_send(request, reader, channels))
                try:
                    await _receive(channels, writer)
                finally:
                    sending.cancel()
                    await asyncio.wait([sending])
        except KubeError as error:
            # A TLS client would conclude from a plain response that the agent does not serve TLS.
            if port == HTTP_PORT and not request.startswith(_TLS_HANDSHAKE):
                await _refuse(reader, writer, f"{pod}: {error}")
        except ConnectionError:
            pass

    server = await asyncio.start_server(accept, "127.0.0.1", 0)
    local_port: int = server.sockets[0].getsockname()[1]
    return local_port


async def _send(first: bytes, reader: asyncio.StreamReader, channels: aiohttp.ClientWebSocketResponse) -> None:
    with suppress(ConnectionError):
        chunk = first or await reader.read(_CHUNK_BYTES)
        while chunk:
            await channels.send_bytes(_DATA + chunk)
            chunk = await reader.read(_CHUNK_BYTES)
        await channels.close()


async def _receive(channels: aiohttp.ClientWebSocketResponse, writer: asyncio.StreamWriter) -> None:
    """Copy the pod's data to the local client. Raises `KubeError` if the pod cannot be reached."""
    begun: set[bytes] = set()
    has_answered = False
    async for message in channels:
        if message.type is not aiohttp.WSMsgType.BINARY:  # not from the API server, but from a proxy in between
            return
        channel, content = message.data[:1], message.data[1:]
        if channel not in begun:
            begun.add(channel)
        elif channel == _DATA:
            writer.write(content)
            await writer.drain()
            has_answered = True
        elif not has_answered:
            raise KubeUnreachable(content.decode(errors="replace"))
        else:
            return


async def _refuse(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, reason: str) -> None:
    """Send the local client a 503 response with `reason` as its detail. The client can then try another pod."""
    body = describe_problem(reason)
    head = "HTTP/1.1 503 Unavailable\r\nContent-Type: application/problem+json\r\nConnection: close\r\n"
    with suppress(OSError):  # the client may have gone
        writer.write(f"{head}Content-Length: {len(body)}\r\n\r\n".encode() + body)
        writer.write_eof()
        # Read the rest of the request, or the kernel would reset the connection before the client reads the response.
        while await reader.read(_CHUNK_BYTES):
            pass


def describe_problem(detail: str) -> bytes:
    return json.dumps({"type": f"{PROBLEM_PREFIX}kubernetes", "detail": detail}).encode()
