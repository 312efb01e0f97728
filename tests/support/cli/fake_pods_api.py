"""A Kubernetes API with the pods of one release, which all lead to the same HTTP server. In a thread of its own."""

import asyncio
import base64
import json
import threading
from contextlib import suppress

import aiohttp
from aiohttp import web

from tests.support.waiting import until

NAMESPACE = "/api/v1/namespaces/shop"


def identity(name):
    """Return the fields of `metadata` that the Kubernetes API sets on every object."""
    return {"name": name, "namespace": "shop", "uid": f"uid-of-{name}", "resourceVersion": "1"}


def is_selected(manifest, selector):
    """Evaluate a label selector whose terms have the form KEY or KEY=VALUE."""
    labels = manifest["metadata"]["labels"]
    return set(selector.split(",")) <= {*labels, *map("=".join, labels.items())}


def pod(name, role="follower", release="raftq", ready=True, env=None):
    variables = [{"name": name, "value": value} for name, value in (env or {}).items()]
    return {
        "metadata": {
            **identity(name),
            "labels": {"app.kubernetes.io/name": "raftq", "app.kubernetes.io/instance": release, "role": role},
            "annotations": {"raftq.io/term": "7", "raftq.io/cluster": "c1"},
        },
        "spec": {
            "nodeName": "worker-1",
            "containers": [
                {"name": "agent", "env": variables, "volumeMounts": [{"name": "auth", "mountPath": "/etc/raftq/auth"}]}
            ],
            "volumes": [{"name": "data"}, {"name": "auth", "secret": {"secretName": "raftq-auth"}}],
        },
        "status": {"podIP": "10.0.0.1", "conditions": [{"type": "Ready", "status": str(ready)}]},
    }


class FakePodsApi:
    def __init__(self, http_port, tls=None):
        self.http_port = http_port
        """Where all pods lead."""
        self._tls = tls
        self.pods = [pod("raftq-0"), pod("raftq-1", "leader"), pod("raftq-2", ready=False)]
        self.allowed = {("get", "portforward"), ("create", "portforward"), ("get", "proxy")}
        self.proxy_names = None
        """The `resourceNames` of the permission to get pods/proxy, or `None` for all names."""
        self.redirects = {}
        """For each pod that is no leader, the URL to which it redirects requests that come through the proxy."""
        self.account_namespaces = set()
        """Namespaces in which the account may request tokens. A token is `of.NAMESPACE.default`."""
        self.token_requests = []
        self.secret = {"data": {"token": base64.b64encode(b"secret\n").decode()}}
        self.services = {}
        self.lists = {"statefulsets": []}
        """Objects of other kinds, and the `log` of all pods. The account may not read those that are missing here."""
        self.bearers = set()
        self.cut_after = None
        """Bytes of a response through the API after which the connection breaks."""
        self.unreachable = set()
        """Pods to which no port can be forwarded."""
        self.stalled = set()
        """Pods for which a request to forward a port gets no response."""
        self.rejected = set()
        """Values of Authorization with which no port is forwarded."""
        self.garbled = set()
        """Pods from which something comes that is no WebSocket message."""
        self.silent = set()
        """Pods in which nothing listens."""
        self.delays_s = {}
        """Seconds by which responses are late, by the end of their path. An empty key delays all responses."""
        self.connections = []
        """How each request reached a pod."""
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever)
        self._thread.start()
        self.port = self._call(self._start())

    def _call(self, coroutine):
        return asyncio.run_coroutine_threadsafe(coroutine, self._loop).result(10)

    async def _start(self):
        application = web.Application(middlewares=[self._delay])
        application.router.add_routes(self._more_routes())
        application.router.add_get(NAMESPACE, self._read_namespace)
        application.router.add_get(f"{NAMESPACE}/pods", self._list)
        application.router.add_get(f"{NAMESPACE}/secrets/raftq-auth", self._read_secret)
        application.router.add_get(f"{NAMESPACE}/services/{{name}}", self._read_service)
        application.router.add_post(f"{NAMESPACE}/services", self._create_service)
        application.router.add_get(f"{NAMESPACE}/pods/{{pod}}/portforward", self._forward)
        application.router.add_get(f"{NAMESPACE}/pods/{{target}}:7480/proxy/{{path:.*}}", self._proxy)
        application.router.add_post("/api/v1/namespaces/{namespace}/serviceaccounts/default/token", self._create_token)
        application.router.add_get("/{path:apis?/.*}/{kind}", self._list_others)
        application.router.add_post("/apis/authorization.k8s.io/v1/selfsubjectaccessreviews", self._review)
        self._runner = web.AppRunner(application)
        await self._runner.setup()
        site = web.TCPSite(self._runner, "127.0.0.1", 0, ssl_context=self._tls)
        await site.start()
        return self._runner.addresses[0][1]

    @web.middleware
    async def _delay(self, request, handler):
        await asyncio.sleep(sum(delay_s for end, delay_s in self.delays_s.items() if request.path.endswith(end)))
        return await handler(request)

    def _more_routes(self):
        return ()

    def stop(self):
        self._call(self._runner.cleanup())
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()

    async def _list(self, request):
        self.bearers.add(request.headers.get("Authorization"))
        if self.bearers == {None}:
            return web.json_response({"message": "Unauthorized"}, status=401)
        found = [each for each in self.pods if is_selected(each, request.query["labelSelector"])]
        return web.json_response({"items": found or None})  # as Go may write an empty list

    async def _list_others(self, request):
        kind = request.match_info["kind"]
        if kind not in self.lists:
            return web.json_response({"message": f'{kind} is forbidden: User "me" cannot list resource'}, status=403)
        if self.lists[kind] is None:  # the cluster lacks the whole API group
            return web.Response(text="404 page not found\n", status=404)
        if kind == "log":
            return web.Response(text=self.lists[kind])
        return web.json_response({"items": self.lists[kind]})

    async def _read_namespace(self, request):
        return web.json_response({"metadata": identity("shop")})

    async def _read_service(self, request):
        name = request.match_info["name"]
        if name not in self.services:
            return web.json_response({"message": f'services "{name}" not found'}, status=404)
        return web.json_response(self.services[name])

    async def _create_service(self, request):
        created = await request.json()
        name = created["metadata"]["name"]
        if name in self.services:
            return web.json_response({"message": f'services "{name}" already exists'}, status=409)
        self.services[name] = created
        return web.json_response(created, status=201)

    async def _read_secret(self, request):
        if self.secret is None:
            return web.json_response({"message": "secrets is forbidden"}, status=403)
        return web.json_response({"metadata": identity("raftq-auth"), **self.secret})

    async def _review(self, request):
        wanted = (await request.json())["spec"]["resourceAttributes"]
        is_allowed = (wanted["verb"], wanted["subresource"]) in self.allowed
        if wanted["subresource"] == "proxy" and self.proxy_names is not None:
            is_allowed &= wanted.get("name") in self.proxy_names
        return web.json_response({"status": {"allowed": is_allowed}})

    async def _create_token(self, request):
        namespace = request.match_info["namespace"]
        if namespace not in self.account_namespaces:
            return web.json_response({"message": 'serviceaccounts "default" is forbidden'}, status=403)
        self.token_requests.append((await request.json())["spec"])
        return web.json_response({"status": {"token": f"of.{namespace}.default"}}, status=201)

    async def _proxy(self, request):
        """Like the real proxy, this one removes `Authorization`, and does not verify the pod's certificate."""
        target, path = request.match_info["target"], request.match_info["path"]
        if self.proxy_names is not None and f"{target}:7480" not in self.proxy_names:
            return web.json_response({"message": f'pods "{target}:7480" is forbidden'}, status=403)
        scheme, _, name = target.rpartition(":")
        self.connections.append(("proxy", name))
        if name in self.redirects and path != "v1/tls":
            return web.Response(status=307, headers={"Location": f"{self.redirects[name]}/{path}"})
        url = f"{scheme or 'http'}://127.0.0.1:{self.http_port}/{path}"
        sent = {key: value for key, value in request.headers.items() if key.startswith(("Raftq-", "If-"))}
        async with (
            aiohttp.ClientSession() as session,
            session.get(url, params=request.query, headers=sent, ssl=False) as response,
        ):
            body, kept = await response.read(), ("Content-Type", "ETag", "X-Raftq-Applied-Index")
            headers = {name: response.headers[name] for name in kept if name in response.headers}
            answer = web.StreamResponse(status=response.status, headers=headers)
            answer.content_length = len(body)
            await answer.prepare(request)
            await answer.write(body[: self.cut_after])
            if self.cut_after is not None:
                request.transport.close()
            return answer

    async def _forward(self, request):
        """Channel 0 has the data, channel 1 errors; each begins with the number of the port."""
        self.connections.append(("portforward", request.match_info["pod"]))
        if request.headers.get("Authorization") in self.rejected:
            return web.Response(status=401)
        if request.match_info["pod"] in self.stalled:
            await until(lambda: request.transport is None, "the end of the connection")
        if request.match_info["pod"] in self.unreachable | self.stalled:
            return web.Response(status=500)
        port = int(request.query["ports"]).to_bytes(2, "little")
        websocket = web.WebSocketResponse(protocols=["v4.channel.k8s.io"])
        await websocket.prepare(request)
        for channel in (b"\0", b"\1"):
            await websocket.send_bytes(channel + port)
        if request.match_info["pod"] in self.garbled:
            await websocket.receive()
            request.transport.write(b"HTTP/1.1 502 Bad Gateway\r\n\r\n")
            return websocket
        if request.match_info["pod"] in self.silent:
            await websocket.receive()
            await websocket.send_bytes(b"\1connection refused")
            await websocket.close()
            return websocket
        reader, writer = await asyncio.open_connection("127.0.0.1", self.http_port)

        async def answer():
            while chunk := await reader.read(1000):
                await websocket.send_bytes(b"\0" + chunk)
            await websocket.close()

        answering = asyncio.create_task(answer())
        async for message in websocket:
            if message.type is aiohttp.WSMsgType.BINARY:
                writer.write(message.data[1:])
        writer.close()
        answering.cancel()
        with suppress(asyncio.CancelledError, ConnectionError):
            await answering
        return websocket


def kubeconfig(port, user, namespace="shop", away=None):
    """Return a kubeconfig as JSON, which is YAML, too. `away` is `host:port` of the second context's cluster."""
    return json.dumps(
        {
            "current-context": "here",
            "contexts": [
                {"name": "here", "context": {"cluster": "here", "user": "me", "namespace": namespace}},
                {"name": "away", "context": {"cluster": "away", "user": "me"}},
            ],
            "clusters": [
                {"name": "here", "cluster": {"server": f"http://127.0.0.1:{port}"}},
                {"name": "away", "cluster": {"server": f"http://{away or f'127.0.0.1:{port}'}"}},
            ],
            "users": [{"name": "me", "user": user}],
        }
    )
