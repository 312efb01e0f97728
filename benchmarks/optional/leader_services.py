"""Measures the failover times and the resource usage of the leader Services of an unmodified Deployment."""

import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager

from prometheus_client.samples import Sample

from benchmarks.shared.agent_metrics import scrape, total
from benchmarks.shared.figures import Figure, figure
from benchmarks.shared.stage import Stage
from tests.support.cluster.cluster_access import Access, Image
from tests.support.cluster.cluster_faults import Faults
from tests.support.cluster.led_workload import ConnectionLoad, LedWorkload
from tests.support.cluster.raftq_release import STEADY, Release, namespace, serving
from tests.support.waiting import eventually

_CALM_S = 2.0
"""kube-proxy applies changes once a second."""
_AFTER_SILENCE_S = 12.0
"""Pause before isolating a node, because agents replace an unresponsive active pod at most once every 10 s."""


@contextmanager
def led(access: Access, image: Image) -> Iterator[tuple[Release, LedWorkload]]:
    """Agents in one namespace, and a Deployment of three in another."""
    with namespace("agents") as own, namespace("shop") as shop, Release(access, own) as release:
        release.install(image, *serving(shop))
        workload = LedWorkload(access, shop)
        workload.create(image)
        workload.wait_ready()
        workload.wait_led()
        yield release, workload


def kill_leaders(workload: LedWorkload, faults: Faults, rounds: int) -> list[float]:
    """Seconds from each SIGKILL to the first answer of another pod. Then the killed pod is replaced, because the
    kubelet delays restarts."""
    seconds = []
    for _ in range(rounds):
        workload.wait_ready()
        time.sleep(_CALM_S)
        leader = workload.wait_led()
        kill = faults.killer(workload.namespace, [leader])
        seconds.append(workload.time_failover(workload.place(workload.leader_service), leader, kill))
        workload.kubectl("delete", "pod", leader, "--grace-period=1")
    return seconds


def replace_pods(access: Access, workload: LedWorkload) -> Iterator[tuple[str, ConnectionLoad]]:
    """A rolling restart, the deletion of the active pod and a scale-down, each under load."""
    place = workload.place(workload.leader_service)
    steps: dict[str, Callable[[], object]] = {
        "a rolling restart": lambda: workload.kubectl("rollout", "restart", f"deployment/{workload.name}"),
        "the deletion of the active pod": lambda: workload.kubectl(
            "delete", "pod", workload.wait_led(), "--wait=false"
        ),
        "a scale-down to one replica": lambda: workload.kubectl("scale", f"deployment/{workload.name}", "--replicas=1"),
    }
    for what, step in steps.items():
        workload.wait_ready()
        with ConnectionLoad(access, place) as load:
            time.sleep(1)
            step()
            workload.wait_ready()
            time.sleep(5)  # until the last pod has ended
            eventually(lambda: load.answers.total() >= 3_400, "3,400 responses through the leader Service", 300)
        yield what, load


def routed_pods(access: Access, namespace: str) -> Counter[str]:
    """Count the leader Services that route to each pod."""
    path = f"/apis/discovery.k8s.io/v1/namespaces/{namespace}/endpointslices"
    selector = "?labelSelector=endpointslice.kubernetes.io/managed-by=raftq"
    slices = access.api("GET", path + selector).json()["items"]
    return Counter(end["targetRef"]["name"] for each in slices for end in each.get("endpoints") or ())


def cut_off_half(access: Access, halves: Sequence[LedWorkload], faults: Faults) -> float:
    """Isolate the node of the first workload's active pod, and return the seconds until no Service routes to it.

    If the second workload's active pod is on the same node, that pod is deleted first.
    """
    first, second = halves
    lost = first.wait_led()
    node = first.pods()[lost].node
    if second.pods()[second.wait_led()].node == node:
        second.kubectl("delete", "pod", second.wait_led())
        second.wait_ready()
    time.sleep(_AFTER_SILENCE_S)
    start = time.monotonic()
    with faults.isolated_node(node):
        eventually(
            lambda: lost not in routed_pods(access, first.namespace),
            "all leader Services to stop routing to the isolated pod",
            90,
        )
        return time.monotonic() - start


def cut_off_nodes(release: Release, workload: LedWorkload, faults: Faults, rounds: int) -> list[float]:
    """Isolate the active pod's node in each round, and return the seconds until another pod responds.

    The time starts when the isolating command returns. That command takes 0.3 s, and takes effect in its last 0.03 s.
    In every second round, the agents' leader is first moved to the same node.
    """
    seconds = []
    for number in range(rounds):
        workload.wait_ready()
        time.sleep(_AFTER_SILENCE_S)
        leader = workload.wait_led()
        node = workload.pods()[leader].node
        raft = release.wait_settled().name
        there = next((name for name, pod in release.pods.items() if pod.node == node), raft)
        if number % 2 == 0 and there != raft:
            release.kubectl("exec", raft, "--", "raftq", "transfer", there)
            release.wait_settled()
        place = workload.place(workload.leader_service)
        with faults.isolated_node(node):
            seconds.append(workload.time_failover(place, leader))
    return seconds


def measure_service_kills(stage: Stage) -> Iterator[Figure]:
    with led(stage.access, stage.image) as (_, workload):
        seconds = kill_leaders(workload, stage.faults, stage.rounds)
    yield figure(
        "active pod killed → another pod responds through the leader Service", "s", "median 0.35, slowest 1.5", seconds
    )


def measure_service_nodes(stage: Stage) -> Iterator[Figure]:
    with led(stage.access, stage.image) as (release, workload):
        seconds = cut_off_nodes(release, workload, stage.faults, stage.few_rounds)
    yield figure("active pod's node isolated → another pod responds through the leader Service", "s", "3", seconds)


def measure_service_rollout(stage: Stage) -> Iterator[Figure]:
    with led(stage.access, stage.image) as (_, workload):
        for what, load in replace_pods(stage.access, workload):
            of = f"(of {load.answers.total():,}) through a leader Service during {what}"
            yield figure(f"failed connections {of}", "connections", "0", [len(load.failures)])
            yield figure(f"changes of the active pod during {what}", "changes", "1", [len(load.changes) - 1])


def measure_many_services(stage: Stage) -> Iterator[Figure]:
    """Two hundred leader Services, half of them for each of two Deployments."""
    count = 200
    with led(stage.access, stage.image) as (release, first):
        second = LedWorkload(stage.access, first.namespace, "invoices")
        second.create(stage.image)
        second.wait_ready()
        before = scrape(release, release.wait_settled().name)
        for half in (first, second):
            half.create_leader_services(count // 2 - 1)
        created = time.monotonic()
        eventually(
            lambda: routed_pods(stage.access, first.namespace).total() == count,
            "all leader Services to have an active pod",
            300,
        )
        yield figure(f"{count} leader Services created → all have an active pod", "s", "", [time.monotonic() - created])
        cpu, after = _watch_idle(release, stage)
        yield figure(f"CPU usage of the leader with {count} idle leader Services", "% of a core", "20", [cpu])
        memory = total(after, "process_resident_memory_bytes") - total(before, "process_resident_memory_bytes")
        yield figure(
            f"additional memory usage of the leader with {count} leader Services", "MiB", "30", [memory / 2**20]
        )
        seconds = cut_off_half(stage.access, (first, second), stage.faults)
        yield figure(
            f"node with the active pod of half of {count} leader Services isolated → none routes to that pod",
            "s",
            "5",
            [seconds],
        )


def measure_many_namespaces(stage: Stage) -> Iterator[Figure]:
    """A thousand leader Services in twenty namespaces, each with a Deployment."""
    count = 20
    with ExitStack() as stack:
        own, *shops = [stack.enter_context(namespace(name)) for name in ("agents", *["shop"] * count)]
        release = stack.enter_context(Release(stage.access, own))
        release.install(stage.image, *STEADY, *serving(*shops))
        for shop in shops:
            workload = LedWorkload(stage.access, shop)
            workload.create(stage.image, 1)
            workload.wait_ready()
            workload.create_leader_services(49)

        def routed() -> int:
            return sum(routed_pods(stage.access, shop).total() for shop in shops)

        eventually(lambda: routed() == 50 * count, "all leader Services to have an active pod", 600, every_s=5)
        what = f"{50 * count} leader Services in {count} namespaces"
        term = release.wait_settled().term
        cpu, _ = _watch_idle(release, stage)
        yield figure(f"CPU usage of the leader with {what}", "% of a core", "50", [cpu])
        elections = release.wait_settled().term - term
        yield figure(f"Raft elections with {what}", "elections", "0", [elections])


def _watch_idle(release: Release, stage: Stage) -> tuple[float, list[Sample]]:
    """Return the leader's CPU usage as a percentage of one core, and the leader's metrics."""
    time.sleep(20)  # until what was created has settled
    leader, start = release.wait_settled().name, time.monotonic()
    before = scrape(release, leader)
    time.sleep(min(60.0, stage.idle_seconds))
    after, passed_s = scrape(release, leader), time.monotonic() - start
    cpu = total(after, "process_cpu_seconds_total") - total(before, "process_cpu_seconds_total")
    return 100 * cpu / passed_s, after
