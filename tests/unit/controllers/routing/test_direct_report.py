"""The leader reports what is wrong with the direct route, from what it has read anyway."""

import pytest

from raftq_k8s.status.routing import DirectRouteReport
from tests.support.kube.routing_members import DIRECT

SETTINGS = {"direct_route_ports": "web=8081/TCP", "bridge": "off"}
WEB = {"name": "web", "port": 80, "targetPort": 8081}
WORKING = DirectRouteReport(DIRECT, 1)


@pytest.fixture
async def leader(api, members):
    api.create_service(DIRECT, selector={"raftq.io/direct": "written-by-the-leader"}, ports=[WEB])
    member = await members(0, **SETTINGS)
    await member.lead(5)
    await api.until(lambda: member.operator.direct_route.report == WORKING)
    return member


async def test_leader_that_may_not_write_reports_the_address_of_its_predecessor(api, members, leader):
    successor = await members(1, **SETTINGS)
    assert successor.operator.direct_route.report is None
    api.refuse = lambda request: 403 if request.method == "PATCH" and "endpointslices" in request.path else None
    await successor.lead(6)
    await api.until(lambda: successor.operator.direct_route.report == DirectRouteReport(DIRECT, 1, (leader.name,)))


async def test_leader_reports_a_port_that_its_pod_lacks(api, leader):
    api.services[DIRECT]["spec"]["ports"].append({"name": "admin", "port": 90, "targetPort": 9090})
    api.announce("services", api.services[DIRECT])
    await api.until(lambda: leader.operator.direct_route.report == DirectRouteReport(DIRECT, 1, missing_ports=(90,)))


async def test_leader_reports_a_deleted_service_until_it_returns(api, leader):
    service = api.services.pop(DIRECT)
    api.announce("services", service, "DELETED")
    await api.until(lambda: leader.operator.direct_route.report.service_deleted)
    api.services[DIRECT] = service
    api.announce("services", service, "ADDED")
    await api.until(lambda: leader.operator.direct_route.report == WORKING)


@pytest.mark.parametrize("may_watch", [True, False])
async def test_leader_reports_a_service_that_was_deleted_before_it_started(api, members, may_watch):
    def refuse_watch(request):
        return 403 if request.path.endswith("/services") and "watch" in request.query and not may_watch else None

    api.refuse = refuse_watch
    member = await members(0, **SETTINGS)
    await member.lead(5)
    await api.until(lambda: member.operator.direct_route.report == DirectRouteReport(DIRECT, 1, service_deleted=True))


async def test_leader_that_may_not_read_the_service_does_not_report_it_as_deleted(api, members):
    api.refuse = lambda request: 403 if request.path.endswith("/services") else None
    member = await members(0, **SETTINGS)
    await member.lead(5)
    await api.until(lambda: member.operator.direct_route.report == WORKING)
