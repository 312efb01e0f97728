"""What an OpenAPI document promises, as lines that can be compared between releases."""

from collections.abc import Iterator
from typing import Any


def documented(document: dict[str, Any]) -> Iterator[str]:
    """A line for each request, parameter, status, header and field."""
    for path, methods in document["paths"].items():
        for method, operation in methods.items():
            request = f"{method.upper()} {path}"
            yield request
            for parameter in operation.get("parameters", ()):
                yield f"{request} takes {parameter['in']} {parameter['name']} {parameter['schema']}"
            for content_type, content in operation.get("requestBody", {}).get("content", {}).items():
                yield from (f"{request} takes {content_type} {field}" for field in fields(content["schema"], document))
            for status, response in operation["responses"].items():
                if "never returned" in response["description"]:
                    continue
                yield f"{request} returns {status}"
                yield from (f"{request} returns {status} {header}" for header in response.get("headers", ()))
                for content_type, content in response.get("content", {}).items():
                    found = fields(content["schema"], document)
                    yield from (f"{request} returns {status} {content_type} {field}" for field in found)


def fields(schema: dict[str, Any], document: dict[str, Any], prefix: str = "") -> Iterator[str]:
    """Paths of the fields, and which of them are always there."""
    if "$ref" in schema:
        schema = document["components"]["schemas"][schema["$ref"].rpartition("/")[2]]
    yield from (f"{prefix}{name} always" for name in schema.get("required", ()))
    for name, field in schema.get("properties", {}).items():
        yield f"{prefix}{name}"
        yield from fields(field, document, f"{prefix}{name}.")
    for alternative in (*schema.get("anyOf", ()), *schema.get("oneOf", ()), *schema.get("allOf", ())):
        yield from fields(alternative, document, prefix)
    if "items" in schema:
        yield from fields(schema["items"], document, f"{prefix}[].")
