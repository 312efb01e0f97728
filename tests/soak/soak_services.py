"""`python -m tests.soak.soak_services [--minutes M] [--seed S] [--only NAME,NAME] [--json]`: random faults on the test
cluster at Deployments with leader Services.

Some nodes have more pods of a Deployment than others. Each fault leaves a pod of each Deployment that works, and
clients that connect fifty times a second must be answered again within three seconds, whatever had to happen for it. A
Service must never have two pods behind it, and never lead to a pod of another Deployment. The exit code is 1 otherwise,
and 130 after Ctrl-C. All faults are undone at the end. The seed determines the faults, but not their timing.
"""

import argparse
import json
import os
import random
import sys
import threading
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from functools import partial
from statistics import median
from typing import Any, NamedTuple, Self

from tests.soak import soak_options
from tests.support import timeouts
from tests.support.cluster import cluster_access
from tests.support.cluster.cluster_access import Access, CommandFailed, Image
from tests.support.cluster.cluster_faults import Faults
from tests.support.cluster.led_workload import LedWorkload
from tests.support.cluster.raftq_release import NAME, Release, namespace, serving
from tests.support.waiting import Unanswered, eventually

WORKLOADS = {"orders": 4, "invoices": 5, "reports": 7}
"""Pods of each Deployment, on three nodes."""
LONGEST_S = 3.0
_ASK_S = 0.02
_TIMEOUT_S = 0.2
_CALM_S = 11.0
"""A change that rests on silence is made once in ten seconds (`features/leader_services/decision.py`, rule 8)."""


class Pulse:
    """A client that connects to a leader Service again and again."""

    def __init__(self, access: Access, workload: LedWorkload) -> None:
        self.answers: Counter[str] = Counter()
        """By pod."""
        self._ask = partial(access.ask, workload.place(workload.leader_service), "GET", "/", timeout_s=_TIMEOUT_S)
        self._answered_at = time.monotonic()
        self._longest_s = 0.0
        self._ended = threading.Event()
        self._thread = threading.Thread(target=self._run, name=workload.leader_service)

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._ended.set()
        self._thread.join()

    def longest_pause_s(self) -> float:
        """The longest time without an answer since the last call."""
        longest_s, self._longest_s = max(self._longest_s, time.monotonic() - self._answered_at), 0.0
        return longest_s

    def _run(self) -> None:
        while not self._ended.wait(_ASK_S):
            with suppress(Unanswered):
                self.answers[self._ask().body.decode()] += 1
                now = time.monotonic()
                self._longest_s, self._answered_at = max(self._longest_s, now - self._answered_at), now


class Scene(NamedTuple):
    release: Release
    workloads: Sequence[LedWorkload]
    faults: Faults
    rng: random.Random

    def leading_pods(self) -> list[str]:
        """One of each Deployment."""
        return [each.wait_led() for each in self.workloads]

    def leading_node(self) -> str:
        """One on which a Service leads."""
        workload = self.rng.choice(self.workloads)
        return workload.pods()[workload.wait_led()].node


# --------------------------------------------------------------------------------------------------------------- faults

Fault = Callable[[Scene], AbstractContextManager[None]]
"""Undoes itself at the end."""


@contextmanager
def kill_pods(scene: Scene) -> Iterator[None]:
    scene.faults.kill(scene.workloads[0].namespace, scene.leading_pods())
    yield


@contextmanager
def delete_pods(scene: Scene) -> Iterator[None]:
    grace = scene.rng.choice([["--grace-period=0", "--force"], ["--grace-period=1"], []])
    scene.workloads[0].kubectl("delete", "pod", *scene.leading_pods(), "--wait=false", *grace)
    yield


@contextmanager
def roll_out(scene: Scene) -> Iterator[None]:
    scene.workloads[0].kubectl("rollout", "restart", *(f"deployment/{each.name}" for each in scene.workloads))
    yield


@contextmanager
def isolate_node(scene: Scene) -> Iterator[None]:
    with scene.faults.isolated_node(scene.leading_node()):
        yield


@contextmanager
def isolate_node_with_agent(scene: Scene) -> Iterator[None]:
    """Raft's leader is on it, too."""
    node = scene.leading_node()
    if there := next((name for name, pod in scene.release.pods.items() if pod.node == node), None):
        scene.release.transfer(there)
        scene.release.wait_settled()
    with scene.faults.isolated_node(node):
        yield


@contextmanager
def crash_node(scene: Scene) -> Iterator[None]:
    with scene.faults.crashed_node(scene.leading_node()):
        yield


@contextmanager
def kill_agent_and_pods(scene: Scene) -> Iterator[None]:
    leader = scene.release.wait_settled().name
    kill_agent = scene.faults.killer(scene.release.namespace, [leader])
    kill = scene.faults.killer(scene.workloads[0].namespace, scene.leading_pods())
    kill_agent()
    kill()
    yield


@contextmanager
def restart_agents(scene: Scene) -> Iterator[None]:
    scene.release.kubectl("rollout", "restart", f"statefulset/{NAME}")
    scene.release.wait_rolled_out()
    yield


@contextmanager
def stop_api_server(scene: Scene) -> Iterator[None]:
    with scene.faults.control_plane("apiserver", scene.rng.choice(["stop", "freeze"])):
        yield
    workload = scene.workloads[0]  # kube-proxy follows nobody until it connects again: up to a minute later
    leader = workload.wait_led()
    scene.release.kubectl("exec", f"{NAME}-0", "--", "raftq", "services", "move", workload.leader_service)
    workload.wait_led(other_than=leader, within_s=timeouts.RECOVERY_S)


FAULTS: tuple[Fault, ...] = (
    *(kill_pods, kill_pods, delete_pods, delete_pods, roll_out, isolate_node, isolate_node, isolate_node_with_agent),
    *(crash_node, kill_agent_and_pods, restart_agents, stop_api_server),
)
_BY_SILENCE = (isolate_node, isolate_node_with_agent, crash_node)


# ----------------------------------------------------------------------------------------------------------------- run


def _time_of(line: str) -> str:
    return str(json.loads(line)["time"])


class Soak:
    def __init__(
        self, scene: Scene, pulses: Mapping[str, Pulse], seed: int, names: Sequence[str], say: Callable[..., None]
    ) -> None:
        """`pulses`: by Deployment. `names`: of the faults to cause. Default: all."""
        self.problems: list[str] = []
        self._pauses: defaultdict[str, list[float]] = defaultdict(list)
        """Seconds without an answer, by fault."""
        self._scene = scene
        self._seed = seed
        self._pulses = pulses
        self._faults = [fault for fault in FAULTS if not names or fault.__name__ in names]
        self._say = say

    def run(self, seconds: float) -> None:
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            fault = self._scene.rng.choice(self._faults)
            self._await_health()
            for pulse in self._pulses.values():
                pulse.longest_pause_s()
            with fault(self._scene):
                time.sleep(_CALM_S if fault in _BY_SILENCE else 4.0)
                pauses = {name: pulse.longest_pause_s() for name, pulse in self._pulses.items()}
            self._pauses[fault.__name__] += pauses.values()
            shown = ", ".join(f"{name} {pause:.2f} s" for name, pause in pauses.items())
            self._say(f"{time.strftime('%X')} {fault.__name__}: {shown}")
            for name, pause in pauses.items():
                if pause > LONGEST_S:
                    self.problems.append(
                        f"{time.strftime('%X')} {fault.__name__}: {name} had no answer for {pause:.1f} s"
                    )
                    self._say(self._story(f"{name}-leader"))
        self._check()

    def result(self) -> dict[str, Any]:
        """All figures, for JSON."""
        return {
            "seed": self._seed,
            "faults": {
                name: {"times": len(pauses), "median": median(pauses), "slowest": max(pauses)}
                for name, pauses in self._pauses.items()
            },
            "answers": sum(pulse.answers.total() for pulse in self._pulses.values()),
            "problems": self.problems,
        }

    def _await_health(self) -> None:
        """A container that was killed would start later each time, so its pod is replaced."""
        for workload in self._scene.workloads:
            worn = [pod.name for pod in workload.watch.pods.state.values() if pod.restarts and not pod.terminating]
            if worn:
                workload.kubectl("delete", "pod", *worn, "--grace-period=1")
            workload.wait_ready()
        eventually(self._are_agents_back, "all agents to follow one leader", timeouts.RECOVERY_S, every_s=0.1)
        time.sleep(1)  # kube-proxy applies changes once a second

    def _are_agents_back(self) -> bool:
        """Kubernetes calls the agent of a node that has crashed ready before it runs again. Without it, the loss of
        another node would take the quorum, and nobody may move a Service then."""
        release = self._scene.release
        if (leader := release.settled()) is None:
            return False
        words = [release.json(release.place(pod), "/leader") for pod in release.pods.values()]
        return all((word["id"], word["term"]) == leader for word in words)

    def _story(self, service: str) -> str:
        """What the agents have said lately about it and about their elections."""
        lines = []
        for member in self._scene.release.pods:
            with suppress(CommandFailed):  # its node is lost
                lines += self._scene.release.kubectl("logs", member, "--since=40s").splitlines()
        return "\n".join(sorted((each for each in lines if service in each or '"raftq"' in each), key=_time_of))

    def _check(self) -> None:
        for workload in self._scene.workloads:
            strangers = [pod for pod in self._pulses[workload.name].answers if not pod.startswith(f"{workload.name}-")]
            if strangers:
                self.problems.append(f"{workload.leader_service} led to {', '.join(strangers)}")
        services = [each.leader_service for each in self._scene.workloads]
        try:
            self._scene.workloads[0].watch.assert_never_two_leaders(*services)
        except AssertionError as error:
            self.problems.append(str(error))


@contextmanager
def staged(faults: Faults, seed: int, names: Sequence[str], say: Callable[..., None]) -> Iterator[Soak]:
    """Agents in one namespace, and the Deployments in another. All faults are undone at the end."""
    image = Image.parse(os.environ["RAFTQ_E2E_IMAGE"])
    with (
        cluster_access.open_access() as access,
        namespace("agents") as own,
        namespace("shop") as shop,
        Release(access, own) as release,
        ExitStack() as stack,
    ):
        stack.callback(faults.heal)
        release.install(image, *serving(shop))
        workloads = [stack.enter_context(LedWorkload(access, shop, name)) for name in WORKLOADS]
        for workload in workloads:
            workload.create(image, WORKLOADS[workload.name])
        for workload in workloads:
            workload.wait_ready()
            workload.wait_led()
        pulses = {each.name: stack.enter_context(Pulse(access, each)) for each in workloads}
        yield Soak(Scene(release, workloads, faults, random.Random(seed)), pulses, seed, names, say)


def main(arguments: Sequence[str] | None = None) -> int:
    """Returns the exit code."""
    parser = argparse.ArgumentParser(prog="soak-services", description=__doc__.partition("\n\n")[2])
    options = soak_options.parse(parser, arguments, [fault.__name__ for fault in FAULTS], minutes=30.0)
    faults = soak_options.begin(parser.prog)
    say = soak_options.progress(options)
    say(f"seed {options.seed}, {options.minutes:g} minutes")
    try:
        with staged(faults, options.seed, options.only, say) as soak:
            soak.run(options.minutes * 60)
    except KeyboardInterrupt:
        return 130
    print(json.dumps(soak.result(), indent=2) if options.json else table(soak.result()), flush=True)
    return 1 if soak.problems else 0


def table(result: Mapping[str, Any]) -> str:
    lines = [f"{'seconds without an answer after':32}{'times':>6}{'median':>8}{'slowest':>9}"]
    for name, each in result["faults"].items():
        lines.append(f"{name:32}{each['times']:6}{each['median']:8.2f}{each['slowest']:9.2f}")
    lines += [
        f"{result['answers']:,} connections were answered",
        f"seed {result['seed']}: {len(result['problems']) or 'no'} broken promises",
        *(f"  {each}" for each in result["problems"]),
    ]
    return "\n".join(lines)


if __name__ == "__main__":
    sys.exit(main())
