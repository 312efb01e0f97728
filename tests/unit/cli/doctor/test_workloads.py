"""Broken leader Services and Leases are reported, and unused features are not mentioned."""

import json

import pytest
from msgspec.structs import replace

from raftq_k8s.cli.common.findings import Severity
from raftq_k8s.cli.doctor.workloads import check_feature, check_leases, check_services
from raftq_k8s.client import InvalidResponse, Unreachable
from raftq_k8s.models.leases import LeaseList, LeaseStatus
from raftq_k8s.models.services import ServiceList, ServiceStatus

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
        raise Unreachable("timed out")

    assert await check_feature("leases", fetch, check_leases) == []


def test_doctor_mentions_only_the_enabled_features(raftq, node):
    code, out, _ = raftq("doctor", "--json")
    assert (code, {"services", "leases"} & {each["check"] for each in json.loads(out)["findings"]}) == (0, set())
    code, out, _ = raftq("doctor", "--json", "--server", node.guarded_url)
    errors = {each["check"]: each["found"] for each in json.loads(out)["findings"] if each["state"] == "error"}
    assert (code, "shop/mail-leader" in errors["services"], "mail/mail-operator" in errors["leases"]) == (1, True, True)
