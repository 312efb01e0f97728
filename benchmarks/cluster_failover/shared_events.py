"""The events that hit all contenders at the same time."""

import random
import time
from collections.abc import Callable, Sequence
from functools import partial

from benchmarks.cluster_failover import client, outcomes
from benchmarks.cluster_failover.contender import Contender, PodState
from benchmarks.cluster_failover.outcomes import Round
from benchmarks.cluster_failover.rounds import (
    SCATTER_S,
    ByRoute,
    LeftOut,
    Rounds,
    announce,
    change_leader,
    evaluate_routes,
    side_by_side,
    transfer,
)
from tests.support.cluster.cluster_faults import Faults

API_PAUSE_S = 6
"""Between the renew deadlines of the two Leases. From 8 s on, Kubernetes' own controllers can lose their Leases."""


def all_at_once(
    fault: Callable[[Sequence[Contender], Faults], dict[str, ByRoute]],
    contenders: Sequence[Contender],
    faults: Faults | None,
    rounds: int,
) -> Rounds:
    if faults is None:
        raise LeftOut("needs the fault-injecting test cluster")
    found: Rounds = {each.name: [] for each in contenders}
    for number in range(rounds):
        for name, by_route in fault(contenders, faults).items():
            found[name].append(by_route)
            announce(name, number, rounds, by_route)
    return found


def pause_api_server(contenders: Sequence[Contender], faults: Faults) -> dict[str, ByRoute]:
    side_by_side(Contender.wait_settled, contenders)
    start = contenders[0].client.call("now")
    with faults.control_plane("apiserver", "freeze"):
        time.sleep(API_PAUSE_S)
    resumed_at = contenders[0].client.call("now")

    def measure(contender: Contender) -> ByRoute:
        contender.wait_settled(resumed_at + 3)  # a Lease can change hands a retry period after the pause
        return evaluate_routes(contender, start, lambda seen: Round(outcomes.without_departure(seen)))

    return side_by_side(measure, contenders)


def lose_node(contenders: Sequence[Contender], faults: Faults) -> dict[str, ByRoute]:
    side_by_side(Contender.wait_settled, contenders)
    node = _shared_node(contenders)
    side_by_side(partial(_move_leader, node), contenders)
    time.sleep(random.uniform(0, SCATTER_S))
    formers = {name: answer for name, (_, answer) in side_by_side(Contender.wait_settled, contenders).items()}

    def measure(contender: Contender) -> ByRoute:
        former = formers[contender.name]
        contender.wait_successor(former)
        return evaluate_routes(contender, former.opened_at, lambda seen: Round(outcomes.after_silence(seen, former)))

    with faults.isolated_node(node):
        return side_by_side(measure, contenders)


def _shared_node(contenders: Sequence[Contender]) -> str:
    """Return a node that runs one pod of each contender, but not the client. Prefer one with many leaders."""
    first = contenders[0]
    client_node = PodState.of(first.access.get(f"/api/v1/namespaces/{first.namespace}/pods/{client.POD}")).node
    placed = [list(each.pods().values()) for each in contenders]
    nodes = {pod.node for pod in placed[0]} - {client_node}
    shared = [node for node in nodes if all(sum(pod.node == node for pod in pods) == 1 for pods in placed)]
    if not shared:
        raise LeftOut("no node but the client's has one pod of each contender")
    return max(shared, key=lambda node: sum(pod.is_labelled for pods in placed for pod in pods if pod.node == node))


def _move_leader(node: str, contender: Contender) -> None:
    """Transfer the leadership until a pod of this node has it. A Lease's holder cannot choose its successor."""
    successor = next(pod.name for pod in contender.pods().values() if pod.node == node)
    change_leader(contender, partial(transfer, successor=successor), until=lambda pod: pod.node == node)
