"""Benchmarks the loss of a node: how soon its singletons run again, and whether those on other nodes keep running.

Each of six singletons has a pod on every node. Before each round, two of them are moved to each node.
"""

import random
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from typing import NamedTuple

from benchmarks.optional.singletons import elections
from benchmarks.shared.figures import Figure, figure
from benchmarks.shared.progress import say
from benchmarks.shared.stage import Stage
from tests.support import timeouts
from tests.support.cluster.cluster_access import HTTP_PORT, Access, Image
from tests.support.cluster.cluster_faults import Faults
from tests.support.cluster.elected_workload import ElectedWorkload, let_agents_read_pods
from tests.support.cluster.program_reports import Reports, Run
from tests.support.cluster.raftq_release import NAME, Release, namespace
from tests.support.waiting import eventually

_PER_NODE = 2


class Loss(NamedTuple):
    """The result of one round."""

    seconds: list[float]
    """For each singleton on the lost node, the time until it ran on another node."""
    healthy: int
    """Number of singletons on the other nodes."""
    attached: int
    """Number of the healthy singletons whose wrapper was connected to the lost node's agent."""
    stopped: list[Run]
    """The healthy singletons' programs that stopped, during the loss or the node's return."""


class SpreadSingletons:
    def __init__(
        self, release: Release, faults: Faults, reports: Reports, workloads: Sequence[ElectedWorkload]
    ) -> None:
        self.reports = reports
        self.workloads = workloads
        self._release = release
        self._faults = faults
        nodes = sorted({pod.node or "" for pod in release.pods.values()})
        assert len(nodes) == len(release.members), f"each agent needs a node of its own, but they are on {nodes}"
        self._homes = {each: nodes[number % len(nodes)] for number, each in enumerate(workloads)}
        """The node on which each singleton runs at the start of a round."""

    def lose_node(self, *, of_leader: bool) -> Loss:
        """Isolate the node of Raft's leader or of a follower, until its singletons run on other nodes."""
        release = self._release
        runs = self._move_home()
        time.sleep(1 + random.random())  # the loss must not always fall at the same point between two renewals
        leader = release.wait_settled().name
        agent = leader if of_leader else random.choice([name for name in release.members if name != leader])
        node = release.pods[agent].node or ""
        healthy = [run for each, run in runs.items() if self._homes[each] != node]
        attached = self._count_attached(agent, healthy)
        with self._faults.lost_node(node) as start:
            seconds = [self._wait_replaced(each, start) for each in runs if self._homes[each] == node]
        self._wait_all_joined()
        loss = Loss(seconds, len(healthy), attached, stopped_runs(self.reports, healthy))
        say(
            f"lost {node} with the {'leader' if of_leader else 'follower'} {agent}: running again after "
            f"{', '.join(f'{each:.2f}' for each in seconds)} s; of {loss.healthy} healthy singletons, "
            f"{attached} used that agent and {len(loss.stopped)} stopped"
        )
        for run in loss.stopped:
            say(f"{run}:\n{self.workloads[0].kubectl('logs', run.pod, '--timestamps', '--tail=12')}")
        return loss

    def _wait_replaced(self, workload: ElectedWorkload, start: float) -> float:
        after = partial(self.reports.next_after, start, workload.name)
        return eventually(after, f"the next program of {workload.name}", timeouts.RECOVERY_S).started - start

    def _wait_all_joined(self) -> None:
        def have_joined() -> bool:
            listed = self._release.listed("elections")
            found = [listed.get(each.name) for each in self.workloads]
            return all(
                each and each["runs"] and len(each["waiting"]) == len(self._release.members) - 1 for each in found
            )

        self._release.wait_settled()
        eventually(have_joined, "a standby on each other node", timeouts.RECOVERY_S, every_s=0.2)

    def _move_home(self) -> dict[ElectedWorkload, Run]:
        self._wait_all_joined()
        runs = {
            each: eventually(partial(self._run_at_home, each), f"{each.name} to run on {node}", every_s=0.2)
            for each, node in self._homes.items()
        }
        self._wait_all_joined()
        return runs

    def _run_at_home(self, workload: ElectedWorkload) -> Run | None:
        """Return the singleton's program if it runs on its node. Otherwise, request a move to that node."""
        release = self._release
        home = next(pod.name for pod in workload.pods().values() if pod.node == self._homes[workload])
        run = workload.wait_running()
        if run.pod == home:
            return run
        leader = release.place(release.pods[release.wait_settled().name])
        wanted = {"namespace": workload.namespace, "to": home}
        release.ask(leader, "POST", f"/v1/elections/{workload.name}/move", wanted, 30.0)
        return None

    def _count_attached(self, agent: str, runs: Sequence[Run]) -> int:
        clients = self._faults.clients(self._release.namespace, agent, HTTP_PORT)
        pods = self._release.access.get(f"/api/v1/namespaces/{self.workloads[0].namespace}/pods")["items"]
        addresses = {pod["metadata"]["name"]: pod["status"].get("podIP") for pod in pods}
        return sum(addresses[run.pod] in clients for run in runs)


def stopped_runs(reports: Reports, runs: Sequence[Run], within_s: float = 2.0) -> list[Run]:
    """Return those of the programs that send no further report within this time."""
    since = time.monotonic()
    while True:
        is_last, latest = time.monotonic() > since + within_s, reports.runs
        silent = [run for run in runs if latest[run] < since]
        if is_last or not silent:
            return silent
        time.sleep(0.02)


@contextmanager
def spread_singletons(
    access: Access, image: Image, release: Release, faults: Faults, *options: str
) -> Iterator[SpreadSingletons]:
    """Create the singletons in a new namespace. `options` are those of `raftq run`."""
    address = release.pods[release.wait_settled().name].address or ""
    count = len(release.members)
    with namespace("jobs") as shop, Reports(address, faults.sockets_on_nodes) as reports:
        let_agents_read_pods(shop, release.namespace)
        server = f"http://{NAME}.{release.namespace}:{HTTP_PORT}"
        workloads = [
            ElectedWorkload(access, shop, server, reports, f"{shop}-{number}") for number in range(_PER_NODE * count)
        ]
        for workload in workloads:
            spread = {
                "maxSkew": 1,
                "topologyKey": "kubernetes.io/hostname",
                "whenUnsatisfiable": "DoNotSchedule",
                "labelSelector": {"matchLabels": {"app": workload.name}},
            }
            workload.create(image, count, *options, topologySpreadConstraints=[spread])
        yield SpreadSingletons(release, faults, reports, workloads)


def measure_short_lease_nodes(stage: Stage) -> Iterator[Figure]:
    return _lose_nodes(stage, 5, (True, stage.rounds, "median 6.5"))


def measure_default_lease_nodes(stage: Stage) -> Iterator[Figure]:
    return _lose_nodes(stage, 10, (True, stage.few_rounds, ""), (False, stage.few_rounds, ""))


def _lose_nodes(stage: Stage, lease_s: int, *cases: tuple[bool, int, str]) -> Iterator[Figure]:
    """Each case gives whether Raft's leader is on the lost node, the number of rounds, and the goal."""
    options = ("--lease", str(lease_s))
    with spread_singletons(stage.access, stage.image, stage.release, stage.faults, *options) as spread:
        for of_leader, rounds, goal in cases:
            losses = [spread.lose_node(of_leader=of_leader) for _ in range(rounds)]
            what = (
                f"node with a Raft {'leader' if of_leader else 'follower'} isolated {rounds} times, lease {lease_s} s"
            )
            seconds = [each for loss in losses for each in loss.seconds]
            yield figure(f"{what} → its singletons run on another node", "s", goal, seconds)
            healthy, attached = sum(loss.healthy for loss in losses), sum(loss.attached for loss in losses)
            yield figure(
                f"{what}: stopped singletons on other nodes",
                f"of {healthy}, of which {attached} used the lost agent",
                "0",
                [sum(len(loss.stopped) for loss in losses)],
            )
        overlaps = elections.check_runs(spread.reports, spread.workloads)
        yield figure("two instances ran at the same time", "times", "0", [len(overlaps)])
