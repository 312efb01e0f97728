"""The steps that the rounds of all events share."""

import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor, as_completed
from typing import TypeVar

from benchmarks.cluster_failover.client import BenchmarkFailed
from benchmarks.cluster_failover.contender import MAIN_ROUTE, Contender, PodState
from benchmarks.cluster_failover.outcomes import Answer, Round
from benchmarks.progress import say
from tests.support.cluster.cluster_access import kubectl

MAX_CHANGES = 20
"""Limits the changes of leader that prepare one round. A Lease goes to the wanted pod every second time on average."""
SCATTER_S = 2.0
"""Each round starts at a random moment of this period, so that it is in step with no renewal and no other contender."""

Found = TypeVar("Found")
ByRoute = dict[str, Round]
Rounds = dict[str, list[ByRoute]]
"""The rounds of an event by contender."""


class LeftOut(Exception):
    """This cluster does not allow the event. The message gives the reason."""


def side_by_side(measure: Callable[[Contender], Found], contenders: Sequence[Contender]) -> dict[str, Found]:
    """Run a function for all contenders at the same time. An error or an interruption stops all of them."""
    with ThreadPoolExecutor(len(contenders)) as threads:
        try:
            futures = {each.name: threads.submit(measure, each) for each in contenders}
            for future in as_completed(futures.values()):
                future.result()
        except BaseException:
            contenders[0].client.close()
            raise
    return {name: future.result() for name, future in futures.items()}


def pause(contender: Contender, seconds: float) -> None:
    """Sleep, but stop with the client."""
    until = contender.client.call("now") + seconds
    while (left_s := until - contender.client.call("now")) > 0:
        time.sleep(min(left_s, 0.5))


def announce(name: str, number: int, rounds: int, found: ByRoute) -> None:
    outcome = found[MAIN_ROUTE].outcome
    figures = f"requests failed or waited for {outcome.disrupted_s:.2f} s, and {outcome.failed} failed"
    say(f"  {name}, round {number + 1} of {rounds}: {figures}")


def replace(contender: Contender, pod: PodState) -> None:
    """Replace a pod without draining it."""
    kubectl("--namespace", contender.namespace, "delete", "pod", pod.name, "--grace-period=1", "--wait=false")
    contender.wait(lambda: contender.pods().get(pod.name, pod).uid != pod.uid, f"the replacement of {pod.name}")


def evaluate_routes(contender: Contender, since: float, evaluate: Callable[[Sequence[Answer]], Round]) -> ByRoute:
    """Evaluate the answers on each route from a time on."""
    try:
        return {route: evaluate(contender.records(since, route).answers) for route in contender.routes}
    except ValueError as error:
        raise BenchmarkFailed(f"{contender.name}: {error}. If the nodes are overloaded, run again later") from None


def change_leader(
    contender: Contender, cause: Callable[[Contender, PodState], None], until: Callable[[PodState], bool]
) -> tuple[PodState, Answer]:
    """Repeat an event until a suitable pod leads. Return that pod and its latest answer."""
    leader, answer = contender.wait_settled()
    for _ in range(MAX_CHANGES):
        if until(leader):
            return leader, answer
        cause(contender, leader)
        leader, answer = contender.wait_settled(other_than=answer)
    raise BenchmarkFailed(
        f"{contender.name}: no pod that suits the event became the leader in {MAX_CHANGES} attempts. "
        "If the nodes are overloaded, run again later"
    )


def transfer(contender: Contender, leader: PodState, successor: str | None = None) -> None:
    contender.client.call("transfer", leader.name, leader.address, contender.token(), successor)
