"""Tests of the watch of one named object, against the fake Kubernetes API."""

import asyncio
import contextlib

import pytest

from raftq_k8s.kube import client as client_module
from raftq_k8s.kube import object_watch
from raftq_k8s.kube.client import KubeClient, KubeClientConfig
from raftq_k8s.kube.errors import KubeBusy, error_for_status
from raftq_k8s.kube.object_watch import ObjectWatch, ObjectWatchTimings
from raftq_k8s.kube.resources import PODS
from raftq_k8s.kube.runtime import RetryDelays
from tests.support.kube.cluster_authority import ClusterAuthority
from tests.support.kube.fake_kube_api import FakeKubeApi

POD = "holder"
FAST = ObjectWatchTimings(stable=3600, delays=RetryDelays.between(0.001, 0.01))


class Watched:
    """The events of a watch, as pairs of the pod's label `role` and whether the pod was deleted, and its requests."""

    def __init__(self, api, client):
        self.client = client
        self.events, self.requests = [], []
        api.before = lambda request, body: self.requests.append(dict(request.query))

    def on_event(self, pod, is_deleted):
        self.events.append((pod.metadata.labels.get("role"), is_deleted))

    @property
    def verbs(self):
        return ["watch" if "watch" in each else "list" for each in self.requests]


@contextlib.asynccontextmanager
async def watching(api, *, count=1, timings=FAST, **config):
    api.create(POD, role="first")
    watched = Watched(api, KubeClient(KubeClientConfig(api.url, "test", **config), first_limit_s=15.0))
    watches = [ObjectWatch(watched.client, PODS, POD, watched.on_event, timings) for _ in range(count)]
    tasks = [asyncio.create_task(each.run()) for each in watches]
    try:
        await api.until(lambda: api.watches == count)
        yield watched
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)
        await watched.client.close()
    assert all(task.cancelled() for task in tasks)


def delete_unannounced(api, status=None):
    """End the watch, and change and delete the pod before the next watch starts."""
    api.end_watches()
    api.touch(POD, labels={"role": "last"})
    api.delete(POD)
    if status is not None:
        api.end_watches(status)


def delays(*errors):
    """Return the delay after each of these ends of a watch, with the default timings."""
    client = type("Client", (), {"namespace": "test"})
    watch = ObjectWatch(client, PODS, POD, print)
    return [watch._after_end(each) for each in errors]


async def test_only_the_named_object_is_requested_and_reported(api):
    async with watching(api) as watched:
        api.create("other", role="other")
        api.touch(POD, labels={"role": "second"})
        api.delete(POD)
        api.create(POD, role="again")
        await api.until(lambda: len(watched.events) >= 4)
    assert watched.events == [("first", False), ("second", False), ("second", True), ("again", False)]
    assert [each["fieldSelector"] for each in watched.requests] == [f"metadata.name={POD}"] * 2
    assert int(watched.requests[1]["timeoutSeconds"]) >= 1800


@pytest.mark.parametrize("is_broken", [False, True])
async def test_resumed_watch_delivers_the_last_state_of_a_pod_that_was_deleted_in_between(api, is_broken):
    async with watching(api) as watched:
        api.touch(POD, labels={"role": "second"})
        await api.until(lambda: len(watched.events) == 2)
        if is_broken:
            api.close_connections()
        delete_unannounced(api)
        await api.until(lambda: watched.events[-1][1])
    assert watched.events == [("first", False), ("second", False), ("last", False), ("last", True)]
    assert watched.verbs == ["list", "watch", "watch"]


@pytest.mark.parametrize("status", [429, 503])
async def test_last_state_of_a_pod_that_was_deleted_while_the_api_was_busy_is_delivered(api, status):
    async with watching(api) as watched:
        api.refuse = lambda request: status
        delete_unannounced(api)
        await api.until(lambda: len(watched.requests) > 5)
        api.refuse = lambda request: None
        await api.until(lambda: watched.events[-1][1])
    assert watched.events == [("first", False), ("last", False), ("last", True)]


async def test_object_that_vanished_while_events_were_lost_is_reported_as_deleted(api, caplog):
    async with watching(api) as watched:
        delete_unannounced(api, 410)
        await api.until(lambda: len(watched.verbs) == 5)
    assert watched.events == [("first", False), ("first", True)]
    assert watched.verbs == ["list", "watch", "watch", "list", "watch"]
    assert not caplog.records


@pytest.mark.parametrize("status", [410, 500])
async def test_error_event_causes_a_list_that_does_not_repeat_the_known_state(api, status):
    async with watching(api) as watched:
        api.end_watches(status)
        await api.until(lambda: len(watched.verbs) == 4)
    assert watched.verbs == ["list", "watch", "list", "watch"]
    assert watched.events == [("first", False)]


async def test_invalid_object_does_not_end_the_watching(api):
    async with watching(api) as watched:
        api.announce("pods", {"metadata": {"name": POD}, "spec": 7})
        api.touch(POD, labels={"role": "second"})
        await api.until(lambda: watched.events[-1] == ("second", False))


async def test_silent_watch_is_replaced(api, monkeypatch):
    monkeypatch.setattr(client_module, "_SILENCE_S", 0.02)
    async with watching(api) as watched:
        await api.until(lambda: len(watched.verbs) >= 3)
    assert watched.verbs[:3] == ["list", "watch", "watch"]


@pytest.mark.parametrize("status", [None, 403, 503], ids=["closed", "403", "503"])
async def test_lasting_problem_and_its_end_are_logged_once(api, caplog, status):
    caplog.set_level("INFO", object_watch.__name__)
    async with watching(api, timings=ObjectWatchTimings(0.2, FAST.delays)) as watched:
        api.closes_watches, api.refuse = True, lambda request: status
        api.end_watches()
        await api.until(lambda: len(watched.requests) > 12)
        api.closes_watches, api.refuse = False, lambda request: None
        await api.until(lambda: len(caplog.records) >= 2)
    assert [each.levelname for each in caplog.records] == ["WARNING", "INFO"]
    assert f"test/{POD}" in caplog.records[0].message


def test_watches_that_are_closed_immediately_back_off():
    found = delays(*[None] * 10)
    assert 0 < found[0] <= 0.1
    assert 3 < found[-1] <= 5


def test_retry_after_is_obeyed():
    busy = KubeBusy()
    busy.retry_after_s = 7.0
    assert delays(busy) == [7.0]


def test_only_lasting_rejections_get_long_delays():
    outage, forbidden = error_for_status(503, ""), error_for_status(403, "")
    assert delays(*[outage] * 20, forbidden)[-1] <= 0.1
    assert delays(*[forbidden] * 20)[-1] > 200


async def test_watch_continues_with_a_new_token_and_a_new_authority(server_tls, tmp_path):
    token, trusted, old, new = tmp_path / "token", tmp_path / "ca.crt", ClusterAuthority(), ClusterAuthority()
    token.write_text("old")
    trusted.write_bytes(old.pem)
    old.issue(server_tls, tmp_path)
    async with FakeKubeApi(server_tls) as api, watching(api, token=token, authority=trusted) as watched:
        api.refuse = lambda request: None if request.headers["Authorization"] == "Bearer newer" else 401
        new.issue(server_tls, tmp_path)
        api.close_connections()
        api.end_watches()
        api.touch(POD, labels={"role": "second"})
        await api.until(lambda: watched.client.requests["GET", "none"])
        new.replace(trusted)
        await api.until(lambda: 401 in api.statuses("GET"))
        token.write_text("newer")
        await api.until(lambda: api.watches and watched.events[-1] == ("second", False))


async def test_heap_is_trimmed_before_a_watch_connects(api, monkeypatch):
    open_watches = []
    monkeypatch.setattr(object_watch, "trim_heap", lambda: open_watches.append(api.watches))
    async with watching(api):
        assert open_watches == [0]


async def test_watches_leave_connections_for_requests(api):
    async with watching(api, count=110) as watched:
        assert (await watched.client.get(PODS, POD)).metadata.name == POD


async def test_only_a_few_watches_connect_at_the_same_time(api, monkeypatch):
    monkeypatch.setattr(object_watch, "CONNECT_LIMIT_S", 3600)
    async with watching(api, count=20) as watched:
        api.freeze()
        api.end_watches()
        await api.until(lambda: len(watched.client.watch_starts._waiters or ()) == 18)
        api.thaw()
        await api.until(lambda: api.watches == 20)


async def test_frozen_server_does_not_keep_other_watches_from_connecting(api, monkeypatch):
    monkeypatch.setattr(object_watch, "CONNECT_LIMIT_S", 0.01)
    async with watching(api, count=10):
        before = len(api.accepts)
        api.freeze()
        api.end_watches()
        await api.until(lambda: len(api.accepts) == before + 10)


@pytest.mark.parametrize(("status", "waits_longest"), [(403, True), (503, False)])
async def test_optional_watch_logs_nothing_and_rarely_repeats_a_forbidden_request(api, caplog, status, waits_longest):
    client = KubeClient(KubeClientConfig(api.url, "test"))
    watch = ObjectWatch(client, PODS, POD, lambda *_: None, is_optional=True)
    delays = [watch._after_end(error_for_status(status, "refused")) for _ in range(5)]
    await client.close()
    assert (min(delays) == ObjectWatchTimings().delays.rejected_cap) is waits_longest
    assert caplog.records == []
