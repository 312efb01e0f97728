"""Builds the OpenAPI 3.1 document at `/v1/openapi.json` from the operations that the routes declare."""

from collections.abc import Callable, Iterable

import msgspec

from raftq_k8s.api import spec
from raftq_k8s.api.agent import is_health_probe
from raftq_k8s.api.auth import Access
from raftq_k8s.api.http import OPERATIONS, Route
from raftq_k8s.api.spec import Json, Operation
from raftq_k8s.api.tls import TLS_PATH


def document(routes: Iterable[Route], *, version: str, needs_token: Callable[[Access], bool]) -> Json:
    """Describe `routes`. The schemas also include those of the routes that this agent has disabled."""
    structs: dict[str, type] = {}

    def refer(struct: type) -> Json:
        structs[struct.__name__] = struct
        return {"$ref": f"#/components/schemas/{struct.__name__}"}

    operations = {key: Operation(*msgspec.to_builtins(each, enc_hook=refer)) for key, each in OPERATIONS.items()}
    paths: dict[str, Json] = {}
    for route in routes:
        operation = _operation_object(route, operations[route.method, route.path], needs_token(route.access))
        paths.setdefault(route.path, {})[route.method.lower()] = operation
    _, schemas = msgspec.json.schema_components(list(structs.values()), ref_template="#/components/schemas/{name}")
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


def _operation_object(route: Route, operation: Operation, needs_token: bool) -> Json:
    problems = _common_problems(route, operation) | dict(operation.problems)
    responses = dict(operation.responses)
    for status, meaning in sorted(problems.items()):
        responses |= spec.response(
            {"$ref": "#/components/schemas/Problem"}, meaning, "application/problem+json", status
        )
    if route.access is Access.CANDIDATE:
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


def _common_problems(route: Route, operation: Operation) -> dict[int, str]:
    problems = {
        400: "the request is malformed, or has too many headers",
        431: "the request headers are too large",
        500: "an internal error occurred in the agent",
    }
    if not is_health_probe(route.path):
        problems[429] = spec.LIMIT_REACHED
        if route.path != TLS_PATH:
            problems[403] = spec.TLS_REQUIRED
    if route.access is not Access.PROBE:
        problems |= {
            401: "the request has no bearer token",
            403: "the token is invalid, the agent has no token configured, a header such as `Host` or `Origin` is not "
            f"allowed, or {spec.TLS_REQUIRED}",
        }
    if route.access not in (Access.PROBE, Access.METRICS):
        problems[503] = "the agent temporarily cannot serve the request; nothing was done, so it is safe to retry"
    if route.access in (Access.WRITE, Access.ADMINISTER):
        problems |= {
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


_CLUSTER_HEADER: Json = {
    "Raftq-Cluster": {"description": "ID of the agent's cluster; absent while it has no cluster", "schema": spec.TEXT}
}
