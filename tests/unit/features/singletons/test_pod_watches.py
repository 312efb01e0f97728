"""Tests of how the leader learns that a singleton with `--on-outage keep` has exited when its pod is deleted.

The wrapper never reports the exit, as after a long `preStop` hook or behind a mesh proxy that has shut down.
"""

import asyncio
import contextlib
from dataclasses import fields
from hashlib import sha256

import pytest

from raftq_k8s.controllers.bootstrap.replacement import ReplacementWatch
from raftq_k8s.controllers.context import Context
from raftq_k8s.features.singletons import crashes, pod_watches
from raftq_k8s.features.singletons.coordinator import USUAL_LEASE, SingletonCandidate
from raftq_k8s.features.singletons.election_controller import Elections, NotServing
from raftq_k8s.features.singletons.pod_watches import PodWatches, WatchPermissions, WatchPreparation, WatchTimings
from raftq_k8s.kube.client import KubeClient, KubeClientConfig
from raftq_k8s.kube.runtime import Manager, Result
from raftq_k8s.node.config import RaftqOptions
from raftq_k8s.node.raftq import Raftq
from raftq_k8s.raft.output import LeadershipState
from raftq_k8s.state.commands import ElectionStarting
from raftq_k8s.storage.volume import MemoryVolume
from raftq_k8s.util.boottime import boottime
from raftq_k8s.wrapper.election_client import KEEPS_MS
from tests.support import timeouts
from tests.support.kube.fake_kube_api import FakeKubeApi
from tests.support.kube.recorded_pod import described_pod, running, stopped
from tests.support.waiting import until

FAST = WatchTimings(interval=0.005, checkpoint=3600.0, longest_retry=0.01)
ALL = {(verb, "pods", "") for verb in ("get", "list", "watch")}


class Scene:
    """A fake Kubernetes API, and a stand-in for `Elections` and the Raft node.

    The holder with fencing token N runs in pod `jobs-N`.
    """

    def __init__(self, api):
        self.api = api
        self.may_watch_pods, self.starts, self.silent, self.ended = {}, {}, set(), []
        self.serves, self.refused, self.polls = True, 0, 0
        self.role = "leader"
        self.watched = []
        """The resourceVersion of each watch request."""
        api.allowed = {(verb, "pods", "") for verb in ("get", "list", "watch")}
        api.before = self._note_watch

    def _note_watch(self, request, body):
        if "watch" in request.query:
            self.watched.append(request.query["resourceVersion"])

    def leadership(self):
        return LeadershipState(self.role, 3, None, established=False)

    async def next_leadership(self, seen):
        await until(lambda: self.leadership() != seen)
        return self.leadership()

    def holders(self):
        self.polls += 1
        return tuple(self.starts.values()) if self.role == "leader" else ()

    def silent_starts(self):
        return tuple(start for token, start in self.starts.items() if token in self.silent and self.role == "leader")

    async def report_stopped(self, name, token, *, key_digest, container, failed):
        if not self.serves:
            self.refused += 1
            raise NotServing
        assert self.starts.pop(token).key_digest == key_digest
        self.ended.append(token)

    def hold(self, token, lease=KEEPS_MS, namespace="test"):
        pod, digest = f"jobs-{token}", sha256(b"%d" % token).digest()
        container = f"{self.api.create(pod)['uid']}/main/1"
        self.starts[token] = ElectionStarting(f"{namespace}/{pod}", token, 3, container, pod, lease, digest, 0)
        self.set_status(pod, running(10))

    def delete(self, token, *, is_forced=False):
        """Delete a holder's pod. The record of the exit appears only in the last state, so no read can find it."""
        start = self.starts[token]
        if not is_forced:
            self.set_status(start.pod, stopped(10, 28, message=f"killed [start {start.key_digest.hex()}]\n"))
        self.api.delete(start.pod)

    def set_status(self, pod, state):
        self.api.pods[pod] = described_pod({"main": state}, metadata=self.api.pods[pod]["metadata"])

    async def reconciliations(self):
        """Wait for several reconciliations of the controller."""
        wanted = self.polls + 20
        await until(lambda: self.polls >= wanted)

    async def hold_silently(self, *tokens):
        for token in tokens:
            self.hold(token)
        self.silent |= {*tokens}
        await self.api.until(lambda: self.api.watches)


@contextlib.asynccontextmanager
async def running_controllers(api, node, elections):
    """Run the controllers for singletons as an agent does, and yield their manager."""
    client, manager = KubeClient(KubeClientConfig(api.url, "agents")), Manager()
    unused = dict.fromkeys(field.name for field in fields(Context))
    used = {"client": client, "manager": manager, "node": node, "replacement": ReplacementWatch(node)}
    context = Context(**unused | used)
    crashes.setup(context, elections)
    pod_watches.setup(context, elections, FAST)
    task = asyncio.create_task(manager.run())
    try:
        yield manager
    finally:
        task.cancel()
        await asyncio.wait([task])
        await client.close()


@pytest.fixture
async def scene(api, caplog):
    scene = Scene(api)
    async with running_controllers(api, scene, scene) as manager:
        scene.manager = manager
        scene.watches, scene.preparation = manager.get(PodWatches), manager.get(WatchPreparation)
        await until(lambda: scene.polls)
        yield scene
    assert not [each for each in caplog.get_records("call") if each.exc_info], "the manager restarted a controller"


async def test_exit_is_recorded_from_the_last_state_of_a_deleted_pod(scene):
    await scene.hold_silently(7)
    scene.delete(7)
    await until(lambda: scene.ended == [7])
    await until(lambda: not scene.watches._watches and not scene.may_watch_pods)


async def test_exit_is_found_if_the_pod_is_gone_before_the_silence_is_noticed(scene):
    scene.hold(7)
    await until(lambda: scene.preparation.checkpoints)
    scene.delete(7)
    scene.silent.add(7)
    await until(lambda: scene.ended == [7])


async def test_forced_deletion_proves_nothing(scene):
    await scene.hold_silently(7, 8)
    scene.delete(7, is_forced=True)
    scene.delete(8)
    await until(lambda: scene.ended)
    await scene.reconciliations()
    assert (scene.ended, len(scene.watched)) == ([8], 1)


async def test_holder_that_renews_is_not_ended_until_it_is_silent(scene):
    scene.hold(8)
    await scene.hold_silently(7)
    scene.delete(8)
    await until(lambda: scene.watches._proofs)
    await scene.reconciliations()
    assert scene.ended == []
    scene.silent.add(8)
    await until(lambda: scene.ended == [8])


async def test_proof_is_kept_until_the_exit_is_committed(scene):
    await scene.hold_silently(7)
    scene.serves = False
    scene.delete(7)
    await until(lambda: scene.refused > 1)
    scene.serves = True
    await until(lambda: scene.ended == [7])


async def test_interrupted_watch_resumes_from_its_last_event(scene):
    await scene.hold_silently(7, 8)
    scene.delete(8)
    await until(lambda: scene.ended == [8])
    last = str(scene.api._version)
    scene.api.refuse = lambda request: 503
    scene.api.end_watches()
    await until(lambda: len(scene.watched) > 1)
    scene.delete(7)
    scene.api.refuse = lambda request: None
    await until(lambda: scene.ended == [8, 7])
    assert set(scene.watched[1:]) == {last}


async def test_expired_watch_starts_from_the_current_version(scene):
    await scene.hold_silently(7)
    scene.api.end_watches(410)
    current = scene.api.create("other")["resourceVersion"]
    await until(lambda: len(scene.watched) > 1 and scene.watched[-1] == current)
    scene.delete(7)
    await until(lambda: scene.ended == [7])


async def test_holder_with_a_lease_causes_no_requests(scene):
    scene.hold(7, lease=10_000)
    await scene.reconciliations()
    assert (scene.api.requests, scene.may_watch_pods) == ([], {})


async def test_permission_is_checked_while_the_holder_is_healthy_and_nothing_is_watched(scene):
    scene.hold(7)
    await until(lambda: scene.preparation.checkpoints)
    await scene.reconciliations()
    assert (scene.may_watch_pods, scene.watched, len(scene.api.requests)) == ({"test": True}, [], 4)


async def test_pod_is_still_read_with_only_the_permission_to_get(scene):
    scene.api.allowed = {("get", "pods", "")}
    scene.hold(7)
    await until(lambda: scene.may_watch_pods == {"test": False})
    scene.set_status("jobs-7", stopped(10, 28, message=f"killed [start {scene.starts[7].key_digest.hex()}]\n"))
    scene.silent.add(7)
    await until(lambda: scene.ended == [7])
    assert "pods" not in [last_part for _, last_part, _ in scene.api.requests]


async def test_refused_watch_is_reported_and_not_repeated(scene):
    scene.hold(7)
    await until(lambda: scene.preparation.checkpoints)
    scene.api.refuse = lambda request: 403
    scene.silent.add(7)
    await until(lambda: scene.may_watch_pods == {"test": False})
    await scene.reconciliations()
    assert len(scene.watched) == 1


async def test_namespaces_that_have_long_been_silent_make_way_for_a_new_silence(scene, monkeypatch):
    monkeypatch.setattr(pod_watches, "_MAX_WATCHES", 2)
    monkeypatch.setattr(scene.preparation.permissions, "may_watch", lambda namespace: True)
    for token in range(1, 6):
        scene.hold(token, namespace=f"lost-{token}")
        scene.silent.add(token)
    await until(lambda: scene.watches._watches)
    await scene.hold_silently(7)
    assert len(scene.watches._watches) == 2
    scene.delete(7)
    await until(lambda: scene.ended == [7])


async def test_follower_stops_its_watches_and_sleeps(scene):
    await scene.hold_silently(7)
    scene.role = "follower"
    await until(lambda: not scene.manager.find(pod_watches.PodStream) and not scene.may_watch_pods)
    controllers = scene.manager.get(crashes.SingletonCrashController), scene.watches, scene.preparation
    assert [await each.reconcile() for each in controllers] == 3 * [Result()]


@pytest.mark.parametrize("lease", [10_000, KEEPS_MS], ids=["read", "watched"])
async def test_exit_is_found_after_a_follower_is_elected(api, lease):
    scene = Scene(api)
    scene.role = "follower"
    scene.hold(7, lease)
    async with running_controllers(api, scene, scene):
        await until(lambda: scene.polls > 1)  # once at the start, and once for the first call of the role watch
        scene.role = "leader"
        scene.silent.add(7)
        if lease == KEEPS_MS:
            await api.until(lambda: api.watches)
            scene.delete(7)
        else:
            scene.set_status("jobs-7", stopped(10, 28, message=f"killed [start {scene.starts[7].key_digest.hex()}]\n"))
        await until(lambda: scene.ended == [7])


async def test_standby_takes_over_on_a_real_leader():
    node = Raftq(RaftqOptions(bootstrap=True), volume=MemoryVolume("raftq-0"))
    await node.dispatch("serviceStarted", {"node": {"id": "raftq-0", "time": 1}})
    await until(lambda: node.leadership().established)
    ahead = 0.0
    elections = Elections(node, node.options.minimum_election_time, clock=lambda: boottime() + ahead)
    elections.list()  # it has seen the Raft election
    ahead = USUAL_LEASE  # a new cluster waits this long

    async def join(start):
        candidate = SingletonCandidate(start.key_digest, start.container, start.pod, KEEPS_MS)
        return await elections.join("test/jobs", candidate, began_at=0.0, hold_s=timeouts.CONDITION_S)

    async with FakeKubeApi() as api:
        pods = Scene(api)
        pods.hold(1)
        pods.hold(2)
        first = await join(pods.starts[1])
        await elections.renew("test/jobs", first.token, pods.starts[1].key_digest, 0.0)
        try:
            async with running_controllers(api, node, elections):
                await api.until(lambda: api.watches and elections.list()[0].may_watch_pods)
                pods.delete(1)
                assert (await join(pods.starts[2])).token > first.token
        finally:
            await node.destroy()


@pytest.mark.parametrize("missing", sorted(ALL))
async def test_missing_permission_is_checked_each_minute_and_a_granted_one_rarely(missing, monkeypatch):
    async with FakeKubeApi() as api:
        client, allowed = KubeClient(KubeClientConfig(api.url, "agents")), {}
        permissions = WatchPermissions(client, allowed)

        async def result_at(now):
            monkeypatch.setattr(pod_watches, "loop_time", lambda: now)
            await permissions.check({"test"})
            return allowed["test"]

        api.allowed = ALL - {missing}
        assert not await result_at(0)
        api.allowed = ALL
        assert [await result_at(59), await result_at(60)] == [False, True]
        api.allowed = set()
        assert [await result_at(959), await result_at(960)] == [True, False]
        await permissions.check(set())
        assert allowed == {}
        await client.close()
