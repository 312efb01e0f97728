"""Three agents with a fake Kubernetes API: leadership and label follow the readiness of the pods."""

import asyncio

import pytest

from raftq_k8s.controllers.pods.controller import PodController
from raftq_k8s.controllers.routing.label import LabelTimings
from raftq_k8s.node.driver import Driver
from raftq_k8s.storage.volume import DiskSpace
from tests.support.agents.three_agents import PODS, three_agents
from tests.support.waiting import until


def is_from(request, pod):
    return request.headers["Authorization"].endswith(pod)


@pytest.fixture
def settings():
    """Further settings of each agent. Tests override this fixture with a parameter."""
    return {}


@pytest.fixture
async def cluster(monkeypatch, tmp_path, settings):
    async with three_agents(monkeypatch, tmp_path, settings) as cluster:
        yield cluster


async def test_label_moves_to_the_only_ready_pod_and_stays_when_none_is_left(cluster):
    first = await cluster.wait_routed()
    unready, ready = (pod for pod in PODS if pod != first)
    cluster.api.set_ready(unready, False)
    cluster.api.set_ready(first, False)
    assert await cluster.wait_routed({first, unready}) == ready
    assert (await cluster.causes(unready))[-1] == "pod-not-ready"

    cluster.api.set_ready(ready, False)
    await cluster.wait_blocked(ready, "no-successor")
    problems = (await cluster.request(first, "/v1/cluster"))["routing_problems"]
    assert [problem["code"] for problem in problems] == ["leader-pod-not-ready", "no-leader-endpoint"]


@pytest.mark.slow
async def test_relabelled_leader_hands_over_and_says_why_if_it_cannot(cluster):
    first = await cluster.wait_routed()
    await cluster.request(first, "/v1/pause", "POST", json={})
    cluster.api.relabel(first)
    await cluster.wait_blocked(first, "paused")
    problems = (await cluster.request(first, "/v1/cluster"))["routing_problems"]
    assert [problem["code"] for problem in problems] == ["no-leader-endpoint"]
    await cluster.request(first, "/v1/pause", "DELETE")
    await until(lambda: cluster.api.labelled() - {first}, "the label on another pod")
    assert (await cluster.causes(first))[-1] == "pod-not-selected"


@pytest.fixture
def full_volumes(monkeypatch):
    """The names of the members whose volume has no space left."""
    full, report = set(), Driver.next_actions

    def next_actions(driver, now):
        driver.disk_space_changed(DiskSpace(True, 0) if driver.identity.member in full else DiskSpace(), now)
        return report(driver, now)

    monkeypatch.setattr(Driver, "next_actions", next_actions)
    return full


@pytest.mark.slow
async def test_leader_with_a_full_volume_stays_until_a_pod_with_room_is_ready(full_volumes, cluster):
    first = await cluster.wait_routed()
    unready, full = (pod for pod in PODS if pod != first)
    cluster.api.set_ready(unready, False)
    await cluster.wait_routed({unready})
    full_volumes.add(full)
    await until(lambda: cluster.agents[full]._raftq.status().volume_full, "the follower's full volume")
    full_volumes.add(first)
    await cluster.wait_blocked(first, "no-successor")
    assert cluster.api.labelled() == {first}
    cluster.api.set_ready(unready, True)
    await until(lambda: cluster.api.labelled() == {unready}, "the label on the pod with room")
    assert (await cluster.causes(first))[-1] == "disk-full"


async def test_requested_transfer_and_shutdown_choose_a_ready_pod(cluster):
    first = await cluster.wait_routed()
    unready, ready = (pod for pod in PODS if pod != first)
    cluster.api.set_ready(unready, False)
    await cluster.wait_routed({unready})
    assert await cluster.transfer(first) == ready
    await until(lambda: cluster.api.labelled() == {ready}, "the label")
    assert (await cluster.causes(unready))[-1] == "requested"

    for pod, is_ready in ((unready, True), (first, False)):
        cluster.api.set_ready(pod, is_ready)
    await cluster.wait_routed({first})
    await cluster.request(ready, "/v1/drain", "POST")
    await until(lambda: cluster.api.labelled() == {unready}, "the label")
    assert (await cluster.causes(first))[-2:] == ["requested", "shutdown"]


@pytest.mark.slow
async def test_handover_waits_for_the_end_of_a_pause(cluster):
    first = await cluster.wait_routed()
    await cluster.request(first, "/v1/pause", "POST", json={})
    cluster.api.set_ready(first, False)
    await cluster.wait_blocked(first, "paused")
    await cluster.request(first, "/v1/pause", "DELETE")
    assert await cluster.wait_routed({first}) != first


async def test_pod_that_is_elected_while_unready_hands_over(cluster):
    first = await cluster.wait_routed()
    unready, ready = (pod for pod in PODS if pod != first)
    cluster.api.set_ready(unready, False)
    await cluster.wait_routed({unready})
    cluster.api.refuse = lambda request: 503 if request.method == "PATCH" else None  # no label, so no event of a pod
    await cluster.request(first, "/v1/transfer", "POST", json={"to": unready})

    async def leads():
        return (await cluster.request(ready, "/v1/status"))["established"]

    await until(leads, "the Ready pod that has not led yet to lead", every_s=0.05)


@pytest.mark.parametrize("settings", [{"raftq-1": {"nofailover": "on"}}])
async def test_member_that_never_leads_is_no_successor(cluster):
    first = await cluster.wait_routed()
    for pod in sorted(("raftq-0", "raftq-2"), key=lambda pod: pod == first):
        cluster.api.set_ready(pod, False)
    await cluster.wait_blocked(first, "no-successor")


@pytest.mark.slow
@pytest.mark.parametrize("settings", [{"raftq-0": {"nofailover": "on"}}])
async def test_transfer_and_drain_skip_a_member_that_never_leads(cluster):
    first = await cluster.wait_routed()
    (other,) = {"raftq-1", "raftq-2"} - {first}
    assert await cluster.transfer(first) == other
    await until(lambda: cluster.api.labelled() == {other}, "the label")
    await cluster.request(other, "/v1/drain", "POST")
    await until(lambda: cluster.api.labelled() == {first}, "the label")


@pytest.mark.slow
@pytest.mark.parametrize("route", ["/v1/transfer", "/v1/drain"])
async def test_leader_that_hands_over_leaves_its_label_to_the_successor(cluster, route):
    first = await cluster.wait_routed()
    label = cluster.agents[first]._operator.label
    await until(lambda: not label.pending, "the first leader's writes")
    label._timings, before = LabelTimings(fence=600.0), label.writes["written"]
    cluster.api.refuse = lambda request: None if request.method == "GET" or is_from(request, first) else 503
    await cluster.request(first, route, "POST", json={})
    await until(lambda: cluster.api.statuses("PATCH").count(503) >= 3, "the successor's attempts")
    assert (cluster.api.labelled(), label.writes["written"]) == ({first}, before)
    cluster.api.refuse = lambda request: None
    await until(lambda: cluster.api.labelled() - {first}, "the label")


@pytest.mark.slow
async def test_unready_pod_hands_back_to_pods_that_have_just_led(cluster):
    await cluster.wait_routed()
    await cluster.make_leader("raftq-0")
    cluster.api.set_ready("raftq-2", False)
    await cluster.wait_routed({"raftq-2"})
    await cluster.make_leader("raftq-1")
    await cluster.request("raftq-1", "/v1/transfer", "POST", json={"to": "raftq-2"})
    await until(lambda: cluster.api.labelled() == {"raftq-0"}, "the label on the pod that led longest ago")


@pytest.mark.slow
async def test_leader_that_loses_only_the_api_hands_over_and_reports_its_readiness_as_unknown(cluster):
    first = await cluster.wait_routed()
    unready, ready = (pod for pod in PODS if pod != first)
    await until(lambda: cluster.api.watches >= len(PODS), "the watches")
    cluster.api.refuse = lambda request: 503 if is_from(request, first) else None
    cluster.api.end_watches()
    cluster.api.set_ready(unready, False)
    await until(lambda: cluster.api.labelled() == {ready}, "the label", within_s=30)  # before the periodic list
    assert (await cluster.causes(ready))[-1] == "api-unreachable"
    health = (await cluster.request(first, "/v1/status"))["health"]
    assert (health["pod_ready"], health["leader_endpoints"]) == (None, None)


@pytest.mark.parametrize("settings", [{pod: {"follow_pod_readiness": "off"} for pod in PODS}])
async def test_unready_leader_stays_if_readiness_is_not_followed(cluster):
    first = await cluster.wait_routed()
    cluster.api.set_ready(first, False)

    async def is_reported():
        return (await cluster.request(first, "/v1/status"))["health"]["pod_ready"] is False

    await until(is_reported, "the leader to see that it is not Ready", every_s=0.05)
    await cluster.agents[first]._handover.reconcile()
    status = await cluster.request(first, "/v1/status")
    assert (status["leader"], status["transferring"], status["health"]["handover_blocked"]) == (
        first,
        False,
        "disabled",
    )


@pytest.fixture
def slow_watch(monkeypatch):
    """Delay the events in which raftq-0 sees that another pod is not Ready, so that the other agents see them first."""
    observe = PodController.pod_changed

    def observe_late(controller, pod):
        if controller._member == "raftq-0" != pod.metadata.name and not pod.health.ready:
            asyncio.get_running_loop().call_later(0.5, observe, controller, pod)
        else:
            observe(controller, pod)

    monkeypatch.setattr(PodController, "pod_changed", observe_late)


@pytest.mark.usefixtures("slow_watch")
@pytest.mark.parametrize("settings", [{pod: {"leader_priority": "1=1,2=2"} for pod in PODS}])
async def test_preference_skips_a_pod_that_is_not_ready(cluster):
    find_target = cluster.agents["raftq-0"]._preference._find_target

    async def prefers_the_highest_priority():
        return await find_target() == "raftq-2"

    leader = await cluster.wait_routed()
    if leader != "raftq-0":
        await cluster.request(leader, "/v1/transfer", "POST", json={"to": "raftq-0"})
        await until(lambda: cluster.api.labelled() == {"raftq-0"}, "the label")
    await until(prefers_the_highest_priority, "raftq-2 to be preferred while it is Ready")
    cluster.api.set_ready("raftq-2", False)
    await cluster.wait_routed({"raftq-2"})
    assert await until(find_target, "a preferred member") == "raftq-1"


@pytest.fixture
def silent_watch(monkeypatch):
    monkeypatch.setattr(PodController, "register_handlers", lambda *arguments: None)


@pytest.mark.usefixtures("silent_watch")
async def test_readiness_is_listed_if_the_watch_is_silent(cluster):
    async def is_known():
        return (await cluster.request("raftq-0", "/v1/status"))["health"]["pod_ready"]

    await until(lambda: cluster.api.labelled(), "the label")
    await until(is_known, "the readiness", every_s=0.05)
