"""`python -m tests.soak.soak_leases [--faults N] [--minutes M] [--seed S] [--only NAME,NAME] [--json]`: random faults
on the test cluster at programs whose Leases the agents release.

Each process says itself that it lives, to its own node, so that an isolated one is heard too. No Lease may be released
before the last word of its holder (`lease_history.py`). The exit code is 1 otherwise, or if none is released at all,
and 130 after Ctrl-C. All faults are undone at the end. The seed determines the faults, but not their timing.

Each Deployment has faults of its own, while one node after the other is lost, or its kubelet is frozen or silent. The
nodes share one clock, so a clock is set back only for the programs.
"""

import argparse
import json
import os
import random
import signal
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import FIRST_EXCEPTION, ThreadPoolExecutor, wait
from contextlib import AbstractContextManager, contextmanager, suppress
from functools import partial
from typing import Any, NamedTuple

from tests.soak import soak_options
from tests.soak.lease_history import Lease, changes, identity, wrong_releases
from tests.support.cluster import cluster_access
from tests.support.cluster.cluster_access import Access, Image
from tests.support.cluster.cluster_faults import Faults
from tests.support.cluster.leasing_workload import CONTAINER, SETTLED_S, LeasingWorkload, releasing, worker
from tests.support.cluster.program_reports import Reports
from tests.support.cluster.raftq_release import STEADY, Release
from tests.support.cluster.route_watch import Watch
from tests.support.waiting import Unanswered

_KINDS = {"plain": 14, "proxied": 3, "named": 3}
"""Numbers of Deployments. `proxied`: with a second container. `named`: the name of the pod is the identity."""
_PROXY = "proxy"
_MAX_RESTARTS = 1
"""The kubelet waits longer after each restart, so pods with more of them are replaced."""


class Target(NamedTuple):
    workload: LeasingWorkload
    pod: str
    """Of the holder."""
    faults: Faults
    rng: random.Random

    def killer(self, by: int = signal.SIGKILL, container: str = CONTAINER) -> Callable[[], None]:
        return self.faults.killer(self.workload.namespace, [self.pod], container, by=by)


def kill_holder(target: Target) -> None:
    """It restarts in place."""
    target.killer()()


def kill_both(target: Target) -> None:
    target.faults.kill(target.workload.namespace, target.workload.pods())


def kill_proxy(target: Target) -> None:
    target.killer(container=_PROXY)()


def exhaust_memory(target: Target) -> None:
    target.killer(signal.SIGUSR1)()


def set_clock_back(target: Target) -> None:
    """It restarts in place, and writes times of the life before into the Lease."""
    target.killer(signal.SIGUSR2)()


def freeze_holder(target: Target) -> None:
    freeze, thaw = target.killer(signal.SIGSTOP), target.killer(signal.SIGCONT)
    freeze()
    time.sleep(target.rng.uniform(1, 12))
    thaw()


def delete_pod(target: Target) -> None:
    target.workload.delete_pod(target.pod, target.rng.choice([1, 5]))


def delete_by_force(target: Target) -> None:
    """The pod is gone at once, and its program lives until the kubelet kills it."""
    target.workload.delete_pod(target.pod, 0)


def evict_pod(target: Target) -> None:
    target.workload.evict_pod(target.pod)


OWN_FAULTS: tuple[Callable[[Target], None], ...] = (
    *(kill_holder, kill_holder, kill_both, kill_proxy, exhaust_memory, set_clock_back, set_clock_back),
    *(freeze_holder, delete_pod, delete_by_force, evict_pod),
)
NODE_FAULTS: tuple[Callable[[Faults, str], AbstractContextManager[object]], ...] = (
    *(Faults.frozen_kubelet, Faults.frozen_kubelet, Faults.silent_kubelet, Faults.silent_kubelet),
    *(Faults.isolated_node, Faults.crashed_node),
)


class Soak:
    def __init__(
        self,
        release: Release,
        workloads: Sequence[LeasingWorkload],
        faults: Faults,
        reports: Reports,
        leases: Watch[Lease],
        say: Callable[[str], None],
    ) -> None:
        self._release = release
        self._workloads = workloads
        self._faults = faults
        self._reports = reports
        self._leases = leases
        self._say = say
        self._caused: list[str] = []
        self._finished = threading.Event()

    def run(self, faults: int, seconds: float, seed: int, names: Sequence[str] = ()) -> None:
        """Cause this number of faults, but begin none after that time. `names`: of the faults. Default: all."""
        end = time.monotonic() + seconds
        own = [each for each in OWN_FAULTS if not names or each.__name__ in names]
        of_nodes = [each for each in NODE_FAULTS if not names or each.__name__ in names]
        work = [partial(self._disturb, each, own) for each in self._workloads] if own else []
        work += [partial(self._disturb_nodes, of_nodes)] if of_nodes else []
        with ThreadPoolExecutor(len(work)) as threads:
            running = [threads.submit(each, random.Random(f"{seed} {number}")) for number, each in enumerate(work)]
            try:
                while len(self._caused) < faults and time.monotonic() < end:
                    if wait(running, 5, FIRST_EXCEPTION).done:
                        break
                    found = self.result()
                    self._say(
                        f"{time.strftime('%X')} {len(self._caused)} faults, {found['released']} releases, "
                        f"{len(found['problems'])} wrong"
                    )
            finally:
                self._finished.set()
        for each in running:
            each.result()
        time.sleep(1)  # a holder that was frozen until now is heard again

    def result(self) -> dict[str, Any]:
        """All figures, for JSON."""
        found = list(changes(self._leases.history))
        released = sum(each.is_release for each in found)
        return {
            "faults": dict(Counter(self._caused).most_common()),
            "released": released,
            "ran out": len(found) - released,
            "problems": list(wrong_releases(found, self._reports.runs).values()),
        }

    def _disturb(self, workload: LeasingWorkload, own: Sequence[Callable[[Target], None]], rng: random.Random) -> None:
        """Most faults meet a holder whose end the agents can prove, the others one that has just begun."""
        while not self._finished.wait(0.5):
            with suppress(Unanswered):  # the pod is between two lives, or has no such container
                held = workload.lease()
                if not self._lives(held.holder):
                    continue
                for pod in workload.pods().values():
                    if pod.restarts > _MAX_RESTARTS and pod.name != held.pod:
                        workload.delete_pod(pod.name)
                if self._finished.wait(rng.uniform(SETTLED_S - 2, SETTLED_S + 1) if rng.random() < 0.8 else 0):
                    return
                fault = rng.choice(own)
                fault(Target(workload, held.pod, self._faults, rng))
                self._caused.append(fault.__name__)

    def _lives(self, holder: str) -> bool:
        since = time.monotonic() - 0.2
        return any(last > since and identity(run) == holder for run, last in self._reports.runs.items())

    def _disturb_nodes(
        self, of_nodes: Sequence[Callable[[Faults, str], AbstractContextManager[object]]], rng: random.Random
    ) -> None:
        """Raft's leader is on one of them."""
        nodes = sorted({pod.node for pod in self._release.pods.values() if pod.node})
        while not self._finished.wait(rng.uniform(3, 10)):
            fault = rng.choice(of_nodes)
            with fault(self._faults, rng.choice(nodes)):
                self._caused.append(fault.__name__)
                self._finished.wait(rng.choice([3, 8, 8, 25, 25, 70]))  # the last: Kubernetes calls the node lost


@contextmanager
def staged(access: Access, image: Image, faults: Faults, say: Callable[[str], None] = print) -> Iterator[Soak]:
    """Agents, and the Deployments with their programs. All faults are undone at the end."""
    names = [f"{kind}{number}" for kind, count in _KINDS.items() for number in range(count)]
    proxy = {"name": _PROXY, "image": image.name, "command": ["sleep", "infinity"]}
    with (
        releasing(access, image, names, *STEADY) as (release, shop),
        Reports(next(iter(release.pods.values())).address or "", faults.sockets_on_nodes) as reports,
    ):
        workloads = [LeasingWorkload(access, shop, name) for name in names]
        leases = Watch(access, f"/apis/coordination.k8s.io/v1/namespaces/{shop}/leases", Lease.of)
        leases.start()
        try:
            for each in workloads:
                kept = {"KEEPS_IDENTITY": "yes"} if each.name.startswith("named") else {}
                others = [proxy] if each.name.startswith("proxied") else []
                each.create(worker(image, {"LISTENER": reports.listener, **kept}), *others)
            for each in workloads:
                each.wait_ready()
            yield Soak(release, workloads, faults, reports, leases, say)
        finally:
            leases.stop()
            faults.heal()


def main(arguments: Sequence[str] | None = None) -> int:
    """Returns the exit code."""
    parser = argparse.ArgumentParser(prog="soak-leases", description=__doc__.partition("\n\n")[2])
    parser.add_argument("--faults", type=int, default=1000, metavar="N", help="[1000]")
    known = [fault.__name__ for fault in (*OWN_FAULTS, *NODE_FAULTS)]
    options = soak_options.parse(parser, arguments, known, minutes=40.0)
    faults = soak_options.begin(parser.prog)
    say = soak_options.progress(options)
    say(f"seed {options.seed}, {options.faults} faults, at most {options.minutes:g} minutes")
    image = Image.parse(os.environ["RAFTQ_E2E_IMAGE"])
    try:
        with cluster_access.open_access() as access, staged(access, image, faults, say) as soak:
            try:
                soak.run(options.faults, options.minutes * 60, options.seed, options.only)
            finally:
                result = {"seed": options.seed, **soak.result()}
                print(json.dumps(result, indent=2) if options.json else summary(result), flush=True)
    except KeyboardInterrupt:
        return 130
    return 1 if result["problems"] or not result["released"] else 0


def summary(result: dict[str, Any]) -> str:
    faults = ", ".join(f"{name} {count}" for name, count in result["faults"].items())
    lines = [
        f"{sum(result['faults'].values())} faults: {faults}",
        f"{result['released']} Leases were released, and {result['ran out']} ran out",
        f"seed {result['seed']}: {len(result['problems']) or 'no'} wrong releases",
    ]
    return "\n".join([*lines, *(f"  {each}" for each in result["problems"])])


if __name__ == "__main__":
    sys.exit(main())
