"""The slices of the direct route follow the ports of its Service, with and without the permission to watch it."""

import asyncio

import pytest

from raftq_k8s.controllers.routing.direct_ports import DirectPorts
from raftq_k8s.kube.resources import SERVICES
from tests.support.kube.logged import logged
from tests.support.kube.routing_members import DIRECT

SLICE = f"{DIRECT}-ipv4"
SETTINGS = {"direct_route_ports": "http=7480,web=8081/TCP", "bridge": "off"}
API = {"name": "http", "port": 7480, "targetPort": 7480}
WEB = {"name": "web", "port": 80, "targetPort": 8081}
RENAMED = WEB | {"name": "site"}


@pytest.fixture(autouse=True)
def service(api):
    api.create_service(DIRECT, selector={"raftq.io/direct": "written-by-the-leader"}, ports=[WEB])


def change_ports(api, *ports):
    api.services[DIRECT]["spec"]["ports"] = list(ports)
    api.announce("services", api.services[DIRECT])


def numbers(written):
    return {each["name"]: each["port"] for each in written.get("ports") or ()}


def published(api):
    return numbers(api.slices.get(SLICE, {}))


def writes(api):
    return [numbers(patch) for name, patch in api.patches if name == SLICE]


def reads_the_service(request):
    return request.query.get("fieldSelector") == f"metadata.name={DIRECT}"


def forbid_watch(api):
    api.refuse = lambda request: 403 if reads_the_service(request) and "watch" in request.query else None


async def start(api, members, ordinal, **settings):
    """Start a member, and wait until it has tried to read the Service."""
    member = await members(ordinal, **SETTINGS | settings)
    await api.until(lambda: member.operator.manager.get(DirectPorts).metrics.count)
    return member


async def lead(api, member, term):
    await member.lead(term)
    await api.until(
        lambda: SLICE in api.slices and is_routed_to(api, member) and not member.operator.direct_route.pending
    )


def is_routed_to(api, member):
    return [each["targetRef"]["name"] for each in api.slices[SLICE]["endpoints"] or ()] == [member.name]


async def check_slices(api, member):
    """Run the leader's periodic check, and wait for the read of the Service that may follow it."""
    metrics = member.operator.manager.get(DirectPorts).metrics
    count = metrics.count
    member.operator.direct_route.enqueue()
    await api.until(lambda: metrics.count > count)


async def test_each_change_of_the_service_causes_one_write_and_no_read(api, members):
    member = await start(api, members, 0)
    await api.until(lambda: api.watches)
    api.refuse = lambda request: 500 if reads_the_service(request) else None
    await lead(api, member, 5)
    change_ports(api, RENAMED | {"appProtocol": "kubernetes.io/h2c"})
    await api.until(lambda: published(api) == {"site": 8081})
    expected = [{"name": "site", "port": 8081, "protocol": "TCP", "appProtocol": "kubernetes.io/h2c"}]
    await api.until(lambda: api.slices[f"{DIRECT}-ipv6"]["ports"] == api.slices[SLICE]["ports"] == expected)
    change_ports(api, API, RENAMED)
    await api.until(lambda: "http" in published(api))
    change_ports(api, RENAMED)
    await api.until(lambda: "http" not in published(api))
    assert writes(api) == [{"web": 8081}, {"site": 8081}, {"http": 7480, "site": 8081}, {"site": 8081}]
    assert 500 not in api.statuses("GET")


async def test_move_changes_the_slice_only_when_a_newer_pod_leads(api, members):
    old = await start(api, members, 0)
    await lead(api, old, 5)
    change_ports(api, WEB | {"targetPort": 9090})
    new = await start(api, members, 1, direct_route_ports="http=7480,web=9090/TCP")
    await check_slices(api, old)
    await old.node.follow(6, new.name)
    await lead(api, new, 6)
    assert writes(api)[0] == {"web": 8081}
    assert writes(api)[1:] in ([{"web": 9090}], [{"web": 9090}] * 2), "the first attempt may have a conflict"


async def test_added_port_is_published_if_a_container_declares_it(api, members):
    await lead(api, await start(api, members, 0), 5)
    change_ports(api, WEB, {"name": "has", "port": 81, "targetPort": 8080}, {"name": "lacks", "port": 82})
    await api.until(lambda: published(api) == {"web": 8081, "has": 8080})


async def test_added_port_does_not_reach_the_server_of_a_port_whose_number_it_takes_over(api, members):
    await lead(api, await start(api, members, 0), 5)
    declared = {"name": "has", "port": 82, "targetPort": 8080}
    change_ports(api, {"name": "added", "port": 81, "targetPort": 8081}, WEB | {"targetPort": 8082}, declared)
    await api.until(lambda: "has" in published(api))
    assert published(api) == {"web": 8081, "has": 8080}


async def test_address_does_not_count_while_the_pod_has_no_port_of_the_service(api, members):
    member = await start(api, members, 0)
    await lead(api, member, 5)
    change_ports(api, {"name": "lacks", "port": 82})
    await api.until(lambda: member.operator.direct_route.addresses == 0)
    assert is_routed_to(api, member)
    change_ports(api, WEB)
    await api.until(lambda: member.operator.direct_route.addresses == 1)


async def test_without_the_watch_permission_the_periodic_check_quietly_finds_a_rename(api, members, caplog):
    forbid_watch(api)
    member = await start(api, members, 0)
    await lead(api, member, 5)
    change_ports(api, RENAMED)
    await check_slices(api, member)
    await api.until(lambda: published(api) == {"site": 8081})
    await api.until(lambda: 403 in api.statuses("GET"))
    await asyncio.sleep(0.3)  # a required watch would have been repeated by now
    assert api.statuses("GET").count(403) == 1
    assert logged(caplog, "kube.object_watch") == logged(caplog, "controllers.routing.direct_ports") == []


@pytest.mark.parametrize("has_outdated_copy", [False, True])
async def test_new_leader_does_not_wait_for_the_service_and_keeps_the_names(
    api, members, monkeypatch, has_outdated_copy
):
    forbid_watch(api)
    change_ports(api, API, WEB)
    old = await start(api, members, 0)
    if not has_outdated_copy:
        api.refuse = lambda request: 500 if reads_the_service(request) else None
    new = await start(api, members, 1)
    client = new.operator.client
    list_objects = client.list_with_version

    async def hang_for_the_service(resource, **selectors):
        if resource is SERVICES and selectors.get("fields"):
            await asyncio.Event().wait()
        return await list_objects(resource, **selectors)

    monkeypatch.setattr(client, "list_with_version", hang_for_the_service)
    forbid_watch(api)
    change_ports(api, RENAMED)
    await lead(api, old, 5)
    await api.until(lambda: published(api) == {"site": 8081})
    await old.node.follow(6, new.name)
    await lead(api, new, 6)
    assert published(api) == {"site": 8081}


async def test_new_leader_corrects_the_names_after_its_first_write(api, members):
    forbid_watch(api)
    member = await start(api, members, 0)
    await lead(api, member, 5)
    await member.node.follow(6, "raftq-1")
    change_ports(api, RENAMED)
    await member.lead(7)
    await api.until(lambda: published(api) == {"site": 8081}, 5)


async def test_without_the_list_permission_the_setting_decides(api, members):
    api.refuse = lambda request: 403 if reads_the_service(request) else None
    old, new = await start(api, members, 0), await start(api, members, 1, direct_route_ports="http=7480,site=8081")
    await lead(api, old, 5)
    assert published(api) == {"http": 7480, "web": 8081}
    await old.node.follow(6, new.name)
    await lead(api, new, 6)
    assert published(api) == {"http": 7480, "site": 8081}


async def test_api_is_published_only_once_a_service_has_it(api, members):
    service = api.services.pop(DIRECT)
    await lead(api, await start(api, members, 0), 5)
    assert published(api) == {"web": 8081}
    api.services[DIRECT] = service
    change_ports(api, API, WEB)
    await api.until(lambda: published(api) == {"http": 7480, "web": 8081})


async def test_deleted_service_changes_no_port(api, members):
    change_ports(api, RENAMED)
    member = await start(api, members, 0)
    await lead(api, member, 5)
    api.announce("services", api.services.pop(DIRECT), "DELETED")
    await api.until(lambda: member.operator.manager.get(DirectPorts)._watch._known is None)
    await check_slices(api, member)
    assert writes(api) == [{"site": 8081}]


async def test_port_that_the_pod_lacks_is_logged(api, members, caplog):
    await start(api, members, 0)
    change_ports(api, WEB, {"name": "new", "port": 4711, "targetPort": 9999})
    await api.until(lambda: logged(caplog, "controllers.routing.direct_ports"))
    (warning,) = logged(caplog, "controllers.routing.direct_ports")
    assert "4711" in warning
