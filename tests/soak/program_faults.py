"""Faults for programs that run once: of the program and its pods, and of all that the elections share."""

import os
import random
import threading
import time
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from typing import NamedTuple

from tests.soak.program_history import ProgramHistory
from tests.soak.second_release import SecondRelease
from tests.support import timeouts
from tests.support.cluster.cluster_access import Access, CommandFailed, Image
from tests.support.cluster.cluster_faults import Faults
from tests.support.cluster.elected_workload import ElectedWorkload, share_ca
from tests.support.cluster.program_reports import Run
from tests.support.cluster.raftq_release import MEMBERS, Release
from tests.support.waiting import Unanswered, eventually

LEASE_S = 10.0
_SLACK_S = 10.0
"""Allowed beyond each documented time. Containers start late on a busy test machine, where it is more."""


class Interrupted(Exception):
    """The run is to end now. Faults are undone on the way out."""


def slack_s() -> float:
    """Seconds that may pass on this machine beyond a documented time."""
    return _SLACK_S * max(1.0, os.getloadavg()[0] / (os.cpu_count() or 1))


class Promise(NamedTuple):
    """When the next program runs, as `docs/guarantees.md` says."""

    words: str
    seconds: float


AT_ONCE = Promise("at once", 0.0)
RESTARTED = Promise("after about a second", 1.0)
STOPPED = Promise("when the program has stopped", 0.0)
LEASE = Promise("after the lease", LEASE_S)
NOTHING_STOPS = Promise("nothing stops", 0.0)
NEW_CLUSTER = Promise("60 s after the first election", 60.0)
"""The time until the agents are ready is added."""
AGENTS_BACK = Promise("a lease after the agents are back", LEASE_S)
"""The time until the agents are ready is added."""


class Scene(NamedTuple):
    """What the elections share."""

    access: Access
    image: Image
    release: Release
    faults: Faults
    interrupted: threading.Event
    second: SecondRelease | None = None
    """Installed only if the fault `reuse_addresses` is to be caused."""

    def sleep(self, seconds: float) -> None:
        """Raises `Interrupted`."""
        if self.interrupted.wait(seconds):
            raise Interrupted

    def wait(self, what: str, condition: Callable[[], object], within_s: float) -> None:
        """Raises `Interrupted`, and `AssertionError` after the deadline."""

        def is_over() -> bool:
            return self.interrupted.is_set() or bool(condition())

        eventually(is_over, what, within_s)
        self.sleep(0)


class Target(NamedTuple):
    """One election, and the program that runs when the fault begins."""

    scene: Scene
    workload: ElectedWorkload
    history: ProgramHistory
    run: Run
    rng: random.Random


# --------------------------------------------------------------------------------------------------------- one election


def kill_program(target: Target) -> None:
    target.scene.faults.killer(target.workload.namespace, [target.run.pod], process=target.run.process)()


def kill_container(target: Target) -> None:
    target.scene.faults.kill(target.workload.namespace, [target.run.pod])


def kill_all_containers(target: Target) -> None:
    """Of the program, and of those that wait for it."""
    target.scene.faults.kill(target.workload.namespace, target.workload.pods())


def delete_pod(target: Target) -> None:
    target.workload.delete_pod(target.run.pod, grace_s=target.rng.choice([1, 10]))


def delete_pod_without_grace(target: Target) -> None:
    target.workload.delete_pod(target.run.pod, grace_s=0)


def freeze_pod(target: Target) -> None:
    """For less or more than the lease."""
    with target.history.frozen(target.run.pod), target.scene.faults.frozen(target.workload.namespace, target.run.pod):
        target.scene.sleep(target.rng.choice([3.0, LEASE_S + 5]))


def freeze_wrapper(target: Target) -> None:
    """Only the process that asks the agents, for ever: its watchdog must stop the program."""
    target.scene.faults.freeze_module(target.workload.namespace, target.run.pod, "raftq_k8s.wrapper.candidate")
    ended = lambda: target.history.working() != target.run  # noqa: E731
    target.scene.wait("the watchdog to stop the program", ended, LEASE_S + slack_s())
    target.workload.delete_pod(target.run.pod)


def move(target: Target) -> None:
    release = target.scene.release
    leader = release.leading()
    if leader is None:
        raise Unanswered("no agent leads")
    place, path = release.place(release.pods[leader.name]), f"/v1/elections/{target.workload.name}/move"
    answer = release.ask(place, "POST", path, {}, 30.0)
    if answer.status != 200:
        raise Unanswered(f"{path}: {answer.status} {answer.body[:300]!r}")


def roll_out(target: Target) -> None:
    target.workload.kubectl("rollout", "restart", f"deployment/{target.workload.name}")
    target.workload.wait_ready()


def scale(target: Target) -> None:
    """Down to one pod, and up again."""
    replicas = len(target.workload.pods())
    target.workload.scale(1)
    try:
        target.scene.sleep(3)
    finally:
        target.workload.scale(replicas)


def start_second_instance(target: Target) -> None:
    """Of the container in which the program runs, or of one that waits, for longer than the lease."""
    pods = [target.run.pod, target.run.pod, *target.workload.pods()]
    with target.scene.faults.second_instance(target.workload.namespace, target.rng.choice(pods)):
        target.scene.sleep(LEASE_S + 2)


# ------------------------------------------------------------------------------------------------------ shared by them


Names = Collection[str]
"""Elections whose program the fault reaches. For the others nothing may stop."""


def kill_leader(scene: Scene, _: Sequence[Target]) -> Names:
    leader = scene.release.leading()
    if leader is None:
        raise Unanswered("no agent leads")
    before = scene.release.pods[leader.name]
    scene.faults.kill(scene.release.namespace, [leader.name])
    scene.release.wait_started_again(before)
    return ()


def roll_out_agents(scene: Scene, _: Sequence[Target]) -> Names:
    scene.release.restart()
    return ()


def stop_api_server(scene: Scene, targets: Sequence[Target]) -> Names:
    with scene.faults.control_plane("apiserver", "stop"):
        scene.sleep(targets[0].rng.choice([3.0, LEASE_S + 2]))
    return ()


def stop_dns(scene: Scene, targets: Sequence[Target]) -> Names:
    with scene.faults.control_plane("dns", "stop"):
        scene.sleep(targets[0].rng.choice([3.0, LEASE_S + 2]))
    return ()


def isolate_node(scene: Scene, targets: Sequence[Target]) -> Names:
    """That of a program, for longer than the lease."""
    node, there = _node(targets)
    with scene.faults.isolated_node(node):
        scene.sleep(LEASE_S + 4)
    return there


def crash_node(scene: Scene, targets: Sequence[Target]) -> Names:
    node, there = _node(targets)
    with scene.faults.crashed_node(node):
        scene.sleep(targets[0].rng.choice([1.0, LEASE_S + 4]))
    return there


def _node(targets: Sequence[Target]) -> tuple[str, Names]:
    """Where the program of the first target runs, and the elections with a program there."""
    places = {target.workload.name: target.workload.pods()[target.run.pod].node for target in targets}
    node = places[targets[0].workload.name]
    return node, [name for name, place in places.items() if place == node]


def partition_from_agents(scene: Scene, targets: Sequence[Target]) -> Names:
    """One program, which goes on to reach everything else."""
    target = targets[0]
    pod = f"{target.workload.namespace}/{target.run.pod}"
    agents = [f"{scene.release.namespace}/{member}" for member in scene.release.pods]
    with scene.faults.partitioned(*((pod, agent) for agent in agents)):
        scene.sleep(LEASE_S + 4)
    return [target.workload.name]


def lose_volume(scene: Scene, targets: Sequence[Target]) -> Names:
    scene.release.lose_volume(targets[0].rng.choice(MEMBERS))
    return ()


def lose_all_volumes(scene: Scene, targets: Sequence[Target]) -> Names:
    scene.release.lose_all_volumes()
    return [target.workload.name for target in targets]


def kill_programs(_: Scene, targets: Sequence[Target]) -> Names:
    """At the same time."""
    kills = [
        target.scene.faults.killer(target.workload.namespace, [target.run.pod], process=target.run.process)
        for target in targets
    ]
    for kill in kills:
        kill()
    return [target.workload.name for target in targets]


def delete_pods(_: Scene, targets: Sequence[Target]) -> Names:
    for target in targets:
        delete_pod(target)
    return [target.workload.name for target in targets]


def install_agents_again(scene: Scene, targets: Sequence[Target]) -> Names:
    """Replace the agents with a new installation, and give the wrappers its CA, as the manual demands."""
    scene.release.install_again(scene.image)
    shop = targets[0].workload
    share_ca(scene.release, shop.namespace)
    # Unless a pod changes, the kubelet takes over a minute to update its files. Other faults may be deleting pods.
    with suppress(CommandFailed):
        shop.kubectl("annotate", "pods", "--all", "--overwrite", f"changed={time.monotonic()}")
    return [target.workload.name for target in targets]


def reuse_addresses(scene: Scene, targets: Sequence[Target]) -> Names:
    """Stop the agents, and let those of a second Helm release respond at their addresses for longer than the lease.

    Then start the agents again, and replace one standby of each singleton. The new pod finds the agents through their
    Service, so it would run beside a wrapper that had joined the second release.

    This tests the addresses that wrappers remember. It keeps the Service itself from leading to the second release,
    because a wrapper would follow it there (see "Run several raftq installations" in docs/optional/wrapper.md).
    """
    first, second = scene.release, scene.second
    assert second is not None
    former = {pod.node: pod.address for pod in first.pods.values() if pod.node and pod.address}
    try:
        with scene.faults.forgetting_unanswered_connections():
            second.release.scale(0)
            first.scale(0)
            scene.wait("all agents to stop", lambda: not first.pods and not second.release.pods, timeouts.RECOVERY_S)
            second.start_at(former)
            scene.wait("the second release", second.release.settled, timeouts.RECOVERY_S)
        scene.sleep(LEASE_S + 2)
        second.count_reuses(set(former.values()))
    finally:
        first.scale(len(MEMBERS))
        second.release.scale(len(MEMBERS))
    scene.wait("healthy agents", first.settled, timeouts.RECOVERY_S)
    for target in targets:
        if standbys := [name for name in target.workload.pods() if name != target.run.pod]:
            target.workload.delete_pod(standbys[0])
    for target in targets:
        target.workload.wait_ready()
    return [target.workload.name for target in targets]


# ---------------------------------------------------------------------------------------------------------------- kinds


class OwnFault(NamedTuple):
    """Of one election."""

    cause: Callable[[Target], None]
    promise: Promise
    share: int = 1
    """How often it comes, compared with the others."""
    ends_program: bool = True
    """Otherwise the program may go on."""


class SharedFault(NamedTuple):
    cause: Callable[[Scene, Sequence[Target]], Names]
    promise: Promise
    """For the elections that `cause` returns."""
    share: int = 1
    watched: int = 3
    """Number of elections that have no other faults meanwhile, and are held to the promise."""
    disturbs_s: float | None = None
    """For so long after it, other faults may take longer than documented. `None`: not even while it lasts."""
    is_first: bool = False
    """Whether it comes before the others, so that even a short run has it."""


OWN_FAULTS = (
    OwnFault(kill_program, AT_ONCE, 5),
    OwnFault(kill_container, RESTARTED, 5),
    OwnFault(kill_all_containers, LEASE),
    OwnFault(delete_pod, STOPPED, 4),
    OwnFault(delete_pod_without_grace, STOPPED, 3),
    OwnFault(move, STOPPED, 4),
    OwnFault(freeze_pod, LEASE, 1, ends_program=False),
    OwnFault(freeze_wrapper, LEASE),
    OwnFault(roll_out, STOPPED),
    OwnFault(scale, STOPPED, 1, ends_program=False),
    OwnFault(start_second_instance, LEASE, 1, ends_program=False),
)
SHARED_FAULTS = (
    SharedFault(kill_programs, AT_ONCE, 8, watched=8),
    SharedFault(delete_pods, STOPPED, 8, watched=8),
    SharedFault(kill_leader, NOTHING_STOPS, 8, disturbs_s=0.0),
    SharedFault(roll_out_agents, NOTHING_STOPS, 2, disturbs_s=0.0),
    SharedFault(stop_api_server, NOTHING_STOPS, 4, disturbs_s=5.0),
    SharedFault(stop_dns, NOTHING_STOPS, 4),
    SharedFault(isolate_node, LEASE, 4, disturbs_s=20.0),
    SharedFault(crash_node, LEASE, 4, disturbs_s=20.0),
    SharedFault(partition_from_agents, LEASE, 4),
    SharedFault(lose_volume, NOTHING_STOPS, 4, disturbs_s=0.0),
    SharedFault(lose_all_volumes, NEW_CLUSTER, disturbs_s=0.0),
    SharedFault(install_agents_again, NEW_CLUSTER, disturbs_s=0.0),
    SharedFault(reuse_addresses, AGENTS_BACK, 3, watched=8, disturbs_s=0.0, is_first=True),
)
