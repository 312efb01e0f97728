"""A client for the few Kubernetes API calls that an agent needs, built directly on aiohttp.

Each call has a timeout and raises a subclass of `KubeError` on failure. The client retries a request if the service
account token was rejected, and retries a read after its first timeout (see `timeouts`). All other retries are left to
the callers. Reads are sent without `resourceVersion`, so the API answers them from its latest state, not from a cache.
"""

import asyncio
import copy
import os
import socket
import sys
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Mapping
from pathlib import Path
from typing import Any, Final, NamedTuple, TypeAlias, TypeVar

import aiohttp
import msgspec

from raftq_k8s.kube import go_json
from raftq_k8s.kube.api_certificate import api_tls
from raftq_k8s.kube.timeouts import (
    CONNECT_LIMIT_S,
    FIRST_LIMIT_S,
    LONGEST_LIMIT_S,
    TimeLimits,
    request_key,
    requested_delay_s,
)
from raftq_k8s.kube.watch_events import WatchEvent, WatchFailed, read_events
from raftq_k8s.reloading_file import ReloadingFile, UnusableFile
from raftq_k8s.timestamp import rfc3339
from raftq_k8s.uvloop_workaround import create_client_socket

SERVICE_ACCOUNT: Final = Path("/var/run/secrets/kubernetes.io/serviceaccount")

SERVICE_LABEL: Final = "kubernetes.io/service-name"
"""The label that specifies which Service an EndpointSlice belongs to."""
MANAGER_LABEL: Final = "endpointslice.kubernetes.io/managed-by"
"""The label that specifies which controller manages an EndpointSlice."""

_OBJECT: Final = "application/json"
_MERGE_PATCH: Final = "application/merge-patch+json"
_APPLY_PATCH: Final = "application/apply-patch+yaml"
_METADATA: Final = "application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1"
_METADATA_LIST: Final = "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1"

_REVIEW: Final = {"apiVersion": "authorization.k8s.io/v1", "kind": "SelfSubjectAccessReview"}
_TOKEN_REVIEW: Final = {"apiVersion": "authentication.k8s.io/v1", "kind": "TokenReview"}

_WATCH_S: Final = 30
"""Seconds after which the API server ends a watch. A watch that lasts much longer is on a frozen server."""

KEEP_ALIVE_S: Final = 80.0
"""Seconds after which the client closes an idle connection.

This is longer than the interval between pod checks, so that a new leader already has an open connection. It is shorter
than the API server's idle timeout of 90 seconds.
"""

if sys.platform == "darwin":
    KEEP_IDLE: Final = socket.TCP_KEEPALIVE
else:
    KEEP_IDLE: Final = socket.TCP_KEEPIDLE
_PROBES: Final = {KEEP_IDLE: 8, socket.TCP_KEEPINTVL: 2, socket.TCP_KEEPCNT: 2}
"""TCP keep-alive options for connections to the API server.

The kernel probes an idle connection after 8 seconds, and closes it 4 seconds later if the API server is gone.
Otherwise, a new leader would wait for a response on a dead connection.
"""

_Decoded = TypeVar("_Decoded")

Uid: TypeAlias = str
"""The unique ID of a Kubernetes object. An object that is recreated with the same name gets a new uid."""

ResourceVersion: TypeAlias = str
"""The version of a Kubernetes object, which changes with every write that modifies the object."""


class OwnerReference(msgspec.Struct, frozen=True, rename="camel"):
    kind: str
    name: str
    controller: bool = False


class ObjectMeta(msgspec.Struct, frozen=True, rename="camel"):
    name: str
    uid: Uid
    resource_version: ResourceVersion
    labels: dict[str, str] = {}
    annotations: dict[str, str] = {}
    owner_references: tuple[OwnerReference, ...] = ()
    creation_timestamp: str | None = None
    deletion_timestamp: str | None = None
    """The deletion timestamp, which is set as soon as the deletion of the object has been requested."""


class PartialObjectMetadata(msgspec.Struct, frozen=True, rename="camel"):
    metadata: ObjectMeta


class ListMeta(msgspec.Struct, frozen=True, rename="camel"):
    resource_version: ResourceVersion = ""


class PartialObjectMetadataList(msgspec.Struct, frozen=True, rename="camel"):
    items: tuple[PartialObjectMetadata, ...] = ()
    metadata: ListMeta = ListMeta()


class PodCondition(msgspec.Struct, frozen=True):
    type: str
    status: str
    """The status of the condition: `True`, `False` or `Unknown`."""


class PodStatus(msgspec.Struct, frozen=True):
    conditions: tuple[PodCondition, ...] = ()


class Pod(msgspec.Struct, frozen=True):
    metadata: ObjectMeta
    status: PodStatus = PodStatus()

    @property
    def is_ready(self) -> bool:
        return PodCondition("Ready", "True") in self.status.conditions


class PodList(msgspec.Struct, frozen=True):
    items: tuple[Pod, ...] = ()


class ConfigMap(msgspec.Struct, frozen=True, rename="camel"):
    metadata: ObjectMeta
    data: dict[str, str] | None = None


class Secret(msgspec.Struct, frozen=True, rename="camel"):
    metadata: ObjectMeta
    data: dict[str, bytes] | None = None
    """The Secret's values, decoded from Base64."""


class PodOrdinals(msgspec.Struct, frozen=True):
    start: int = 0


class StatefulSetSpec(msgspec.Struct, frozen=True):
    replicas: int | None = None
    """The desired number of pods."""
    ordinals: PodOrdinals = PodOrdinals()


class StatefulSet(msgspec.Struct, frozen=True):
    metadata: ObjectMeta
    spec: StatefulSetSpec


class PodReference(msgspec.Struct, frozen=True):
    """The `targetRef` of an endpoint. The agents always refer to a Pod, but other writers may use another `kind`."""

    name: str = ""
    uid: Uid = ""
    namespace: str = ""
    kind: str = "Pod"

    def as_owner(self) -> dict[str, str]:
        """Return an owner reference to this pod, so that Kubernetes deletes the owned object along with the pod."""
        return {"apiVersion": "v1", "kind": self.kind, "name": self.name, "uid": self.uid}


class EndpointConditions(msgspec.Struct, frozen=True, omit_defaults=True):
    ready: bool | None = None
    """Whether the endpoint is ready. `None` counts as ready."""
    serving: bool | None = None
    """Whether the pod is ready. Unlike `ready`, this ignores termination and `publishNotReadyAddresses`."""
    terminating: bool | None = None


class Endpoint(msgspec.Struct, frozen=True, rename="camel"):
    addresses: tuple[str, ...] = ()
    conditions: EndpointConditions = EndpointConditions()
    node_name: str | None = None
    target_ref: PodReference | None = None
    zone: str | None = None
    """The zone of the endpoint's node."""


class EndpointPort(msgspec.Struct, frozen=True):
    name: str = ""
    port: int | None = None
    protocol: str = "TCP"


class EndpointSlice(msgspec.Struct, frozen=True, rename="camel"):
    """Addresses of a Service, all of the same IP family. A Service can have several EndpointSlices."""

    metadata: ObjectMeta
    address_type: str = "IPv4"
    endpoints: tuple[Endpoint, ...] | None = None
    ports: tuple[EndpointPort, ...] | None = None

    @property
    def service(self) -> str | None:
        return self.metadata.labels.get(SERVICE_LABEL)

    @property
    def pods(self) -> frozenset[PodReference]:
        """The objects that the endpoints refer to. Endpoints without a `targetRef` are skipped."""
        return frozenset(each.target_ref for each in self.endpoints or () if each.target_ref is not None)


class EndpointSliceList(msgspec.Struct, frozen=True):
    items: tuple[EndpointSlice, ...] = ()


def empty_endpoint_slice(name: str, service: str, address_type: str, manager: str) -> dict[str, Any]:
    """Return the manifest of an EndpointSlice without endpoints, for a server-side apply."""
    return {
        "apiVersion": "discovery.k8s.io/v1",
        "kind": "EndpointSlice",
        "metadata": {"name": name, "labels": {SERVICE_LABEL: service, MANAGER_LABEL: manager}},
        "addressType": address_type,
    }


class ServicePort(msgspec.Struct, frozen=True, rename="camel"):
    name: str = ""
    protocol: str = "TCP"
    port: int = 0
    target_port: int | str = 0
    """The number or name of the port on the pods. The Kubernetes API defaults it to `port`."""


class ServiceSpec(msgspec.Struct, frozen=True, rename="camel"):
    type: str = "ClusterIP"
    selector: dict[str, str] | None = None
    ports: tuple[ServicePort, ...] | None = None
    ip_families: tuple[str, ...] | None = None
    internal_traffic_policy: str | None = None


class Service(msgspec.Struct, frozen=True):
    metadata: ObjectMeta
    spec: ServiceSpec


class ServiceList(msgspec.Struct, frozen=True):
    items: tuple[Service, ...] = ()


class LeaseSpec(msgspec.Struct, frozen=True, rename="camel"):
    holder_identity: str | None = None


class Lease(msgspec.Struct, frozen=True):
    metadata: ObjectMeta
    spec: LeaseSpec = LeaseSpec()


class LeaseList(msgspec.Struct, frozen=True):
    items: tuple[Lease, ...] = ()


class AccessDecision(msgspec.Struct, frozen=True):
    allowed: bool = False


class AccessReview(msgspec.Struct, frozen=True):
    """Response to a SelfSubjectAccessReview."""

    status: AccessDecision


class TokenStatus(msgspec.Struct, frozen=True):
    authenticated: bool = False


class TokenReview(msgspec.Struct, frozen=True):
    status: TokenStatus


class TokenKeys(msgspec.Struct, frozen=True):
    keys: tuple[dict[str, Any], ...] = ()


class ObjectReference(NamedTuple):
    """The Pod, Service or Lease that a Kubernetes Event is about."""

    kind: str
    name: str
    uid: Uid
    api_version: str = "v1"


class KubeError(Exception):
    """A request to the Kubernetes API failed."""

    retry_after_s = 0.0
    """Seconds to wait before the next attempt, according to the `Retry-After` header.

    The value is at most 10. It is 0 if the response has no such header.
    """


class KubeUnreachable(KubeError):
    """The Kubernetes API did not respond in time or failed temporarily. A write may still have taken effect."""


class KubeBusy(KubeUnreachable):
    """The Kubernetes API is overloaded, and asks the client to retry later (status 429)."""


class KubeTimeout(KubeUnreachable):
    """A request timed out while waiting for the response. The API server may be busy, frozen or down."""


class KubeNotFound(KubeError):
    """The Kubernetes API responded that the object does not exist (status 404)."""


class KubeConflict(KubeError):
    """The write had no effect (status 409). Either the object has changed since it was read, or it already exists."""


class KubeRejected(KubeError):
    """The Kubernetes API will keep rejecting this request until RBAC permissions or the configuration change."""


class KubeUnauthorized(KubeRejected):
    """The service account token cannot be loaded, or the Kubernetes API rejected it (status 401)."""


class KubeForbidden(KubeRejected):
    """The ServiceAccount lacks an RBAC permission, or an admission policy rejected the request."""


class KubeInvalid(KubeRejected):
    """The Kubernetes API rejected the request as invalid, for example with status 400 or 422."""


class KubeExpired(KubeInvalid):
    """The Kubernetes API no longer has the changes since the requested resourceVersion (status 410)."""


_ERRORS_BY_STATUS: dict[int, type[KubeError]] = {
    401: KubeUnauthorized,
    403: KubeForbidden,
    404: KubeNotFound,
    408: KubeUnreachable,
    409: KubeConflict,
    410: KubeExpired,
    429: KubeBusy,
}
"""Exception types by HTTP status. An unlisted 4xx status raises `KubeInvalid`, and any other unlisted error status
raises `KubeUnreachable`.
"""


class _Response(NamedTuple):
    status: int
    body: bytes
    retry_after_s: float = 0.0


class NotInCluster(Exception):
    """This process does not run in a pod, or cannot read the pod's credentials for the Kubernetes API."""


class KubeClientConfig(msgspec.Struct, frozen=True):
    """The address of the Kubernetes API and the credentials for it."""

    url: str
    namespace: str
    token: Path | None = None
    """The file with the service account token. It is reloaded when the kubelet replaces it."""
    authority: Path | None = None
    """The file with the API server's CA certificates. It is reloaded when it changes.

    It is ignored if `url` starts with `http://`.
    """

    @classmethod
    def in_cluster(
        cls, account: Path = SERVICE_ACCOUNT, environment: Mapping[str, str] = os.environ
    ) -> "KubeClientConfig":
        """Build the configuration from the credentials that the kubelet mounts in a pod. Raises `NotInCluster`."""
        host = environment.get("KUBERNETES_SERVICE_HOST", "")
        port = environment.get("KUBERNETES_SERVICE_PORT", "443")
        if not host:
            raise NotInCluster("KUBERNETES_SERVICE_HOST is not set: this process does not run in a pod")
        try:
            namespace = (account / "namespace").read_text().strip()
        except (OSError, UnicodeDecodeError) as error:
            raise NotInCluster(f"cannot read the pod's service account credentials: {error}") from None
        bracketed = f"[{host}]" if ":" in host else host
        return cls(f"https://{bracketed}:{port}", namespace, account / "token", account / "ca.crt")


class KubeClient:
    """A client for the Kubernetes API. Create it inside the event loop that uses it. It connects on the first call.

    The constructor raises `NotInCluster` if the API server's CA certificates cannot be read.
    """

    def __init__(self, config: KubeClientConfig, *, first_limit_s: float = FIRST_LIMIT_S) -> None:
        self.config = config
        self._tls = api_tls(config.url, config.authority)
        try:
            self._tls.get()
        except UnusableFile as error:
            raise NotInCluster(f"cannot load the CA certificates of the Kubernetes API: {error}") from None
        self._token = _token(config.token) if config.token is not None else None
        self._reviews = f"{config.url}/apis/authorization.k8s.io/v1/selfsubjectaccessreviews"
        self._use_namespace(config.namespace)
        self._session = aiohttp.ClientSession(
            connector=aiohttp.TCPConnector(socket_factory=create_api_socket, keepalive_timeout=KEEP_ALIVE_S),
            timeout=aiohttp.ClientTimeout(total=None, connect=CONNECT_LIMIT_S),
            headers={"User-Agent": "raftq"},
        )
        self.time_limits = TimeLimits(first_limit_s)
        self.last_success = time.time()
        """Unix time of the last successful request. Initially, it is the time at which the client was created.

        Responses with status 404 or 409 count as successful.
        """
        self.requests: Counter[tuple[str, str]] = Counter()
        """Request counts by method and status code. The code is `none` if there was no response."""

    @property
    def namespace(self) -> str:
        return self._namespace

    def in_namespace(self, namespace: str) -> "KubeClient":
        """Return a client for another namespace. Both clients share their connections, timeouts and request counts.

        Do not close the returned client.
        """
        client = copy.copy(self)
        client._use_namespace(namespace)
        return client

    def _use_namespace(self, namespace: str) -> None:
        url, self._namespace = self.config.url, namespace
        namespaced = f"{url}/api/v1/namespaces/{namespace}"
        self._pods = f"{namespaced}/pods"
        self._config_maps = f"{namespaced}/configmaps"
        self._stateful_sets = f"{url}/apis/apps/v1/namespaces/{namespace}/statefulsets"
        self._secrets = f"{namespaced}/secrets"
        self._events = f"{namespaced}/events"
        self._services = f"{namespaced}/services"
        self._endpoint_slices = f"{url}/apis/discovery.k8s.io/v1/namespaces/{namespace}/endpointslices"
        self._leases = f"{url}/apis/coordination.k8s.io/v1/namespaces/{namespace}/leases"

    async def close(self) -> None:
        await self._session.close()

    async def get_pod(self, name: str) -> ObjectMeta:
        found = await self._call("GET", f"{self._pods}/{name}", _METADATA, PartialObjectMetadata)
        return found.metadata

    async def read_pod(self, name: str, kind: type[_Decoded]) -> _Decoded:
        """Read a pod, including its spec and status, and decode it as the type `kind`."""
        return await self._call("GET", f"{self._pods}/{name}", _OBJECT, kind)

    async def list_pods(self, selector: str) -> tuple[ObjectMeta, ...]:
        query = {"labelSelector": selector}
        found = await self._call("GET", self._pods, _METADATA_LIST, PartialObjectMetadataList, query=query)
        return tuple(item.metadata for item in found.items)

    async def list_pods_with_status(self, selector: str) -> tuple[Pod, ...]:
        return (await self._call("GET", self._pods, _OBJECT, PodList, query={"labelSelector": selector})).items

    async def get_pods_version(self, name: str) -> ResourceVersion:
        """Return the current resourceVersion of all pods, from which a watch can start.

        To keep the request cheap, it lists only the pod `name`, which need not exist.
        """
        query = {"fieldSelector": f"metadata.name={name}"}
        found = await self._call("GET", self._pods, _METADATA_LIST, PartialObjectMetadataList, query=query)
        return found.metadata.resource_version

    async def watch_pods(self, since: ResourceVersion, on_event: Callable[[WatchEvent], None]) -> None:
        """Call `on_event` for each change of a pod after the version `since`, until the API server ends the watch.

        That happens after 30 seconds. Raises `KubeExpired` if `since` is too old.
        """
        query = {
            "watch": "true",
            "resourceVersion": since,
            "allowWatchBookmarks": "true",
            "timeoutSeconds": str(_WATCH_S),
        }

        async def follow(body: aiohttp.StreamReader) -> None:
            async for event in read_events(body.iter_any()):
                on_event(event)

        try:
            response = await self._send("GET", self._pods, _OBJECT, query, None, _OBJECT, follow)
        except WatchFailed as error:
            response = _Response(error.status, error.body)
        if response.status == 401 and self._token is not None:
            self._token.invalidate()
        if response.status != 200:
            raise _error(f"GET {self._pods}", response)

    async def patch_pod(self, name: str, patch: Mapping[str, Any]) -> ObjectMeta:
        """Apply a merge patch (RFC 7396) and return the new metadata."""
        written = await self._patch(f"{self._pods}/{name}", patch, _METADATA, PartialObjectMetadata)
        return written.metadata

    async def get_stateful_set(self, name: str) -> StatefulSet:
        return await self._call("GET", f"{self._stateful_sets}/{name}", _OBJECT, StatefulSet)

    async def get_config_map(self, name: str) -> ConfigMap:
        return await self._call("GET", f"{self._config_maps}/{name}", _OBJECT, ConfigMap)

    async def patch_config_map(self, name: str, patch: Mapping[str, Any]) -> ConfigMap:
        """Apply a merge patch (RFC 7396) and return the new ConfigMap."""
        return await self._patch(f"{self._config_maps}/{name}", patch, _OBJECT, ConfigMap)

    async def get_secret(self, name: str) -> Secret:
        return await self._call("GET", f"{self._secrets}/{name}", _OBJECT, Secret)

    async def patch_secret(self, name: str, patch: Mapping[str, Any]) -> Secret:
        """Apply a merge patch (RFC 7396) and return the new Secret. `bytes` values in the patch are sent as Base64."""
        return await self._patch(f"{self._secrets}/{name}", patch, _OBJECT, Secret)

    async def list_services(self) -> tuple[Service, ...]:
        return (await self._call("GET", self._services, _OBJECT, ServiceList)).items

    async def list_leases(self) -> tuple[Lease, ...]:
        return (await self._call("GET", self._leases, _OBJECT, LeaseList)).items

    async def read_lease(self, name: str, kind: type[_Decoded]) -> _Decoded:
        """Read a Lease, and decode it as the type `kind`."""
        return await self._call("GET", f"{self._leases}/{name}", _OBJECT, kind)

    async def patch_lease(self, name: str, patch: Mapping[str, Any]) -> Lease:
        """Apply a merge patch (RFC 7396) and return the new Lease."""
        return await self._patch(f"{self._leases}/{name}", patch, _OBJECT, Lease)

    async def list_written_endpoint_slices(self, manager: str) -> tuple[EndpointSlice, ...]:
        """List the EndpointSlices whose `managed-by` label has the value `manager`."""
        query = {"labelSelector": f"{MANAGER_LABEL} in ({manager})"}
        return (await self._call("GET", self._endpoint_slices, _OBJECT, EndpointSliceList, query=query)).items

    async def list_endpoint_slices(self, *services: str) -> tuple[EndpointSlice, ...]:
        query = {"labelSelector": f"{SERVICE_LABEL} in ({','.join(services)})"}
        return (await self._call("GET", self._endpoint_slices, _OBJECT, EndpointSliceList, query=query)).items

    async def apply_endpoint_slice(self, name: str, fields: Mapping[str, Any]) -> EndpointSlice:
        """Create or update an EndpointSlice with a server-side apply of `fields`.

        Unlike a `create` request, a server-side apply can be authorized by a Role that is limited with `resourceNames`.
        """
        return await self._patch(f"{self._endpoint_slices}/{name}", fields, _OBJECT, EndpointSlice, _APPLY_PATCH)

    async def patch_endpoint_slice(self, name: str, patch: Mapping[str, Any]) -> EndpointSlice:
        """Apply a merge patch (RFC 7396) and return the new EndpointSlice."""
        return await self._patch(f"{self._endpoint_slices}/{name}", patch, _OBJECT, EndpointSlice)

    async def create_event(
        self, name: str, subject: ObjectReference, reason: str, message: str, *, warning: bool = False
    ) -> None:
        """Create a Kubernetes Event about `subject`. Raises `KubeConflict` if an Event with this name exists."""
        now = rfc3339()
        event = {
            "metadata": {"name": name, "namespace": self._namespace},
            "involvedObject": {
                "apiVersion": subject.api_version,
                "kind": subject.kind,
                "namespace": self._namespace,
                "name": subject.name,
                "uid": subject.uid,
            },
            "type": "Warning" if warning else "Normal",
            "reason": reason,
            "message": message,
            "source": {"component": "raftq"},
            "firstTimestamp": now,
            "lastTimestamp": now,
            "count": 1,
        }
        await self._call("POST", self._events, _METADATA, PartialObjectMetadata, body=msgspec.json.encode(event))

    async def get_token_keys(self) -> tuple[dict[str, Any], ...]:
        """Fetch the public keys (RFC 7517) that verify service account tokens. By default, any pod may read them."""
        return (await self._call("GET", f"{self.config.url}/openid/v1/jwks", "*/*", TokenKeys)).keys

    async def is_token_valid(self, token: str, audience: str) -> bool:
        """Return whether the Kubernetes API accepts a service account token for `audience`, by a TokenReview."""
        url = f"{self.config.url}/apis/authentication.k8s.io/v1/tokenreviews"
        body = msgspec.json.encode({**_TOKEN_REVIEW, "spec": {"token": token, "audiences": [audience]}})
        return (await self._call("POST", url, _OBJECT, TokenReview, body=body)).status.authenticated

    async def is_allowed(self, verb: str, resource: str, name: str = "") -> bool:
        """Return whether the ServiceAccount may perform `verb` on a resource in this client's namespace.

        `resource` includes the API group, as in `statefulsets.apps`. An empty `name` means all objects.
        """
        plural, _, group = resource.partition(".")
        attributes = {"namespace": self._namespace, "verb": verb, "group": group, "resource": plural, "name": name}
        body = msgspec.json.encode({**_REVIEW, "spec": {"resourceAttributes": attributes}})
        reviewed = await self._call("POST", self._reviews, _OBJECT, AccessReview, body=body)
        return reviewed.status.allowed

    async def _patch(
        self, url: str, patch: Mapping[str, Any], accept: str, kind: type[_Decoded], content: str = _MERGE_PATCH
    ) -> _Decoded:
        body, query = msgspec.json.encode(patch), {"fieldManager": "raftq"}
        return await self._call("PATCH", url, accept, kind, query=query, body=body, content=content)

    async def _call(
        self,
        method: str,
        url: str,
        accept: str,
        kind: type[_Decoded],
        *,
        query: Mapping[str, str] | None = None,
        body: bytes | None = None,
        content: str = _OBJECT,
    ) -> _Decoded:
        try:
            response = await self._send(method, url, accept, query, body, content)
        except KubeTimeout:
            if method != "GET" or not self.time_limits.timed_out_once(request_key(method, url, query)):
                raise
            response = await self._send(method, url, accept, query, body, content)
        if response.status == 401 and self._token is not None:  # the kubelet may have just replaced the token
            self._token.invalidate()
            response = await self._send(method, url, accept, query, body, content)
        if response.status not in (200, 201):
            error = _error(f"{method} {url}", response)
            if isinstance(error, KubeNotFound | KubeConflict):
                self._succeeded(method, url, query)
            raise error
        try:
            decoded = go_json.decode(response.body, kind)
        except ValueError as error:  # includes invalid UTF-8
            raise KubeUnreachable(f"{method} {url}: invalid response: {error}") from None
        self._succeeded(method, url, query)
        return decoded

    def _succeeded(self, method: str, url: str, query: Mapping[str, str] | None) -> None:
        self.last_success = time.time()
        self.time_limits.succeeded(request_key(method, url, query))

    async def _send(
        self,
        method: str,
        url: str,
        accept: str,
        query: Mapping[str, str] | None,
        body: bytes | None,
        content: str,
        follow: Callable[[aiohttp.StreamReader], Awaitable[None]] | None = None,
    ) -> _Response:
        """Send one request. For a watch, `follow` consumes the body of a successful response as it arrives."""
        headers = {"Accept": accept}
        if self._token is not None:
            try:
                headers["Authorization"] = f"Bearer {self._token.get()}"
            except UnusableFile as error:
                raise KubeUnauthorized(f"cannot load the service account token: {error}") from None
        if body is not None:
            headers["Content-Type"] = content
        code = "none"
        try:
            # aiohttp's own total timeout is not used, because it swallows a cancellation that arrives in the same
            # iteration of the event loop.
            async with (
                self.time_limits.apply(request_key(method, url, query))
                if follow is None
                else asyncio.timeout(_WATCH_S + LONGEST_LIMIT_S),
                self._session.request(
                    method,
                    url,
                    params=query,
                    data=body,
                    headers=headers,
                    allow_redirects=False,
                    ssl=self._tls.get_last_valid(),
                ) as response,
            ):
                if follow is not None and response.status == 200:
                    code = "200"
                    await follow(response.content)
                    return _Response(200, b"")
                answer = await response.read()
                code = str(response.status)
                return _Response(response.status, answer, requested_delay_s(response.status, response.headers))
        except aiohttp.ConnectionTimeoutError:
            raise KubeUnreachable(f"{method} {url}: timed out while connecting") from None
        except TimeoutError:
            raise KubeTimeout(f"{method} {url}: timed out waiting for a response") from None
        except (aiohttp.ClientError, OSError) as error:
            raise KubeUnreachable(f"{method} {url}: {str(error) or type(error).__name__}") from None
        finally:
            self.requests[method, code] += 1


def create_api_socket(address: aiohttp.AddrInfoType, probes: Mapping[int, int] = _PROBES) -> socket.socket:
    sock = create_client_socket(address)
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for option, value in probes.items():
        sock.setsockopt(socket.IPPROTO_TCP, option, value)
    return sock


def _token(path: Path) -> ReloadingFile[str]:
    def load() -> str:
        token = path.read_text().strip()
        if not all("!" <= letter <= "~" for letter in token):
            raise ValueError("the token contains characters that are not allowed in an HTTP header")
        return token

    return ReloadingFile("service account token", [path], load)


def _error(request: str, response: _Response) -> KubeError:
    try:
        reason = msgspec.json.decode(response.body, type=dict[str, Any]).get("message", "")
    except ValueError:
        reason = response.body[:200].decode(errors="replace")
    other = KubeInvalid if 400 <= response.status < 500 else KubeUnreachable
    error = _ERRORS_BY_STATUS.get(response.status, other)(f"{request}: {response.status} {reason}")
    error.retry_after_s = response.retry_after_s
    return error
