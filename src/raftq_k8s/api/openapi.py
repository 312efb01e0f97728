"""The OpenAPI 3.1 document at `/v1/openapi.json`.

Paths come from the routes, schemas of responses from the structs that handlers send, and the rest from `OPERATIONS`.
Tests check that each route is described, and that the server responds as the document says.
"""

from collections.abc import Callable, Iterable, Mapping
from types import MappingProxyType
from typing import Any, NamedTuple, TypeAlias

import msgspec

from raftq_k8s.api.agent import Diagnostics
from raftq_k8s.api.auth import Access
from raftq_k8s.api.cluster import LeaderStatus, MemberList, PauseRequest, TransferRequest
from raftq_k8s.api.cluster_view import ClusterView
from raftq_k8s.api.elections import (
    ElectionMoveRequest,
    JoinAnswer,
    JoinRequest,
    ReleaseRequest,
    RenewAnswer,
    RenewRequest,
    StopReport,
)
from raftq_k8s.api.http import Route
from raftq_k8s.api.routing_health import HealthReport
from raftq_k8s.api.services import MoveRequest
from raftq_k8s.api.uploads import FinishRequest
from raftq_k8s.api.workloads import Workloads
from raftq_k8s.leader_services.status import ServiceList
from raftq_k8s.leases.status import LeaseList
from raftq_k8s.node.status import Failover, NodeStatus
from raftq_k8s.programs.election_status import ElectionList
from raftq_k8s.programs.hooks import ApplicationReport, ApplicationState
from raftq_k8s.state.commands import MAX_TRANSACTION_SIZE

Json: TypeAlias = dict[str, Any]


def document(routes: Iterable[Route], *, version: str, needs_token: Callable[[Access], bool]) -> Json:
    paths: dict[str, Json] = {}
    for route in routes:
        operation = _operation_object(route, OPERATIONS[route.method, route.path], needs_token(route.access))
        paths.setdefault(route.path, {})[route.method.lower()] = operation
    _, schemas = msgspec.json.schema_components(STRUCTS, ref_template="#/components/schemas/{name}")
    return {
        "openapi": "3.1.0",
        "info": {
            "title": "raftq",
            "version": version,
            "description": "The HTTP API of one agent. HEAD is served wherever GET is. See docs/http.md.",
        },
        "servers": [{"url": "/"}],
        "paths": paths,
        "components": {
            "schemas": schemas | {"Problem": _PROBLEM},
            "securitySchemes": {"token": {"type": "http", "scheme": "bearer"}},
        },
    }


class Operation(NamedTuple):
    summary: str
    responses: Mapping[int, Json]
    problems: Mapping[int, str] = MappingProxyType({})
    """Error responses by status code, in addition to those that all routes with the same kind of access have."""
    parameters: tuple[Json, ...] = ()
    body: Json | None = None


def _operation_object(route: Route, operation: Operation, needs_token: bool) -> Json:
    problems = _common_problems(route, operation) | dict(operation.problems)
    responses = {str(status): response for status, response in operation.responses.items()}
    responses |= {str(status): _problem(description) for status, description in sorted(problems.items())}
    described: Json = {"summary": operation.summary, "responses": responses}
    if operation.parameters:
        described["parameters"] = list(operation.parameters)
    if operation.body is not None:
        described["requestBody"] = operation.body
    if needs_token:
        described["security"] = [{"token": []}]
    return described


def _common_problems(route: Route, operation: Operation) -> dict[int, str]:
    problems = {400: "malformed request", 431: "headers too large", 500: "internal error of the agent"}
    if route.access is not Access.PROBE:
        problems |= {
            401: "token missing",
            403: "invalid token; or an agent without a token does not allow this",
            503: "temporarily unavailable; nothing was done",
        }
    if route.access in (Access.WRITE, Access.ADMINISTER):
        problems |= {429: "too many requests are waiting", 504: "outcome unknown"}
    if operation.body is not None:
        problems |= {408: "body timeout", 413: "body too large", 422: "invalid body"}
    return problems


# ------------------------------------------------------------------------------------------------------------- schemas


def _response(schema: Json, description: str = "done", content_type: str = "application/json", **headers: str) -> Json:
    response: Json = {"description": description, "content": {content_type: {"schema": schema}}}
    if headers:
        response["headers"] = {
            name.replace("_", "-"): {"description": meaning, "schema": _TEXT} for name, meaning in headers.items()
        }
    return response


def _problem(description: str) -> Json:
    return _response({"$ref": "#/components/schemas/Problem"}, description, "application/problem+json")


def _struct(shape: type[msgspec.Struct]) -> Json:
    return {"$ref": f"#/components/schemas/{shape.__name__}"}


def _object(**members: Json) -> Json:
    return {"type": "object", "properties": members, "required": list(members)}


def _closed_object(**members: Json) -> Json:
    return _object(**members) | {"additionalProperties": False}


def _body(schema: Json, *content_types: str, required: bool = True) -> Json:
    content = {content_type: {"schema": schema} for content_type in content_types or ("application/json",)}
    return {"required": required, "content": content}


def _text(pattern: str) -> Json:
    return {"type": "string", "pattern": pattern}


def _parameter(place: str, name: str, schema: Json, description: str) -> Json:
    return {"name": name, "in": place, "required": place == "path", "schema": schema, "description": description}


STRUCTS: tuple[type[msgspec.Struct], ...] = (
    ApplicationReport,
    ApplicationState,
    ClusterView,
    Diagnostics,
    ElectionList,
    ElectionMoveRequest,
    Failover,
    HealthReport,
    JoinAnswer,
    JoinRequest,
    LeaderStatus,
    LeaseList,
    MemberList,
    NodeStatus,
    PauseRequest,
    FinishRequest,
    MoveRequest,
    ReleaseRequest,
    RenewAnswer,
    RenewRequest,
    ServiceList,
    StopReport,
    TransferRequest,
    Workloads,
)
_PROBLEM: Json = {
    "description": "Problem details (RFC 9457)",
    "type": "object",
    "properties": {
        "type": {"type": "string", "pattern": "^urn:raftq:problem:[a-z-]+$"},
        "title": {"type": "string"},
        "status": {"type": "integer"},
        "detail": {"type": "string"},
        "earlier_type": {
            "type": "string",
            "description": "what an earlier release had as the type",
            "deprecated": True,
        },
        "outcome": {"const": "unknown", "description": "the write may have taken effect: read before repeating it"},
        "token_kind": {"const": "pod", "description": "the problem concerns the pod's token, not the API token"},
    },
    "required": ["type", "title", "status", "detail"],
}
_ANY: Json = {}
_TEXT: Json = {"type": "string"}
_NUMBER: Json = {"type": "integer", "minimum": 0, "maximum": (1 << 63) - 1}
_TEXT_OR_NULL: Json = {"type": ["string", "null"]}
_KEY: Json = {"type": "string", "minLength": 1, "maxLength": 512}
_REVISION = _object(revision=_NUMBER)
_STATUS: Json = {
    "allOf": [
        _struct(NodeStatus),
        {"required": list(NodeStatus.__struct_fields__)},
        _object(
            proposals={
                "type": "object",
                "properties": {
                    "refused": {"type": "integer", "description": "Earlier name of rejected", "deprecated": True}
                },
            }
        ),
        _object(
            version=_TEXT,
            commit=_TEXT_OR_NULL,
            node=_TEXT_OR_NULL,
            address=_TEXT_OR_NULL,
            paused=_TEXT_OR_NULL,
            label={"type": ["object", "null"]},
            health=_struct(HealthReport),
        ),
    ]
}
_TRANSACTION: Json = {
    "type": "object",
    "properties": {
        "if": {
            "type": "array",
            "maxItems": MAX_TRANSACTION_SIZE,
            "items": {
                "type": "object",
                "properties": {"key": _KEY, "revision": _NUMBER, "exists": {"type": "boolean"}},
                "oneOf": [{"required": ["revision"]}, {"required": ["key", "exists"]}],
                "additionalProperties": False,
            },
        },
        "do": {
            "type": "array",
            "maxItems": MAX_TRANSACTION_SIZE,
            "items": {
                "oneOf": [
                    _closed_object(put=_KEY, value=_ANY),
                    _closed_object(delete=_KEY),
                    _closed_object(patch=_ANY),
                    _closed_object(replace=_ANY),
                ]
            },
        },
    },
    "required": ["do"],
    "additionalProperties": False,
}

# ---------------------------------------------------------------------------------------------------------- operations

_KEY_IN_PATH = _parameter("path", "key", _KEY, "the rest of the path, slashes included")
_MEMBER = _parameter("path", "name", {"type": "string", "minLength": 1}, "name of the member")
_SERVICE = _parameter("path", "name", {"type": "string", "minLength": 1}, "name of the leader Service")
_ELECTION = _parameter("path", "name", {"type": "string", "minLength": 1}, "name of the election")
_FILE = _parameter("path", "name", _text(r"^[a-z-]+\.(js|css)$"), "name of the file")
_INCARNATION = _parameter("query", "incarnation", _TEXT, "only if the member has this incarnation")
_SESSION = _parameter("path", "session", _NUMBER, "id that POST /v1/sessions returned")
_CONSISTENCY = _parameter(
    "query", "consistency", {"enum": ["linearizable", "lease", "local"], "default": "linearizable"}, "read consistency"
)
_REDIRECT = _parameter(
    "query", "redirect", {"enum": ["0", "1"], "default": "0"}, "1: redirect to the leader instead of forwarding to it"
)
_LOOK = _parameter(
    "query", "look", {"enum": ["0", "1"], "default": "0"}, "1: the caller is no program that runs if it may"
)
_PREFIX = _parameter("query", "prefix", _TEXT, "only keys with this prefix")
_ENTITY_TAG = r'^(\*|"[0-9]{1,18}")$'
_IF_MATCH = _parameter("header", "If-Match", _text(_ENTITY_TAG), "only if the revision is this one")
_IF_CHANGED = _parameter("header", "If-None-Match", _text(_ENTITY_TAG), "only if the revision is another one")
_IF_ABSENT = _parameter("header", "If-None-Match", _text(r"^\*$"), "only if the key does not exist")
_IDEMPOTENCY_KEY = _parameter(
    "header", "Idempotency-Key", _text("^[0-9]{1,18}/[0-9]{1,18}$"), "SESSION/SEQUENCE: the write takes effect once"
)

_REDIRECTED: Mapping[int, Json] = {
    307: {"description": "use the leader", "headers": {"Location": {"description": "same path", "schema": _TEXT}}}
}
_READ = (_CONSISTENCY, _REDIRECT, _IF_MATCH, _IF_CHANGED)
_READ_RESPONSES = {
    200: _response(_ANY, "the value as it was sent", ETag="revision", X_Raftq_Applied_Index="revisions included"),
    304: {"description": "unchanged"},
    **_REDIRECTED,
}
_READ_PROBLEMS = {
    409: "the document is not an object",
    412: "the revision is another one",
    429: "too many requests are waiting",
}
_WRITE = (_REDIRECT, _IF_MATCH, _IF_ABSENT, _IDEMPOTENCY_KEY)
_WRITE_RESPONSES = {
    200: _response(_REVISION, "committed and applied", ETag="revision"),
    201: _response(_REVISION, "committed and applied; the key is new", ETag="revision"),
    **_REDIRECTED,
}
_WRITE_PROBLEMS = {
    404: "no such key",
    409: "the document is not an object, or the session has ended",
    412: "precondition failed; nothing changed",
    422: "another write had this Idempotency-Key",
    507: "document or disk full; nothing changed",
}
_KEY_PROBLEMS = {404: "no such key", 414: "key too long"}
_REFUSED = {409: "refused; nothing was done"}
_CANDIDATE_PROBLEMS = {
    401: "token missing",
    403: "invalid token",
    503: "another member leads, or none",
    504: "outcome unknown: repeat it",
    **_REFUSED,
}
_PLAIN = _response(_TEXT, content_type="text/plain")
_EVENTS = "text/event-stream"
_HTML = _response(_TEXT, content_type="text/html")

OPERATIONS: Mapping[tuple[str, str], Operation] = {
    ("GET", "/leader"): Operation("Current leader", {200: _response(_struct(LeaderStatus))}),
    ("GET", "/v1/leader"): Operation("Current leader", {200: _response(_struct(LeaderStatus))}),
    ("GET", "/v1/leader/events"): Operation(
        "Stream the leader and its changes as server-sent events `leader`",
        {200: _response(_TEXT, content_type=_EVENTS)},
    ),
    ("GET", "/v1/data"): Operation(
        "Read the document, or the keys with a prefix", _READ_RESPONSES, _READ_PROBLEMS, (*_READ, _PREFIX)
    ),
    ("PUT", "/v1/data"): Operation("Replace the document", _WRITE_RESPONSES, _WRITE_PROBLEMS, _WRITE, _body(_ANY)),
    ("PATCH", "/v1/data"): Operation(
        "Apply a merge patch (RFC 7396) to the document",
        _WRITE_RESPONSES,
        _WRITE_PROBLEMS | {415: "JSON patches are not supported"},
        _WRITE,
        _body(_ANY, "application/merge-patch+json", "application/json"),
    ),
    ("GET", "/v1/data/{key}"): Operation(
        "Read a key", _READ_RESPONSES, _READ_PROBLEMS | _KEY_PROBLEMS, (_KEY_IN_PATH, *_READ)
    ),
    ("PUT", "/v1/data/{key}"): Operation(
        "Set a key", _WRITE_RESPONSES, _WRITE_PROBLEMS | _KEY_PROBLEMS, (_KEY_IN_PATH, *_WRITE), _body(_ANY)
    ),
    ("DELETE", "/v1/data/{key}"): Operation(
        "Delete a key", _WRITE_RESPONSES, _WRITE_PROBLEMS | _KEY_PROBLEMS, (_KEY_IN_PATH, *_WRITE)
    ),
    ("POST", "/v1/transactions"): Operation(
        "Apply several changes if all conditions hold",
        {
            200: _response(_object(revision=_NUMBER, existed={"type": "array", "items": {"type": "boolean"}})),
            **_REDIRECTED,
        },
        _WRITE_PROBLEMS,
        (_REDIRECT, _IDEMPOTENCY_KEY),
        _body(_TRANSACTION),
    ),
    ("POST", "/v1/sessions"): Operation(
        "Open a session, for writes that take effect exactly once",
        {
            201: _response(_object(session=_NUMBER, idle_ms=_NUMBER, window=_NUMBER), Location="the session"),
            **_REDIRECTED,
        },
        parameters=(_REDIRECT,),
    ),
    ("DELETE", "/v1/sessions/{session}"): Operation(
        "Close a session",
        {204: {"description": "closed"}, **_REDIRECTED},
        {404: "no such session"},
        (_SESSION, _REDIRECT),
    ),
    ("POST", "/v1/upload"): Operation(
        "Add keys to the document that a session uploads, because it is too large for one request",
        {200: _response(_object(revision=_NUMBER)), **_REDIRECTED},
        _WRITE_PROBLEMS | {409: "the session has ended, or a member cannot read uploads"},
        (_IDEMPOTENCY_KEY | {"required": True},),
        _body({"type": "object"}),
    ),
    ("PUT", "/v1/upload"): Operation(
        "Replace the document by the uploaded one",
        {200: _response(_object(revision=_NUMBER)), **_REDIRECTED},
        _WRITE_PROBLEMS | {409: "some keys are missing, so nothing changed: upload again"},
        (_IDEMPOTENCY_KEY | {"required": True},),
        _body(_struct(FinishRequest)),
    ),
    ("GET", "/v1/events"): Operation(
        "Stream changes of the document as server-sent events `change`, one per revision",
        {200: _response(_TEXT, content_type=_EVENTS, X_Raftq_Applied_Index="revision at which the stream starts")},
        {410: "changes since that revision are no longer kept: read the document and continue from its revision"},
        (
            _parameter("query", "after", _NUMBER, "last revision known to the client; default: the current one"),
            _PREFIX,
            _parameter("header", "Last-Event-ID", _text("^[0-9]{1,18}$"), "overrides `after`"),
        ),
    ),
    ("GET", "/v1/cluster"): Operation(
        "The whole cluster: this agent asks the others", {200: _response(_struct(ClusterView))}
    ),
    ("GET", "/v1/members"): Operation("Members and their state", {200: _response(_struct(MemberList))}),
    ("DELETE", "/v1/members/{name}"): Operation(
        "Remove a member for good",
        {200: _response(_object(name=_TEXT, incarnation=_TEXT)), **_REDIRECTED},
        {404: "no such member", **_REFUSED},
        (_MEMBER, _INCARNATION),
    ),
    ("POST", "/v1/members/{name}/promote"): Operation(
        "Promote a learner to a voter",
        {200: _response(_object(name=_TEXT, incarnation=_TEXT)), **_REDIRECTED},
        {404: "no such member", **_REFUSED},
        (_MEMBER, _INCARNATION),
    ),
    ("POST", "/v1/transfer"): Operation(
        "Transfer leadership",
        {200: _response(_object(leader=_TEXT, term=_NUMBER)), **_REDIRECTED},
        _REFUSED,
        body=_body(_struct(TransferRequest), required=False),
    ),
    ("GET", "/v1/services"): Operation("Leader Services", {200: _response(_struct(ServiceList))}),
    ("POST", "/v1/services/{name}/move"): Operation(
        "Route a leader Service to another pod",
        {200: _response(_object(leader=_TEXT)), **_REDIRECTED},
        {404: "no such leader Service", **_REFUSED},
        (_SERVICE,),
        _body(_struct(MoveRequest), required=False),
    ),
    ("GET", "/v1/leases"): Operation(
        "Leases of other programs, released when their holder has crashed", {200: _response(_struct(LeaseList))}
    ),
    ("GET", "/v1/elections"): Operation(
        "Programs that run once, and where each one does", {200: _response(_struct(ElectionList)), **_REDIRECTED}
    ),
    ("POST", "/v1/elections/{name}/join"): Operation(
        "Wait until a candidate may start its program",
        {200: _response(_struct(JoinAnswer))},
        _CANDIDATE_PROBLEMS,
        (_ELECTION,),
        _body(_struct(JoinRequest)),
    ),
    ("POST", "/v1/elections/{name}/renew"): Operation(
        "Let a program start, or run on",
        {200: _response(_struct(RenewAnswer))},
        {503: "another member leads, or none"},
        (_ELECTION,),
        _body(_struct(RenewRequest)),
    ),
    ("POST", "/v1/elections/{name}/stopped"): Operation(
        "Report that a program has ended",
        {200: _response(_object(members={"type": "array", "items": _TEXT}))},
        _CANDIDATE_PROBLEMS,
        (_ELECTION,),
        _body(_struct(StopReport)),
    ),
    ("POST", "/v1/elections/{name}/move"): Operation(
        "Have another candidate run the program",
        {200: _response(_object(holder=_TEXT)), **_REDIRECTED},
        {404: "no such election", **_REFUSED},
        (_ELECTION,),
        _body(_struct(ElectionMoveRequest), required=False),
    ),
    ("POST", "/v1/elections/{name}/release"): Operation(
        "Say that a program has ended that goes on without agents",
        {200: _response(_object(released=_TEXT)), **_REDIRECTED},
        {404: "no such election", **_REFUSED},
        (_ELECTION,),
        _body(_struct(ReleaseRequest), required=False),
    ),
    ("GET", "/v1/pause"): Operation(
        "Whether automatic changes of the cluster are paused, and why", {200: _response(_object(paused=_TEXT_OR_NULL))}
    ),
    ("POST", "/v1/pause"): Operation(
        "Pause automatic changes of the cluster",
        {200: _response(_object(paused=_TEXT, revision=_NUMBER))},
        body=_body(_struct(PauseRequest), required=False),
    ),
    ("DELETE", "/v1/pause"): Operation(
        "Resume automatic changes of the cluster", {200: _response(_object(paused={"type": "null"}, revision=_NUMBER))}
    ),
    ("GET", "/v1/history"): Operation(
        "The last 50 changes of leader that this member remembers",
        {200: _response(_object(failovers={"type": "array", "items": _struct(Failover)}))},
    ),
    ("GET", "/v1/snapshot"): Operation(
        "The state of one moment as a backup file",
        {
            200: _response(
                {"type": "string", "format": "binary"},
                content_type="application/octet-stream",
                X_Raftq_Applied_Index="last log entry included",
                X_Raftq_Term="current term",
                X_Raftq_Cluster="id of the cluster",
            )
        },
    ),
    ("GET", "/v1/diagnostics"): Operation(
        "Settings and latest log lines of this agent, for `raftq report`", {200: _response(_struct(Diagnostics))}
    ),
    ("POST", "/v1/drain"): Operation(
        "Prepare this agent for its end: transfer leadership, then serve until the process ends",
        {202: _response(_object(draining={"const": True}), "started")},
        _REFUSED,
    ),
    ("POST", "/v1/recover"): Operation(
        "Recover from a quorum that is lost for good: continue alone, or join the recovered cluster",
        {202: _response(_object(cluster=_TEXT), "started")},
        _REFUSED,
        body=_body({"oneOf": [_closed_object(cluster=_TEXT), _closed_object(join=_TEXT)]}),
    ),
    ("GET", "/v1/application"): Operation(
        "What the application should do here", {200: _response(_struct(ApplicationState))}, parameters=(_LOOK,)
    ),
    ("PUT", "/v1/application"): Operation(
        "Report the state of the application",
        {200: _response(_struct(ApplicationState))},
        _REFUSED,
        body=_body(_struct(ApplicationReport), required=False),
    ),
    ("GET", "/livez"): Operation("Liveness probe", {200: _PLAIN}),
    ("GET", "/startupz"): Operation("Startup probe", {200: _PLAIN}),
    ("GET", "/readyz"): Operation(
        "Readiness probe", {200: _PLAIN}, {503: "not ready; `detail` says what the node waits for"}
    ),
    ("GET", "/is-application-healthy"): Operation(
        "Health check: 503 if the application beside this member fails application_health_check",
        {200: _PLAIN},
        {503: "it does"},
    ),
    ("GET", "/is-leader"): Operation(
        "Health check: 200 if this member serves as the leader", {200: _PLAIN}, {503: "it does not"}
    ),
    ("GET", "/is-follower"): Operation(
        "Health check: 200 if this member is ready and does not lead", {200: _PLAIN}, {503: "it leads, or is not ready"}
    ),
    ("GET", "/metrics"): Operation("Prometheus metrics", {200: _PLAIN}),
    ("GET", "/v1/status"): Operation("Status of this agent", {200: _response(_STATUS)}),
    ("GET", "/"): Operation(
        "Redirect browsers to the live page",
        {307: {"description": "the live page", "headers": {"Location": {"description": "`ui`", "schema": _TEXT}}}},
    ),
    ("GET", "/ui"): Operation("Live page of the whole cluster, for a browser", {200: _HTML}),
    ("GET", "/ui/files/{name}"): Operation(
        "Scripts and styles of the live page", {200: _HTML}, {404: "no such file"}, (_FILE,)
    ),
    ("GET", "/ui/workloads"): Operation(
        "Programs that run once and leader Services, for the live page", {200: _response(_struct(Workloads))}
    ),
    ("GET", "/ui/events"): Operation(
        "Stream the state of all members to the live page", {200: _response(_TEXT, content_type=_EVENTS)}
    ),
    ("GET", "/v1/openapi.json"): Operation("OpenAPI description of this API", {200: _response({"type": "object"})}),
}
