"""The OpenAPI 3.1 document at `/v1/openapi.json`.

The paths come from the server's routes, and the response schemas from the structs that the handlers send. Everything
else is declared in `OPERATIONS`. Tests check that each route is described, and that the server responds as described.
"""

from collections.abc import Callable, Iterable, Mapping
from types import MappingProxyType
from typing import Any, NamedTuple, TypeAlias

import msgspec

from raftq_k8s.api.agent import Diagnostics, is_health_probe
from raftq_k8s.api.auth import Access
from raftq_k8s.api.cluster import LeaderStatus, MemberList, PauseRequest, TransferRequest
from raftq_k8s.api.cluster_view import ClusterView
from raftq_k8s.api.http import Route
from raftq_k8s.api.routing_health import HealthReport
from raftq_k8s.api.tls import TLS_PATH, TlsReport
from raftq_k8s.api.uploads import FinishRequest
from raftq_k8s.features.application.hooks import ApplicationReport, ApplicationState
from raftq_k8s.features.leader_services.api import MoveRequest
from raftq_k8s.features.singletons.api import (
    ElectionMoveRequest,
    JoinAnswer,
    JoinRequest,
    ReleaseRequest,
    RenewAnswer,
    RenewRequest,
    StopReport,
)
from raftq_k8s.features.workloads import Workloads
from raftq_k8s.models.elections import ElectionList
from raftq_k8s.models.leases import LeaseList
from raftq_k8s.models.services import ServiceList
from raftq_k8s.node.status import Failover, NodeStatus
from raftq_k8s.state.commands import MAX_TRANSACTION_SIZE

Json: TypeAlias = dict[str, Any]

_TLS_REQUIRED = "the request used plain HTTP although `http_tls_only` is on"
_LIMIT_REACHED = "the request exceeds the limit that `limit` names: retry after the seconds in `Retry-After`"
_OVERLOADED = f"too many requests are already waiting to be processed, or {_LIMIT_REACHED}"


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
            "description": "The HTTP API of a raftq agent. Every GET route also supports HEAD. See docs/http.md.",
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
    """Descriptions of this operation's error responses, by status code. They add to or override those from
    `_common_problems`.
    """
    parameters: tuple[Json, ...] = ()
    body: Json | None = None


def _operation_object(route: Route, operation: Operation, needs_token: bool) -> Json:
    problems = _common_problems(route, operation) | dict(operation.problems)
    responses = {str(status): response for status, response in operation.responses.items()}
    responses |= {str(status): _problem(description) for status, description in sorted(problems.items())}
    if route.access is Access.CANDIDATE:
        responses = {
            status: response | {"headers": response.get("headers", {}) | _CLUSTER_HEADER}
            for status, response in responses.items()
        }
    described: Json = {"summary": operation.summary, "responses": responses}
    if operation.parameters:
        described["parameters"] = list(operation.parameters)
    if operation.body is not None:
        described["requestBody"] = operation.body
    if needs_token:
        described["security"] = [{"token": []}]
    return described


def _common_problems(route: Route, operation: Operation) -> dict[int, str]:
    problems = {
        400: "the request is malformed, or has too many headers",
        431: "the request headers are too large",
        500: "an internal error occurred in the agent",
    }
    if not is_health_probe(route.path):
        problems[429] = _LIMIT_REACHED
        if route.path != TLS_PATH:
            problems[403] = _TLS_REQUIRED
    if route.access is not Access.PROBE:
        problems |= {
            401: "the request has no bearer token",
            403: "the token is invalid, the agent has no token configured, a header such as `Host` or `Origin` is not "
            f"allowed, or {_TLS_REQUIRED}",
        }
    if route.access not in (Access.PROBE, Access.METRICS):
        problems[503] = "the agent temporarily cannot serve the request; nothing was done, so it is safe to retry"
    if route.access in (Access.WRITE, Access.ADMINISTER):
        problems |= {
            429: _OVERLOADED,
            504: "it is unknown whether the request took effect, for example because it timed out",
        }
    if operation.body is not None:
        problems |= {
            408: "the request body did not arrive in time",
            413: "the request body is too large",
            422: "the request body is invalid",
        }
    return problems


# ------------------------------------------------------------------------------------------------------------- schemas


def _response(
    schema: Json, description: str = "the request succeeded", content_type: str = "application/json", **headers: str
) -> Json:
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
    TlsReport,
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
            "description": "Deprecated: the value that `type` had for this error in the first 0.1.0 release",
            "deprecated": True,
        },
        "limit": {"type": "string", "description": "name of the setting whose limit the request exceeds"},
        "outcome": {
            "const": "unknown",
            "description": "the request may or may not have taken effect: check before you retry",
        },
        "token_kind": {"const": "pod", "description": "the request's service account token is missing or was rejected"},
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
                    "refused": {
                        "type": "integer",
                        "description": "Deprecated: use `rejected` instead",
                        "deprecated": True,
                    }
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

_KEY_IN_PATH = _parameter("path", "key", _KEY, "name of the key, which is the rest of the path and may contain slashes")
_MEMBER = _parameter("path", "name", {"type": "string", "minLength": 1}, "name of the member")
_SERVICE = _parameter("path", "name", {"type": "string", "minLength": 1}, "name of the leader Service")
_ELECTION = _parameter("path", "name", {"type": "string", "minLength": 1}, "name of the singleton's election")
_CLUSTER = _parameter("header", "Raftq-Cluster", _TEXT, "serve the request only if the agent's cluster has this ID")
_CLUSTER_HEADER: Json = {
    "Raftq-Cluster": {"description": "ID of the agent's cluster; absent while it has no cluster", "schema": _TEXT}
}
_TRIALS = _parameter(
    "header",
    "Raftq-Trials",
    _TEXT,
    "take part in trials: a JSON object with the `trials` of the last response, and the `outcome` of the program's "
    "current run (`running`, `failed` or `passed`); an invalid value counts as an empty report",
)
_FAILED = _parameter("header", "Raftq-Failed", _TEXT, "`true` if the program has failed; affects only the metrics")
_FILE = _parameter("path", "name", _text(r"^[a-z-]+\.(js|css)$"), "name of the file")
_INCARNATION = _parameter("query", "incarnation", _TEXT, "make the change only if the member has this incarnation ID")
_SESSION = _parameter("path", "session", _NUMBER, "session ID returned by POST /v1/sessions")
_CONSISTENCY = _parameter(
    "query",
    "consistency",
    {"enum": ["linearizable", "lease", "local"], "default": "linearizable"},
    "consistency level of the read",
)
_REDIRECT = _parameter(
    "query",
    "redirect",
    {"enum": ["0", "1"], "default": "0"},
    "if 1, a follower redirects the client to the leader instead of handling the request itself",
)
_LOOK = _parameter(
    "query",
    "look",
    {"enum": ["0", "1"], "default": "0"},
    "set to 1 for monitoring, so that the request has no side effects. With 0, the agent treats the caller as the "
    "application. If the response allows a start, the agent assumes that the application starts",
)
_PREFIX = _parameter("query", "prefix", _TEXT, "include only keys that start with this prefix")
_ENTITY_TAG = r'^(\*|"[0-9]{1,18}")$'
_IF_MATCH = _parameter(
    "header", "If-Match", _text(_ENTITY_TAG), "perform the request only if the current revision matches this entity tag"
)
_IF_CHANGED = _parameter(
    "header", "If-None-Match", _text(_ENTITY_TAG), "return the data only if its revision differs from this entity tag"
)
_IF_ABSENT = _parameter(
    "header",
    "If-None-Match",
    _text(r"^\*$"),
    "write only if the key does not exist; always fails for `/v1/data` itself",
)
_IDEMPOTENCY_KEY = _parameter(
    "header",
    "Idempotency-Key",
    _text("^[0-9]{1,18}/[0-9]{1,18}$"),
    "session ID and sequence number as SESSION/SEQUENCE; a write that is retried with the same value takes effect "
    "only once",
)

_REDIRECTED: Mapping[int, Json] = {
    307: {
        "description": "repeat the request at the leader",
        "headers": {"Location": {"description": "URL of the same request at the leader", "schema": _TEXT}},
    }
}
_READ = (_CONSISTENCY, _REDIRECT, _IF_MATCH, _IF_CHANGED)
_READ_RESPONSES = {
    200: _response(
        _ANY,
        "the stored JSON value, or with `prefix`, the matching keys with their values and revisions",
        ETag="revision of the key, or of the whole document if the path has no key",
        X_Raftq_Applied_Index="the response reflects all writes up to this revision",
    ),
    304: {"description": "the revision still matches If-None-Match"},
    **_REDIRECTED,
}
_READ_PROBLEMS = {
    409: "the document is not a JSON object, so it has no keys",
    412: "the current revision does not match If-Match",
    429: _OVERLOADED,
}
_WRITE = (_REDIRECT, _IF_MATCH, _IF_ABSENT, _IDEMPOTENCY_KEY)
_WRITE_RESPONSES = {
    200: _response(_REVISION, "the write was committed and applied", ETag="revision of the write"),
    201: _response(_REVISION, "the write was committed and applied, and created the key", ETag="revision of the write"),
    **_REDIRECTED,
}
_SEQUENCE_REUSED = "this Idempotency-Key was already used for a different write"
_WRITE_PROBLEMS = {
    404: "never returned; listed only for compatibility with earlier versions of this API description",
    409: "the write conflicts with the current state, for example because its session has expired or the document is "
    "not a JSON object",
    412: "a precondition was not met; nothing was changed",
    422: _SEQUENCE_REUSED,
    507: (
        "the document would exceed its size limit, the leader's disk is full, or too few voters have free disk space "
        "to form a quorum; nothing was changed"
    ),
}
_INVALID_WRITE = {422: f"the request body is invalid, or {_SEQUENCE_REUSED}"}
_EXPENSIVE_PATCH = {413: "the request body is too large, or the objects that a patch would merge are too large"}
_LONG_KEY = {414: "the key is too long"}
_KEY_PROBLEMS = {404: "the key does not exist", **_LONG_KEY}
_REFUSED = {409: "the agent refused the request for the reason given in `detail`; nothing was done"}
_RENEW_PROBLEMS = {
    421: "the header `Raftq-Cluster` names another cluster; nothing was done",
    503: "the agent is overloaded, or no Raft leader confirmed the request: retry it",
}
_CANDIDATE_PROBLEMS = {
    **_RENEW_PROBLEMS,
    403: "the service account token, API token or admin token is not accepted, a header such as `Host` is not allowed, "
    f"or {_TLS_REQUIRED}",
    504: "it is unknown whether the request took effect: retry it",
    **_REFUSED,
}
_PLAIN = _response(_TEXT, content_type="text/plain")
_EVENTS = "text/event-stream"
_HTML = _response(_TEXT, content_type="text/html")

OPERATIONS: Mapping[tuple[str, str], Operation] = {
    ("GET", "/leader"): Operation("Get the current leader", {200: _response(_struct(LeaderStatus))}),
    ("GET", "/v1/leader"): Operation("Get the current leader", {200: _response(_struct(LeaderStatus))}),
    ("GET", "/v1/leader/events"): Operation(
        "Stream the current leader and each leader change as server-sent events of type `leader`",
        {200: _response(_TEXT, content_type=_EVENTS)},
    ),
    ("GET", "/v1/data"): Operation(
        "Read the whole document, or only the keys that start with a prefix",
        _READ_RESPONSES,
        _READ_PROBLEMS,
        (*_READ, _PREFIX),
    ),
    ("PUT", "/v1/data"): Operation("Replace the document", _WRITE_RESPONSES, _WRITE_PROBLEMS, _WRITE, _body(_ANY)),
    ("PATCH", "/v1/data"): Operation(
        "Apply a JSON Merge Patch (RFC 7396) to the document",
        _WRITE_RESPONSES,
        _WRITE_PROBLEMS | _EXPENSIVE_PATCH | {415: "JSON Patch (RFC 6902) is not supported"},
        _WRITE,
        _body(_ANY, "application/merge-patch+json", "application/json"),
    ),
    ("GET", "/v1/data/{key}"): Operation(
        "Read a key", _READ_RESPONSES, _READ_PROBLEMS | _KEY_PROBLEMS, (_KEY_IN_PATH, *_READ)
    ),
    ("PUT", "/v1/data/{key}"): Operation(
        "Set a key", _WRITE_RESPONSES, _WRITE_PROBLEMS | _LONG_KEY, (_KEY_IN_PATH, *_WRITE), _body(_ANY)
    ),
    ("DELETE", "/v1/data/{key}"): Operation(
        "Delete a key", _WRITE_RESPONSES, _WRITE_PROBLEMS | _KEY_PROBLEMS, (_KEY_IN_PATH, *_WRITE)
    ),
    ("POST", "/v1/transactions"): Operation(
        "Apply several changes atomically if all conditions are met",
        {
            200: _response(_object(revision=_NUMBER, existed={"type": "array", "items": {"type": "boolean"}})),
            **_REDIRECTED,
        },
        _WRITE_PROBLEMS
        | _INVALID_WRITE
        | {413: f"the transaction has too many conditions or operations, {_EXPENSIVE_PATCH[413]}"},
        (_REDIRECT, _IDEMPOTENCY_KEY),
        _body(_TRANSACTION),
    ),
    ("POST", "/v1/sessions"): Operation(
        "Open a session, which lets a client retry writes without applying them twice",
        {
            201: _response(
                _object(session=_NUMBER, idle_ms=_NUMBER, window=_NUMBER), Location="path of the new session"
            ),
            **_REDIRECTED,
        },
        {429: f"the maximum number of sessions is open, {_OVERLOADED}"},
        (_REDIRECT,),
    ),
    ("DELETE", "/v1/sessions/{session}"): Operation(
        "Close a session",
        {204: {"description": "the session is closed"}, **_REDIRECTED},
        {404: "the session ID is invalid"},
        (_SESSION, _REDIRECT),
    ),
    ("POST", "/v1/upload"): Operation(
        "Upload some keys of a document that is too large for a single request",
        {200: _response(_object(revision=_NUMBER)), **_REDIRECTED},
        _WRITE_PROBLEMS
        | _INVALID_WRITE
        | {409: "the session has expired or was closed, or the cluster does not support uploads yet"},
        (_IDEMPOTENCY_KEY | {"required": True},),
        _body({"type": "object"}),
    ),
    ("PUT", "/v1/upload"): Operation(
        "Finish an upload by replacing the document with the uploaded keys",
        {200: _response(_object(revision=_NUMBER)), **_REDIRECTED},
        _WRITE_PROBLEMS
        | _INVALID_WRITE
        | {
            409: "the upload does not have the expected number of keys, the session has expired or was closed, or the "
            "cluster does not support uploads yet"
        },
        (_IDEMPOTENCY_KEY | {"required": True},),
        _body(_struct(FinishRequest)),
    ),
    ("GET", "/v1/events"): Operation(
        "Stream changes to the document as server-sent events of type `change`, one per revision",
        {200: _response(_TEXT, content_type=_EVENTS, X_Raftq_Applied_Index="current revision when the stream opened")},
        {
            410: (
                "the changes after the requested revision are no longer available: read the document, and then resume "
                "from its revision"
            )
        },
        (
            _parameter(
                "query", "after", _NUMBER, "stream the changes after this revision (default: the current revision)"
            ),
            _PREFIX,
            _parameter(
                "header",
                "Last-Event-ID",
                _text("^[0-9]{1,18}$"),
                "last revision that the client received; overrides `after`",
            ),
        ),
    ),
    ("GET", "/v1/cluster"): Operation(
        "Get the state of the whole cluster, which this agent collects from all members",
        {200: _response(_struct(ClusterView))},
    ),
    ("GET", "/v1/members"): Operation("List the members and their state", {200: _response(_struct(MemberList))}),
    ("DELETE", "/v1/members/{name}"): Operation(
        "Remove a member from the cluster permanently",
        {200: _response(_object(name=_TEXT, incarnation=_TEXT)), **_REDIRECTED},
        {404: "the member does not exist, or `incarnation` does not match", **_REFUSED},
        (_MEMBER, _INCARNATION),
    ),
    ("POST", "/v1/members/{name}/promote"): Operation(
        "Promote a learner to a voter",
        {200: _response(_object(name=_TEXT, incarnation=_TEXT)), **_REDIRECTED},
        {404: "the member does not exist, or `incarnation` does not match", **_REFUSED},
        (_MEMBER, _INCARNATION),
    ),
    ("POST", "/v1/transfer"): Operation(
        "Transfer leadership to another member",
        {200: _response(_object(leader=_TEXT, term=_NUMBER)), **_REDIRECTED},
        {
            409: "the agent refused to start the transfer for the reason given in `detail`",
            503: "the agent cannot serve the request now, or the transfer failed or timed out: check which member "
            "is the leader before you retry",
        },
        body=_body(_struct(TransferRequest), required=False),
    ),
    ("GET", "/v1/services"): Operation("List the leader Services", {200: _response(_struct(ServiceList))}),
    ("POST", "/v1/services/{name}/move"): Operation(
        "Route a leader Service to another pod",
        {200: _response(_object(leader=_TEXT)), **_REDIRECTED},
        {404: "the leader Service does not exist", **_REFUSED},
        (_SERVICE,),
        _body(_struct(MoveRequest), required=False),
    ),
    ("GET", "/v1/leases"): Operation(
        "List the Kubernetes Leases that the agents release when their holder crashes",
        {200: _response(_struct(LeaseList))},
    ),
    ("GET", "/v1/elections"): Operation(
        "List the singletons and where each one runs. If reads need a token, a request with a service account "
        "token gets only the singletons of that account's namespace",
        {200: _response(_struct(ElectionList)), **_REDIRECTED},
    ),
    ("POST", "/v1/elections/{name}/join"): Operation(
        "Join a singleton's election as a candidate, and wait for permission to start (used by `raftq run` and "
        "`Client.lead`). A follower forwards the request to the leader",
        {200: _response(_struct(JoinAnswer))},
        {
            **_CANDIDATE_PROBLEMS,
            409: "the agent refused the candidate for the reason given in `detail`. If the cluster version is too "
            "low for singletons, the leader may still raise it later",
        },
        (_ELECTION, _CLUSTER, _TRIALS),
        _body(_struct(JoinRequest)),
    ),
    ("POST", "/v1/elections/{name}/renew"): Operation(
        "Renew a singleton's lease, so that its program may start or keep running (used by `raftq run` and "
        "`Client.lead`). A follower forwards the request to the leader",
        {200: _response(_struct(RenewAnswer))},
        _RENEW_PROBLEMS,
        (_ELECTION, _CLUSTER, _TRIALS),
        _body(_struct(RenewRequest)),
    ),
    ("POST", "/v1/elections/{name}/stopped"): Operation(
        "Report that a singleton's program has exited (used by `raftq run` and `Client.lead`). "
        "A follower forwards the request to the leader",
        {200: _response(_object(members={"type": "array", "items": _TEXT}))},
        _CANDIDATE_PROBLEMS,
        (_ELECTION, _CLUSTER, _FAILED),
        _body(_struct(StopReport)),
    ),
    ("POST", "/v1/elections/{name}/move"): Operation(
        "Move a singleton to another candidate",
        {200: _response(_object(holder=_TEXT)), **_REDIRECTED},
        {
            404: "the election does not exist",
            **_REFUSED,
            503: "the agent cannot serve the request now, or the Raft leader changed during the move: check where the "
            "singleton runs before you retry",
        },
        (_ELECTION,),
        _body(_struct(ElectionMoveRequest), required=False),
    ),
    ("POST", "/v1/elections/{name}/release"): Operation(
        "Let a standby replace a singleton that was started with `--on-outage keep`. First make sure that the program "
        "has stopped, or two instances will run",
        {200: _response(_object(released=_TEXT)), **_REDIRECTED},
        {404: "the election does not exist", **_REFUSED},
        (_ELECTION,),
        _body(_struct(ReleaseRequest), required=False),
    ),
    ("GET", "/v1/pause"): Operation(
        "Get whether automatic membership changes and leadership transfers are paused, and why",
        {200: _response(_object(paused=_TEXT_OR_NULL))},
    ),
    ("POST", "/v1/pause"): Operation(
        "Pause automatic membership changes and leadership transfers",
        {200: _response(_object(paused=_TEXT, revision=_NUMBER))},
        body=_body(_struct(PauseRequest), required=False),
    ),
    ("DELETE", "/v1/pause"): Operation(
        "Resume automatic membership changes and leadership transfers",
        {200: _response(_object(paused={"type": "null"}, revision=_NUMBER))},
    ),
    ("GET", "/v1/history"): Operation(
        "List the last 50 leader changes that this member recorded",
        {200: _response(_object(failovers={"type": "array", "items": _struct(Failover)}))},
    ),
    ("GET", "/v1/snapshot"): Operation(
        "Download a backup of this member's copy of the data, which may lack the latest writes",
        {
            200: _response(
                {"type": "string", "format": "binary"},
                content_type="application/octet-stream",
                X_Raftq_Applied_Index="index of the last Raft log entry included in the backup",
                X_Raftq_Term="current Raft term",
                X_Raftq_Cluster="ID of the cluster",
            )
        },
    ),
    ("GET", "/v1/diagnostics"): Operation(
        "Get this agent's settings and recent log lines (used by `raftq report`)",
        {200: _response(_struct(Diagnostics))},
    ),
    ("POST", "/v1/drain"): Operation(
        "Drain this agent before it is stopped: transfer its leadership, and keep serving requests until the process "
        "exits",
        {202: _response(_object(draining={"const": True}), "the operation has started")},
        _REFUSED,
    ),
    ("POST", "/v1/recover"): Operation(
        "Recover from a permanent loss of quorum: make this member the only member of a new cluster, or make it join "
        "a recovered cluster. Writes that the new cluster's first member has not received are lost",
        {202: _response(_object(cluster=_TEXT), "the operation has started")},
        _REFUSED,
        body=_body({"oneOf": [_closed_object(cluster=_TEXT), _closed_object(join=_TEXT)]}),
    ),
    ("GET", "/v1/application"): Operation(
        "Get whether the application in this agent's pod should run as the leader",
        {200: _response(_struct(ApplicationState))},
        parameters=(_LOOK,),
    ),
    ("PUT", "/v1/application"): Operation(
        "Report the application's state to its agent",
        {200: _response(_struct(ApplicationState))},
        _REFUSED,
        body=_body(_struct(ApplicationReport), required=False),
    ),
    ("GET", "/livez"): Operation("Liveness probe", {200: _PLAIN}),
    ("GET", "/startupz"): Operation("Startup probe", {200: _PLAIN}, {503: "the volume is not open yet"}),
    ("GET", "/readyz"): Operation(
        "Readiness probe", {200: _PLAIN}, {503: "the member is not ready; `detail` gives the reason"}
    ),
    ("GET", "/is-application-healthy"): Operation(
        "Check the health of an application that runs beside every agent: 200 if it passed its latest health check, "
        "otherwise 503. The status is always 200 if `application_health_check` is not set, or if the agent starts the "
        "application",
        {200: _PLAIN},
        {503: "the application has failed its health check, or has not been checked yet"},
    ),
    ("GET", "/is-leader"): Operation(
        "Health check for load balancers: 200 if this member is serving as the leader, otherwise 503",
        {200: _PLAIN},
        {503: "this member is not serving as the leader"},
    ),
    ("GET", "/is-follower"): Operation(
        "Health check for load balancers: 200 if this member is ready and is not serving as the leader, otherwise 503",
        {200: _PLAIN},
        {503: "this member is serving as the leader, or is not ready"},
    ),
    ("GET", "/metrics"): Operation(
        "Get the Prometheus metrics. A token is needed only if `metrics_token_file` is set",
        {200: _PLAIN},
        {403: f"the token is neither a metrics token nor one that may administer the cluster, or {_TLS_REQUIRED}"},
    ),
    ("GET", TLS_PATH): Operation(
        "Get whether the HTTP API uses TLS, and how to verify its certificate", {200: _response(_struct(TlsReport))}
    ),
    ("GET", "/v1/status"): Operation("Get the status of this agent", {200: _response(_STATUS)}),
    ("GET", "/"): Operation(
        "Redirect to the web UI",
        {
            307: {
                "description": "redirect to the web UI",
                "headers": {"Location": {"description": "the relative URL `ui`", "schema": _TEXT}},
            }
        },
    ),
    ("GET", "/ui"): Operation("Get the web UI, which shows the state of the whole cluster", {200: _HTML}),
    ("GET", "/ui/files/{name}"): Operation(
        "Get a script or style sheet of the web UI",
        {200: _response(_TEXT, content_type="*/*")},
        {404: "the file does not exist"},
        (_FILE,),
    ),
    ("GET", "/ui/workloads"): Operation(
        "List the singletons and leader Services (used by the web UI)", {200: _response(_struct(Workloads))}
    ),
    ("GET", "/ui/events"): Operation(
        "Stream the state of all members as server-sent events (used by the web UI)",
        {200: _response(_TEXT, content_type=_EVENTS)},
    ),
    ("GET", "/v1/openapi.json"): Operation(
        "Get the OpenAPI description of this API", {200: _response({"type": "object"})}
    ),
}
