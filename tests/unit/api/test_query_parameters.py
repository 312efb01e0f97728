"""A data route refuses each query parameter that it would ignore."""

import pytest
from yarl import URL

from raftq_k8s.agent.features import OPERATIONS
from raftq_k8s.api import spec
from raftq_k8s.api.auth import Access
from raftq_k8s.api.http import json_response, route
from raftq_k8s.node.status import RaftRole
from tests.support.api.fake_raftq import OTHER, problem

DATA_PATHS = ("/v1/data", "/v1/events", "/v1/transactions", "/v1/sessions", "/v1/upload", "/v1/snapshot")
DATA_ROUTES = [(method, path) for method, path in OPERATIONS if path.startswith(DATA_PATHS)]


async def refusal(http, method, target):
    """Send a request that must be refused for its query, and return the explanation."""
    sent = None if method == "GET" else b'{"do": []}'
    async with http.request(method, URL(target, encoded=True), data=sent) as response:
        body = await problem(response, 400)
    assert body["type"] == "urn:raftq:problem:bad-parameter"
    return body["detail"]


@pytest.mark.parametrize(("method", "path"), DATA_ROUTES)
async def test_unknown_parameter_is_refused_with_the_known_ones(http, raftq, method, path):
    detail = await refusal(http, method, path.format(key="a", session=1) + "?dry_run=1")
    known = [each["name"] for each in OPERATIONS[method, path].parameters if each["in"] == "query"]
    assert [name for name in ["dry_run", *known] if name not in detail] == []
    assert raftq.submitted == []


@pytest.mark.parametrize(
    "request_line",
    [
        "GET /v1/data?limit=1",
        "GET /v1/data?Prefix=a",
        "GET /v1/data?prefix=a&prefix=b",
        "GET /v1/data?prefix=a&%70refix=b",
        "GET /v1/data?prefix=a&b",
        "GET /v1/data?=a",
        "GET /v1/data?%FF=1",
        "GET /v1/data/a?prefix=a",
        "GET /v1/events?after=1&after=2",
        "GET /v1/events?limit=1",
        "PUT /v1/data/what?now",
        "PUT /v1/data/a?consistency=local",
        "PUT /v1/data?prefix=",
    ],
)
async def test_parameter_that_would_be_ignored_is_refused(http, raftq, request_line):
    await refusal(http, *request_line.split())
    assert raftq.submitted == []


async def test_head_refuses_what_get_refuses(http):
    assert (await http.head("/v1/data?order=newest")).status == 400


@pytest.mark.parametrize(
    ("name", "remedy"),
    [("if_revision", "If-Match"), ("ifRevision", "If-Match"), ("Term", "/v1/transactions"), ("prefix", "patch")],
)
async def test_refusal_of_a_likely_guess_names_the_remedy(http, name, remedy):
    assert remedy in await refusal(http, "PUT", f"/v1/data/a?{name}=1")


@pytest.mark.parametrize(
    "target",
    [
        "/v1/data?",
        "/v1/data?&prefix=&&limit=1&",
        "/v1/data?%70refix=a&consistency=local&redirect=1",
        "/livez?from=balancer",
        "/v1/leader?from=balancer",
        "/metrics?module=a&module=b",
    ],
)
async def test_known_parameters_and_other_routes_are_served(http, target):
    assert (await http.get(URL(target, encoded=True))).status == 200


@pytest.mark.parametrize(("method", "path"), [each for each in DATA_ROUTES if each[0] != "GET"])
async def test_every_write_redirects_if_asked(http, raftq, method, path):
    raftq.members.version = raftq.members.supported_version
    raftq.set_status(role=RaftRole.FOLLOWER, leader=OTHER)
    target = path.format(key="a", session=1) + "?redirect=1"
    body = OPERATIONS[method, path].body and {"do": []}
    assert (await http.request(method, target, json=body, allow_redirects=False)).status == 307


async def test_new_data_route_takes_only_what_it_declares(api, http, monkeypatch):
    monkeypatch.setattr("raftq_k8s.api.http.OPERATIONS", {})

    class Counting:
        @route("GET /v1/count", Access.READ_DOCUMENT, spec.response(spec.NUMBER), parameters=(spec.PREFIX,))
        async def count(self, request):
            return json_response(0)

    api.add(Counting())
    assert (await http.get("/v1/count?prefix=a")).status == 200
    await refusal(http, "GET", "/v1/count?limit=1")
