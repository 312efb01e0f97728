import ast
import asyncio
import copy
import pickle

import pytest

from raftq_k8s.client import (
    Client,
    ClientError,
    Compacted,
    InvalidResponse,
    NotAnObject,
    NotLeaderInTerm,
    PreconditionFailed,
    ProblemDetails,
    RequestOutcomeUnknown,
    RequestRejected,
    StorageFull,
    TokenUnreadable,
    Unauthorized,
    Unavailable,
    Unreachable,
)
from raftq_k8s.client.http import HttpRequest
from tests.support.api.scripted_server import Reply, ScriptedServer, json_reply, problem
from tests.support.paths import REPOSITORY

IS_TEMPORARY_BY_CLASS = {
    Unreachable: True,
    Unavailable: True,
    TokenUnreadable: True,
    RequestOutcomeUnknown: True,
    NotLeaderInTerm: True,
    InvalidResponse: False,
    RequestRejected: False,
    Unauthorized: False,
    PreconditionFailed: False,
    NotAnObject: False,
    StorageFull: False,
    Compacted: False,
}
IS_TEMPORARY_BY_STATUS = dict.fromkeys([408, 429, 500, 503, 504], True) | dict.fromkeys(
    [400, 401, 403, 404, 405, 410, 412, 413, 414, 415, 421, 422, 431, 507], False
)
IS_TEMPORARY_BY_CONFLICT = {
    "not-leader-in-term": True,
    "no-such-session": True,
    "reply-expired": True,
    "upload-incomplete": True,
    "version-not-supported": True,
    "not-an-object": False,
    "refused": False,
    "change-refused": False,
    "election-refused": False,
    "move-refused": False,
    "transfer-refused": False,
}
"""The problem types with status 409, which does not tell."""


def test_problem_kind_is_empty_for_other_servers():
    assert ProblemDetails(type="urn:raftq:problem:no-leader").kind == "no-leader"
    assert ProblemDetails(type="about:blank").kind == ""


def test_failed_precondition_has_revision_and_position():
    error = PreconditionFailed("no", ProblemDetails(found=9, condition=1))
    assert (error.found, error.condition) == (9, 1)


@pytest.mark.parametrize("unknown", [RequestOutcomeUnknown, InvalidResponse])
def test_errors_of_executed_requests_are_not_errors_of_unexecuted_ones(unknown):
    """A caller that repeats after `Unreachable`, `Unavailable` or `RequestRejected` never repeats an executed write."""
    assert issubclass(unknown, ClientError)
    assert not issubclass(unknown, Unreachable | Unavailable | RequestRejected)


def test_rejection_keeps_its_details_when_it_is_pickled():
    error = pickle.loads(pickle.dumps(PreconditionFailed("changed", ProblemDetails(found=7))))
    assert (type(error), str(error), error.found) == (PreconditionFailed, "changed", 7)


def subclasses(base):
    return {each for direct in base.__subclasses__() for each in (direct, *subclasses(direct))}


def test_every_error_class_has_a_decision_on_whether_it_is_temporary():
    ours = [each for each in subclasses(ClientError) if each.__module__.startswith("raftq_k8s.client")]
    assert {each: each("").is_temporary for each in ours if each.__name__[0] != "_"} == IS_TEMPORARY_BY_CLASS


@pytest.mark.parametrize("duplicate", [copy.copy, lambda error: pickle.loads(pickle.dumps(error))])
def test_decision_survives_copying_and_pickling(duplicate):
    errors = Unreachable("", is_temporary=False), RequestRejected("", ProblemDetails(status=429)), NotLeaderInTerm("")
    assert [duplicate(error).is_temporary for error in errors] == [False, True, True]


def problems_of_the_agent():
    """Return the status and the type of each `Problem` in the source."""
    found = {(414, "key-too-long"), (422, "key-too-long")}  # their status is an argument
    for file in (REPOSITORY / "src").rglob("*.py"):
        if "Problem(" in (text := file.read_text()):
            for node in ast.walk(ast.parse(text)):
                match node:
                    case ast.Call(ast.Name("Problem"), [ast.Constant(status), ast.Constant(kind), *_]):
                        found.add((status, kind))
    return found - {(404, "no-such-session")}  # the response to a malformed ID, which the client never sends


async def error_after(reply, method="POST"):
    async with ScriptedServer(reply) as server:
        with pytest.raises(ClientError) as raised:
            await Client(server.url, timeout_s=1).send(HttpRequest(method, "/v1/data"))
    return raised.value


async def test_every_problem_of_an_agent_has_a_decision_on_whether_it_is_temporary():
    problems = sorted(problems_of_the_agent())
    assert {kind for status, kind in problems if status == 409} == set(IS_TEMPORARY_BY_CONFLICT)
    replies = [
        problem(status, kind, **{"outcome": "unknown"} if status in (500, 504) else {}) for status, kind in problems
    ]
    errors = await asyncio.gather(*map(error_after, replies))
    for (status, kind), error in zip(problems, errors, strict=True):
        expected = IS_TEMPORARY_BY_CONFLICT[kind] if status == 409 else IS_TEMPORARY_BY_STATUS[status]
        assert error.is_temporary is expected, kind


@pytest.mark.parametrize("method", ["GET", "POST"])
async def test_response_of_a_proxy_is_temporary_if_it_is_busy_or_lacks_a_backend(method):
    expected = dict.fromkeys([408, 425, 429, 502, 503, 504], True) | dict.fromkeys([302, 400, 403, 404, 413], False)
    errors = await asyncio.gather(*(error_after(json_reply(status, {}), method) for status in expected))
    assert [error.is_temporary for error in errors] == list(expected.values())


@pytest.mark.parametrize(
    ("location", "is_temporary"),
    [("/login", False), ("http://127.0.0.1/login", False), ("http://127.0.0.1/v1/data", True)],
)
async def test_redirect_to_a_login_page_is_permanent(location, is_temporary):
    assert (await error_after(Reply(307, headers=(("Location", location),)))).is_temporary is is_temporary


async def test_stopped_server_is_temporary_and_an_invalid_address_is_not():
    async with ScriptedServer() as server:
        url = server.url
    for address, is_temporary in (url, True), ("ftp://127.0.0.1", False):
        with pytest.raises(Unreachable) as raised:
            await Client(url).send_once(HttpRequest("GET", "/v1/status"), address)
        assert raised.value.is_temporary is is_temporary
