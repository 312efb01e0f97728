"""Broken leader Services and Leases are reported, and unused features are not mentioned."""

import json
from copy import replace

import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer

from raftq_k8s.api import problems
from raftq_k8s.api.client_connections import too_many_client_connections
from raftq_k8s.cli.common.findings import Severity
from raftq_k8s.cli.doctor.cluster import HTTP_TIMEOUT_S
from raftq_k8s.cli.optional.workload_checks import check_feature, check_leases, check_services
from raftq_k8s.client import Client, InvalidResponse, Unreachable
from raftq_k8s.status.leases import LeaseList, LeaseStatus
from raftq_k8s.status.services import ServiceList, ServiceStatus

SERVICE = ServiceStatus("shop", "orders-leader", "orders", "orders-a", True, None, None, None, (), None, None)
LEASE = LeaseStatus("shop", "operator", "operator-a", None, 0, 0, None, None)


def test_features_without_objects_are_not_mentioned():
    assert [*check_services(ServiceList((), {})), *check_leases(LeaseList(()))] == []


@pytest.mark.parametrize(
    ("changes", "state"),
    [
        ({}, Severity.OK),
        ({"works": False}, Severity.ERROR),
        ({"works": False, "leader": None}, Severity.ERROR),
        ({"problem": "wrong port"}, Severity.ERROR),
        ({"advice": "wrong policy"}, Severity.WARNING),
    ],
)
def test_broken_leader_service_is_named(changes, state):
    [finding] = check_services(ServiceList((replace(SERVICE, **changes),), {}))
    assert (finding.state, "shop/orders-leader" in finding.found) == (state, bool(changes))


def test_unreadable_namespace_is_reported_once():
    [finding] = check_services(ServiceList((replace(SERVICE, problem="forbidden"),), {"shop": "forbidden"}))
    assert (finding.state, "shop" in finding.found) == (Severity.ERROR, True)


@pytest.mark.parametrize(
    ("changes", "state"),
    [({}, Severity.OK), ({"problem": "forbidden"}, Severity.ERROR), ({"advice": "no probe"}, Severity.WARNING)],
)
def test_broken_lease_is_named(changes, state):
    [finding] = check_leases(LeaseList((replace(LEASE, **changes),)))
    assert (finding.state, "shop/operator" in finding.found) == (state, bool(changes))


async def test_feature_that_cannot_be_read_is_skipped():
    async def fetch():
        raise InvalidResponse("garbled")

    assert [each.state for each in await check_feature("leases", fetch, check_leases)] == [Severity.SKIPPED]


async def test_feature_is_not_mentioned_because_the_agents_are_slow():
    async def fetch():
        raise Unreachable("timed out", response_timed_out=True)

    assert await check_feature("leases", fetch, check_leases) == []


@pytest.mark.parametrize(
    ("problem", "is_reported"),
    [(problems.internal_error(), True), (too_many_client_connections(), True), (problems.no_leader("none"), False)],
    ids=["500", "429", "no-leader"],
)
async def test_error_response_is_reported_unless_other_checks_explain_it(problem, is_reported):
    async def respond(request: web.BaseRequest) -> web.StreamResponse:
        return problem.response()

    async with RawTestServer(respond) as agent, Client(str(agent.make_url("")), timeout_s=HTTP_TIMEOUT_S) as client:
        findings = await check_feature("singletons", client.elections, lambda found: iter(()))
    reported = [(each.state, str(problem) in each.found) for each in findings]
    assert reported == ([(Severity.SKIPPED, True)] if is_reported else [])


def test_doctor_mentions_only_the_enabled_features(raftq, node):
    code, out, _ = raftq("doctor", "--json")
    assert (code, {"services", "leases"} & {each["check"] for each in json.loads(out)["findings"]}) == (0, set())
    code, out, _ = raftq("doctor", "--json", "--server", node.guarded_url)
    errors = {each["check"]: each["found"] for each in json.loads(out)["findings"] if each["state"] == "error"}
    assert (code, "shop/mail-leader" in errors["services"], "mail/mail-operator" in errors["leases"]) == (1, True, True)
