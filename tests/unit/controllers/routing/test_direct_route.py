"""Direct route controllers with a fake Kubernetes API that fails, hangs and is written to by others."""

import asyncio
import contextlib
from copy import replace

import pytest

from raftq_k8s.controllers.own_address import own_route
from raftq_k8s.controllers.pod_model import LeaderAnnotations
from raftq_k8s.controllers.routing.bridged_ports import BridgedPorts
from raftq_k8s.controllers.routing.direct_ports import DirectPorts
from raftq_k8s.controllers.routing.direct_route import DirectRouteController, RouteTimings
from raftq_k8s.controllers.routing.port_rules import PodPorts
from raftq_k8s.controllers.routing.role import RoutingRole
from raftq_k8s.controllers.routing.slice_rules import HigherTerm, Serving, decide_route_write
from raftq_k8s.kube.client import KubeClient, KubeClientConfig
from raftq_k8s.kube.objects import EndpointPort, EndpointSlice, ObjectMeta, PodReference
from tests.support.kube.fake_leadership import FakeApplication, FakeNode, NoHold
from tests.support.kube.logged import logged
from tests.support.kube.operators import context_of_fakes

SERVICE = "raftq-leader-direct"
IPV4, IPV6 = f"{SERVICE}-ipv4", f"{SERVICE}-ipv6"
PORTS = (EndpointPort("http", 7480), EndpointPort("dns", 53, "UDP"))
LASTING = RouteTimings(recheck=60, retry=0.005, retry_cap=0.02, rejected=60, release=2)
RECHECKS = replace(LASTING, recheck=0.1)
"""Looks again soon after a change of leader, and then not for a long time."""
QUICK = replace(LASTING, recheck=0.02, check=0.05, rejected=0.02, rejected_cap=0.04)


class Member:
    """A node with its controller."""

    def __init__(self, api, ordinal, timings=LASTING, application=None, families=1):
        self.name = f"raftq-{ordinal}"
        self.addresses = [f"10.0.0.{ordinal}", f"fd00::{ordinal}"][:families]
        self.node = FakeNode()
        self.client = KubeClient(KubeClientConfig(api.url, "test"), first_limit_s=1)
        pod = PodReference(self.name, api.pods[self.name]["metadata"]["uid"], "test")
        own = own_route(SERVICE, pod, "worker-1", self.addresses, PORTS)
        ports = DirectPorts(self.client, SERVICE, PodPorts(PORTS, api=7481))  # test_direct_ports.py also runs it
        context = context_of_fakes(
            self.client, self.node, {RoutingRole: NoHold(self.node)}, {}, application=application
        )
        self.controller = DirectRouteController(context, own, ports, BridgedPorts(), timings=timings)
        self.task = asyncio.create_task(self.controller.run())

    async def lead(self, term):
        await self.node.lead(term, self.name)

    async def end(self):
        self.task.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await self.task
        await self.client.close()


@pytest.fixture
async def members(api):
    made = []

    def make(*arguments, **options):
        made.append(Member(api, *arguments, **options))
        return made[-1]

    yield make
    for member in made:
        await member.end()


def addresses(api, name=IPV4):
    endpoints = api.slices.get(name, {}).get("endpoints") or []
    return [address for endpoint in endpoints for address in endpoint["addresses"]]


def term(api):
    return api.slices[IPV4]["metadata"]["annotations"].get("raftq.io/term")


async def test_first_leader_creates_the_slice_and_writes_its_address(api, members):
    member = members(0)
    await member.lead(5)
    await api.until(lambda: addresses(api) == ["10.0.0.0"])
    written = api.slices[IPV4]
    assert written["addressType"] == "IPv4"
    assert written["metadata"]["labels"] == {
        "kubernetes.io/service-name": SERVICE,
        "endpointslice.kubernetes.io/managed-by": "raftq",
        "velero.io/exclude-from-backup": "true",
    }
    uid = api.pods["raftq-0"]["metadata"]["uid"]
    owner = {"apiVersion": "v1", "kind": "Pod", "name": "raftq-0", "uid": uid}
    assert written["metadata"]["ownerReferences"] == [owner]
    assert written["metadata"]["annotations"] == {"raftq.io/term": "5", "raftq.io/cluster": "c"}
    assert written["ports"] == [
        {"name": "http", "port": 7480, "protocol": "TCP"},
        {"name": "dns", "port": 53, "protocol": "UDP"},
    ]
    (endpoint,) = written["endpoints"]
    assert endpoint["nodeName"] == "worker-1"
    assert endpoint["targetRef"] == {"kind": "Pod", "name": "raftq-0", "uid": uid, "namespace": "test"}


async def test_each_ip_family_has_a_slice(api, members):
    await members(1, families=2).lead(5)
    await api.until(lambda: (addresses(api), addresses(api, IPV6)) == (["10.0.0.1"], ["fd00::1"]))
    assert api.slices[IPV6]["addressType"] == "IPv6"


async def test_next_leader_needs_a_single_request(api, members):
    old, new = members(0), members(1, QUICK)
    await old.lead(5)
    await api.until(lambda: addresses(api) == ["10.0.0.0"])
    seen = len(api.requests)
    await api.until(lambda: len(api.requests) > seen + 1)  # two checks, the second begun after the write
    asked = []
    api.before = lambda request, body: asked.append(request.method)
    new.controller._timings = LASTING
    await new.lead(6)
    await api.until(lambda: addresses(api) == ["10.0.0.1"])
    assert asked[-1] == "PATCH"
    assert asked.count("PATCH") == 1


async def test_leader_replaces_what_others_wrote(api, members):
    member = members(0, QUICK)
    await member.lead(5)
    await api.until(lambda: addresses(api) == ["10.0.0.0"])
    api.slices[IPV4]["endpoints"] = [{"addresses": ["10.6.6.6"]}]
    await api.until(lambda: addresses(api) == ["10.0.0.0"])
    del api.slices[IPV4]
    await api.until(lambda: addresses(api) == ["10.0.0.0"])


@pytest.mark.parametrize(
    "label", ["kubernetes.io/service-name", "endpointslice.kubernetes.io/managed-by", "velero.io/exclude-from-backup"]
)
@pytest.mark.parametrize("value", ["other", None])
async def test_leader_repairs_a_label_long_before_a_follower_would_look(api, members, label, value):
    member = members(0, replace(LASTING, repair=0.02))
    await member.lead(5)
    await api.until(lambda: addresses(api) == ["10.0.0.0"])
    metadata = api.slices[IPV4]["metadata"]
    labels = metadata["labels"]
    metadata["labels"] = {key: each for key, each in (labels | {label: value}).items() if each}
    await api.until(lambda: api.slices[IPV4]["metadata"]["labels"] == labels)
    assert addresses(api) == ["10.0.0.0"]


async def test_only_the_leader_counts_the_addresses_and_sees_a_slice_that_it_cannot_repair(api, members):
    leader, follower = members(0, QUICK, families=2), members(1, QUICK)
    await leader.lead(5)
    await api.until(lambda: leader.controller.addresses == 1)
    api.refuse = lambda request: 403 if request.method == "PATCH" else None
    del api.slices[IPV6]
    await api.until(lambda: leader.controller.addresses == 0)
    assert follower.controller.addresses is None


async def test_new_leader_finds_that_the_slice_was_deleted_after_its_election(api, members):
    """By the garbage collector, with the pod of the previous leader."""
    member = members(0, RECHECKS)
    await member.lead(5)
    await api.until(lambda: addresses(api) == ["10.0.0.0"])
    del api.slices[IPV4]
    await api.until(lambda: addresses(api) == ["10.0.0.0"])


async def test_steady_state_causes_no_writes(api, members):
    leader, _ = members(0, QUICK), members(1, QUICK)
    await leader.lead(5)
    await api.until(lambda: addresses(api) and not leader.controller.pending)
    written, looks = len(api.statuses("PATCH")), len(api.requests)
    await api.until(lambda: len(api.requests) > looks + 6)
    assert len(api.statuses("PATCH")) == written


async def test_deposed_leader_leaves_its_address_to_the_successor(api, members):
    old, new = members(0, QUICK), members(1)
    await old.lead(5)
    await api.until(lambda: addresses(api) == ["10.0.0.0"])
    await old.node.follow(6)
    looks = len(api.requests)
    await api.until(lambda: len(api.requests) > looks + 3)
    assert addresses(api) == ["10.0.0.0"]
    await new.lead(6)
    await api.until(lambda: addresses(api) == ["10.0.0.1"])


async def test_address_is_removed_after_a_while_without_a_leader(api, members):
    member = members(0, RECHECKS)
    await member.lead(5)
    await api.until(lambda: addresses(api) == ["10.0.0.0"])
    await member.node.follow(6)
    looks = len(api.requests)
    await api.until(lambda: len(api.requests) > looks + 1)
    member.node.leaderless_ms = 5000.0
    await api.until(lambda: not addresses(api))
    assert term(api) == "5"


@pytest.mark.parametrize("is_replaced", [False, True])
async def test_address_of_a_pod_that_is_gone_is_removed_without_a_leader(api, members, is_replaced):
    old = members(0)
    await old.lead(5)
    await api.until(lambda: addresses(api) == ["10.0.0.0"])
    other = members(1, QUICK)
    other.node.leaderless_ms = 5000.0
    looks = len(api.statuses("GET"))
    await api.until(lambda: len(api.statuses("GET")) > looks + 5)
    assert addresses(api) == ["10.0.0.0"]
    api.delete("raftq-0")
    if is_replaced:
        api.create("raftq-0")
    await api.until(lambda: not addresses(api))


async def test_higher_term_wins(api, members):
    new, old = members(1), members(0)
    await new.lead(6)
    await api.until(lambda: addresses(api) == ["10.0.0.1"])
    await old.lead(5)
    await api.until(lambda: old.node.observed)
    assert old.node.observed[0] == 6
    assert addresses(api) == ["10.0.0.1"]


async def test_write_that_was_overtaken_is_decided_again(api, members):
    """Another leader writes while our first write is under way."""
    old = members(0)
    await old.lead(5)
    await api.until(lambda: addresses(api) == ["10.0.0.0"] and not old.controller.pending)

    def overtake(request, body):
        if request.method == "PATCH":
            api.before = lambda *_: None
            api.slices[IPV4]["metadata"] |= {"resourceVersion": "9999", "annotations": {"raftq.io/term": "8"}}

    api.before = overtake
    await old.lead(7)
    await api.until(lambda: old.node.observed)
    assert old.node.observed[0] == 8
    assert api.statuses("PATCH")[-2:] == [200, 409]


async def test_address_waits_for_the_application_and_goes_at_once(api, members):
    application = FakeApplication()
    old, new = members(0), members(1, application=application)
    await old.lead(5)
    await api.until(lambda: addresses(api) == ["10.0.0.0"])
    application.promote(4)  # by an earlier election
    await new.lead(6)
    await api.until(lambda: term(api) == "6")
    assert not addresses(api)
    application.promote(6)
    await api.until(lambda: addresses(api) == ["10.0.0.1"])
    await new.node.follow(7, "raftq-0")
    await api.until(lambda: not addresses(api))


@pytest.mark.parametrize(("successor", "left"), [("raftq-1", ["10.0.0.0"]), (None, []), ("raftq-0", [])])
async def test_stopping_leader_leaves_its_address_only_to_a_successor(api, members, successor, left):
    member = members(0)
    await member.lead(5)
    await api.until(lambda: addresses(api) == ["10.0.0.0"])
    if successor != "raftq-0":
        await member.node.follow(6, successor)
    await member.controller.release()
    assert addresses(api) == left


async def test_release_removes_an_address_that_is_just_being_written(api, members):
    member, releases = members(0), []

    def release_meanwhile(request, body):
        if body and body.get("endpoints") and not releases:
            releases.append(asyncio.create_task(member.controller.release()))

    api.before = release_meanwhile
    await member.lead(5)
    await api.until(lambda: releases)
    await releases[0]
    assert not addresses(api)


async def test_release_does_not_wait_for_an_unreachable_api(api, members):
    member = members(0)
    await member.lead(5)
    await api.until(lambda: addresses(api) == ["10.0.0.0"])
    api.freeze()
    async with asyncio.timeout(5):
        await member.controller.release()


async def test_missing_right_is_logged_once_and_the_write_repeated_later(api, members, caplog):
    api.refuse = lambda request: 403 if request.method == "PATCH" else None
    member = members(0, QUICK)
    await member.lead(5)
    await api.until(lambda: api.statuses("PATCH").count(403) > 3)
    assert member.controller.pending
    (warning,) = logged(caplog, "controllers.routing.direct_route")
    assert "403" in warning
    api.refuse = lambda request: None
    await api.until(lambda: addresses(api) == ["10.0.0.0"])


@pytest.mark.parametrize("failure", ["frozen", "broken", "hangs up"])
async def test_address_is_written_after_an_api_outage(api, members, failure):
    old, new = members(0), members(1)
    await old.lead(5)
    await api.until(lambda: addresses(api) == ["10.0.0.0"])
    if failure == "frozen":
        api.freeze()
    api.refuse = lambda request: 503 if failure == "broken" else None
    api.lose_answers = failure == "hangs up"
    await new.lead(6)
    if failure != "frozen":
        seen = len(api.requests)
        await api.until(lambda: len(api.requests) > seen + 2)
    api.refuse = lambda request: None
    api.lose_answers = False
    api.thaw()
    await api.until(lambda: addresses(api) == ["10.0.0.1"] and not new.controller.pending)


def test_invalid_address_is_an_error():
    with pytest.raises(ValueError, match="does not appear to be an IPv4 or IPv6 address"):
        own_route(SERVICE, PodReference("raftq-0", "u"), "", ["raftq-0"], PORTS)


async def test_new_leader_waits_as_a_busy_api_asks(api, members, overload):
    member = members(0)
    await api.until(lambda: api.requests and not member.controller.pending)
    overload.begin("PATCH", IPV4)
    await member.lead(5)
    assert await overload.is_obeyed()
    await api.until(lambda: addresses(api) == ["10.0.0.0"])


async def test_deposed_leader_with_an_application_does_not_wait_for_a_busy_api(api, members, overload):
    application = FakeApplication()
    member = members(0, application=application)
    await member.lead(5)
    application.promote(5)
    await api.until(lambda: addresses(api) == ["10.0.0.0"])
    overload.begin("PATCH", IPV4, seconds=3600)
    await member.node.follow(6, "raftq-1")
    await api.until(lambda: overload.refused and not addresses(api))


async def test_deposed_leader_with_an_application_removes_an_address_whose_write_was_not_answered(
    api, members, overload
):
    application, changes = FakeApplication(), []
    application.promote(5)
    member = members(0, application=application)

    def lose_response_and_leadership(request, body):
        api.lose_answers = bool(body and body.get("endpoints"))
        if api.lose_answers:
            changes.append(asyncio.create_task(member.node.follow(6, "raftq-1")))
            overload.begin("GET", "endpointslices", seconds=3600)

    api.before = lose_response_and_leadership
    await member.lead(5)
    await api.until(lambda: overload.refused and not addresses(api))
    assert changes


# ----------------------------------------------------------------------------------------------- decisions and requests

OWN = own_route(SERVICE, PodReference("raftq-0", "u"), "", ["10.0.0.0"], PORTS).endpoints[0]
LEADER = LeaderAnnotations(5, "c")


def test_leader_that_finds_its_term_from_another_cluster_needs_a_higher_one():
    annotations = {"raftq.io/term": "5", "raftq.io/cluster": "other"}
    observed = EndpointSlice(ObjectMeta(IPV4, "u", "1", annotations=annotations))
    assert decide_route_write(observed, OWN, Serving(LEADER)) == HigherTerm(6)


def test_write_is_conditional_and_a_late_creation_undoes_nothing_of_it():
    write = decide_route_write(EndpointSlice(ObjectMeta(IPV4, "u", "1")), OWN, Serving(LEADER)).patch()
    assert (write["metadata"]["uid"], write["metadata"]["resourceVersion"]) == ("u", "1")
    creation = decide_route_write(None, OWN, Serving(LEADER)).fields()
    assert creation.keys() & write.keys() == {"metadata"}
    assert creation["metadata"].keys() & write["metadata"].keys() == {"labels"}
    assert creation["metadata"]["labels"] == write["metadata"]["labels"]


async def test_new_leader_does_not_wait_for_a_retry_after_that_it_got_as_a_follower(api, members, monkeypatch):
    monkeypatch.setattr("raftq_k8s.kube.timeouts.LONGEST_RETRY_AFTER_S", 3600.0)
    member = members(0, QUICK)
    await member.node.follow(4, "raftq-1")
    await api.until(lambda: member.controller.metrics.count and not member.controller.pending)
    api.refuse, api.retry_after = lambda request: 429, "3600"
    await api.until(lambda: member.controller.metrics.errors)
    api.refuse = lambda request: None
    await member.lead(5)
    await api.until(lambda: addresses(api) == member.addresses)
