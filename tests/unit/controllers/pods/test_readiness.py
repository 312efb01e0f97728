"""The readiness of the pods, from the watch and from lists, with a fake Kubernetes API."""

import asyncio
from types import SimpleNamespace

import pytest

from raftq_k8s.controllers.handover.transfer_target import READY, UNSELECTED
from raftq_k8s.controllers.pod_model import PodSet
from raftq_k8s.controllers.pods.readiness import PodReadiness, WatchedPod
from raftq_k8s.kube import go_json
from raftq_k8s.kube.client import KubeClient, KubeClientConfig
from raftq_k8s.kube.errors import KubeError
from raftq_k8s.kube.objects import Pod
from raftq_k8s.status.routing import Outage
from tests.support.kube.fake_kube_api import FakeKubeApi
from tests.support.waiting import until

PODS = PodSet("raftq", "app=raftq")


@pytest.fixture
async def api():
    async with FakeKubeApi() as api:
        for name, role in (("raftq-0", "leader"), ("raftq-1", "follower")):
            api.create(name, role=role)
            api.set_ready(name, True)
        yield api


@pytest.fixture
def clock():
    return SimpleNamespace(now=0.0)


@pytest.fixture
async def readiness(api, clock):
    client = KubeClient(KubeClientConfig(api.url, "test"))
    yield PodReadiness(client, PODS, lambda: clock.now)
    await client.close()


def watched(api, name):
    return WatchedPod.of(go_json.convert(api.pods[name], Pod), PODS)


def unready(readiness):
    return {name for name in ("raftq-0", "raftq-1") if (pod := readiness.health(name)) and not pod.ready}


def list_pods(api, readiness):
    readiness.pods_listed([watched(api, name).metadata for name in api.pods])


async def test_write_that_the_watch_has_missed_is_noticed(api, readiness):
    await readiness.refresh()
    list_pods(api, readiness)
    api.touch("raftq-0", labels={"role": "follower"})
    readiness.pod_read(watched(api, "raftq-0").metadata)
    await readiness.reconcile()
    assert readiness.ready_leaders() == ()


async def test_endpoints_are_the_ready_pods_with_the_leader_label(api, readiness):
    assert (readiness.ready_leaders(), readiness.health("raftq-0")) == (None, None)
    await readiness.refresh()
    assert (readiness.ready_leaders(), unready(readiness)) == (("raftq-0",), set())
    api.set_ready("raftq-0", False)
    readiness.pod_changed(watched(api, "raftq-0"), deleted=False)
    assert (readiness.ready_leaders(), unready(readiness)) == ((), {"raftq-0"})
    readiness.pod_changed(watched(api, "raftq-0"), deleted=True)
    assert readiness.health("raftq-0") == UNSELECTED


async def test_pods_are_listed_only_if_the_watch_has_missed_a_change(api, readiness):
    for name in api.pods:
        readiness.pod_changed(watched(api, name), deleted=False)
    list_pods(api, readiness)
    await readiness.reconcile()
    assert api.statuses("GET") == []
    api.set_ready("raftq-0", False)
    api.delete("raftq-1")
    list_pods(api, readiness)
    await readiness.reconcile()
    assert (unready(readiness), readiness.health("raftq-1")) == ({"raftq-0", "raftq-1"}, UNSELECTED)


async def test_pods_are_polled_only_while_the_watch_is_connecting(api, readiness):
    readiness.watch_connecting(True)
    assert (await readiness.reconcile()).requeue_after is not None
    readiness.watch_connecting(False)
    assert (await readiness.reconcile()).requeue_after is None
    assert api.statuses("GET") == [200]


@pytest.mark.parametrize(("status", "is_lost"), [(503, True), (401, True), (429, False)])
async def test_readiness_is_unknown_while_the_api_is_lost(api, readiness, clock, status, is_lost):
    await readiness.refresh()
    api.refuse = lambda request: status
    with pytest.raises(KubeError):
        await readiness.refresh()
    assert readiness.health("raftq-0").ready
    clock.now += 5
    assert readiness.has_lost_api is (readiness.health("raftq-0") is None) is is_lost
    assert (readiness.ready_leaders() is None) is is_lost
    api.refuse = lambda request: None
    await readiness.reconcile()
    assert (readiness.ready_leaders(), readiness.reaches_api) == (("raftq-0",), None)


@pytest.mark.parametrize("status", [None, 429], ids=["working", "overloaded"])
async def test_any_answer_ends_the_loss_of_the_api_even_while_a_list_hangs(api, readiness, clock, status):
    await readiness.refresh()
    api.refuse = lambda request: 503
    await readiness.test_contact()
    clock.now += 5
    assert readiness.has_lost_api
    api.refuse = lambda request: status
    async with readiness._listing:
        await readiness.test_contact()
    assert (readiness.has_lost_api, readiness.reaches_api, readiness.health("raftq-0")) == (False, None, None)


async def test_requested_list_proves_contact_with_the_api_for_a_short_time(api, readiness, clock):
    for _ in range(10):
        readiness.request_list()
    await readiness.reconcile()
    await readiness.reconcile()
    assert (readiness.reaches_api, api.statuses("GET")) == (True, [200])
    clock.now += 4
    assert readiness.reaches_api is None


async def test_list_does_not_overwrite_an_event_that_arrived_meanwhile(api, readiness):
    api.set_ready("raftq-0", False)
    event = watched(api, "raftq-0")
    api.set_ready("raftq-0", True)
    listing = asyncio.create_task(readiness.refresh())
    await asyncio.sleep(0)
    readiness.pod_changed(event, deleted=False)
    await listing
    assert unready(readiness) == {"raftq-0"}
    assert readiness.health("raftq-1").ready


async def test_silent_watch_is_repaired_after_a_list_of_the_label_controller(api, readiness, monkeypatch):
    monkeypatch.setattr("raftq_k8s.controllers.pods.readiness._WATCH_DELAY_S", 0.0)
    running = asyncio.create_task(readiness.run())
    api.set_ready("raftq-0", False)
    list_pods(api, readiness)
    await until(lambda: unready(readiness) == {"raftq-0"}, "the list")
    running.cancel()


@pytest.mark.parametrize("seen_by", ["the watch", "a list", "a restarted agent"])
async def test_pod_with_a_changed_label_is_not_selected_until_the_label_returns(api, readiness, seen_by):
    if seen_by != "a restarted agent":
        await readiness.refresh()
    api.touch("raftq-0", labels={"app": "debug"})
    if seen_by == "the watch":
        readiness.pod_changed(watched(api, "raftq-0"), deleted=True)
    elif seen_by == "a list":
        await readiness.refresh()
    else:
        readiness.pod_changed(watched(api, "raftq-1"), deleted=False)
        assert readiness.health("raftq-0") is None, "its event may still come"
        readiness.pods_listed([watched(api, "raftq-1").metadata])
    assert (readiness.health("raftq-0"), readiness.health("raftq-1")) == (UNSELECTED, READY)
    api.touch("raftq-0", labels={"app": "raftq"})
    readiness.pod_changed(watched(api, "raftq-0"), deleted=False)
    assert readiness.health("raftq-0") == READY


async def test_pod_that_its_statefulset_has_released_is_not_selected_unless_most_were_orphaned(api, readiness, clock):
    def set_owner(name, has_owner):
        readiness.pod_changed(watched(api, name)._replace(has_owner=has_owner), deleted=False)

    api.create("raftq-2")
    for name in api.pods:
        set_owner(name, name != "raftq-0")
    assert readiness.health("raftq-0") == READY, "the other pods may be about to lose their owner too"
    clock.now += 2
    assert (readiness.health("raftq-0"), readiness.health("raftq-1")) == (UNSELECTED, READY)
    set_owner("raftq-1", False)
    clock.now += 60
    assert readiness.health("raftq-0") == READY, "a new StatefulSet has replaced only raftq-2 so far"
    set_owner("raftq-1", True)
    assert readiness.health("raftq-0") == READY, "it is about to be adopted too"


async def test_outage_goes_on_while_the_label_moves_between_unready_pods(api, readiness, clock):
    await readiness.refresh()
    assert readiness.outage() is None
    for name in ("raftq-0", "raftq-1"):
        api.set_ready(name, False)
    await readiness.refresh()
    for name, role in (("raftq-0", "follower"), ("raftq-1", "leader")):
        clock.now += 10
        api.touch(name, labels={"role": role})
        readiness.pod_changed(watched(api, name), deleted=False)
    assert readiness.outage() == Outage(20, at_least=False)
    api.set_ready("raftq-1", True)
    await readiness.refresh()
    assert readiness.outage() is None
