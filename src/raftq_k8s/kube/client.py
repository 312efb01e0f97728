"""Client for the few Kubernetes API calls that a pod needs, on plain aiohttp.

Each call has a time limit and raises a typed error. It repeats a request whose token had expired, and a read that timed
out for the first time (`busy_api`); callers decide about all other retries. Reads are sent without `resourceVersion`,
so the API answers them from its newest state and not from a cache.
"""

import copy
import os
import socket
import sys
import time
from collections import Counter
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final, NamedTuple, TypeAlias, TypeVar

import aiohttp
import msgspec

from raftq_k8s.kube import go_json
from raftq_k8s.kube.api_certificate import api_tls
from raftq_k8s.kube.busy_api import CONNECT_LIMIT_S, FIRST_LIMIT_S, TimeLimits, request_key, requested_delay_s
from raftq_k8s.reloading_file import ReloadingFile, UnusableFile
from raftq_k8s.timestamp import rfc3339
from raftq_k8s.uvloop_workaround import create_client_socket

SERVICE_ACCOUNT: Final = Path("/var/run/secrets/kubernetes.io/serviceaccount")

SERVICE_LABEL: Final = "kubernetes.io/service-name"
"""Label of an EndpointSlice."""
MANAGER_LABEL: Final = "endpointslice.kubernetes.io/managed-by"
"""Label of an EndpointSlice: who writes it."""

_OBJECT: Final = "application/json"
_MERGE_PATCH: Final = "application/merge-patch+json"
_APPLY_PATCH: Final = "application/apply-patch+yaml"
_METADATA: Final = "application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1"
_METADATA_LIST: Final = "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1"

_REVIEW: Final = {"apiVersion": "authorization.k8s.io/v1", "kind": "SelfSubjectAccessReview"}

KEEP_ALIVE_S: Final = 80.0
"""Time after which an idle connection is closed. Longer than between two checks of the pods, so that a new leader need
not connect first. The API server closes idle connections after 90 s."""

if sys.platform == "darwin":
    KEEP_IDLE: Final = socket.TCP_KEEPALIVE
else:
    KEEP_IDLE: Final = socket.TCP_KEEPIDLE
_PROBES: Final = {KEEP_IDLE: 8, socket.TCP_KEEPINTVL: 2, socket.TCP_KEEPCNT: 2}
"""How the kernel finds out that the API server of an idle connection is gone: it asks after 8 s, and closes the
connection 4 s later. A new leader would wait for an answer otherwise."""

_Decoded = TypeVar("_Decoded")

Uid: TypeAlias = str
"""Identity of an object: one that is created again under the same name has another."""

ResourceVersion: TypeAlias = str
"""State of an object: every write that changes the object changes it."""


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
    """Set as soon as the deletion of the object was requested."""


class PartialObjectMetadata(msgspec.Struct, frozen=True, rename="camel"):
    metadata: ObjectMeta


class PartialObjectMetadataList(msgspec.Struct, frozen=True, rename="camel"):
    items: tuple[PartialObjectMetadata, ...] = ()


class PodCondition(msgspec.Struct, frozen=True):
    type: str
    status: str
    """`True`, `False` or `Unknown`."""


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
    """Decoded from Base64."""


class PodOrdinals(msgspec.Struct, frozen=True):
    start: int = 0


class StatefulSetSpec(msgspec.Struct, frozen=True):
    replicas: int | None = None
    """Number of pods wanted."""
    ordinals: PodOrdinals = PodOrdinals()


class StatefulSet(msgspec.Struct, frozen=True):
    metadata: ObjectMeta
    spec: StatefulSetSpec


class PodReference(msgspec.Struct, frozen=True):
    """The object behind an address. `kind` is another one if no agent wrote the endpoint."""

    name: str = ""
    uid: Uid = ""
    namespace: str = ""
    kind: str = "Pod"

    def as_owner(self) -> dict[str, str]:
        """Owner reference: Kubernetes deletes what this pod owns together with it."""
        return {"apiVersion": "v1", "kind": self.kind, "name": self.name, "uid": self.uid}


class EndpointConditions(msgspec.Struct, frozen=True, omit_defaults=True):
    ready: bool | None = None
    """`None` counts as ready."""
    serving: bool | None = None
    """Like `ready`, also for a pod that terminates, and whatever `publishNotReadyAddresses` says."""
    terminating: bool | None = None


class Endpoint(msgspec.Struct, frozen=True, rename="camel"):
    addresses: tuple[str, ...] = ()
    conditions: EndpointConditions = EndpointConditions()
    node_name: str | None = None
    target_ref: PodReference | None = None
    zone: str | None = None
    """Zone of the node."""


class EndpointPort(msgspec.Struct, frozen=True):
    name: str = ""
    port: int | None = None
    protocol: str = "TCP"


class EndpointSlice(msgspec.Struct, frozen=True, rename="camel"):
    """Addresses of a Service, all of one IP family. A Service may have several."""

    metadata: ObjectMeta
    address_type: str = "IPv4"
    endpoints: tuple[Endpoint, ...] | None = None
    ports: tuple[EndpointPort, ...] | None = None

    @property
    def service(self) -> str | None:
        return self.metadata.labels.get(SERVICE_LABEL)

    @property
    def pods(self) -> frozenset[PodReference]:
        """Objects behind the addresses, as far as they are named."""
        return frozenset(each.target_ref for each in self.endpoints or () if each.target_ref is not None)


class EndpointSliceList(msgspec.Struct, frozen=True):
    items: tuple[EndpointSlice, ...] = ()


def empty_endpoint_slice(name: str, service: str, address_type: str, manager: str) -> dict[str, Any]:
    """EndpointSlice without endpoints, for a server-side apply."""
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
    """Number or name of the pods' port. The API sets it to `port` if it is missing."""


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


class TokenKeys(msgspec.Struct, frozen=True):
    keys: tuple[dict[str, Any], ...] = ()


class EventSubject(NamedTuple):
    """A Pod, a Service or a Lease."""

    kind: str
    name: str
    uid: Uid
    api_version: str = "v1"


class KubeError(Exception):
    """The Kubernetes API did not carry out a request."""

    retry_after_s = 0.0
    """Time that the API asks to wait before the next attempt, as limited by `busy_api`."""


class KubeUnreachable(KubeError):
    """No response in time, or a temporary error. A write may have taken effect. Try again soon."""


class KubeBusy(KubeUnreachable):
    """The API is there, and asks to be called later."""


class KubeTimeout(KubeUnreachable):
    """The connection is open, but no response came in time: the API is busy, frozen or gone."""


class KubeNotFound(KubeError):
    """The object did not exist when the request was carried out."""


class KubeConflict(KubeError):
    """The object has another uid or resourceVersion than the write named. Nothing was written: read it again."""


class KubeRejected(KubeError):
    """The API will reject this request until rights or configuration change."""


class KubeUnauthorized(KubeRejected):
    """The token is missing or not accepted, even after it was read again."""


class KubeForbidden(KubeRejected):
    """The ServiceAccount lacks a right, or an admission policy rejected the request."""


class KubeInvalid(KubeRejected):
    """The request itself is invalid."""


_ERRORS_BY_STATUS: dict[int, type[KubeError]] = {
    401: KubeUnauthorized,
    403: KubeForbidden,
    404: KubeNotFound,
    408: KubeUnreachable,
    409: KubeConflict,
    429: KubeBusy,
}
"""Any other status from 400 to 499 means `KubeInvalid`, and the rest `KubeUnreachable`."""


class _Response(NamedTuple):
    status: int
    body: bytes
    retry_after_s: float = 0.0


class NotInCluster(Exception):
    """This process has no credentials of a pod."""


class KubeClientConfig(msgspec.Struct, frozen=True):
    """Address of the API and credentials."""

    url: str
    namespace: str
    token: Path | None = None
    """File with the bearer token; read again when the kubelet replaces it."""
    authority: Path | None = None
    """File with the CA certificates of the API server; read again when the kubelet replaces it, and not read for an
    `http://` address."""

    @classmethod
    def in_cluster(
        cls, account: Path = SERVICE_ACCOUNT, environment: Mapping[str, str] = os.environ
    ) -> "KubeClientConfig":
        """Credentials that the kubelet provides in a pod. Raises `NotInCluster`."""
        host = environment.get("KUBERNETES_SERVICE_HOST", "")
        port = environment.get("KUBERNETES_SERVICE_PORT", "443")
        if not host:
            raise NotInCluster("KUBERNETES_SERVICE_HOST is not set: this process does not run in a pod")
        try:
            namespace = (account / "namespace").read_text().strip()
        except (OSError, UnicodeDecodeError) as error:
            raise NotInCluster(f"cannot read the credentials of the pod: {error}") from None
        bracketed = f"[{host}]" if ":" in host else host
        return cls(f"https://{bracketed}:{port}", namespace, account / "token", account / "ca.crt")


class KubeClient:
    """Create it inside the event loop that uses it. It connects at the first call.

    Raises `NotInCluster` if the CA certificates of the API server cannot be read.
    """

    def __init__(self, config: KubeClientConfig, *, first_limit_s: float = FIRST_LIMIT_S) -> None:
        self.config = config
        self._tls = api_tls(config.url, config.authority)
        try:
            self._tls.get()
        except UnusableFile as error:
            raise NotInCluster(f"no CA certificates of the Kubernetes API: {error}") from None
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
        """Time of the last request that the API processed, in seconds since the epoch; at first, that of the start.
        404 and 409 count as processed.
        """
        self.requests: Counter[tuple[str, str]] = Counter()
        """Requests by method and status code, which is `none` without a response."""

    def in_namespace(self, namespace: str) -> "KubeClient":
        """Client for the objects of another namespace, which shares connections, limits and counters. Do not close
        it."""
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
        """What `kind` needs of a whole pod."""
        return await self._call("GET", f"{self._pods}/{name}", _OBJECT, kind)

    async def list_pods(self, selector: str) -> tuple[ObjectMeta, ...]:
        query = {"labelSelector": selector}
        found = await self._call("GET", self._pods, _METADATA_LIST, PartialObjectMetadataList, query=query)
        return tuple(item.metadata for item in found.items)

    async def list_pods_with_status(self, selector: str) -> tuple[Pod, ...]:
        return (await self._call("GET", self._pods, _OBJECT, PodList, query={"labelSelector": selector})).items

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
        """Apply a merge patch (RFC 7396), in which `bytes` become Base64, and return the new Secret."""
        return await self._patch(f"{self._secrets}/{name}", patch, _OBJECT, Secret)

    async def list_services(self) -> tuple[Service, ...]:
        return (await self._call("GET", self._services, _OBJECT, ServiceList)).items

    async def list_leases(self) -> tuple[Lease, ...]:
        return (await self._call("GET", self._leases, _OBJECT, LeaseList)).items

    async def read_lease(self, name: str, kind: type[_Decoded]) -> _Decoded:
        """What `kind` needs of a Lease."""
        return await self._call("GET", f"{self._leases}/{name}", _OBJECT, kind)

    async def patch_lease(self, name: str, patch: Mapping[str, Any]) -> Lease:
        """Apply a merge patch (RFC 7396) and return the new Lease."""
        return await self._patch(f"{self._leases}/{name}", patch, _OBJECT, Lease)

    async def list_written_endpoint_slices(self, manager: str) -> tuple[EndpointSlice, ...]:
        """Those that a manager has written, by their label."""
        query = {"labelSelector": f"{MANAGER_LABEL} in ({manager})"}
        return (await self._call("GET", self._endpoint_slices, _OBJECT, EndpointSliceList, query=query)).items

    async def list_endpoint_slices(self, *services: str) -> tuple[EndpointSlice, ...]:
        query = {"labelSelector": f"{SERVICE_LABEL} in ({','.join(services)})"}
        return (await self._call("GET", self._endpoint_slices, _OBJECT, EndpointSliceList, query=query)).items

    async def apply_endpoint_slice(self, name: str, fields: Mapping[str, Any]) -> EndpointSlice:
        """Create an EndpointSlice, or set these fields of it (server-side apply).

        Only for this request can a Role limit the right to create to certain names.
        """
        return await self._patch(f"{self._endpoint_slices}/{name}", fields, _OBJECT, EndpointSlice, _APPLY_PATCH)

    async def patch_endpoint_slice(self, name: str, patch: Mapping[str, Any]) -> EndpointSlice:
        """Apply a merge patch (RFC 7396) and return the new EndpointSlice."""
        return await self._patch(f"{self._endpoint_slices}/{name}", patch, _OBJECT, EndpointSlice)

    async def create_event(
        self, name: str, subject: EventSubject, reason: str, message: str, *, warning: bool = False
    ) -> None:
        """Create an event that `kubectl describe` shows with its subject. Raises `KubeConflict` if there is one with
        this `name`."""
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
        """Public keys of service account tokens (RFC 7517). Each ServiceAccount may read them."""
        return (await self._call("GET", f"{self.config.url}/openid/v1/jwks", "*/*", TokenKeys)).keys

    async def is_allowed(self, verb: str, resource: str, name: str = "") -> bool:
        """Whether the ServiceAccount has a right in its namespace; with an empty `name`, on all objects. `resource` is
        followed by its API group, as in `statefulsets.apps`."""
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
        self, method: str, url: str, accept: str, query: Mapping[str, str] | None, body: bytes | None, content: str
    ) -> _Response:
        headers = {"Accept": accept}
        if self._token is not None:
            try:
                headers["Authorization"] = f"Bearer {self._token.get()}"
            except UnusableFile as error:
                raise KubeUnauthorized(f"no service account token: {error}") from None
        if body is not None:
            headers["Content-Type"] = content
        code = "none"
        try:
            # Not aiohttp's own total timeout: it swallows a cancellation that comes in the same turn of the event loop.
            async with (
                self.time_limits.apply(request_key(method, url, query)),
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
                answer = await response.read()
                code = str(response.status)
                return _Response(response.status, answer, requested_delay_s(response.status, response.headers))
        except aiohttp.ConnectionTimeoutError:
            raise KubeUnreachable(f"{method} {url}: no connection in time") from None
        except TimeoutError:
            raise KubeTimeout(f"{method} {url}: no response in time") from None
        except (aiohttp.ClientError, OSError) as error:
            raise KubeUnreachable(f"{method} {url}: {error or type(error).__name__}") from None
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
            raise ValueError("not a token: it contains characters that an HTTP header cannot hold")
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
