"""Extends the demo's in-memory Kubernetes API with the other kinds of objects that agents use, and with faults.

Pods, Services and Leases can be watched. Tests can make the API fail, hang or lose responses, and end watches in all
ways.
"""

import asyncio
import copy
import ssl
from base64 import b64encode
from collections.abc import Callable
from functools import partial
from typing import Any

from aiohttp import web

from raftq_k8s.cli.demo.kube_api import (
    APP,
    InMemoryKubeApi,
    Operation,
    Request,
    error_response,
    is_selected,
    send_event,
)
from raftq_k8s.controllers.pod_model import TERM_ANNOTATION
from tests.support import timeouts
from tests.support.waiting import until


class FakeKubeApi(InMemoryKubeApi):
    def __init__(self, tls: ssl.SSLContext | None = None, *, workloads: str = "test") -> None:
        """`workloads`: the namespace that has the Services, their endpoints and the Leases."""
        super().__init__("test", tls)
        self._workloads = workloads
        self.stateful_sets: dict[str, dict[str, Any]] = {}
        self.secrets: dict[str, dict[str, Any]] = {}
        self.slices: dict[str, dict[str, Any]] = {}
        self.services: dict[str, dict[str, Any]] = {}
        self.leases: dict[str, dict[str, Any]] = {}
        self.requests: list[tuple[str, str, int]] = []
        """Method, last part of the path, status of the response."""
        self.patches: list[tuple[str, dict[str, Any]]] = []
        self.tokens: list[str] = []
        self.accepts: list[str] = []
        self.refuse: Callable[[Request], int | None] = lambda request: None
        """Returns a status to respond with instead of processing the request."""
        self.delay_s: Callable[[Request], float] = lambda request: 0
        """Returns the seconds for which a request waits before it is processed."""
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
        self._changes["leases"] = []
        self._changes["services"] = []
        self._oldest = 0
        """Watches from an earlier resourceVersion get status 410."""
        self._end_of_watches: asyncio.Future[dict[str, Any] | None] = asyncio.Future()
        """Last event of the open watches."""

    def _add_routes(self, router: web.UrlDispatcher) -> None:
        super()._add_routes(router)
        secret = "/api/v1/namespaces/test/secrets/{name}"
        router.add_get(secret, self._handler(partial(self._get_from, self.secrets)))
        router.add_patch(secret, self._handler(partial(self._merge, self.secrets)))
        stateful_set = "/apis/apps/v1/namespaces/test/statefulsets/{name}"
        router.add_get(stateful_set, self._handler(partial(self._get_from, self.stateful_sets)))
        slices = f"/apis/discovery.k8s.io/v1/namespaces/{self._workloads}/endpointslices"
        router.add_get(slices, self._handler(self._list_slices))
        router.add_patch(slices + "/{name}", self._handler(self._patch_slice))
        services = f"/api/v1/namespaces/{self._workloads}/services"
        router.add_get(services, partial(self._list_or_watch, "services", partial(self._list_from, self.services)))
        leases = f"/apis/coordination.k8s.io/v1/namespaces/{self._workloads}/leases"
        list_leases = partial(self._list_from, self.leases)
        router.add_get(leases, partial(self._list_or_watch, "leases", list_leases))
        lease = "/apis/coordination.k8s.io/v1/namespaces/test/leases/{name}"
        router.add_get(lease, self._handler(partial(self._get_from, self.leases)))
        router.add_patch(lease, self._handler(partial(self._merge, self.leases)))
        reviews = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews"
        router.add_post(reviews, self._handler(self._review))
        router.add_post("/apis/authentication.k8s.io/v1/tokenreviews", self._handler(self._review_token))
        router.add_get("/openid/v1/jwks", self._get_token_keys)

    def close_connections(self) -> None:
        assert self._runner is not None
        assert self._runner.server is not None
        for connection in self._runner.server.connections:
            connection.force_close()

    async def __aexit__(self, *exception: object) -> None:
        self.thaw()
        self.end_watches()
        await super().__aexit__(*exception)

    # Changes by others: administrator, kubelet, StatefulSet controller.

    def create_secret(self, name: str, **data: str) -> dict[str, Any]:
        encoded = {key: b64encode(value.encode()).decode() for key, value in data.items()}
        return self._create_with_data(self.secrets, name, encoded)

    def create_slice(self, service: str, pod: str) -> None:
        """The endpoints of `service`, or others instead of them: one pod."""
        self._version += 1
        metadata = {"name": f"{service}-x", "uid": f"uid-{self._version}", "resourceVersion": str(self._version)}
        self.slices[f"{service}-x"] = {
            "metadata": metadata | {"labels": {"kubernetes.io/service-name": service}},
            "endpoints": [{"addresses": ["10.0.0.1"], "targetRef": {"kind": "Pod", "name": pod}}],
        }

    def create_service(self, name: str, **spec: Any) -> None:
        """Create a Service that selects the leader label, unless `spec` has another selector."""
        defaults = {
            "selector": {**APP, "role": "leader"},
            "ports": [{"name": "web", "port": 80, "targetPort": 8080}],
            "ipFamilies": ["IPv4"],
        }
        self._create_with_data(self.services, name, {})["spec"] = defaults | spec

    def publish(self, service: str, *pods: str) -> None:
        """Make these pods the endpoints in Kubernetes' own EndpointSlice of `service`."""
        self.create_slice(service, "")
        self.slices[f"{service}-x"]["endpoints"] = [
            {
                "addresses": [f"10.0.0.{name[-1]}"],
                "targetRef": {"kind": "Pod", "name": name, "uid": self.pods[name]["metadata"]["uid"]},
            }
            for name in pods
        ]

    def scale(self, replicas: int, start: int = 0, **meta: Any) -> None:
        """Write the StatefulSet `raftq`. The pods stay as they are."""
        metadata = {"name": "raftq", "uid": "owner", "resourceVersion": "1", **meta}
        spec = {"replicas": replicas, "ordinals": {"start": start}}
        self.stateful_sets["raftq"] = {"metadata": metadata, "spec": spec}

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
        """Send a watch event for a pod, a Service or a Lease that a test has changed directly."""
        self._version += 1
        found["metadata"]["resourceVersion"] = str(self._version)
        self._changes[plural].append((self._version, change, copy.deepcopy(found)))
        self._tell_watches()

    def relabel(self, name: str) -> None:
        """Take a pod out of the agents' selector. A watch reports that as a deletion of the pod's previous state."""
        self.touch(name)
        self._remember("DELETED", self.pods[name])
        self.touch(name, labels={"app": "debug"})

    def _remember(self, change: str, pod: dict[str, Any]) -> None:
        if pod["metadata"]["labels"].get("app") == "debug":
            self.history.append(self.labelled())
        else:
            super()._remember(change, pod)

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

    def term(self, name: str) -> str | None:
        return self.pods[name]["metadata"]["annotations"].get(TERM_ANNOTATION)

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

    def _handler(self, operation: Operation) -> Callable[[Request], Any]:
        async def handle(request: Request) -> web.Response:
            body = await request.json() if request.body_exists else None
            self.tokens.append(request.headers.get("Authorization", ""))
            self.accepts.append(request.headers.get("Accept", ""))
            await self._thawed.wait()
            if delay_s := self.delay_s(request):
                await asyncio.sleep(delay_s)
            self.before(request, body)
            refused = self.refuse(request)
            response = error_response(refused, "as configured by the test") if refused else operation(request, body)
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
        return await self._handler(lambda request, body: web.json_response({"keys": self.token_keys}))(request)

    def _list_from(self, objects: dict[str, dict[str, Any]], request: Request, body: Any) -> web.Response:
        items = [each for each in objects.values() if is_selected(request, each)]
        return web.json_response({"metadata": {"resourceVersion": str(self._version)}, "items": items})

    def _list_slices(self, request: Request, body: Any) -> web.Response:
        if "fieldSelector" in request.query:
            return self._list_from(self.slices, request, body)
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
        labels = self.slices[name]["metadata"]["labels"]
        if any(labels.get(key, value) != value for key, value in patch["metadata"]["labels"].items()):
            return error_response(409, "Apply failed with conflicts")
        return web.json_response(self.slices[name])

    async def _watch(self, plural: str, request: Request, stream: web.StreamResponse) -> None:
        if self.closes_watches:
            return
        if int(request.query["resourceVersion"]) < self._oldest:
            await send_event(stream, {"type": "ERROR", "object": {"kind": "Status", "code": 410}})
            return
        self.watches += 1
        end = self._end_of_watches
        await self._send_changes(plural, request, stream, end.done)
        self.watches -= 1
        if (last := end.result()) is not None:
            await send_event(stream, last)

    def _merge(self, objects: dict[str, dict[str, Any]], request: Request, patch: Any) -> web.Response:
        assert request.content_type == "application/merge-patch+json"
        self.patches.append((request.match_info["name"], patch))
        return super()._merge(objects, request, patch)
