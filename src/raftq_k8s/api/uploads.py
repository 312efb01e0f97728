"""The routes of `/v1/upload`. They replace the document with new contents that are too large for one request.

Each `POST` adds the keys of a JSON object to the pending upload of the client's session. `PUT` then replaces the
document with the uploaded keys. Its body, such as `{"keys": 41}`, must give the total number of these keys. Both
methods require `Idempotency-Key`, so a retried request takes effect only once. Readers see either the old document or
the new one.
"""

from dataclasses import dataclass

import msgspec
from aiohttp import web

from raftq_k8s.api import spec
from raftq_k8s.api.auth import Access
from raftq_k8s.api.data import write_conditions
from raftq_k8s.api.document_writer import DocumentWriter
from raftq_k8s.api.http import BodyReader, JsonReader, json_response, redirect_if_asked, redirect_to_leader, route
from raftq_k8s.api.problems import Problem
from raftq_k8s.node.raftq import Raftq
from raftq_k8s.raft.config import UPLOAD_VERSION
from raftq_k8s.state import commands
from raftq_k8s.state.json_text import is_object, validate_document

_PARAMETERS = (spec.REDIRECT, spec.IDEMPOTENCY_KEY | {"required": True})


class FinishRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    keys: commands.Count
    """Total number of keys that the uploaded document must have."""


@dataclass(eq=False, repr=False)
class UploadApi:
    raftq: Raftq
    bodies: BodyReader
    writer: DocumentWriter
    timeout_s: float
    """Limit on the wait for the upgrade of the cluster version that uploads may first need."""

    def __post_init__(self) -> None:
        self._finish_requests = JsonReader(FinishRequest)

    @route(
        "POST /v1/upload",
        Access.WRITE,
        spec.response(spec.fields(revision=spec.REVISION)) | spec.REDIRECTED,
        spec.WRITE_PROBLEMS
        | spec.INVALID_WRITE
        | {409: "the session has expired or was closed, or the cluster does not support uploads yet"},
        _PARAMETERS,
        spec.body(spec.OBJECT),
    )
    async def add_keys(self, request: web.BaseRequest) -> web.StreamResponse:
        """Upload some keys of a document that is too large for a single request."""
        await self._prepare(request)
        body = await self.bodies.read(request)
        async with self.writer.queue.turn(request, body):
            members = validate_document(body)
            if not is_object(members):
                detail = "the request body must be a JSON object that contains the keys to add"
                raise Problem(422, "not-an-object", "Not an object", detail)
            result = await self.writer.submit(request, commands.UploadKeys(members))
        return json_response({"revision": result.revision}, headers=self.writer.leader_header())

    @route(
        "PUT /v1/upload",
        Access.WRITE,
        spec.response(spec.fields(revision=spec.REVISION)) | spec.REDIRECTED,
        spec.WRITE_PROBLEMS
        | spec.INVALID_WRITE
        | {
            409: "the upload does not have the expected number of keys, the session has expired or was closed, or the "
            "cluster does not support uploads yet"
        },
        _PARAMETERS,
        spec.body(FinishRequest),
    )
    async def finish(self, request: web.BaseRequest) -> web.StreamResponse:
        """Finish an upload by replacing the document with the uploaded keys."""
        await self._prepare(request)
        keys = (await self._finish_requests.read(request)).keys
        result = await self.writer.submit(request, commands.FinishUpload(keys, write_conditions(request, None)))
        return json_response({"revision": result.revision}, headers=self.writer.leader_header())

    async def _prepare(self, request: web.BaseRequest) -> None:
        """Make sure that the cluster supports uploads. If the cluster version is below `UPLOAD_VERSION`, upgrade it.

        Only the leader can upgrade the version, so other nodes raise `Redirect` in that case. Raise `Problem` if the
        upgrade does not finish in time. The leader remembers the request, and may still upgrade the version later.
        """
        redirect_if_asked(self.raftq, request)
        if self.raftq.members.version >= UPLOAD_VERSION:
            return
        redirect_to_leader(self.raftq, request)
        if not await self.raftq.members.raise_version(UPLOAD_VERSION, self.timeout_s):
            detail = (
                "cannot enable uploads yet, because they need a higher cluster version. To raise it, all members must "
                "be up and support uploads, and the cluster must not be paused. No data was changed. The leader may "
                "still raise the cluster version later, which prevents a downgrade to a raftq version without uploads"
            )
            raise Problem(409, "version-not-supported", "Version not supported", detail)
