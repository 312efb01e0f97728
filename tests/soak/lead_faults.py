"""Faults for the FastAPI example, whose workers call `Client.lead`. Each function undoes its fault before it returns.

A fault excuses failed requests only inside `outage`, which it enters for the processes that it kills or freezes.
"""

import random
import signal
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from typing import NamedTuple

from tests.soak import program_faults
from tests.soak.program_faults import LEASE, LEASE_S, NOTHING_STOPS, STOPPED, Promise, Scene, slack_s
from tests.soak.program_history import RESUMED_S
from tests.soak.worker_load import WorkerLoad
from tests.support import timeouts
from tests.support.cluster.fastapi_example import ELECTION, PODS, FastApiExample
from tests.support.cluster.program_reports import Run

_BRIEF_S = 1.5
"""Duration of a freeze or a partition that the lease should outlast."""


class LeadTarget(NamedTuple):
    """The example, and the loop that runs when the fault begins."""

    scene: Scene
    example: FastApiExample
    load: WorkerLoad
    run: Run
    rng: random.Random

    def signaller(self, pod: str, process: int, by: int) -> Callable[[], None]:
        return self.scene.faults.killer(self.example.namespace, [pod], process=process, by=by)

    def wait_for_successor(self) -> None:
        def has_successor() -> bool:
            return self.example.history.working() not in (None, self.run)

        self.scene.wait("a loop in another worker", has_successor, LEASE_S + slack_s())


def kill_holder(target: LeadTarget) -> None:
    """Kill only the worker that runs the loop. uvicorn starts another worker in the same container."""
    _kill_worker(target, target.run.pod, target.run.process)


def kill_standby(target: LeadTarget) -> None:
    """Kill a standby, preferably in the holder's container. Its replacement must not end the holder's leadership."""
    target.scene.wait("a connection to a standby", lambda: len(target.load.workers()) > 1, timeouts.CONDITION_S)
    standbys = [each for each in target.load.workers() if each != (target.run.pod, target.run.process)]
    beside_holder = [each for each in standbys if each.pod == target.run.pod]
    victim = target.rng.choice(target.rng.choice([beside_holder or standbys, standbys]))
    _kill_worker(target, *victim)
    target.scene.wait("the worker's connection to break", lambda: victim not in target.load.workers(), LEASE_S)


def _kill_worker(target: LeadTarget, pod: str, process: int) -> None:
    kill = target.signaller(pod, process, signal.SIGKILL)
    with target.load.history.outage(pod, process):
        kill()


def kill_container(target: LeadTarget) -> None:
    example, before = target.example, target.example.watch.state[target.run.pod]

    def is_back() -> bool:
        return example.serving().get(before.name, before).restarts > before.restarts

    with target.load.history.outage(before.name):
        target.scene.faults.kill(example.namespace, [before.name])
        target.scene.wait("the container to be ready again", is_back, timeouts.RECOVERY_S)
    if before.restarts:  # the kubelet would wait twice as long after each further crash
        _delete(target, grace_s=30)


def delete_pod(target: LeadTarget) -> None:
    """Delete the holder's pod with the default grace period, which must not lose a request."""
    _delete(target, grace_s=30)


def delete_pod_without_grace(target: LeadTarget) -> None:
    faults, namespace, pod = target.scene.faults, target.example.namespace, target.run.pod
    with target.load.history.outage(pod):
        _delete(target, grace_s=0)
        target.scene.wait("the pod to exit", lambda: not faults.has_processes(namespace, pod), timeouts.RECOVERY_S)


def _delete(target: LeadTarget, grace_s: int) -> None:
    def is_replaced() -> bool:
        pods = target.example.serving()
        return target.run.pod not in pods and len(pods) == PODS

    target.example.delete_pod(target.run.pod, grace_s)
    target.scene.wait("another pod", is_replaced, timeouts.RECOVERY_S)


def freeze_holder(target: LeadTarget) -> None:
    """Freeze the holder's worker until it is replaced. Before that, uvicorn normally kills it as unresponsive."""
    with target.example.history.frozen(target.run.pod), _frozen_holder(target):
        target.wait_for_successor()


def freeze_holder_briefly(target: LeadTarget) -> None:
    with _frozen_holder(target):
        target.scene.sleep(_BRIEF_S)


@contextmanager
def _frozen_holder(target: LeadTarget) -> Iterator[None]:
    worker = target.run.pod, target.run.process
    freeze, thaw = target.signaller(*worker, signal.SIGSTOP), target.signaller(*worker, signal.SIGCONT)
    with target.load.history.outage(*worker):
        try:
            freeze()
            yield
        finally:
            thaw()


def freeze_pod(target: LeadTarget) -> None:
    """Freeze the holder's pod until another pod runs the loop. The old loop then resumes with its old token."""
    with target.example.history.frozen(target.run.pod), _frozen_pod(target):
        target.wait_for_successor()
    target.scene.sleep(RESUMED_S)  # the next fault must not profit from what this one excuses


def freeze_pod_briefly(target: LeadTarget) -> None:
    with _frozen_pod(target):
        target.scene.sleep(_BRIEF_S)


@contextmanager
def _frozen_pod(target: LeadTarget) -> Iterator[None]:
    pod = target.run.pod
    with target.load.history.outage(pod), target.scene.faults.frozen(target.example.namespace, pod):
        yield


def partition(target: LeadTarget) -> None:
    """Cut the holder's pod off from the agents until another pod runs the loop. It still reaches the store."""
    with _partitioned(target):
        target.wait_for_successor()


def partition_briefly(target: LeadTarget) -> None:
    with _partitioned(target):
        target.scene.sleep(_BRIEF_S)


def _partitioned(target: LeadTarget) -> AbstractContextManager[None]:
    release, pod = target.scene.release, f"{target.example.namespace}/{target.run.pod}"
    return target.scene.faults.partitioned(*((pod, f"{release.namespace}/{member}") for member in release.members))


def roll_out(target: LeadTarget) -> None:
    target.example.kubectl("rollout", "restart", f"deployment/{target.example.name}")
    target.example.wait_ready()


def move(target: LeadTarget) -> None:
    release = target.scene.release
    leader = release.place(release.pods[release.wait_settled().name])
    answer = release.ask(leader, "POST", f"/v1/elections/{ELECTION}/move", {}, 30.0)
    assert answer.status == 200, f"the move has failed: {answer}"


def transfer_raft_leader(target: LeadTarget) -> None:
    release = target.scene.release
    leader = release.wait_settled().name
    release.wait_transferred(target.rng.choice([member for member in release.members if member != leader]))


def kill_raft_leader(target: LeadTarget) -> None:
    release = target.scene.release
    release.wait_settled()
    program_faults.kill_leader(target.scene, ())
    release.wait_settled()
    for worn in [pod.name for pod in release.pods.values() if pod.restarts > 1]:  # this resets the restart back-off
        release.kubectl("delete", "pod", worn)


def roll_out_agents(target: LeadTarget) -> None:
    target.scene.release.restart()


class LeadFault(NamedTuple):
    cause: Callable[[LeadTarget], None]
    promise: Promise
    """For how long there may be no loop. With `NOTHING_STOPS`, the same loop must also keep running."""
    share: int
    """How often the fault is caused, compared with the others."""
    ends_loop: bool = True


LEAD_FAULTS = (
    LeadFault(kill_holder, LEASE, 5),
    LeadFault(kill_standby, NOTHING_STOPS, 10, ends_loop=False),
    LeadFault(kill_container, LEASE, 3),
    LeadFault(delete_pod, STOPPED, 3),
    LeadFault(delete_pod_without_grace, LEASE, 2),
    LeadFault(freeze_holder, LEASE, 2),
    LeadFault(freeze_holder_briefly, LEASE, 3, ends_loop=False),
    LeadFault(freeze_pod, LEASE, 4),
    LeadFault(freeze_pod_briefly, LEASE, 2, ends_loop=False),
    LeadFault(partition, LEASE, 4),
    LeadFault(partition_briefly, LEASE, 2, ends_loop=False),
    LeadFault(roll_out, STOPPED, 3),
    LeadFault(move, STOPPED, 12),
    LeadFault(transfer_raft_leader, NOTHING_STOPS, 7, ends_loop=False),
    LeadFault(kill_raft_leader, NOTHING_STOPS, 3, ends_loop=False),
    LeadFault(roll_out_agents, NOTHING_STOPS, 1, ends_loop=False),
)
