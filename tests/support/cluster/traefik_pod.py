"""Traefik in a pod, for routes that depend on the controller's node, and an application with a WebSocket behind it."""

import asyncio
import json
import threading
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from itertools import pairwise
from typing import NamedTuple, Self

import aiohttp

from tests.support import timeouts
from tests.support.cluster.cluster_access import Image, Object
from tests.support.cluster.raftq_release import Release
from tests.support.waiting import eventually

PORT = 8080
"""The port of both the application and Traefik."""
REQUESTS, WEBSOCKET = "pooled requests", "WebSocket"

_INTERVAL_S = 0.1
_RESTRICTED = {
    "allowPrivilegeEscalation": False,
    "capabilities": {"drop": ["ALL"]},
    "runAsNonRoot": True,
    "seccompProfile": {"type": "RuntimeDefault"},
}
_SERVER = f"""
import socket
from aiohttp import web

async def answer(request):
    stream = web.WebSocketResponse()
    if not stream.can_prepare(request):
        return web.Response(text=socket.gethostname())
    await stream.prepare(request)
    async for _ in stream:
        await stream.send_str(socket.gethostname())
    return stream

application = web.Application()
application.router.add_get("/", answer)
web.run_app(application, port={PORT}, shutdown_timeout=1)
"""


def application_values(image: Image) -> tuple[str, ...]:
    """Return the chart values of a server that answers each request and each WebSocket message with its pod's name."""
    container = {
        "name": "web",
        "image": image.name,
        "command": ["python3", "-c", _SERVER],
        "readinessProbe": {"tcpSocket": {"port": PORT}, "periodSeconds": 1},
        "securityContext": _RESTRICTED,
    }
    return f"--set-json=extraContainers=[{json.dumps(container)}]", f"--set-json=leaderPorts=[{PORT}]"


@contextmanager
def running(release: Release, image: Image, node: str, *options: str) -> Iterator[str]:
    """Run Traefik on a node for the Ingresses of the release's namespace, and yield its address."""
    container = {
        "name": "traefik",
        "image": image.name,
        "command": [
            "/traefik",
            "--global.checkNewVersion=false",
            "--global.sendAnonymousUsage=false",
            f"--entryPoints.web.address=:{PORT}",
            f"--providers.kubernetesIngress.namespaces={release.namespace}",
            "--providers.kubernetesIngress.disableClusterScopeResources=true",
            *options,
        ],
        "securityContext": _RESTRICTED,
    }
    spec = {"nodeName": node, "serviceAccountName": "traefik", "containers": [container]}
    pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"generateName": "traefik-"}, "spec": spec}
    release.kubectl("apply", "--filename=-", feed=json.dumps(_permissions()))
    name = release.kubectl("create", "--filename=-", "--output=jsonpath={.metadata.name}", feed=json.dumps(pod))
    try:
        release.kubectl("wait", f"pod/{name}", "--for=condition=Ready", f"--timeout={timeouts.CONDITION_S:g}s")
        yield release.get("pod", name)["status"]["podIP"]
    finally:
        release.kubectl("delete", "pod", name, "--grace-period=1")


def _permissions() -> Object:
    rule = {
        "apiGroups": ["", "discovery.k8s.io", "networking.k8s.io"],
        "resources": ["endpointslices", "ingresses", "secrets", "services"],
        "verbs": ["get", "list", "watch"],
    }
    binding = {
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "Role", "name": "traefik"},
        "subjects": [{"kind": "ServiceAccount", "name": "traefik"}],
    }
    items = [
        {"apiVersion": "v1", "kind": "ServiceAccount"},
        {"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "Role", "rules": [rule]},
        {"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "RoleBinding", **binding},
    ]
    return {"apiVersion": "v1", "kind": "List", "items": [each | {"metadata": {"name": "traefik"}} for each in items]}


class Reply(NamedTuple):
    at: float
    """The monotonic time."""
    pod: str | None
    """The pod that answered, or `None` if the request failed or the WebSocket was closed."""


class Browser:
    """Keeps one HTTP connection and one WebSocket busy. It has no timeouts, and reconnects after a failure."""

    def __init__(self, address: str, host: str) -> None:
        self.address = address
        self.host = host
        self._url = f"http://{address}:{PORT}/"
        self._replies: dict[str, list[Reply]] = {REQUESTS: [], WEBSOCKET: []}
        self._ended = threading.Event()
        self._thread = threading.Thread(target=lambda: asyncio.run(self._run()))

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._ended.set()
        self._thread.join()

    def pods(self, kind: str, since: float) -> list[str | None]:
        """Return who has answered `REQUESTS` or the `WEBSOCKET` since a monotonic time."""
        return [each.pod for each in self._replies[kind] if each.at >= since]

    def longest_pause_s(self, kind: str, since: float) -> float:
        """Return the longest time without an answer from the application."""
        times = [each.at for each in self._replies[kind] if each.at >= since and each.pod]
        return max(later - earlier for earlier, later in pairwise([since, *times, time.monotonic()]))

    def wait_answered(self, kind: str, pod: str) -> None:
        """Wait for a further answer from a pod."""
        start = time.monotonic()
        eventually(lambda: pod in self.pods(kind, start), f"{pod} to answer the {kind} of {self.host}")

    async def _run(self) -> None:
        async with aiohttp.ClientSession(headers={"Host": self.host}, timeout=aiohttp.ClientTimeout()) as session:
            tasks = [
                asyncio.create_task(self._repeat(kind, visit, session))
                for kind, visit in ((REQUESTS, self._send_requests), (WEBSOCKET, self._send_messages))
            ]
            await asyncio.to_thread(self._ended.wait)
            for task in tasks:
                task.cancel()
                with suppress(asyncio.CancelledError):
                    await task

    async def _repeat(
        self, kind: str, visit: Callable[[aiohttp.ClientSession], Awaitable[None]], session: aiohttp.ClientSession
    ) -> None:
        while True:
            with suppress(aiohttp.ClientError, ConnectionError):
                await visit(session)
            await self._record(kind, None)

    async def _send_requests(self, session: aiohttp.ClientSession) -> None:
        while True:
            async with session.get(self._url, raise_for_status=True) as response:
                await self._record(REQUESTS, await response.text())

    async def _send_messages(self, session: aiohttp.ClientSession) -> None:
        stream = await session.ws_connect(self._url)  # not closed gracefully, which would wait for a lost node
        await stream.send_str("who")
        async for message in stream:
            if message.type is not aiohttp.WSMsgType.TEXT:
                return
            await self._record(WEBSOCKET, message.data)
            await stream.send_str("who")

    async def _record(self, kind: str, pod: str | None) -> None:
        self._replies[kind].append(Reply(time.monotonic(), pod))
        await asyncio.sleep(_INTERVAL_S)
