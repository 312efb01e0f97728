"""Error responses in the problem details format (RFC 9457), with a machine-readable type, a title and a detail.

Handlers raise `Problem`, and the server sends it. This module also maps the common errors of the node and the state
machine to status codes. After 429 or 503, a write was not applied and the client may retry. After a 504 with
`"outcome": "unknown"`, the write may or may not take effect, so the client should read before it retries.
"""

from collections.abc import Mapping

import msgspec
from aiohttp import web

from raftq_k8s.node import errors
from raftq_k8s.state import commands
from raftq_k8s.state.json_text import InvalidJson

PROBLEM_JSON = "application/problem+json"
RETRY_AFTER = {"Retry-After": "1"}


class Problem(Exception):
    """An error that is sent to the client as problem details.

    `kind` is the last part of the type, `urn:raftq:problem:KIND`. `members` are extra fields for the JSON body. Set
    `close` to close the connection after the response, for example if the rest of the request will not be read.
    """

    def __init__(
        self,
        status: int,
        kind: str,
        title: str,
        detail: str,
        *,
        headers: Mapping[str, str] | None = None,
        members: Mapping[str, object] | None = None,
        close: bool = False,
    ) -> None:
        super().__init__(detail)
        self.status = status
        self.kind = kind
        self.headers = headers or {}
        self._body = {"type": f"urn:raftq:problem:{kind}", "title": title, "status": status, "detail": detail}
        self._body |= members or {}
        self._close = close

    def response(self) -> web.Response:
        headers = {"Content-Type": PROBLEM_JSON, **self.headers}
        response = web.Response(status=self.status, body=msgspec.json.encode(self._body), headers=headers)
        if self._close:
            response.force_close()
        return response


# ------------------------------------------------------------------------------------------------------- HTTP requests


def bad_request() -> Problem:
    detail = "this is not a well-formed HTTP/1.1 request, or it has too many headers"
    return Problem(400, "bad-request", "Bad request", detail, close=True)


def headers_too_large(limit_bytes: int) -> Problem:
    detail = f"the URL or a header line exceeds the limit of {limit_bytes} bytes"
    return Problem(431, "headers-too-large", "Headers too large", detail, close=True)


def body_too_large(limit_bytes: int) -> Problem:
    detail = f"the request body exceeds the limit of {limit_bytes} bytes"
    return Problem(413, "body-too-large", "Body too large", detail, close=True)


def too_many_connections(members: Mapping[str, object] | None = None) -> Problem:
    detail = "this agent has too many open connections (see the setting connection_limit): retry later"
    return Problem(
        503, "too-many-connections", "Too many connections", detail, headers=RETRY_AFTER, members=members, close=True
    )


def bad_parameter(reason: str) -> Problem:
    return Problem(400, "bad-parameter", "Invalid parameter", f"{reason}; nothing was done")


def not_a_merge_patch(reason: str) -> Problem:
    headers = {"Accept-Patch": "application/merge-patch+json"}
    return Problem(415, "not-a-merge-patch", "Not a merge patch", f"{reason}; nothing was done", headers=headers)


def not_json(error: Exception) -> Problem:
    return Problem(400, "not-json", "Invalid JSON", f"the request body is not valid JSON, or cannot be stored: {error}")


def internal_error() -> Problem:
    detail = (
        "an internal error occurred: see this agent's log; if the request was a write, it may or may not have taken "
        "effect"
    )
    return Problem(500, "internal", "Internal error", detail, members={"outcome": "unknown"})


# ---------------------------------------------------------------------------------------------------- node and document


def no_leader(detail: str) -> Problem:
    """Return the 503 error `no-leader`. It closes the connection, so that a Service can route a retry elsewhere."""
    return Problem(503, "no-leader", "No leader", detail, headers=RETRY_AFTER, close=True)


def not_caught_up() -> Problem:
    detail = "cannot serve data yet, because this member has not caught up with a leader since it started: retry later"
    return Problem(503, "not-caught-up", "Not caught up", detail, headers=RETRY_AFTER, close=True)


def too_many_readers(limit: int) -> Problem:
    detail = f"this agent is already serving its maximum of {limit} large downloads: retry later"
    return Problem(503, "too-many-readers", "Too many readers", detail, headers=RETRY_AFTER)


def document_has_no_keys(members: Mapping[str, object] | None = None) -> Problem:
    detail = (
        "the document is not a JSON object, so it has no keys; to use keys, replace it with an object (PUT /v1/data)"
    )
    return Problem(409, "not-an-object", "Not an object", detail, members=members)


def no_such_key(headers: Mapping[str, str], members: Mapping[str, object] | None = None) -> Problem:
    return Problem(404, "no-such-key", "No such key", "the document has no such key", headers=headers, members=members)


def key_too_long(error: errors.KeyTooLong, status: int) -> Problem:
    return Problem(status, "key-too-long", "Key too long", f"{error}; nothing was done")


def from_error(error: Exception) -> Problem:
    """Convert an exception raised by `Raftq` to an HTTP error. An unexpected exception becomes status 500."""
    match error:
        case errors.WrongTerm():
            detail = (
                f"{error}, so this attempt wrote nothing. Ask your own pod's agent for /v1/leader, and if it leads, "
                "read the data again before you write in its term"
            )
            return Problem(409, "not-leader-in-term", "Not the leader in this term", detail)
        case errors.NoLeader() | errors.NotLeader() | errors.NotStarted():
            return no_leader(
                "no leader handled the request, so nothing was done: retry later. The leader may be unavailable or "
                "may have changed, or this member may be starting or stopping"
            )
        case errors.Overloaded():
            detail = "too many requests are already waiting to be processed: retry later; nothing was done"
            return Problem(429, "overloaded", "Overloaded", detail, headers=RETRY_AFTER)
        case InvalidJson():
            return not_json(error)
        case errors.TooLarge():
            detail = "the write is too large to replicate: send less data in each request; nothing was done"
            return Problem(413, "value-too-large", "Value too large", detail)
        case errors.KeyTooLong():
            return key_too_long(error, 422)
        case errors.VolumeFull():
            detail = (
                "the leader's disk is full, or too few voters have free disk space to form a quorum; nothing was "
                "done. Enlarge the volumes, or delete keys. A delete works only without a condition, transaction or "
                "session"
            )
            return Problem(507, "volume-full", "Volume full", detail)
        case errors.OutcomeUnknown():
            detail = (
                "the change was submitted, and may have taken effect or may do so later: retry a write only with a "
                "condition or in a session"
            )
            return Problem(504, "outcome-unknown", "Outcome unknown", detail, members={"outcome": "unknown"})
        case errors.TooManySessions():
            return Problem(429, "too-many-sessions", "Too many sessions", str(error), headers=RETRY_AFTER)
        case errors.SessionExpired():
            detail = f"{error}; this attempt to write had no effect, but an earlier attempt may have taken effect"
            return Problem(409, "no-such-session", "No such session", detail)
        case errors.ReplyForgotten():
            return Problem(409, "reply-expired", "Reply expired", str(error))
        case errors.SequenceReused():
            return Problem(422, "sequence-reused", "Sequence reused", f"{error}; nothing was done")
        case _:
            return internal_error()


def from_document_rejection(
    rejection: commands.DocumentRejection, command: commands.DocumentCommand | commands.UploadCommand
) -> Problem:
    match rejection:
        case commands.RevisionMismatch(revision, found, condition) if isinstance(
            command, commands.FinishUpload
        ) and condition == len(command.conditions):
            detail = (
                f"cannot finish the upload: its number of keys is {found}, but the request expects {command.keys}. The "
                "count may be wrong, or another session's upload may have replaced yours. Check the count, and "
                "upload the document again; nothing changed"
            )
            return Problem(409, "upload-incomplete", "Upload incomplete", detail, members={"revision": revision})
        case commands.DocumentNotObject(revision):
            return document_has_no_keys({"revision": revision})
        case commands.DocumentTooLarge(revision, limit_bytes):
            detail = f"the document would exceed its size limit of {limit_bytes} bytes; nothing changed"
            return Problem(507, "document-full", "Document full", detail, members={"revision": revision})
        case commands.PatchTooExpensive(revision, limit_bytes):
            detail = (
                "cannot apply the patch, because the objects to merge are too large or have too many keys. The limit "
                f"is {limit_bytes >> 20} MiB, including an overhead for each key. Replace those objects instead of "
                "patching them; nothing changed"
            )
            return Problem(413, "patch-too-expensive", "Patch too expensive", detail, members={"revision": revision})
        case commands.RevisionMismatch(revision, found, condition):
            members = {"revision": revision, "found": found, "condition": condition}
            key = command.conditions[condition].key if isinstance(command, commands.Transaction) else None
            return precondition_failed(_describe_found(key, found), members)


def bad_condition(detail: str) -> Problem:
    return Problem(400, "bad-condition", "Invalid condition", detail)


def precondition_failed(detail: str, members: Mapping[str, object] | None = None) -> Problem:
    return Problem(412, "precondition-failed", "Precondition failed", f"{detail}; nothing changed", members=members)


def _describe_found(key: str | None, found: int) -> str:
    if key is None:
        return f"the write's condition failed: the document is at revision {found}"
    if not found:
        return f"the write's condition failed: there is no key {key!r}"
    return f"the write's condition failed: the key {key!r} is at revision {found}"
