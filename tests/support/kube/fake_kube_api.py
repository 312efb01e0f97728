"""A Kubernetes API server in memory, with the few kinds of objects that agents use.

Like the real one it compares uid and resourceVersion of a patch before it changes anything, answers 404 before 409,
keeps the resourceVersion if a patch changes nothing, and encodes an empty list of metadata as null. Pods and
Leases can be watched. It records which pods had the leader label after each change. Tests can make it fail, hang or
lose responses, and end watches in all ways.
"""

import asyncio
import copy
import json
import ssl
from base64 import b64encode
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

from aiohttp import web

from tests.support import timeouts
from tests.support.waiting import until

TERM, CLUSTER = "raftq.io/term", "raftq.io/cluster"
APP = {"app": "raftq"}
OWNER = {"apiVersion": "apps/v1", "kind": "StatefulSet", "name": "raftq", "uid": "owner", "controller": True}

DISCOVERY = {
    "/api": {"versions": ["v1"]},
    "/api/v1": {
        "resources": [
            {
                "name": name,
                "singularName": "",
                "kind": kind,
                "namespaced": kind != "Namespace",
                "verbs": ["list", "watch"],
            }
            for name, kind in (("pods", "Pod"), ("events", "Event"), ("namespaces", "Namespace"))
        ]
    },
    "/apis": {"groups": []},
}

Request = web.Request


class FakeKubeApi:
    def __init__(self, tls: ssl.SSLContext | None = None, *, workloads: str = "test") -> None:
        """`workloads`: the namespace that has the Services, their endpoints and the Leases."""
        self._tls = tls
        self._workloads = workloads
        self.pods: dict[str, dict[str, Any]] = {}
        self.config_maps: dict[str, dict[str, Any]] = {}
        self.stateful_sets: dict[str, dict[str, Any]] = {}
        self.secrets: dict[str, dict[str, Any]] = {}
        self.events: dict[str, dict[str, Any]] = {}
        self.slices: dict[str, dict[str, Any]] = {}
        self.services: dict[str, dict[str, Any]] = {}
        self.leases: dict[str, dict[str, Any]] = {}
        self.history: list[frozenset[str]] = []
        self.requests: list[tuple[str, str, int]] = []
        """Method, last part of the path, status of the response."""
        self.patches: list[tuple[str, dict[str, Any]]] = []
        self.tokens: list[str] = []
        self.accepts: list[str] = []
        self.refuse: Callable[[Request], int | None] = lambda request: None
        """Returns a status to respond with instead of processing the request."""
        self.retry_after: str | None = None
        """Header of refused requests."""
        self.before: Callable[[Request, Any], None] = lambda request, body: None
        """Called before a request is carried out: for concurrent changes."""
        self.allowed: set[tuple[str, str, str]] = set()
        """Verb, resource and name of the granted rights."""
        self.token_keys: list[dict[str, Any]] | None = None
        """The public keys that verify service account tokens. With `None`, the API does not publish them."""
        self.revoked: set[str] = set()
        """The service account tokens that a TokenReview rejects."""
        self.reviewed: list[str] = []
        """The token of each TokenReview that was answered."""
        self.lose_answers = False
        """Process requests, but close the connection instead of responding."""
        self._thawed = asyncio.Event()
        self._thawed.set()
        self.watches = 0
        """The number of open watches."""
        self.closes_watches = False
        """Accept each new watch, but close it immediately, as some proxies do."""
        self._changes: dict[str, list[tuple[int, str, dict[str, Any]]]] = {"pods": [], "leases": []}
        """The resourceVersion, the type of the event, and the state of the object, for each change."""
        self._oldest = 0
        """Watches from an earlier resourceVersion get status 410."""
        self._news = asyncio.Event()
        """Set at the next change, and then replaced."""
        self._end_of_watches: asyncio.Future[dict[str, Any] | None] = asyncio.Future()
        """Last event of the open watches."""
        self._version = 100
        self._runner: web.AppRunner | None = None
        self.url = ""

    async def __aenter__(self) -> "FakeKubeApi":
        application = web.Application()
        pods = "/api/v1/namespaces/test/pods"
        application.router.add_get(pods, partial(self._list_or_watch, "pods", self._list))
        application.router.add_get(pods + "/{name}", self._guarded(self._get))
        application.router.add_patch(pods + "/{name}", self._guarded(self._patch))
        for kind, objects in (("configmaps", self.config_maps), ("secrets", self.secrets)):
            path = f"/api/v1/namespaces/test/{kind}/{{name}}"
            application.router.add_get(path, self._guarded(partial(self._get_from, objects)))
            application.router.add_patch(path, self._guarded(partial(self._merge, objects)))
        stateful_set = "/apis/apps/v1/namespaces/test/statefulsets/{name}"
        application.router.add_get(stateful_set, self._guarded(partial(self._get_from, self.stateful_sets)))
        application.router.add_post("/api/v1/namespaces/test/events", self._guarded(self._create_event))
        slices = f"/apis/discovery.k8s.io/v1/namespaces/{self._workloads}/endpointslices"
        application.router.add_get(slices, self._guarded(self._list_slices))
        application.router.add_patch(slices + "/{name}", self._guarded(self._patch_slice))
        services = f"/api/v1/namespaces/{self._workloads}/services"
        application.router.add_get(services, self._guarded(partial(self._list_from, self.services)))
        leases = f"/apis/coordination.k8s.io/v1/namespaces/{self._workloads}/leases"
        list_leases = partial(self._list_from, self.leases)
        application.router.add_get(leases, partial(self._list_or_watch, "leases", list_leases))
        lease = "/apis/coordination.k8s.io/v1/namespaces/test/leases/{name}"
        application.router.add_get(lease, self._guarded(partial(self._get_from, self.leases)))
        application.router.add_patch(lease, self._guarded(partial(self._merge, self.leases)))
        reviews = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews"
        application.router.add_post(reviews, self._guarded(self._review))
        application.router.add_post("/apis/authentication.k8s.io/v1/tokenreviews", self._guarded(self._review_token))
        application.router.add_get("/openid/v1/jwks", self._get_token_keys)
        for path, found in DISCOVERY.items():
            application.router.add_get(path, self._guarded(lambda request, body, found=found: web.json_response(found)))
        await self._listen(application)
        return self

    async def _listen(self, application: web.Application) -> None:
        self._runner = web.AppRunner(application, shutdown_timeout=0.01)
        await self._runner.setup()
        site = web.TCPSite(self._runner, "127.0.0.1", 0, ssl_context=self._tls)
        await site.start()
        host, port = self._runner.addresses[0][:2]
        self.url = f"{'http' if self._tls is None else 'https'}://{host}:{port}"

    def close_connections(self) -> None:
        assert self._runner is not None
        assert self._runner.server is not None
        for connection in self._runner.server.connections:
            connection.force_close()

    async def __aexit__(self, *exception: object) -> None:
        self.thaw()
        self.end_watches()
        assert self._runner is not None
        await self._runner.cleanup()

    # Changes by others: administrator, kubelet, StatefulSet controller.

    def create(self, name: str, *, role: str | None = None, term: int | None = None, **meta: Any) -> dict[str, Any]:
        labels = {**APP, **({"role": role} if role else {})}
        annotations = {TERM: str(term), CLUSTER: "c"} if term is not None else {}
        metadata = {"name": name, "labels": labels, "annotations": annotations, "ownerReferences": [OWNER], **meta}
        self._version += 1
        metadata |= {"uid": f"uid-{self._version}", "resourceVersion": str(self._version)}
        self.pods[name] = {"metadata": metadata}
        self._remember("ADDED", self.pods[name])
        return metadata

    def create_config_map(self, name: str, **data: str) -> dict[str, Any]:
        return self._create_with_data(self.config_maps, name, data)

    def create_secret(self, name: str, **data: str) -> dict[str, Any]:
        encoded = {key: b64encode(value.encode()).decode() for key, value in data.items()}
        return self._create_with_data(self.secrets, name, encoded)

    def _create_with_data(self, objects: dict[str, dict[str, Any]], name: str, data: dict[str, str]) -> dict[str, Any]:
        self._version += 1
        metadata = {"name": name, "uid": f"uid-{self._version}", "resourceVersion": str(self._version)}
        objects[name] = {"metadata": metadata, **({"data": data} if data else {})}
        return objects[name]

    def create_slice(self, service: str, pod: str) -> None:
        """The endpoints of `service`, or others instead of them: one pod."""
        self._version += 1
        metadata = {"name": f"{service}-x", "uid": f"uid-{self._version}", "resourceVersion": str(self._version)}
        self.slices[f"{service}-x"] = {
            "metadata": metadata | {"labels": {"kubernetes.io/service-name": service}},
            "endpoints": [{"addresses": ["10.0.0.1"], "targetRef": {"kind": "Pod", "name": pod}}],
        }

    def scale(self, replicas: int, start: int = 0, **meta: Any) -> None:
        """Write the StatefulSet `raftq`. The pods stay as they are."""
        metadata = {"name": "raftq", "uid": "owner", "resourceVersion": "1", **meta}
        spec = {"replicas": replicas, "ordinals": {"start": start}}
        self.stateful_sets["raftq"] = {"metadata": metadata, "spec": spec}

    def touch(self, name: str, **changes: Any) -> None:
        """Change `labels` or `annotations` of a pod, or only its resourceVersion."""
        self._version += 1
        metadata = self.pods[name]["metadata"]
        for field, values in changes.items():
            metadata[field] = _merged(metadata[field], values)
        metadata["resourceVersion"] = str(self._version)
        self._remember("MODIFIED", self.pods[name])

    def set_ready(self, name: str, ready: bool) -> None:
        self.pods[name]["status"] = {"conditions": [{"type": "Ready", "status": str(ready)}]}
        self.touch(name)

    def condemn(self, name: str) -> None:
        """Mark a pod as terminating."""
        self.pods[name]["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z"
        self.touch(name)

    def delete(self, name: str) -> None:
        self._version += 1
        last = copy.deepcopy(self.pods.pop(name))
        last["metadata"]["resourceVersion"] = str(self._version)
        self._remember("DELETED", last)

    def announce(self, plural: str, found: dict[str, Any], change: str = "MODIFIED") -> None:
        """Send a watch event for a pod or a Lease that a test has changed directly."""
        self._version += 1
        found["metadata"]["resourceVersion"] = str(self._version)
        self._changes[plural].append((self._version, change, copy.deepcopy(found)))
        self._tell_watches()

    def end_watches(self, status: int | None = None) -> None:
        """Close the connections, after an error event if there is a `status`. With 410, later watches must begin with a
        new list."""
        if status == 410:
            self._oldest = self._version
        self._end_of_watches.set_result(
            None if status is None else {"type": "ERROR", "object": {"kind": "Status", "code": status}}
        )
        self._end_of_watches = asyncio.Future()
        self._tell_watches()

    def role(self, name: str) -> str | None:
        return self.pods[name]["metadata"]["labels"].get("role")

    def term(self, name: str) -> str | None:
        return self.pods[name]["metadata"]["annotations"].get(TERM)

    def labelled(self) -> frozenset[str]:
        return frozenset(name for name in self.pods if self.role(name) == "leader")

    def most_labelled_at_once(self) -> int:
        return max((len(names) for names in self.history), default=0)

    def statuses(self, method: str) -> list[int]:
        return [status for asked, _, status in self.requests if asked == method]

    def freeze(self) -> None:
        self._thawed.clear()

    def thaw(self) -> None:
        self._thawed.set()

    async def until(self, condition: Callable[[], object], seconds: float = timeouts.CONDITION_S) -> None:
        """Wait for a condition. On a timeout, the error shows the pods and the last requests."""
        try:
            await until(condition, within_s=seconds, every_s=0.002)
        except AssertionError as error:
            error.add_note(f"pods {self.pods}, requests {self.requests[-20:]}")
            raise

    # The server.

    def _guarded(self, handler: Callable[[Request, Any], web.Response]) -> Callable[[Request], Any]:
        async def handle(request: Request) -> web.Response:
            body = await request.json() if request.body_exists else None
            self.tokens.append(request.headers.get("Authorization", ""))
            self.accepts.append(request.headers.get("Accept", ""))
            await self._thawed.wait()
            self.before(request, body)
            refused = self.refuse(request)
            response = _status(refused, "as configured by the test") if refused else handler(request, body)
            if refused and self.retry_after is not None:
                response.headers["Retry-After"] = self.retry_after
            self.requests.append((request.method, request.path.rsplit("/", 1)[-1], response.status))
            if self.lose_answers and request.transport:
                request.transport.abort()
            return response

        return handle

    def _review(self, request: Request, review: Any) -> web.Response:
        asked = review["spec"]["resourceAttributes"]
        resource = ".".join(filter(None, (asked["resource"], asked["group"])))
        allowed = (asked["verb"], resource, asked["name"]) in self.allowed and asked["namespace"] == "test"
        return web.json_response(review | {"status": {"allowed": allowed}}, status=201)

    def _review_token(self, request: Request, review: Any) -> web.Response:
        token = review["spec"]["token"]
        self.reviewed.append(token)
        is_valid = token not in self.revoked and review["spec"].get("audiences") == ["raftq"]
        status = {"authenticated": True} if is_valid else {"user": {}, "error": "the token has been invalidated"}
        return web.json_response(review | {"status": status}, status=201)

    async def _get_token_keys(self, request: Request) -> web.StreamResponse:
        if self.token_keys is None:
            raise web.HTTPNotFound
        return await self._guarded(lambda request, body: web.json_response({"keys": self.token_keys}))(request)

    def _create_event(self, request: Request, event: Any) -> web.Response:
        name = event["metadata"]["name"]
        if name in self.events:
            return _status(409, "already exists")
        self.events[name] = event
        return web.json_response({"metadata": {"name": name, "uid": "x", "resourceVersion": "1"}}, status=201)

    def _get(self, request: Request, body: Any) -> web.Response:
        pod = self.pods.get(request.match_info["name"])
        return web.json_response(pod) if pod else _status(404, "not found")

    def _list(self, request: Request, body: Any) -> web.Response:
        asked = [term.split("=", 1) for term in request.query.get("labelSelector", "").split(",") if term]
        items = [pod for pod in self.pods.values() if all(pod["metadata"]["labels"].get(k) == v for k, v in asked)]
        items = [pod for pod in items if _is_selected(request, pod)]
        metadata = {"resourceVersion": str(self._version)}
        if "as=PartialObjectMetadataList" in request.headers.get("Accept", ""):
            return web.json_response(
                {"kind": "PartialObjectMetadataList", "metadata": metadata, "items": items or None}
            )
        return web.json_response({"kind": "PodList", "apiVersion": "v1", "metadata": metadata, "items": items})

    async def _list_or_watch(
        self, plural: str, list_objects: Callable[[Request, Any], web.Response], request: Request
    ) -> web.StreamResponse:
        response: web.StreamResponse = await self._guarded(list_objects)(request)
        if "watch" not in request.query or response.status != 200:
            return response
        stream, seen = web.StreamResponse(), int(request.query["resourceVersion"])
        await stream.prepare(request)
        if self.closes_watches:
            return stream
        if seen < self._oldest:
            await _send(stream, {"type": "ERROR", "object": {"kind": "Status", "code": 410}})
            return stream
        self.watches += 1
        end = self._end_of_watches
        while not end.done():
            news = self._news
            for version, change, found in [each for each in self._changes[plural] if each[0] > seen]:
                seen = version
                if _is_selected(request, found):
                    with suppress(ConnectionError):  # the client has closed its watch
                        await _send(stream, {"type": change, "object": found})
            await news.wait()
        self.watches -= 1
        if (last := end.result()) is not None:
            await _send(stream, last)
        return stream

    def _patch(self, request: Request, patch: Any) -> web.Response:
        before = self.pods.get(request.match_info["name"])
        response = self._merge(self.pods, request, patch)
        if (after := self.pods.get(request.match_info["name"])) is not None and after is not before:
            self._remember("MODIFIED", after)
        return response

    def _get_from(self, objects: dict[str, dict[str, Any]], request: Request, body: Any) -> web.Response:
        found = objects.get(request.match_info["name"])
        return web.json_response(found) if found else _status(404, "not found")

    def _list_from(self, objects: dict[str, dict[str, Any]], request: Request, body: Any) -> web.Response:
        items = [each for each in objects.values() if _is_selected(request, each)]
        return web.json_response({"metadata": {"resourceVersion": str(self._version)}, "items": items})

    def _list_slices(self, request: Request, body: Any) -> web.Response:
        label, _, services = request.query["labelSelector"].partition(" in ")
        asked = services.strip("()").split(",")
        return web.json_response(
            {"items": [each for each in self.slices.values() if each["metadata"]["labels"].get(label) in asked]}
        )

    def _patch_slice(self, request: Request, patch: Any) -> web.Response:
        if request.content_type != "application/apply-patch+yaml":
            return self._merge(self.slices, request, patch)
        name = request.match_info["name"]
        if name not in self.slices:
            self._version += 1
            created = {"uid": f"uid-{self._version}", "resourceVersion": str(self._version), "annotations": {}}
            metadata = patch["metadata"] | created
            self.slices[name] = {**patch, "metadata": metadata, "endpoints": None, "ports": None}
        return web.json_response(self.slices[name])

    def _merge(self, objects: dict[str, dict[str, Any]], request: Request, patch: Any) -> web.Response:
        assert request.content_type == "application/merge-patch+json"
        name = request.match_info["name"]
        self.patches.append((name, patch))
        before = objects.get(name)
        if before is None:
            return _status(404, f'"{name}" not found')
        for precondition in ("resourceVersion", "uid"):
            wanted = patch["metadata"].get(precondition)
            if wanted is not None and wanted != before["metadata"][precondition]:
                return _status(409, "the object has been modified")
        after = _merged(copy.deepcopy(before), patch)
        if after != before:
            self._version += 1
            after["metadata"]["resourceVersion"] = str(self._version)
            objects[name] = after
        return web.json_response(objects[name])

    def _remember(self, change: str, pod: dict[str, Any]) -> None:
        self.history.append(self.labelled())
        self._changes["pods"].append((self._version, change, copy.deepcopy(pod)))
        self._tell_watches()

    def _tell_watches(self) -> None:
        self._news.set()
        self._news = asyncio.Event()


def _is_selected(request: Request, found: dict[str, Any]) -> bool:
    """Return whether an object matches the request's field selector. Only `metadata.name` is compared."""
    field, _, name = request.query.get("fieldSelector", "").partition("=")
    return field != "metadata.name" or found["metadata"]["name"] == name


async def _send(stream: web.StreamResponse, event: dict[str, Any]) -> None:
    await stream.write(json.dumps(event).encode() + b"\n")


def _merged(target: dict[str, Any], patch: dict[str, Any]) -> dict[str, Any]:
    for key, value in patch.items():
        if value is None:
            target.pop(key, None)
        elif isinstance(value, dict):
            target[key] = _merged(target.get(key, {}), value)
        else:
            target[key] = value
    return target


def _status(code: int, message: str) -> web.Response:
    body = json.dumps({"kind": "Status", "status": "Failure", "message": message, "code": code})
    return web.Response(status=code, text=body, content_type="application/json")
