"""Builds the OpenAPI 3.1 document at `/v1/openapi.json` from the operations that the routes declare.

The description of a struct's field is the docstring below that field.
"""

from collections.abc import Callable, Iterable, Iterator

import msgspec

from raftq_k8s.api import spec
from raftq_k8s.api.auth import Access
from raftq_k8s.api.field_docstrings import field_docstrings
from raftq_k8s.api.http import DATA_ACCESS, OPERATIONS
from raftq_k8s.api.plain_http import is_health_probe
from raftq_k8s.api.spec import Json, Operation


def document(routes: Iterable[tuple[str, str]], *, version: str, needs_token: Callable[[Access], bool]) -> Json:
    """Describe `routes`, given by method and path. The schemas also include those of all other routes."""
    structs: dict[str, type] = {}

    def refer(struct: type) -> Json:
        structs[struct.__name__] = struct
        return {"$ref": f"#/components/schemas/{struct.__name__}"}

    operations = {
        key: Operation(*msgspec.to_builtins(each, enc_hook=refer))._replace(access=each.access)
        for key, each in OPERATIONS.items()
    }
    paths: dict[str, Json] = {}
    for method, path in routes:
        operation = operations[method, path]
        paths.setdefault(path, {})[method.lower()] = _operation_object(path, operation, needs_token(operation.access))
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
            "schemas": _schemas(list(structs.values())) | {"Problem": _PROBLEM},
            "securitySchemes": {"token": {"type": "http", "scheme": "bearer", "description": _TOKENS}},
        },
    }


def _schemas(structs: list[type]) -> Json:
    """Return the schemas of `structs` and of the structs within them, with the descriptions of their fields."""
    _, schemas = msgspec.json.schema_components(structs, ref_template="#/components/schemas/{name}")
    for struct in _structs_within(msgspec.inspect.multi_type_info(structs)):
        docstrings = field_docstrings(struct.cls)
        for field in struct.fields:
            if field.name in docstrings:
                described = schemas[struct.cls.__name__]["properties"][field.encode_name]
                described["description"] = docstrings[field.name].replace("`None`", "`null`")
    for schema in schemas.values():
        if "description" in schema:
            schema["description"] = schema["description"].replace("`None`", "`null`")
    return schemas


def _structs_within(info: object) -> Iterator[msgspec.inspect.StructType]:
    """Yield every struct in a tree of msgspec's type information. No struct of the API contains itself."""
    if isinstance(info, msgspec.inspect.StructType):
        yield info
    if isinstance(info, msgspec.Struct):
        info = msgspec.structs.astuple(info)
    if isinstance(info, tuple):
        for part in info:
            yield from _structs_within(part)


def _operation_object(path: str, operation: Operation, needs_token: bool) -> Json:
    problems = _common_problems(path, operation) | dict(operation.problems)
    responses = dict(operation.responses)
    for status, meaning in sorted(problems.items()):
        responses |= spec.response(
            {"$ref": "#/components/schemas/Problem"}, meaning, "application/problem+json", status
        )
    if operation.access is Access.CANDIDATE:
        responses = {
            status: response | {"headers": response.get("headers", {}) | _CLUSTER_HEADER}
            for status, response in responses.items()
        }
    described: Json = {"summary": operation.summary, "responses": {str(key): responses[key] for key in responses}}
    if operation.parameters:
        described["parameters"] = list(operation.parameters)
    if operation.body is not None:
        described["requestBody"] = operation.body
    if needs_token:
        described["security"] = [{"token": []}]
    return described


def _common_problems(path: str, operation: Operation) -> dict[int, str]:
    problems = {
        400: "the request is malformed, or has too many headers",
        403: spec.TLS_REQUIRED,
        431: "the request headers are too large",
        500: "an internal error occurred in the agent",
    }
    if operation.access in DATA_ACCESS:
        problems[400] = "the request is malformed, has an unknown or repeated query parameter, or has too many headers"
    if operation.body is None and operation.access is not Access.PROBE:
        problems[400] += ". The request must have no body"
    if not is_health_probe(path):
        problems[429] = spec.LIMIT_REACHED
    if operation.access is not Access.PROBE:
        problems |= {
            401: "the request has no bearer token",
            403: "the token is invalid, the agent has no token configured, a header such as `Host` or `Origin` is not "
            f"allowed, or {spec.TLS_REQUIRED}",
        }
    if operation.access not in (Access.PROBE, Access.METRICS):
        problems[503] = "the agent temporarily cannot serve the request; nothing was done, so it is safe to retry"
    if operation.access in (Access.WRITE, Access.ADMINISTER):
        problems |= {
            403: f"the token is the read token, {problems[403]}",
            429: spec.OVERLOADED,
            504: "it is unknown whether the request took effect, for example because it timed out",
        }
    if operation.body is not None:
        problems |= {
            408: "the request body did not arrive in time",
            413: "the request body is too large",
            422: "the request body is invalid",
        }
    return problems


_TOKENS = (
    "The API token. The read token is sufficient for GET requests, except for diagnostics and metrics, and can change "
    "nothing. An agent may also require an admin token or a metrics token."
)


_PROBLEM: Json = {
    "description": "Problem details (RFC 9457)",
    "type": "object",
    "properties": {
        "type": {
            "type": "string",
            "pattern": "^urn:raftq:problem:[a-z-]+$",
            "description": "kind of error, for programs to compare",
        },
        "title": {"type": "string", "description": "short summary of the kind of error"},
        "status": {"type": "integer", "description": "HTTP status of the response"},
        "detail": {"type": "string", "description": "explanation of the error for people"},
        "limit": {"type": "string", "description": "name of the setting whose limit the request exceeds"},
        "outcome": {"const": "unknown", "description": "the request may have taken effect, or may do so later"},
        "token_kind": {"const": "pod", "description": "the request's service account token is missing or was rejected"},
        "revision": {"type": "integer", "description": "index in the Raft log of the write that changed nothing"},
        "found": {
            "type": "integer",
            "description": "actual revision of the key or document whose condition failed; 0 if the key does not exist",
        },
        "condition": {"type": "integer", "description": "zero-based index of the condition that failed"},
        "oldest": {"type": "integer", "description": "oldest revision from which a watch can begin"},
        "members": {"type": "array", "items": spec.TEXT, "description": "the agents' addresses, as for `join`"},
        "leader": spec.TEXT_OR_NULL | {"description": "address of the leader, if another agent is known to lead"},
    },
    "required": ["type", "title", "status", "detail"],
}


_CLUSTER_HEADER: Json = {
    "Raftq-Cluster": {"description": "ID of the agent's cluster; absent while it has no cluster", "schema": spec.TEXT}
}
