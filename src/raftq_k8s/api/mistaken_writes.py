"""Refuses writes that are well-formed, but would lose data because they do not mean what their sender intended.

The checks are narrow, because released programs may send unknown parameters, or patches that are not objects.
"""

import msgspec
from aiohttp import hdrs, web

from raftq_k8s.api.problems import Problem
from raftq_k8s.state.commands import PatchDocument

_REMEDY_BY_PARAMETER = {
    "term": 'send the term in the field "term" of POST /v1/transactions',
    "prefix": "name each key in a transaction or a patch",
}


def refuse_ignored_parameters(request: web.BaseRequest) -> None:
    """Raise `Problem` if the query has a parameter that seems to restrict the write, but would not."""
    for name in request.query if request.query_string else ():
        if remedy := _REMEDY_BY_PARAMETER.get(name.lower()):
            detail = f"a write does not take the query parameter {name}: {remedy}; nothing was done"
            raise Problem(400, "bad-parameter", "Invalid parameter", detail)


def refuse_condition_headers(request: web.BaseRequest) -> None:
    """Raise `Problem` if the request for a transaction has a condition in a header."""
    for name in hdrs.IF_MATCH, hdrs.IF_NONE_MATCH:
        if name in request.headers:
            detail = f'a transaction does not take the header {name}: use its field "if"; nothing was done'
            raise Problem(400, "bad-condition", "Invalid condition", detail)


def merge_patch(text: bytes) -> PatchDocument:
    """Return the command for a patch in valid JSON. Raise `Problem` for a JSON Patch, or one that is encoded twice."""
    if text.startswith((b"[", b'"')):
        patch = msgspec.json.decode(text)
        if _is_json_patch(patch):
            raise json_patch_unsupported()
        if isinstance(patch, str) and _is_encoded_patch(patch):
            raise _not_a_merge_patch(
                "the patch was encoded twice, so it is a string that would replace all keys: send the object itself"
            )
    return PatchDocument(text)


def json_patch_unsupported() -> Problem:
    return _not_a_merge_patch("only JSON Merge Patch (RFC 7396) is supported, not JSON Patch")


def _is_json_patch(patch: object) -> bool:
    if not isinstance(patch, list) or not patch:
        return False
    return all(isinstance(step, dict) and "op" in step and "path" in step for step in patch)


def _is_encoded_patch(text: str) -> bool:
    try:
        patch = msgspec.json.decode(text.removeprefix("\ufeff"))
    except (ValueError, RecursionError):
        return False
    return isinstance(patch, dict) or _is_json_patch(patch)


def _not_a_merge_patch(reason: str) -> Problem:
    headers = {"Accept-Patch": "application/merge-patch+json"}
    return Problem(415, "not-a-merge-patch", "Not a merge patch", f"{reason}; nothing was done", headers=headers)
