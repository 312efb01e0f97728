"""The events that hit all contenders at the same time."""

import json
import random
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, nullcontext
from functools import partial
from http import HTTPStatus

import msgspec

from benchmarks.failover.comparison import client, installation, outcomes
from benchmarks.failover.comparison.client import BenchmarkFailed
from benchmarks.failover.comparison.contender import MAIN_ROUTE, ONE_REPLICA, Contender, PodState
from benchmarks.failover.comparison.outcomes import Answer, Round
from benchmarks.failover.comparison.placement import gather_leaders
from benchmarks.failover.comparison.rounds import (
    SCATTER_S,
    ByRoute,
    LeftOut,
    Rounds,
    Tally,
    begin,
    evaluate_records,
    evaluate_routes,
    explain,
    pause,
    side_by_side,
)
from benchmarks.shared.progress import say
from raftq_k8s.status.node import Failover
from tests.support import timeouts
from tests.support.cluster.cluster_access import Access, kubectl
from tests.support.cluster.cluster_faults import Faults
from tests.support.cluster.raftq_release import NAME

API_PAUSE_S = 6
"""Between the renew deadlines of the two Leases. From 8 s on, Kubernetes' own controllers can lose their Leases."""
BUSY_S = 300
SLOW_API_MS = 500
"""On the busy day, the API server pauses for this long after every 100 ms."""
DEFAULT_TOLERATION_S = 300
"""The time for which Kubernetes leaves a pod on a node that it has marked as unreachable."""
NEEDS_FAULTS = "needs the fault-injecting test cluster"
_ONE_REPLICA_ROUNDS = 2
"""One replica loses its node at most this often, because each round takes minutes."""
_HANG_S = 10.0
"""A node stays lost for this long after new connections reach all successors. Linux would retransmit for 15 minutes."""

SharedRound = Callable[[Sequence[Contender], Tally], None]


class _History(msgspec.Struct):
    failovers: list[Failover]


def repeat(run_round: SharedRound, groups: Sequence[Sequence[Contender]]) -> Rounds:
    """Run one round for each group of contenders, until a round fails. Raises `LeftOut` or `Incomplete`."""
    tally = Tally()
    for number, contenders in enumerate(groups):
        try:
            run_round(contenders, tally)
        except Exception as error:
            if isinstance(error, LeftOut) and number == 0:
                raise
            tally.errors.append(str(error) if isinstance(error, LeftOut) else explain(error))
        if tally.errors:
            break
    return tally.result()


def _begin_all(contenders: Sequence[Contender]) -> dict[str, Answer]:
    """Prepare a round at a random moment, and return the latest answer of each contender."""
    time.sleep(random.uniform(0, SCATTER_S))
    return {name: answer for name, (_, answer) in side_by_side(begin, contenders).items()}


# ------------------------------------------------------------------------------------------------ the paused API server


def pause_api_server(contenders: Sequence[Contender], faults: Faults | None, rounds: int) -> Rounds:
    if faults is None:
        raise LeftOut(NEEDS_FAULTS)
    return repeat(partial(_api_round, faults), [contenders] * rounds)


def _api_round(faults: Faults, contenders: Sequence[Contender], tally: Tally) -> None:
    formers = _begin_all(contenders)
    with faults.control_plane("apiserver", "freeze"):
        time.sleep(API_PAUSE_S)
    resumed_at = contenders[0].client.call("now")

    def measure(contender: Contender) -> ByRoute:
        contender.wait_settled(resumed_at + 3)  # a Lease can change hands a retry period after the pause
        since = formers[contender.name].opened_at
        return evaluate_routes(contender, since, lambda seen: Round(outcomes.without_departure(seen)))

    side_by_side(partial(tally.measure, measure, 1), contenders)


# ------------------------------------------------------------------------------------------------------------ the drain


def drain_node(contenders: Sequence[Contender], faults: Faults | None, rounds: int) -> Rounds:
    return repeat(_drain_round, [contenders] * rounds)


def _drain_round(contenders: Sequence[Contender], tally: Tally) -> None:
    node = gather_leaders(contenders)
    formers = _begin_all(contenders)
    with cordoned(contenders[0].access, node):
        side_by_side(partial(_evict_from, node), contenders)

    def measure(contender: Contender) -> ByRoute:
        former = formers[contender.name]
        contender.wait_settled(contender.client.call("now"), other_than=former)
        departures = contender.records(former.opened_at).departures
        return evaluate_routes(
            contender, former.opened_at, lambda seen: Round(outcomes.after_departures(seen, departures))
        )

    side_by_side(partial(tally.measure, measure, 1), contenders)


@contextmanager
def cordoned(access: Access, node: str) -> Iterator[None]:
    """Cordon a node, and uncordon it afterwards, even after an error or an interruption. Raises `LeftOut`."""
    if access.api("PATCH", f"/api/v1/nodes/{node}?dryRun=All", {}).status == HTTPStatus.FORBIDDEN:
        raise LeftOut("needs the permission to cordon a node")
    try:
        kubectl("cordon", node)
        yield
    finally:
        kubectl("uncordon", node)


def _evict_from(node: str, contender: Contender) -> None:
    """Evict the contender's pods from a node and wait until they are gone, as `kubectl drain` does."""
    for pod in contender.pods().values():
        if pod.node == node:
            contender.wait(partial(_try_eviction, contender, pod), f"the eviction of {pod.name}")
            contender.wait_gone(pod)


def _try_eviction(contender: Contender, pod: PodState) -> bool:
    """Request an eviction. Return `False` if a PodDisruptionBudget does not allow it yet."""
    eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod.name}}
    path = f"/api/v1/namespaces/{contender.namespace}/pods/{pod.name}/eviction"
    answer = contender.access.api("POST", path, eviction)
    if answer.status not in (HTTPStatus.OK, HTTPStatus.CREATED, HTTPStatus.TOO_MANY_REQUESTS):
        raise BenchmarkFailed(f"cannot evict {pod.name}: {answer.status} {answer.body[:300]!r}")
    return answer.status != HTTPStatus.TOO_MANY_REQUESTS


# --------------------------------------------------------------------------------------------------------- the busy day


def busy_day(contenders: Sequence[Contender], faults: Faults | None, rounds: int, seconds: int = BUSY_S) -> Rounds:
    return repeat(partial(_busy_round, faults, seconds), [contenders] * rounds)


def describe_busy_day(seconds: int, has_faults: bool) -> str:
    slow = f"paused for {SLOW_API_MS} ms after every 100 ms" if has_faults else f"was not slow: that {NEEDS_FAULTS}"
    return f"a neighbour pod used all processors for {seconds} s, and the API server {slow}"


def _busy_round(faults: Faults | None, seconds: int, contenders: Sequence[Contender], tally: Tally) -> None:
    node = gather_leaders(contenders)
    formers = _begin_all(contenders)
    with _neighbour(contenders[0], node, seconds), faults.slow_api_server(SLOW_API_MS) if faults else nullcontext():
        say(f"  the neighbour runs on {node} for {seconds} s")
        pause(contenders[0], seconds)
    calm_at = contenders[0].client.call("now")

    def measure(contender: Contender) -> ByRoute:
        former = formers[contender.name]
        leader, _ = contender.wait_settled(calm_at + 3)  # as after the pause of the API server
        found = evaluate_routes(contender, former.opened_at, lambda seen: Round(outcomes.without_departure(seen)))
        if contender.name == NAME:
            history = msgspec.json.decode(contender.client.call("cluster_view", leader.address), type=_History)
            causes = outcomes.leader_changes(history.failovers, former)
            found[MAIN_ROUTE] = found[MAIN_ROUTE]._replace(leader_changes=causes)
        return found

    side_by_side(partial(tally.measure, measure, 1), contenders)


@contextmanager
def _neighbour(beside: Contender, node: str, seconds: int) -> Iterator[None]:
    """Run a pod that uses all processors of a node. It exits by itself, even if the benchmark is killed."""
    pods = f"/api/v1/namespaces/{beside.namespace}/pods"
    pod = installation.neighbour_pod(beside.access.get(f"{pods}/{client.POD}")["spec"], node, seconds)
    name = pod["metadata"]["name"]

    def has_started() -> bool:
        status = beside.access.get(f"{pods}/{name}")["status"]
        if status["phase"] == "Failed":
            raise BenchmarkFailed(f"the neighbour pod failed: {status.get('message') or 'its program exited'}")
        return bool(status["phase"] != "Pending")

    try:
        kubectl("--namespace", beside.namespace, "create", "--filename", "-", feed=json.dumps(pod))
        beside.wait(has_started, "the neighbour pod")
        yield
        beside.wait(has_started, "the status of the neighbour pod")  # the figures mean nothing if it has failed
    finally:
        kubectl("--namespace", beside.namespace, "delete", "pod", name, "--ignore-not-found")


# -------------------------------------------------------------------------------------------------------- the lost node


def lose_node(
    contenders: Sequence[Contender],
    faults: Faults | None,
    rounds: int,
    toleration_s: int = DEFAULT_TOLERATION_S,
    raftq_rounds: int | None = None,
) -> Rounds:
    if faults is None:
        raise LeftOut(NEEDS_FAULTS)
    return repeat(partial(_node_round, faults, toleration_s), node_groups(contenders, rounds, raftq_rounds))


def node_groups(
    contenders: Sequence[Contender], rounds: int, raftq_rounds: int | None = None
) -> list[Sequence[Contender]]:
    """Return the contenders of each round. Those with fewer rounds join the last ones, which saves faults."""
    special = {NAME: raftq_rounds or rounds, ONE_REPLICA: min(rounds, _ONE_REPLICA_ROUNDS)}
    counts = {each.name: special.get(each.name, rounds) for each in contenders}
    return [[each for each in contenders if counts[each.name] >= left] for left in range(max(counts.values()), 0, -1)]


def _node_round(faults: Faults, toleration_s: int, contenders: Sequence[Contender], tally: Tally) -> None:
    node = gather_leaders(contenders)
    formers = _begin_all(contenders)
    all_have_successors = threading.Barrier(len(contenders))

    def measure(contender: Contender) -> ByRoute:
        former = formers[contender.name]
        try:
            found = _new_connections(contender, former, toleration_s)
        finally:  # the node stays lost for the slowest contender anyway, so the open connections get that time too
            all_have_successors.wait()
        pause(contender, _HANG_S)
        return {route: _with_open_connection(figures, contender, route, former) for route, figures in found.items()}

    with faults.isolated_node(node):
        side_by_side(partial(tally.measure, measure, 1), contenders)


def _new_connections(contender: Contender, former: Answer, toleration_s: int) -> ByRoute:
    """Wait until new connections reach a successor, and evaluate them."""
    expected_s = 0.0 if contender.has_election else toleration_s + timeouts.CONDITION_S
    if expected_s:
        say(f"  {contender.name}: waiting about {expected_s:g} s for Kubernetes to replace the pod")
    contender.wait_successor(former, expected_s)
    return evaluate_records(contender, former.opened_at, lambda seen: Round(outcomes.after_silence(seen, former)))


def _with_open_connection(figures: Round, contender: Contender, route: str, former: Answer) -> Round:
    """Add what the long-lived client of a route has seen until now."""
    until = contender.client.call("now")
    records = contender.records(former.opened_at, route)
    wait = outcomes.open_wait(records.answers, former, records.connections, until)
    return figures._replace(open_wait=wait, disconnections=records.disconnections)
