"""A Kubernetes API client for the CLI. Like kubectl, it takes its server, credentials and proxy from a kubeconfig."""

import asyncio
import socket
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager
from functools import partial
from http import HTTPStatus
from typing import Any

import aiohttp
import msgspec
from yarl import URL

from raftq_k8s.connection_errors import describe_error
from raftq_k8s.kube.client import KEEP_IDLE, create_api_socket
from raftq_k8s.kube.remote.credentials import Credentials
from raftq_k8s.kube.remote.kubeconfig import Cluster, ClusterOptions, KubernetesError, User, read_kubeconfig
from raftq_k8s.kube.remote.proxy_variables import find_proxy, is_loopback, parse_proxy

_TIMEOUT_S = 10.0
_ACCESS_REVIEWS = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews"
_PROBES = {KEEP_IDLE: 30, socket.TCP_KEEPINTVL: 30}
"""TCP keepalive options: the idle time before the first probe and the interval between probes, in seconds.

Without keepalives, many load balancers drop idle connections. The values are the same as in kubectl.
"""
_CHANNEL_PROTOCOL = "v4.channel.k8s.io"
_STANDARD_OUTPUT = b"\1"


class RequestRefused(KubernetesError):
    """The Kubernetes API server responded with an error status, which is stored in `status`."""

    def __init__(self, message: str, status: int) -> None:
        super().__init__(message)
        self.status = status


class AccessDenied(RequestRefused):
    """The Kubernetes account lacks a required RBAC permission."""

    def __init__(self, message: str) -> None:
        super().__init__(message, HTTPStatus.FORBIDDEN)


class RemoteClient:
    """A client for the Kubernetes API. Use it as an async context manager, in one event loop.

    It sends credentials only over HTTPS or to a loopback address.
    """

    def __init__(self, options: ClusterOptions) -> None:
        """Read the kubeconfig, without connecting yet. Raises `KubernetesError`."""
        access = read_kubeconfig(options)
        self.namespace = access.namespace
        self._server = _server_url(access.cluster)
        self._tls_server_name = access.cluster.tls_server_name or None
        self._proxy = _choose_proxy(access.cluster, self._server)
        self._connector: Callable[[], aiohttp.TCPConnector] = partial(
            aiohttp.TCPConnector, limit=0, socket_factory=partial(create_api_socket, probes=_PROBES)
        )
        self._socks_errors: tuple[type[Exception], ...] = ()
        if self._proxy is not None and self._proxy.scheme.startswith("socks"):
            if self._tls_server_name:
                raise KubernetesError(
                    "the kubeconfig's tls-server-name is not supported with a SOCKS proxy; instead, run kubectl "
                    "port-forward to an agent pod, and pass the local address to --server"
                )
            import aiohttp_socks  # installed by the pip extra `kubectl`

            host, port, login = self._proxy.host, self._proxy.port or 1080, (self._proxy.user, self._proxy.password)
            self._connector = lambda: aiohttp_socks.ProxyConnector(
                host or "", port, aiohttp_socks.ProxyType.SOCKS5, *login, rdns=True, limit=0
            )
            errors = aiohttp_socks.ProxyError, aiohttp_socks.ProxyConnectionError, aiohttp_socks.ProxyTimeoutError
            self._socks_errors = errors
        is_private = self._server.scheme == "https" or is_loopback(self._server.host or "")
        self._credentials = Credentials(access if is_private else msgspec.structs.replace(access, user=User()))

    async def __aenter__(self) -> "RemoteClient":
        self._http = aiohttp.ClientSession(connector=self._connector(), middlewares=(self._notice_rejection,))
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._http.close()

    @asynccontextmanager
    async def open(
        self,
        path: str,
        query: Mapping[str, str] | None = None,
        body: object = None,
        headers: Mapping[str, str] | None = None,
        timeout_s: float | None = None,
        method: str | None = None,
    ) -> AsyncIterator[aiohttp.ClientResponse]:
        """Send a request and yield the response with its body unread. Raises `KubernetesError`.

        The default method is GET, or POST if `body` is given.
        """
        async with self._explained():
            request = self._http.request(
                method or ("GET" if body is None else "POST"),
                self._url(path, query),
                json=body,
                allow_redirects=False,
                timeout=aiohttp.ClientTimeout(timeout_s, sock_connect=_TIMEOUT_S),
                **await self._options({"Accept": "application/json", **(headers or {})}),
            )
            async with request as response:
                yield response

    async def read(
        self, path: str, query: Mapping[str, str] | None = None, headers: Mapping[str, str] | None = None
    ) -> dict[str, Any]:
        """Fetch an object or a list of objects. Raises `KubernetesError`."""
        return await self._ask(path, HTTPStatus.OK, query, headers=headers)

    async def read_log(self, pod: str, container: str, lines: int, *, previous: bool = False) -> str:
        """Return the last `lines` lines of a container's log. Raises `KubernetesError`.

        If `previous` is true, the log is from before the container's last restart.
        """
        path = f"/api/v1/namespaces/{self.namespace}/pods/{pod}/log"
        query = {"container": container, "tailLines": str(lines), **({"previous": "true"} if previous else {})}
        async with self.open(path, query, headers={"Accept": "*/*"}, timeout_s=_TIMEOUT_S) as response:
            text = await response.text(errors="replace")
        if response.status != HTTPStatus.OK:
            raise _error(response.status, f"cannot read the log of the pod {pod}: {text}")
        return text

    async def create(self, path: str, created: Mapping[str, Any]) -> dict[str, Any]:
        """Create an object, and return it as the API has stored it. Raises `KubernetesError`."""
        return await self._ask(path, HTTPStatus.CREATED, body=created)

    async def replace(self, path: str, changed: Mapping[str, Any], *, only_check: bool = False) -> dict[str, Any]:
        """Update an object with a PUT request, and return the stored result. Raises `KubernetesError`.

        The request fails if the object has changed since `changed` was read. If `only_check` is true, it is a dry run.
        """
        query = {"fieldManager": "raftq", **({"dryRun": "All"} if only_check else {})}
        return await self._ask(path, HTTPStatus.OK, query, changed, method="PUT")

    async def delete(self, path: str, uid: str) -> None:
        """Delete the object at `path` if its UID is `uid`. Raises `KubernetesError` if the UID differs or the call
        fails.

        Kubernetes deletes the object's dependents in the background.
        """
        options = {"propagationPolicy": "Background", "preconditions": {"uid": uid}}
        await self._ask(path, HTTPStatus.OK, body=options, method="DELETE")

    async def allows(
        self,
        namespace: str,
        verb: str,
        subresource: str = "",
        *,
        resource: str = "pods",
        group: str = "",
        name: str = "",
    ) -> bool:
        """Ask the API server whether the current user may perform `verb` on a resource. Raises `KubernetesError`.

        The question concerns the object `name`, or all objects of the namespace if `name` is empty.
        """
        attributes = {
            "namespace": namespace,
            "verb": verb,
            "group": group,
            "resource": resource,
            "subresource": subresource,
            **({"name": name} if name else {}),
        }
        review = {"apiVersion": "authorization.k8s.io/v1", "kind": "SelfSubjectAccessReview"}
        answer = await self._ask(_ACCESS_REVIEWS, None, body=review | {"spec": {"resourceAttributes": attributes}})
        return bool(answer.get("status", {}).get("allowed"))

    @asynccontextmanager
    async def forward_port(self, namespace: str, pod: str, port: int) -> AsyncIterator[aiohttp.ClientWebSocketResponse]:
        """Open a port-forwarding WebSocket to a pod's port. Raises `KubernetesError`.

        Channel 0 carries data, and channel 1 carries errors. The first message on each channel is the port number.
        """
        async with self._channels(
            f"/api/v1/namespaces/{namespace}/pods/{pod}/portforward", {"ports": str(port)}
        ) as each:
            yield each

    async def execute(self, namespace: str, pod: str, container: str, command: Sequence[str]) -> bytes:
        """Run a command in a container and return its standard output. Raises `KubernetesError`."""
        query = {"container": container, "stdout": "true", "command": command}
        printed = b""
        async with self._channels(f"/api/v1/namespaces/{namespace}/pods/{pod}/exec", query) as channels:
            async with asyncio.timeout(_TIMEOUT_S):
                async for message in channels:
                    if message.type is aiohttp.WSMsgType.BINARY and message.data[:1] == _STANDARD_OUTPUT:
                        printed += message.data[1:]
        return printed

    @asynccontextmanager
    async def _channels(
        self, path: str, query: Mapping[str, str | Sequence[str]]
    ) -> AsyncIterator[aiohttp.ClientWebSocketResponse]:
        async with self._explained():
            connection = self._http.ws_connect(
                self._url(path, query), protocols=[_CHANNEL_PROTOCOL], **await self._options({})
            )
            async with connection as channels:
                yield channels

    async def _ask(
        self,
        path: str,
        expected: HTTPStatus | None,
        query: Mapping[str, str] | None = None,
        body: object = None,
        headers: Mapping[str, str] | None = None,
        method: str | None = None,
    ) -> dict[str, Any]:
        async with self.open(path, query, body, headers, timeout_s=_TIMEOUT_S, method=method) as response:
            content = await response.read()
        if response.status == HTTPStatus.UNAUTHORIZED:
            raise KubernetesError(f"the Kubernetes API {self._server} rejected the credentials in the kubeconfig")
        try:
            answer = msgspec.json.decode(content, type=dict[str, Any])
        except (msgspec.DecodeError, UnicodeDecodeError) as error:
            raise KubernetesError(f"{self._server} did not return a Kubernetes API response") from error
        if expected is not None and response.status != expected:
            raise _error(
                response.status,
                answer.get("message") or f"the Kubernetes API returned status {response.status} for {path}",
            )
        return answer

    def _url(self, path: str, query: Mapping[str, str | Sequence[str]] | None) -> URL:
        url = URL(str(self._server).rstrip("/") + path, encoded=True)
        return url.with_query(query) if query else url

    async def _options(self, headers: Mapping[str, str]) -> dict[str, Any]:
        """Return aiohttp's request options for authentication, TLS and the proxy. Raises `KubernetesError`."""
        identity = await self._credentials.identify()
        return {
            "headers": [*headers.items(), *identity.headers],
            "ssl": identity.tls,
            "server_hostname": self._tls_server_name,
            "proxy": None if self._socks_errors else self._proxy,
        }

    async def _notice_rejection(
        self, request: aiohttp.ClientRequest, handler: aiohttp.ClientHandlerType
    ) -> aiohttp.ClientResponse:
        response = await handler(request)
        if response.status == HTTPStatus.UNAUTHORIZED:
            self._credentials.reject()
        return response

    @asynccontextmanager
    async def _explained(self) -> AsyncIterator[None]:
        """Convert connection errors into `KubernetesError`."""
        proxy = "" if self._proxy is None else f"the proxy {self._proxy.with_user(None)}"
        try:
            yield
        except aiohttp.WSServerHandshakeError as error:
            raise KubernetesError(
                f"cannot connect to the pod through the Kubernetes API: status {error.status} {error.message}"
            ) from error
        except aiohttp.ClientHttpProxyError as error:
            raise KubernetesError(
                f"{proxy} refused to connect to {self._server}: {error.status} {error.message}"
            ) from error
        except self._socks_errors as error:
            raise KubernetesError(f"cannot connect through {proxy} to {self._server}: {error}") from error
        except aiohttp.ClientProxyConnectionError as error:
            raise KubernetesError(describe_error(proxy, error)) from error
        except (aiohttp.ClientError, OSError) as error:  # includes TimeoutError
            raise KubernetesError(describe_error(f"the Kubernetes API {self._server}", error)) from error


def _error(status: int, message: str) -> KubernetesError:
    return AccessDenied(message) if status == HTTPStatus.FORBIDDEN else RequestRefused(message, status)


def _choose_proxy(cluster: Cluster, server: URL) -> URL | None:
    """Return the proxy for the API server, or `None` to connect directly.

    Raises `KubernetesError` if the proxy URL is invalid. The message omits the URL, which may contain a password.
    """
    try:
        return parse_proxy(cluster.proxy_url) if cluster.proxy_url else find_proxy(server)
    except ValueError:
        source = "kubeconfig's proxy-url" if cluster.proxy_url else f"variable {server.scheme.upper()}_PROXY"
        raise KubernetesError(f"the {source} is not a valid http, https or socks5 URL") from None


def _server_url(cluster: Cluster) -> URL:
    """Return the URL of the cluster's API server. Raises `KubernetesError` if it is invalid."""
    server = cluster.server.rstrip("/")
    try:
        url = URL(server if "://" in server else f"http://{server}")
    except ValueError:
        url = URL()
    if url.scheme not in ("http", "https") or not url.host:
        raise KubernetesError(f"the server {server!r} in the kubeconfig is not a valid http or https URL")
    return url
