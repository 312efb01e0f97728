"""Tests of when the leader reads the pods of silent singletons, and which exits their status proves."""

import logging
from hashlib import sha256
from types import SimpleNamespace

import pytest

from raftq_k8s.features.singletons import crashes
from raftq_k8s.features.singletons.crashes import SingletonCrashController
from raftq_k8s.features.singletons.election_controller import NotServing
from raftq_k8s.kube.errors import KubeForbidden, KubeNotFound, KubeUnreachable
from raftq_k8s.kube.resources import PODS
from raftq_k8s.state.commands import ElectionStarting
from tests.support.kube.logged import logged
from tests.support.kube.recorded_pod import POD, UID, WAITING, ended, recorded_pod, restarted, running

DIGEST = sha256(b"key-0").digest()
MESSAGE = f"raftq run was killed [start {DIGEST.hex()}]\n"
LEADER = SimpleNamespace(leadership=lambda: SimpleNamespace(role="leader"))


def start(token, namespace="shop", container=f"{UID}/main/1"):
    return ElectionStarting(f"{namespace}/jobs-{token}", token, 3, container, POD, 10_000, DIGEST, 0)


class FakeElections:
    """A stand-in for `Elections` in which every program has stopped renewing."""

    def __init__(self, *starts):
        self.silent = {each.token: each for each in starts}
        self.ended = []
        self.serves = True

    def silent_starts(self):
        return tuple(self.silent.values())

    async def report_stopped(self, name, token, *, key_digest, container, failed):
        if not self.serves:
            raise NotServing
        assert (name, key_digest, container) == (self.silent.pop(token).election, DIGEST, "")
        self.ended.append(token)


class FakeKube:
    """A Kubernetes client that responds to each read with `answer`, which may be an exception."""

    def __init__(self, answer):
        self.answer = answer
        self.reads = []
        """Namespace of each read."""
        self.before_answer = lambda: None

    def in_namespace(self, namespace):
        self._namespace = namespace
        return self

    async def get(self, resource, name):
        assert (resource, name) == (PODS, POD)
        self.reads.append(self._namespace)
        self.before_answer()
        if isinstance(self.answer, Exception):
            raise self.answer
        return self.answer


def living():
    return recorded_pod({"main": running(10)})


def killed():
    return recorded_pod({"main": restarted(ended(10, 28, message=MESSAGE), WAITING)})


@pytest.fixture
def run(monkeypatch):
    """Run the controller for some simulated seconds. Time passes only between its reconciliations."""
    now = [1000.0]
    monkeypatch.setattr(crashes, "loop_time", lambda: now[0])

    async def run(controller, seconds):
        end = now[0] + seconds
        while now[0] < end:
            now[0] += await controller._reconcile_once()

    return run


async def test_program_is_ended_when_the_kubelet_has_recorded_its_end(run):
    kube, elections = FakeKube(living()), FakeElections(start(7), start(8))
    controller = SingletonCrashController(kube, LEADER, elections)
    await run(controller, 1.0)
    assert elections.ended == []
    kube.answer = killed()
    await run(controller, 0.5)
    assert elections.ended == [7, 8]


async def test_program_that_is_heard_of_again_is_not_ended(run):
    kube, elections = FakeKube(killed()), FakeElections(start(7))
    kube.before_answer = elections.silent.clear
    await run(SingletonCrashController(kube, LEADER, elections), 5.0)
    assert (len(kube.reads), elections.ended) == (1, [])


async def test_pod_is_read_ever_more_rarely(run):
    """A pod on a lost node has no termination record for minutes."""
    kube = FakeKube(living())
    controller = SingletonCrashController(kube, LEADER, FakeElections(start(7)))
    await run(controller, 3.0)
    assert len(kube.reads) > 10
    kube.reads.clear()
    await run(controller, 600.0)
    assert len(kube.reads) < 110


async def test_few_pods_are_read_at_a_time(run):
    kube = FakeKube(living())
    controller = SingletonCrashController(kube, LEADER, FakeElections(*(start(token) for token in range(1, 301))))
    await run(controller, 1.0)
    assert len(kube.reads) <= 50
    await run(controller, 10.0)
    assert len(kube.reads) >= 300


async def test_namespace_whose_pods_may_not_be_read_is_left_alone(run, caplog):
    kube = FakeKube(KubeForbidden("403"))
    controller = SingletonCrashController(kube, LEADER, FakeElections(start(7), start(8, "mail")))
    with caplog.at_level(logging.INFO, logger="raftq_k8s"):
        await run(controller, 130.0)
    assert sorted(kube.reads) == 3 * ["mail"] + 3 * ["shop"]
    assert sum("shop" in each for each in logged(caplog, "features.singletons.crashes", logging.INFO)) == 1


async def test_program_without_a_container_of_its_own_is_left_alone(run):
    kube = FakeKube(killed())
    await run(SingletonCrashController(kube, LEADER, FakeElections(start(7, container=""))), 5.0)
    assert kube.reads == []


@pytest.mark.parametrize("error", [KubeNotFound("404"), KubeUnreachable("no response in time")])
async def test_pod_is_read_again_after_an_error(run, error):
    kube, elections = FakeKube(error), FakeElections(start(7))
    controller = SingletonCrashController(kube, LEADER, elections)
    await run(controller, 2.0)
    assert elections.ended == []
    kube.answer = killed()
    await run(controller, 10.0)
    assert elections.ended == [7]


async def test_end_is_committed_again_after_a_failure(run):
    elections = FakeElections(start(7))
    elections.serves = False
    controller = SingletonCrashController(FakeKube(killed()), LEADER, elections)
    await run(controller, 1.0)
    elections.serves = True
    await run(controller, 0.5)
    assert elections.ended == [7]
