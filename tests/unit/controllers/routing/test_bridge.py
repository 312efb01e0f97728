"""The bridge together with the label controller, on a fake Kubernetes API."""

import asyncio
from itertools import groupby

import pytest
from msgspec.structs import replace

from raftq_k8s.controllers.routing import bridge, bridge_rules
from raftq_k8s.kube.errors import KubeUnreachable
from tests.support.kube.fake_leadership import FakeApplication
from tests.support.kube.logged import logged
from tests.support.kube.routing_members import DIRECT, published

SLICE = "raftq-bridge-0-ipv4"


@pytest.fixture(autouse=True)
def web(api, monkeypatch):
    monkeypatch.setattr(bridge_rules, "UNLABELLED_S", 600.0)
    api.create_service("web", ports=[{"name": "plain", "port": 80, "targetPort": "web"}])


def set_timings(member, **timings):
    label = member.operator.label
    label._timings = replace(label._timings, **timings)
    label._endpoint_check._interval_s = label._timings.endpoints


async def bridging_leader(api, members, ordinal=0):
    member = await members(ordinal)
    await member.take_the_label(5)
    await api.until(lambda: published(api, "web") == {f"10.0.0.{ordinal}"})
    return member


async def test_address_is_in_every_service_before_the_old_label_goes_and_until_kubernetes_has_it(api, members):
    old, new = await bridging_leader(api, members), await members(1)
    set_timings(new, bridge=600)
    api.create_service("later", ipFamilies=["IPv6", "IPv4"])
    at_label_writes = []

    def record(request, body):
        if request.method == "PATCH" and "/pods/" in request.path:
            at_label_writes.append((published(api, "web"), published(api, "later")))

    api.before = record
    await new.take_the_label(6)
    assert at_label_writes[0] == at_label_writes[-1] == ({"10.0.0.1"}, {"10.0.0.1", "fd00::1"})
    assert api.slices[SLICE]["ports"] == [{"name": "plain", "port": 8080, "protocol": "TCP"}]
    await old.node.follow(6, "raftq-1")

    api.publish("later", "raftq-1")  # only IPv4
    await api.until(lambda: published(api, "later") == {"fd00::1"})
    assert published(api, "web") == {"10.0.0.1"}
    api.publish("web", "raftq-1")
    await api.until(lambda: not published(api, "web"))
    assert api.slices[SLICE]["metadata"]["annotations"]["raftq.io/term"] == "6"


@pytest.mark.parametrize("event", ["unready", "deleted", "deposed"])
async def test_leader_withdraws_its_address_even_if_it_cannot_list_the_services(api, members, monkeypatch, event):
    member = await bridging_leader(api, members)
    monkeypatch.setattr(bridge, "RELIST_S", 0.0)
    monkeypatch.setattr(bridge_rules, "CLEAN_UP_S", 600.0)
    api.refuse = lambda request: 500 if request.path.endswith("services") else None
    if event == "unready":
        api.set_ready("raftq-0", False)
    elif event == "deleted":
        api.condemn("raftq-0")
    else:
        await member.node.follow(6, "raftq-1")
    await api.until(lambda: not published(api, "web"))


@pytest.mark.parametrize("obstacle", ["slow read", "Retry-After"])
async def test_withdrawal_waits_for_nothing(api, members, monkeypatch, obstacle):
    member = await bridging_leader(api, members)
    is_reached = asyncio.Event()

    async def list_slices(_):
        is_reached.set()
        if obstacle == "slow read":
            await asyncio.Event().wait()
        error = KubeUnreachable("busy")
        error.retry_after_s = 3600.0
        raise error

    monkeypatch.setattr(member.operator.bridge._services, "list_slices", list_slices)
    await api.until(is_reached.is_set)
    api.set_ready("raftq-0", False)
    await api.until(lambda: not published(api, "web"))


async def test_leader_that_cannot_list_the_services_still_removes_its_predecessor(api, members):
    await bridging_leader(api, members)
    api.refuse = lambda request: 500 if request.path.endswith("services") else None
    await (await members(1)).lead(6)
    await api.until(lambda: api.slices[SLICE]["metadata"]["annotations"]["raftq.io/term"] == "6")
    assert not published(api, "web")


async def test_settled_leader_looks_only_at_the_interval_of_repairs(api, members):
    """Its address in the direct route is not mistaken for one in the bridge."""
    member = await bridging_leader(api, members)
    api.publish("web", "raftq-0")
    await api.until(lambda: not published(api, "web") and published(api, DIRECT))
    member.operator.bridge._slices.forget()
    assert (await member.operator.bridge.reconcile()).requeue_after == bridge.REPAIR_S


async def test_leader_that_cannot_label_its_pod_withdraws_its_address(api, members, monkeypatch):
    api.refuse = lambda request: 403 if request.method == "PATCH" and "/pods/" in request.path else None
    await (await members(0)).lead(5)
    await api.until(lambda: published(api, "web"))
    monkeypatch.setattr(bridge_rules, "UNLABELLED_S", 0.1)
    await api.until(lambda: not published(api, "web"))


async def test_follower_removes_the_address_of_a_dead_leader_once_its_pod_is_unready(api, members, monkeypatch):
    monkeypatch.setattr(bridge_rules, "CLEAN_UP_S", 0.02)
    dead = await bridging_leader(api, members)
    dead.operator.manager.remove(dead.operator.bridge)
    follower = await members(1)
    await api.until(lambda: follower.operator.bridge.metrics.count > 3)
    assert published(api, "web")
    api.set_ready("raftq-0", False)
    await api.until(lambda: not published(api, "web"))


async def test_label_does_not_wait_for_a_bridge_that_hangs(api, members, monkeypatch):
    monkeypatch.setattr(bridge.BridgeController, "_read", lambda *_: asyncio.Event().wait())
    await (await members(0)).take_the_label(5)


@pytest.mark.parametrize("status", [None, 403, 500])
async def test_label_is_reapplied_only_if_the_bridge_fails(api, members, caplog, status):
    api.publish("web", "raftq-1")
    api.refuse = lambda request: status if "-bridge-" in request.path else None
    member = await members(0)
    set_timings(member, bridge=600, endpoints=0.001)
    await member.take_the_label(5)

    def times_labelled():
        return [each for each, _ in groupby(api.history)].count(frozenset({"raftq-0"}))

    if status is None:
        polls = member.operator.bridge.metrics.count
        await api.until(lambda: member.operator.bridge.metrics.count > polls + 2)
        assert times_labelled() == 1
    else:
        await api.until(lambda: times_labelled() == 2)
        (warning,) = logged(caplog, "controllers.routing.bridge")
        assert ("bridge.enabled" in warning) is (status == 403)


async def test_settled_leader_writes_only_to_empty_a_slice_that_somebody_has_filled(api, members, monkeypatch):
    monkeypatch.setattr(bridge, "REPAIR_S", 0.01)
    monkeypatch.setattr(bridge, "RELIST_S", 0.005)
    member = await bridging_leader(api, members)
    api.publish("web", "raftq-0")
    await api.until(lambda: not published(api, "web") and not member.operator.direct_route.pending)
    written, checks = len(api.patches), member.operator.bridge.metrics.count
    await api.until(lambda: member.operator.bridge.metrics.count > checks + 5)
    assert len(api.patches) == written
    api.slices[SLICE]["endpoints"] = [{"addresses": ["10.6.6.6"]}]
    await api.until(lambda: not published(api, "web"))


async def test_leader_steps_down_for_a_higher_term_on_the_bridge(api, members):
    await bridging_leader(api, members)
    api.slices[SLICE]["metadata"]["annotations"]["raftq.io/term"] = "9"
    late = await members(1)
    await late.lead(6)
    await api.until(lambda: 9 in late.node.observed)
    assert published(api, "web") == {"10.0.0.0"}


@pytest.mark.parametrize(
    ("settings", "is_on"),
    [
        ({}, True),
        ({"bridge": "off"}, False),
        ({"direct_route": ""}, False),
        ({"direct_route": "", "bridge": "on"}, True),
        ({"direct_route": "", "leader_services": "shop, test"}, True),
        ({"direct_route": "", "leader_services": "shop"}, False),
        ({"bridge": "on", "application": FakeApplication()}, False),
    ],
)
async def test_bridge_is_on_where_the_agents_may_write_endpoint_slices(members, settings, is_on):
    assert ((await members(0, **settings)).operator.bridge is not None) is is_on
