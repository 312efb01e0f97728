"""The requests that raftq sends to the Kubernetes API, for any kind of object.

`KubeApi` builds each request and decodes its response. Its two subclasses send the requests: `client.py` for the agent
in a pod, and `cli/kubeconfig/client.py` for the CLI. Every method raises a `KubeError` on failure.

Reads are sent without `resourceVersion`, so the API answers them from its latest state, not from a cache.
"""

import copy
from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping
from typing import Any, Final, NamedTuple, Self

import msgspec

from raftq_k8s.kube import go_json
from raftq_k8s.kube.errors import KubeNotFound
from raftq_k8s.kube.objects import ObjectList, ObjectMeta, ResourceVersion, TokenKeys, Uid
from raftq_k8s.kube.resources import ACCESS_REVIEWS, TOKEN_REVIEWS, Resource

_JSON: Final = "application/json"
_MERGE_PATCH: Final = "application/merge-patch+json"
_APPLY_PATCH: Final = "application/apply-patch+yaml"
_WRITER: Final = {"fieldManager": "raftq"}
_DRY_RUN: Final = {"dryRun": "All"}


class KubeRequest(NamedTuple):
    method: str
    path: str
    query: Mapping[str, str] | None = None
    body: bytes | None = None
    accept: str = _JSON
    content_type: str = _JSON


class KubeApi(ABC):
    """The Kubernetes API, as seen from one namespace."""

    def __init__(self, namespace: str) -> None:
        self.namespace = namespace

    @abstractmethod
    async def call[Model](self, request: KubeRequest, decode: Callable[[bytes], Model]) -> Model:
        """Send a request, and return the decoded body of a successful response. `decode` may raise `ValueError`."""

    def in_namespace(self, namespace: str) -> Self:
        """Return a client for another namespace, which shares the connections of this one. Do not close it."""
        client = copy.copy(self)
        client.namespace = namespace
        return client

    async def get[Model](self, resource: Resource[Model], name: str) -> Model:
        request = KubeRequest("GET", resource.path(self.namespace, name), accept=_accept(resource))
        return await self.call(request, resource.decode)

    async def find[Model](self, resource: Resource[Model], name: str) -> Model | None:
        """Read an object like `get`, but return `None` if it does not exist."""
        try:
            return await self.get(resource, name)
        except KubeNotFound:
            return None

    async def list[Model](self, resource: Resource[Model], *, labels: str = "", fields: str = "") -> tuple[Model, ...]:
        """List the objects that match the label selector `labels` and the field selector `fields`."""
        return (await self.list_with_version(resource, labels=labels, fields=fields)).items

    async def list_with_version[Model](
        self, resource: Resource[Model], *, labels: str = "", fields: str = ""
    ) -> ObjectList[Model]:
        """List objects like `list`, together with the resourceVersion from which a watch can start."""
        query = {name: value for name, value in (("labelSelector", labels), ("fieldSelector", fields)) if value}
        request = KubeRequest("GET", resource.path(self.namespace), query or None, accept=_accept(resource, "List"))
        return await self.call(request, resource.decode_list)

    async def get_version(self, resource: Resource[Any], name: str) -> ResourceVersion:
        """Return the current resourceVersion of all objects of a kind, from which a watch can start.

        To keep the request cheap, it lists only the object `name`, which need not exist.
        """
        listed = await self.list_with_version(resource.metadata, fields=f"metadata.name={name}")
        return listed.metadata.resource_version

    async def create[Model](
        self,
        resource: Resource[Model],
        manifest: Mapping[str, Any],
        *,
        name: str | None = None,
        subresource: str = "",
        dry_run: bool = False,
    ) -> Model:
        """Create an object, or the `subresource` of the object `name`. Raises `KubeConflict` if the object exists."""
        path = resource.path(self.namespace, name, subresource)
        body = msgspec.json.encode(manifest)
        request = KubeRequest("POST", path, _DRY_RUN if dry_run else None, body, _accept(resource))
        return await self.call(request, resource.decode)

    async def patch[Model](
        self, resource: Resource[Model], name: str, patch: Mapping[str, Any], *, dry_run: bool = False
    ) -> Model:
        """Apply a merge patch (RFC 7396), and return the new object. `bytes` values are sent as Base64."""
        return await self._write("PATCH", resource, name, patch, _MERGE_PATCH, _WRITER | (_DRY_RUN if dry_run else {}))

    async def apply[Model](self, resource: Resource[Model], name: str, fields: Mapping[str, Any]) -> Model:
        """Create or update an object with a server-side apply of `fields`.

        Unlike `create`, a server-side apply can be authorized by a Role that is limited with `resourceNames`.
        """
        return await self._write("PATCH", resource, name, fields, _APPLY_PATCH, _WRITER)

    async def replace[Model](
        self, resource: Resource[Model], name: str, manifest: Mapping[str, Any], *, dry_run: bool = False
    ) -> Model:
        """Replace a whole object. Raises `KubeConflict` if the object has changed since `manifest` was read."""
        query = _WRITER | (_DRY_RUN if dry_run else {})
        return await self._write("PUT", resource, name, manifest, _JSON, query)

    async def delete(self, resource: Resource[Any], name: str, uid: Uid) -> None:
        """Delete an object, and its dependents in the background. Raises `KubeConflict` if its uid is not `uid`."""
        body = msgspec.json.encode({"propagationPolicy": "Background", "preconditions": {"uid": uid}})
        await self.call(KubeRequest("DELETE", resource.path(self.namespace, name), None, body), resource.raw.decode)

    async def is_allowed(self, verb: str, resource: Resource[Any], name: str = "", *, subresource: str = "") -> bool:
        """Return whether the caller may perform `verb` on the object `name`, or on all objects if `name` is empty."""
        attributes = {
            "namespace": self.namespace,
            "verb": verb,
            "group": resource.group,
            "resource": resource.plural,
            "subresource": subresource,
            "name": name,
        }
        return (await self._review(ACCESS_REVIEWS, {"resourceAttributes": attributes})).status.allowed

    async def is_token_valid(self, token: str, audience: str) -> bool:
        """Return whether the Kubernetes API accepts a service account token for `audience`, by a TokenReview."""
        return (await self._review(TOKEN_REVIEWS, {"token": token, "audiences": [audience]})).status.authenticated

    async def get_token_keys(self) -> tuple[dict[str, Any], ...]:
        """Fetch the public keys (RFC 7517) that verify service account tokens. By default, any pod may read them."""
        request = KubeRequest("GET", "/openid/v1/jwks", accept="*/*")
        return await self.call(request, lambda encoded: go_json.decode(encoded, TokenKeys).keys)

    async def _review[Model](self, resource: Resource[Model], spec: Mapping[str, Any]) -> Model:
        return await self.create(resource, {"apiVersion": resource.api_version, "kind": resource.kind, "spec": spec})

    async def _write[Model](
        self,
        method: str,
        resource: Resource[Model],
        name: str,
        content: Mapping[str, Any],
        content_type: str,
        query: Mapping[str, str],
    ) -> Model:
        path = resource.path(self.namespace, name)
        body = msgspec.json.encode(content)
        return await self.call(KubeRequest(method, path, query, body, _accept(resource), content_type), resource.decode)


def _accept(resource: Resource[Any], suffix: str = "") -> str:
    if resource.model is ObjectMeta:
        return f"{_JSON};as=PartialObjectMetadata{suffix};g=meta.k8s.io;v=v1"
    return _JSON
