"""The events of the benchmark. Each one measures some rounds, for all contenders."""

import random
import signal
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor, as_completed
from functools import partial
from typing import NamedTuple, TypeVar

from benchmarks.cluster_failover import client, outcomes
from benchmarks.cluster_failover.client import PYTHON, BenchmarkFailed
from benchmarks.cluster_failover.contender import ELECTOR, REPLICAS, Contender, PodState
from benchmarks.cluster_failover.installation import IN_PODS
from benchmarks.cluster_failover.outcomes import Answer, Cost, Outcome
from benchmarks.progress import say
from tests.support.cluster.cluster_access import CommandFailed, kubectl
from tests.support.cluster.cluster_faults import Faults
from tests.support.cluster.raftq_release import NAME

API_PAUSE_S = 6
"""Between the renew deadlines of the two Leases. From 8 s on, Kubernetes' own controllers can lose their Leases."""
_IDLE_S = 64.0
"""Twice the interval at which an agent reads its pods."""
_MAX_CHANGES = 20
"""Limits the changes of leader that prepare one round. A Lease goes to the wanted pod every second time on average."""
_SCATTER_S = 2.0
"""Each round starts at a random moment of this period, so that it is in step with no renewal and no other contender."""

Found = TypeVar("Found")
Rounds = dict[str, list[Outcome]]
"""The outcomes of an event by contender."""


class LeftOut(Exception):
    """This cluster does not allow the event. The message gives the reason."""


class Event(NamedTuple):
    title: str
    measure: Callable[[Sequence[Contender], Faults | None, int], Rounds]
    divisor: int = 1
    """A slow event runs only this fraction of the rounds."""
    first_figure: str = "all traffic at new leader"
    """The meaning of `Outcome.moved_s`."""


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


def measure_idle(contender: Contender) -> Cost:
    def read() -> list[outcomes.Usage]:
        return [outcomes.usage(contender.client.call("metrics", pod.address)) for pod in contender.pods().values()]

    contender.wait_settled()
    _pause(contender, 5)  # until the writes that follow an election are over
    before, start = read(), contender.client.call("now")
    _pause(contender, _IDLE_S)
    return outcomes.cost(before, read(), contender.client.call("now") - start)


def _pause(contender: Contender, seconds: float) -> None:
    """Sleep, but stop with the client."""
    until = contender.client.call("now") + seconds
    while (left_s := until - contender.client.call("now")) > 0:
        time.sleep(min(left_s, 0.5))


def _announce(name: str, number: int, rounds: int, outcome: Outcome) -> None:
    say(f"  {name}, round {number + 1} of {rounds}: {outcome.moved_s:.2f} s, {outcome.failed} failed requests")


# ---------------------------------------------------------------------------------------------- events of one contender


def _each_on_its_own(
    cause: Callable[[Contender, PodState], None], contenders: Sequence[Contender], faults: Faults | None, rounds: int
) -> Rounds:
    def measure(contender: Contender) -> list[Outcome]:
        found = []
        for number in range(rounds):
            found.append(_round(cause, contender))
            _announce(contender.name, number, rounds, found[-1])
        return found

    # raftq's release has several Services that change in each round, and kube-proxy would delay or hasten the changes
    # of the others. A Lease's only Service changes rarely, so the Leases can share their long waits.
    groups = [each for each in contenders if each.name == NAME], [each for each in contenders if each.name != NAME]
    return {name: found for group in groups if group for name, found in side_by_side(measure, group).items()}


def _round(cause: Callable[[Contender, PodState], None], contender: Contender) -> Outcome:
    # Kubernetes would delay a second restart.
    leader, former = _change_leader(contender, _delete, until=lambda pod: cause is not _kill or not pod.restarts)
    _pause(contender, random.uniform(0, _SCATTER_S))
    start = contender.client.call("now")
    cause(contender, leader)
    contender.wait_settled(contender.client.call("now"), other_than=former)
    departures = contender.records(start).departures
    try:
        return outcomes.after_departures(contender.records(former.opened_at).answers, departures)
    except ValueError as error:
        raise BenchmarkFailed(f"{contender.name}: {error}. If the nodes are overloaded, run again later") from None


def _change_leader(
    contender: Contender, cause: Callable[[Contender, PodState], None], until: Callable[[PodState], bool]
) -> tuple[PodState, Answer]:
    """Repeat an event until a suitable pod leads. Return that pod and its latest answer."""
    leader, answer = contender.wait_settled()
    for _ in range(_MAX_CHANGES):
        if until(leader):
            return leader, answer
        cause(contender, leader)
        leader, answer = contender.wait_settled(other_than=answer)
    raise BenchmarkFailed(
        f"{contender.name}: no pod that suits the event became the leader in {_MAX_CHANGES} attempts. "
        "If the nodes are overloaded, run again later"
    )


def _transfer(contender: Contender, leader: PodState, successor: str | None = None) -> None:
    contender.client.call("transfer", leader.name, leader.address, contender.token(), successor)


def _delete(contender: Contender, leader: PodState) -> None:
    kubectl("--namespace", contender.namespace, "delete", "pod", leader.name, "--wait=false")


def _kill(contender: Contender, leader: PodState) -> None:
    contender.client.call("watch_death", leader.name, leader.address)
    program, said = (IN_PODS / "kill_first_process.py").read_text(), ""
    try:
        kubectl("--namespace", contender.namespace, "exec", leader.name, "-c", ELECTOR, "--", PYTHON, "-c", program)
    except CommandFailed as error:  # expected, because the program dies with its container
        said = str(error).splitlines()[-1]
    what = f"the kernel to kill the elector of {leader.name} (kubectl exec: {said or 'the limit had no effect'})"
    contender.wait(lambda: contender.pods()[leader.name].restarts, what)
    if (code := contender.pods()[leader.name].last_exit_code) != 128 + signal.SIGKILL:
        say(f"  {contender.name}: Kubernetes does not confirm the SIGKILL of {leader.name} (exit code: {code})")


def _roll_out(contender: Contender, leader: PodState) -> None:
    before = {pod.uid for pod in contender.pods().values()}
    kubectl("--namespace", contender.namespace, "rollout", "restart", f"statefulset/{contender.name}")
    contender.wait(lambda: len({pod.uid for pod in contender.pods().values()} - before) == REPLICAS, "the rollout")


# --------------------------------------------------------------------------------------- faults that hit all contenders


def _all_at_once(
    fault: Callable[[Sequence[Contender], Faults], dict[str, Outcome]],
    contenders: Sequence[Contender],
    faults: Faults | None,
    rounds: int,
) -> Rounds:
    if faults is None:
        raise LeftOut("needs the fault-injecting test cluster")
    found: Rounds = {each.name: [] for each in contenders}
    for number in range(rounds):
        for name, outcome in fault(contenders, faults).items():
            found[name].append(outcome)
            _announce(name, number, rounds, outcome)
    return found


def _pause_api_server(contenders: Sequence[Contender], faults: Faults) -> dict[str, Outcome]:
    side_by_side(Contender.wait_settled, contenders)
    start = contenders[0].client.call("now")
    with faults.control_plane("apiserver", "freeze"):
        time.sleep(API_PAUSE_S)
    resumed_at = contenders[0].client.call("now")

    def measure(contender: Contender) -> Outcome:
        contender.wait_settled(resumed_at + 3)  # a Lease can change hands a retry period after the pause
        return outcomes.without_departure(contender.records(start).answers)

    return side_by_side(measure, contenders)


def _lose_node(contenders: Sequence[Contender], faults: Faults) -> dict[str, Outcome]:
    side_by_side(Contender.wait_settled, contenders)
    node = _shared_node(contenders)
    side_by_side(partial(_move_leader, node), contenders)
    time.sleep(random.uniform(0, _SCATTER_S))
    formers = {name: answer for name, (_, answer) in side_by_side(Contender.wait_settled, contenders).items()}

    def measure(contender: Contender) -> Outcome:
        former = formers[contender.name]

        def successor() -> Answer | None:
            answer = contender.steady_leader()
            return answer if answer and answer.pod != former.pod else None

        contender.wait(successor, f"a leader outside of the node {node}")
        return outcomes.after_silence(contender.records(former.opened_at).answers, former)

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
    _change_leader(contender, partial(_transfer, successor=successor), until=lambda pod: pod.node == node)


EVENTS = {
    "transfer": Event("Transfer", partial(_each_on_its_own, _transfer)),
    "delete": Event("Leader's pod deleted", partial(_each_on_its_own, _delete)),
    "kill": Event("Leader's elector killed", partial(_each_on_its_own, _kill)),
    "rollout": Event("Rollout", partial(_each_on_its_own, _roll_out), 2),
    "api": Event(
        f"API paused for {API_PAUSE_S} s", partial(_all_at_once, _pause_api_server), 4, "no leader answers for"
    ),
    "node": Event("Leader's node lost", partial(_all_at_once, _lose_node), 2),
}
"""In the order in which they run. A lost node comes last, because Kubernetes needs time to recover from it."""
