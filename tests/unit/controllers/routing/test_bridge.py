"""The bridge together with the label controller, on a fake Kubernetes API."""

import asyncio
from itertools import groupby
from types import SimpleNamespace

import pytest

from raftq_k8s.controllers.routing import bridge, bridge_rules
from raftq_k8s.controllers.routing.endpoint_check import EndpointCheck
from raftq_k8s.controllers.routing.label import LabelTimings
from raftq_k8s.node.status import Failover
from tests.support.kube.fake_leadership import FakeApplication
from tests.support.kube.logged import logged
from tests.support.kube.routing_members import DIRECT, published

SLICE = "raftq-bridge-0-ipv4"
FORMER = {"10.0.0.0"}


@pytest.fixture(autouse=True)
def web(api, monkeypatch):
    monkeypatch.setattr(bridge_rules, "LIMIT_S", 600.0)
    monkeypatch.setattr(bridge, "FIRST_POLL_S", 0.01)
    monkeypatch.setattr(bridge, "LONGEST_POLL_S", 0.02)
    monkeypatch.setattr(bridge, "RECENT_S", 0.02)
    api.create_service("web")


async def patient(members, ordinal, removal=0):
    """Return a member whose label waits for the bridge, but neither waits for Kubernetes nor is reapplied."""
    return await members(ordinal, LabelTimings(bridge=600, removal=removal, endpoints=600))


async def published_leader(api, members):
    """Return raftq-0, which leads in term 5 and is in Kubernetes' slice."""
    member = await patient(members, 0)
    await member.take_the_label(5)
    api.publish("web", "raftq-0")
    await api.until(lambda: not member.operator.direct_route.pending and term_of_bridge(api) == "5")
    return member


async def in_the_gap(api, members):
    """Return the former leader raftq-0 and the new leader raftq-1, while only the bridge has an endpoint."""
    former, leader = await published_leader(api, members), await patient(members, 1)
    await leader.take_the_label(6)
    await former.node.follow(6, "raftq-1")
    api.publish("web")
    await reconciled(api, leader)
    assert published(api, "web") == FORMER
    return former, leader


async def reconciled(api, member):
    """Wait until the member's bridge has acted on the current state."""
    for _ in range(2):
        runs = member.operator.bridge.metrics.count
        member.operator.bridge.enqueue()
        await api.until(lambda runs=runs: member.operator.bridge.metrics.count > runs)


def term_of_bridge(api):
    return api.slices.get(SLICE, {}).get("metadata", {}).get("annotations", {}).get("raftq.io/term")


def at_label_writes(api, read):
    """Return a list to which the result of `read` is added before each later write to a pod."""
    found = []

    def record(request, body):
        if request.method == "PATCH" and "/pods/" in request.path:
            found.append(read())

    api.before = record
    return found


async def test_former_leader_is_in_every_service_before_its_label_goes_and_until_kubernetes_has_the_new_one(
    api, members
):
    former, leader = await published_leader(api, members), await patient(members, 1)
    api.create_service("later")
    api.publish("later", "raftq-0")
    seen = at_label_writes(api, lambda: (published(api, "web"), published(api, "later")))
    await leader.take_the_label(6)
    assert seen[0] == seen[-1] == (FORMER, FORMER)
    assert api.slices[SLICE]["metadata"]["ownerReferences"][0]["name"] == "raftq-1"
    await former.node.follow(6, "raftq-1")

    api.publish("web")
    api.publish("later", "raftq-1")
    await api.until(lambda: not published(api, "later"))
    assert published(api, "web") == FORMER
    api.publish("web", "raftq-1")
    await api.until(lambda: not published(api, "web"))
    assert term_of_bridge(api) == "6"


async def test_label_waits_until_kubernetes_has_removed_the_former_leader(api, members):
    """Otherwise, the EndpointSlice controller often finds its cache outdated, and backs off for a second."""
    await published_leader(api, members)
    leader = await patient(members, 1, removal=600)
    await leader.lead(6)
    await api.until(lambda: not api.labelled())
    requests = len(api.requests)
    await api.until(lambda: len(api.requests) > requests + 20)
    assert not api.labelled()
    api.publish("web")
    await api.until(lambda: api.labelled() == {"raftq-1"})


@pytest.mark.parametrize(
    ("reason", "match_index", "copied"), [("silent", 0, set()), ("unknown", 0, set()), ("silent", 7, FORMER)]
)
async def test_silent_former_leader_is_copied_only_if_it_has_answered_since(api, members, reason, match_index, copied):
    await published_leader(api, members)
    leader = await patient(members, 1)
    leader.node.history = (Failover(0.0, "raftq-0", "raftq-1", 6, reason, 900.0),)
    leader.node.members.statuses = lambda: [SimpleNamespace(name="raftq-0", match_index=match_index, connected=False)]
    await leader.take_the_label(6)
    await reconciled(api, leader)
    assert (published(api, "web"), term_of_bridge(api)) == (copied, "6")


@pytest.mark.parametrize("event", ["unready", "other selector", "time limit"])
async def test_copy_goes_without_a_successor(api, members, monkeypatch, event):
    await in_the_gap(api, members)
    if event == "unready":
        api.set_ready("raftq-0", False)
    elif event == "other selector":
        api.services["web"]["spec"]["selector"] = {"app": "other"}
    else:
        monkeypatch.setattr(bridge_rules, "LIMIT_S", 0.0)
    await api.until(lambda: not published(api, "web"))


async def test_copy_outlasts_the_limit_while_kubernetes_publishes_the_former_leader(api, members, monkeypatch):
    await published_leader(api, members)
    leader = await patient(members, 1)
    await leader.take_the_label(6)
    monkeypatch.setattr(bridge_rules, "LIMIT_S", 0.0)
    await reconciled(api, leader)
    assert published(api, "web") == FORMER


async def test_returning_leader_replaces_its_own_copy_before_it_takes_the_label(api, members):
    former, leader = await in_the_gap(api, members)
    await leader.node.follow(7, "raftq-0")
    await reconciled(api, leader)
    api.publish("web", "raftq-1")
    seen = at_label_writes(api, lambda: published(api, "web"))
    await former.take_the_label(7)
    assert seen[0] == {"10.0.0.1"}
    api.publish("web", "raftq-0")
    await api.until(lambda: not published(api, "web"))


async def test_leader_whose_copy_is_left_when_it_takes_the_label_keeps_and_restores_it(api, members, monkeypatch):
    former, leader = await in_the_gap(api, members)
    await leader.node.follow(7, "raftq-0")
    await former.take_the_label(7)
    api.publish("web", "raftq-0")
    monkeypatch.setattr(bridge_rules, "LIMIT_S", 0.0)
    await reconciled(api, leader)
    await reconciled(api, former)
    assert published(api, "web") == FORMER
    api.slices[SLICE]["endpoints"] = []
    await api.until(lambda: published(api, "web") == FORMER)


async def test_returning_leader_remembers_its_copy_even_if_its_next_request_fails(api, members):
    former, leader = await in_the_gap(api, members)
    await leader.node.follow(7, "raftq-0")
    api.refuse = lambda request: 403 if request.path.endswith("services") else None
    await former.take_the_label(7)
    api.publish("web", "raftq-0")
    api.slices[SLICE]["endpoints"] = []  # a late withdrawal by the previous leader
    api.refuse = lambda request: None
    await api.until(lambda: published(api, "web") == FORMER)


async def test_follower_withdraws_the_leaders_copy_when_that_pod_becomes_unready(api, members, monkeypatch):
    former, follower = await in_the_gap(api, members)
    await follower.node.follow(7, "raftq-0")
    await former.take_the_label(7)
    api.publish("web", "raftq-0")
    former.operator.manager.remove(former.operator.bridge)
    monkeypatch.setattr(bridge_rules, "LIMIT_S", 0.0)
    await reconciled(api, follower)
    api.publish("web")
    api.set_ready("raftq-0", False)
    await api.until(lambda: not published(api, "web"))


async def test_label_is_not_reapplied_for_an_empty_service_while_another_one_has_the_leader(api, members, monkeypatch):
    api.create_service("other-family", ipFamilies=["IPv6"])
    api.publish("other-family")
    api.publish("web", "raftq-0")
    checked = asyncio.Event()
    check_endpoints = EndpointCheck._check_endpoints

    async def check_and_tell(*arguments):
        await check_endpoints(*arguments)
        checked.set()

    monkeypatch.setattr(EndpointCheck, "_check_endpoints", check_and_tell)
    await (await members(0, LabelTimings(endpoints=0.001))).take_the_label(5)
    await api.until(checked.is_set)
    assert [each for each, _ in groupby(api.history)].count(frozenset({"raftq-0"})) == 1
    assert api.labelled() == {"raftq-0"}


async def test_settled_leader_reads_only_its_own_slices_at_the_interval_of_repairs(api, members):
    """Its address in the direct route is not mistaken for one in the bridge."""
    member = await published_leader(api, members)
    await reconciled(api, member)
    api.refuse = lambda request: 500 if request.path.endswith("services") else None
    assert published(api, DIRECT)
    assert (await member.operator.bridge.reconcile()).requeue_after == bridge.REPAIR_S


async def test_follower_withdraws_the_copy_of_a_dead_leader_after_the_limit(api, members, monkeypatch):
    former, dead = await in_the_gap(api, members)
    dead.operator.manager.remove(dead.operator.bridge)
    await reconciled(api, former)
    assert published(api, "web") == FORMER
    monkeypatch.setattr(bridge_rules, "LIMIT_S", 0.01)
    await reconciled(api, former)
    assert not published(api, "web")


async def test_label_does_not_wait_for_a_bridge_that_hangs(api, members, monkeypatch):
    monkeypatch.setattr(bridge.BridgeController, "_list_slices", lambda *_: asyncio.Event().wait())
    await (await members(0)).take_the_label(5)


async def test_label_is_reapplied_if_kubernetes_keeps_the_former_leader(api, members):
    api.publish("web", "raftq-1")
    member = await members(0, LabelTimings(endpoints=0.001))
    await member.take_the_label(5)
    await api.until(lambda: [each for each, _ in groupby(api.history)].count(frozenset({"raftq-0"})) == 2)


@pytest.mark.parametrize(("status", "remedy"), [(403, "bridge.enabled"), (422, "admission.yaml"), (500, "retry")])
async def test_label_moves_although_the_bridge_fails(api, members, caplog, status, remedy):
    api.refuse = lambda request: status if "-bridge-" in request.path else None
    member = await (members(0) if status == 500 else patient(members, 0))
    await member.take_the_label(5)
    await reconciled(api, member)
    (warning,) = logged(caplog, "controllers.routing.bridge")
    assert remedy in warning
    assert (member.operator.bridge.rejection is not None) is (status == 422)


async def test_label_waits_for_the_retry_of_a_bridge_write_that_has_failed(api, members):
    await published_leader(api, members)
    leader = await patient(members, 1)
    failures = [500]
    api.refuse = lambda request: failures.pop() if failures and "-bridge-" in request.path else None
    seen = at_label_writes(api, lambda: published(api, "web"))
    await leader.take_the_label(6)
    assert not failures
    assert seen[0] == FORMER


async def test_settled_leader_writes_only_to_empty_a_slice_that_somebody_has_filled(api, members, monkeypatch):
    monkeypatch.setattr(bridge, "REPAIR_S", 0.01)
    member = await published_leader(api, members)
    written, checks = len(api.patches), member.operator.bridge.metrics.count
    await api.until(lambda: member.operator.bridge.metrics.count > checks + 5)
    assert len(api.patches) == written
    api.slices[SLICE]["endpoints"] = [{"addresses": ["10.6.6.6"]}]
    await api.until(lambda: not published(api, "web"))


async def test_leader_steps_down_for_a_higher_term_on_the_bridge(api, members):
    await published_leader(api, members)
    api.slices[SLICE]["metadata"]["annotations"]["raftq.io/term"] = "9"
    late = await members(1)
    await late.lead(6)
    await api.until(lambda: 9 in late.node.observed)
    assert (published(api, "web"), term_of_bridge(api)) == (set(), "9")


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
