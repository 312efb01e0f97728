"""Checks response bodies against the schemas of the OpenAPI document."""

import json
from collections.abc import Iterator
from functools import cache
from typing import Any

import jsonschema_rs  # the validator of schemathesis
import pytest
from aiohttp import web

from raftq_k8s.api import openapi
from raftq_k8s.api.problems import Problem


@cache
def _validator(name: str) -> Any:
    schemas = openapi.document((), version="", needs_token=lambda _: False)["components"]["schemas"]
    closed = {title: schema | {"additionalProperties": False} for title, schema in schemas.items()}
    return jsonschema_rs.validator_for({"$ref": f"#/components/schemas/{name}", "components": {"schemas": closed}})


def check_schema(name: str, body: Any) -> None:
    """Fail if `body` violates the named schema, or has a field that the schema does not describe."""
    _validator(name).validate(body)


@pytest.fixture(autouse=True)
def problems_match_their_schema(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Check every problem that the API sends during a test. A generated client can read only described fields."""
    bodies: set[bytes] = set()
    respond = Problem.response

    def record(problem: Problem) -> web.Response:
        response = respond(problem)
        assert isinstance(response.body, bytes)
        bodies.add(response.body)
        return response

    monkeypatch.setattr(Problem, "response", record)
    yield
    for body in bodies:
        check_schema("Problem", json.loads(body))
