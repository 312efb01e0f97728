"""`python -m tests.soak.soak_cluster [--minutes M] [--seed S] [--faults NAME,NAME] [--json]`: random faults on the test
cluster, while clients write through every Service, and others connect to a Deployment through its leader Service.

After each fault there must be a leader again, with its label and its routes, and no acknowledged write may be missing.
At no time may two pods be labelled, or be behind a Service of the leader. Only the bridge may add a second pod, and it
must remove it again after each fault. The leader Service must lead to a working pod again, never to two, and never to
one of another workload. The exit code is 1 otherwise, and 130 after Ctrl-C. All faults are undone at the end, whatever
the end is. The seed determines the faults, but not the timing of the cluster.
"""

import argparse
import json
import os
import random
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager
from itertools import combinations
from typing import Any, NamedTuple

from tests.soak import soak_options
from tests.support.cluster import cluster_access
from tests.support.cluster.acknowledged_writes import AcknowledgedWrites
from tests.support.cluster.cluster_access import Image
from tests.support.cluster.cluster_faults import Faults
from tests.support.cluster.led_workload import ConnectionLoad, LedWorkload
from tests.support.cluster.raftq_release import MEMBERS, NAME, SELECTOR, Release, namespace, serving
from tests.support.waiting import Unanswered

_MAX_RESTARTS = 2
"""The kubelet waits longer after each restart, so that pods with more of them are replaced."""


class Scene(NamedTuple):
    release: Release
    orders: LedWorkload
    """Its leader Service is served by the release."""
    faults: Faults
    rng: random.Random

    def order_pod(self) -> str:
        """A pod of `orders`, mostly the one that leads."""
        pods = [pod for pod in self.orders.watch.pods.state.values() if not pod.terminating]
        leading = [each.pod for each in self.orders.watch.endpoints(self.orders.leader_service)]
        return leading[0] if leading and self.rng.random() < 0.7 else self.rng.choice(pods).name

    def member(self) -> str:
        """Mostly the leader."""
        leader = self.release.leading() if self.rng.random() < 0.7 else None
        return leader.name if leader else self.rng.choice(MEMBERS)

    def place(self, member: str) -> str:
        """Name of a pod for the program of the test cluster."""
        return f"{self.release.namespace}/{member}"


Fault = Callable[[Scene], AbstractContextManager[str]]
"""Yields what was done, and undoes it."""


# --------------------------------------------------------------------------------- changes through the Kubernetes API


@contextmanager
def delete_pod(scene: Scene) -> Iterator[str]:
    member, grace = scene.member(), scene.rng.choice(["", "--grace-period=1"])
    scene.release.kubectl("delete", "pod", member, "--wait=false", *filter(None, [grace]))
    yield " ".join(filter(None, [f"delete {member}", grace]))


@contextmanager
def delete_all_pods(scene: Scene) -> Iterator[str]:
    scene.release.kubectl("delete", "pods", "--selector", SELECTOR, "--grace-period=1", "--wait=false")
    yield "delete all pods"


@contextmanager
def restart_all_in_turn(scene: Scene) -> Iterator[str]:
    scene.release.kubectl("rollout", "restart", f"statefulset/{NAME}")
    yield "rolling restart"
    scene.release.wait_rolled_out()


@contextmanager
def scale(scene: Scene) -> Iterator[str]:
    replicas = scene.rng.choice([1, 2, 4, 5])
    scene.release.scale(replicas)
    yield f"scale to {replicas}"
    scene.release.scale(len(MEMBERS))


@contextmanager
def transfer_often(scene: Scene) -> Iterator[str]:
    for _ in range(6):
        scene.release.transfer(scene.rng.choice(MEMBERS))
    yield "6 transfers"


# --------------------------------------------------------------------------------------------- processes and networks


@contextmanager
def kill(scene: Scene) -> Iterator[str]:
    member = scene.member()
    scene.faults.kill(scene.release.namespace, [member])
    yield f"kill {member}"


@contextmanager
def kill_all(scene: Scene) -> Iterator[str]:
    scene.faults.kill(scene.release.namespace, MEMBERS)
    yield "kill all"


@contextmanager
def freeze(scene: Scene) -> Iterator[str]:
    member = scene.member()
    with scene.faults.frozen(scene.release.namespace, member):
        yield f"freeze {member}"


@contextmanager
def partition(scene: Scene) -> Iterator[str]:
    pairs = scene.rng.sample([*combinations(MEMBERS, 2)], k=scene.rng.choice([1, 1, 2, 3]))
    pairs = [pair if scene.rng.random() < 0.5 else (pair[1], pair[0]) for pair in pairs]
    one_way = scene.rng.random() < 0.4
    with scene.faults.partitioned(*((scene.place(one), scene.place(other)) for one, other in pairs), one_way=one_way):
        yield ", ".join(f"partition {one} {'to' if one_way else 'and'} {other}" for one, other in pairs)


@contextmanager
def partition_from_api(scene: Scene) -> Iterator[str]:
    member = scene.member()
    with scene.faults.partitioned((scene.place(member), "api")):
        yield f"partition {member} and API"


@contextmanager
def isolate_node(scene: Scene) -> Iterator[str]:
    member = scene.member()
    pod = scene.release.pods.get(member)
    if pod is None or pod.node is None:
        raise Unanswered(f"{member} runs nowhere")
    with scene.faults.isolated_node(pod.node):
        yield f"isolate node of {member}"


@contextmanager
def stop_api_server(scene: Scene) -> Iterator[str]:
    action = scene.rng.choice(["stop", "freeze"])
    with scene.faults.control_plane("apiserver", action):
        yield f"{action} API server"


@contextmanager
def slow_api_server(scene: Scene) -> Iterator[str]:
    milliseconds = scene.rng.choice([200, 700, 2000])
    with scene.faults.slow_api_server(milliseconds):
        yield f"API server {milliseconds} ms slower"


@contextmanager
def stop_dns(scene: Scene) -> Iterator[str]:
    with scene.faults.control_plane("dns", "stop"):
        yield "stop DNS"


# ------------------------------------------------------------------------------------------------- a led Deployment


@contextmanager
def delete_order_pod(scene: Scene) -> Iterator[str]:
    pod, grace = scene.order_pod(), scene.rng.choice(["--grace-period=0", "--grace-period=1", "--grace-period=10"])
    scene.orders.kubectl("delete", "pod", pod, "--wait=false", "--force" if grace.endswith("=0") else grace, grace)
    yield f"delete {pod} {grace}"


@contextmanager
def kill_order_pod(scene: Scene) -> Iterator[str]:
    pod = scene.order_pod()
    scene.faults.kill(scene.orders.namespace, [pod])
    yield f"kill {pod}"


@contextmanager
def freeze_order_pod(scene: Scene) -> Iterator[str]:
    pod = scene.order_pod()
    with scene.faults.frozen(scene.orders.namespace, pod):
        yield f"freeze {pod}"


@contextmanager
def restart_orders(scene: Scene) -> Iterator[str]:
    scene.orders.kubectl("rollout", "restart", f"deployment/{scene.orders.name}")
    yield "rolling restart of orders"


@contextmanager
def scale_orders(scene: Scene) -> Iterator[str]:
    replicas = scene.rng.choice([0, 1, 5])
    scene.orders.kubectl("scale", f"deployment/{scene.orders.name}", f"--replicas={replicas}")
    yield f"scale orders to {replicas}"
    scene.orders.kubectl("scale", f"deployment/{scene.orders.name}", "--replicas=3")


CHANGES: tuple[Fault, ...] = (delete_pod, delete_pod, delete_all_pods, restart_all_in_turn, scale, transfer_often)
ORDERS: tuple[Fault, ...] = (
    *(delete_order_pod, delete_order_pod, kill_order_pod, kill_order_pod, freeze_order_pod),
    *(restart_orders, scale_orders),
)
FAILURES: tuple[Fault, ...] = (
    *(kill, kill, kill_all, freeze, freeze, partition, partition, partition_from_api, isolate_node),
    *(stop_api_server, slow_api_server, stop_dns),
)


# ---------------------------------------------------------------------------------------------------------------- run


class Soak:
    def __init__(
        self,
        scene: Scene,
        clients: Sequence[AcknowledgedWrites],
        load: ConnectionLoad,
        names: Sequence[str],
        say: Callable[..., None],
    ) -> None:
        self.problems: list[str] = []
        self._done: Counter[str] = Counter()
        """Faults by name."""
        self._longest_pause_s = 0.0
        self._say = say
        self._scene = scene
        self._clients = clients
        self._load = load
        self._changes = [fault for fault in CHANGES if not names or fault.__name__ in names]
        self._failures = [fault for fault in FAILURES if not names or fault.__name__ in names]
        self._order_faults = [fault for fault in ORDERS if not names or fault.__name__ in names]

    def run(self, seconds: float) -> None:
        """Raises `AssertionError` when something is not as it must be."""
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            start = time.monotonic()
            told = self._cause(self._choose())
            leader = self._scene.release.wait_settled()
            recovered_s = time.monotonic() - start
            self._scene.orders.wait_ready()
            self._scene.orders.wait_led(within_s=30)
            pause_s = max(client.wait_continued(start, within_s=30) for client in self._clients)
            self._longest_pause_s = max(self._longest_pause_s, pause_s)
            self.check()
            self._say(
                f"{told}: all well after {recovered_s:.1f} s, {leader.name} leads in term {leader.term}, "
                f"longest pause of writes {pause_s:.1f} s"
            )
            self._replace_restarted_pods()

    def result(self) -> dict[str, Any]:
        """All figures, for JSON."""
        return {
            "faults": dict(self._done.most_common()),
            "writes": {
                "acknowledged": sum(len(client.times) for client in self._clients),
                "failed": sum(client.failed for client in self._clients),
                "longest_pause_s": self._longest_pause_s,
            },
            "connections": {"answered": self._load.answers.total(), "failed": len(self._load.failures)},
            "problems": self.problems,
        }

    def check(self) -> None:
        for client in self._clients:
            client.assert_complete()
        self._scene.release.assert_never_two_leaders()
        orders = self._scene.orders
        orders.watch.assert_never_two_leaders(orders.leader_service)
        strangers = [pod for pod in self._load.answers if not pod.startswith(f"{orders.name}-")]
        assert not strangers, f"the leader Service led to {strangers}"

    def _choose(self) -> list[Fault]:
        """One of a kind, or two or three of different kinds at about the same time. A failure comes last, so that it is
        undone before a rollout is awaited."""
        rng, kinds = self._scene.rng, [kind for kind in (self._changes, self._order_faults, self._failures) if kind]
        chosen = rng.sample(range(len(kinds)), k=min(len(kinds), rng.choice([1, 1, 1, 2, 2, 3])))
        return [rng.choice(kinds[number]) for number in sorted(chosen)]

    def _cause(self, chosen: Sequence[Fault]) -> str:
        told = []
        with ExitStack() as stack:
            for fault in chosen:
                try:
                    told.append(stack.enter_context(fault(self._scene)))
                except Unanswered:  # the pod is between two lives
                    continue
                self._done[fault.__name__] += 1
                time.sleep(self._scene.rng.uniform(0.0, 1.0))
            lasting_s = self._scene.rng.choice([0.5, 3.0, 12.0])
            time.sleep(lasting_s)
        return f"{', '.join(told)} ({lasting_s:g} s)"

    def _replace_restarted_pods(self) -> None:
        release = self._scene.release
        if worn := [name for name, pod in release.pods.items() if pod.restarts >= _MAX_RESTARTS]:
            release.kubectl("delete", "pod", *worn)
            release.wait_settled()


def main(arguments: Sequence[str] | None = None) -> int:
    """Returns the exit code."""
    parser = argparse.ArgumentParser(prog="soak-cluster", description=__doc__.partition("\n\n")[2])
    known = [fault.__name__ for fault in (*CHANGES, *FAILURES, *ORDERS)]
    options = soak_options.parse(parser, arguments, known, minutes=10.0, only="--faults")
    faults = soak_options.begin(parser.prog)
    say = soak_options.progress(options)
    say(f"seed {options.seed}, {options.minutes:g} minutes")
    try:
        return _run(options, faults, say)
    except AssertionError as error:
        print(f"soak-cluster: {error}", file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        return 130
    finally:
        faults.heal()


def _run(options: argparse.Namespace, faults: Faults, say: Callable[..., None]) -> int:
    with (
        cluster_access.open_access() as access,
        namespace("soak") as name,
        namespace("soak-shop") as shop,
        Release(access, name) as release,
        ExitStack() as stack,
    ):
        image = Image.parse(os.environ["RAFTQ_E2E_IMAGE"])
        release.install(image, *serving(shop))
        release.wait_settled()
        orders = stack.enter_context(LedWorkload(access, shop))
        orders.create(image)
        orders.wait_ready()
        orders.wait_led()
        load = stack.enter_context(ConnectionLoad(access, orders.place(orders.leader_service), clients=1))
        clients = [
            stack.enter_context(AcknowledgedWrites(release, f"{service}-", service))
            for service in (NAME, *release.leader_services)
        ]
        scene = Scene(release, orders, faults, random.Random(options.seed))
        soak = Soak(scene, clients, load, options.only, say)
        try:
            soak.run(options.minutes * 60)
        except AssertionError as error:
            print(f"FAILED: {error}\n{release.evidence()}", file=sys.stderr)
            soak.problems.append(str(error))
        finally:
            result = {"seed": options.seed, **soak.result()}
            print(json.dumps(result, indent=2) if options.json else table(result), flush=True)
        if soak.problems:
            return 1
        say("no acknowledged write was lost, and traffic never had two leaders")
        return 0


def table(result: Mapping[str, Any]) -> str:
    writes, connections = result["writes"], result["connections"]
    lines = [
        f"faults: {', '.join(f'{name} {count}' for name, count in result['faults'].items()) or 'none'}",
        f"writes: {writes['acknowledged']:,} acknowledged, {writes['failed']:,} failed; "
        f"longest pause {writes['longest_pause_s']:.1f} s",
        f"connections to the Deployment: {connections['answered']:,} answered, {connections['failed']:,} failed",
    ]
    return "\n".join(lines)


if __name__ == "__main__":
    sys.exit(main())
