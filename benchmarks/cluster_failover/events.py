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
from benchmarks.cluster_failover.contender import ELECTOR, MAIN_ROUTE, REPLICAS, Contender, PodState
from benchmarks.cluster_failover.installation import IN_PODS
from benchmarks.cluster_failover.outcomes import Answer, Cost, Round
from benchmarks.progress import say
from raftq_k8s.controllers.object_names import PROXY_CONTAINER
from raftq_k8s.handover.listeners import NEW_LEADER_S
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
_PROBE_PERIOD_S = 10.0
"""Kubernetes' default. It replaces `_SCATTER_S` where only the readiness probe can notice the event."""
_KUBELET_PERIOD_S = 1.0
"""The interval at which the kubelet checks its containers. It replaces `_SCATTER_S` for raftq, which polls no Lease."""
_CALM_S = 1.1
"""Time for kube-proxy to apply the changes of a replaced pod, with its default `minSyncPeriod` of one second."""
_LEAD_IN_S = 0.2
"""A round includes the requests of this time before a crash, so that each route has an answer of the leader."""
_PRINT_MEMORY = "import os; print(int(open('/proc/1/statm').read().split()[1]) * os.sysconf('SC_PAGE_SIZE'))"

Found = TypeVar("Found")
ByRoute = dict[str, Round]
Rounds = dict[str, list[ByRoute]]
"""The rounds of an event by contender."""


class LeftOut(Exception):
    """This cluster does not allow the event. The message gives the reason."""


class Event(NamedTuple):
    title: str
    measure: Callable[[Sequence[Contender], Faults | None, int], Rounds]
    divisor: int = 1
    """A slow event runs only this fraction of the rounds."""
    first_figure: str = "all traffic at new leader"
    """The meaning of `Outcome.moved_s`."""
    is_crash: bool = False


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


def raftq_and_leases(contenders: Sequence[Contender]) -> tuple[list[Contender], list[Contender]]:
    return [each for each in contenders if each.name == NAME], [each for each in contenders if each.name != NAME]


def measure_idle(contender: Contender) -> Cost:
    def read() -> list[outcomes.Usage]:
        return [outcomes.usage(contender.client.call("metrics", pod.address)) for pod in contender.pods().values()]

    contender.wait_settled()
    _pause(contender, 5)  # until the writes that follow an election are over
    before, start = read(), contender.client.call("now")
    _pause(contender, _IDLE_S)
    after, seconds = read(), contender.client.call("now") - start
    if contender.name == NAME:
        proxies = [_proxy_memory_mib(contender, pod) for pod in contender.pods()]
        after = [usage._replace(proxy_memory_mib=mib) for usage, mib in zip(after, proxies, strict=True)]
    return outcomes.cost(before, after, seconds)


def _proxy_memory_mib(contender: Contender, pod: str) -> float:
    printed = kubectl(
        "--namespace", contender.namespace, "exec", pod, "-c", PROXY_CONTAINER, "--", PYTHON, "-c", _PRINT_MEMORY
    )
    return int(printed) / 2**20


def _pause(contender: Contender, seconds: float) -> None:
    """Sleep, but stop with the client."""
    until = contender.client.call("now") + seconds
    while (left_s := until - contender.client.call("now")) > 0:
        time.sleep(min(left_s, 0.5))


def _announce(name: str, number: int, rounds: int, found: ByRoute) -> None:
    outcome = found[MAIN_ROUTE].outcome
    figures = f"requests failed or waited for {outcome.disrupted_s:.2f} s, and {outcome.failed} failed"
    say(f"  {name}, round {number + 1} of {rounds}: {figures}")


# ---------------------------------------------------------------------------------------------- events of one contender


def _each_on_its_own(
    run_round: Callable[[Contender], ByRoute], contenders: Sequence[Contender], faults: Faults | None, rounds: int
) -> Rounds:
    def measure(contender: Contender) -> list[ByRoute]:
        found = []
        for number in range(rounds):
            found.append(run_round(contender))
            _announce(contender.name, number, rounds, found[-1])
        return found

    # raftq's release has several Services that change in each round, and kube-proxy would delay or hasten the changes
    # of the others. A Lease's only Service changes rarely, so the Leases can share their long waits.
    groups = raftq_and_leases(contenders)
    return {name: found for group in groups if group for name, found in side_by_side(measure, group).items()}


def _round(cause: Callable[[Contender, PodState], None], contender: Contender) -> ByRoute:
    # Kubernetes would delay a second restart.
    leader, former = _change_leader(contender, _delete, until=lambda pod: cause is not _kill or not pod.restarts)
    _pause(contender, random.uniform(0, _SCATTER_S))
    start = contender.client.call("now")
    cause(contender, leader)
    # A restarted sidecar resumes its Lease, and so its term.
    contender.wait_settled(contender.client.call("now"), other_than=None if cause is _kill else former)
    departures = contender.records(start).departures
    return _evaluate(contender, former.opened_at, lambda seen: Round(outcomes.after_departures(seen, departures)))


def _crash_round(victim: str, contender: Contender) -> ByRoute:
    """Kill the leader's server, and then replace its pod. `victim` is a request to `in_pods.supervisor`."""
    established_at = contender.client.call("now") + NEW_LEADER_S  # until then, a new leader tolerates a closed port
    _wait_without_back_off(contender)
    _pause(contender, established_at - _CALM_S - contender.client.call("now"))
    lease_scatter_s = _PROBE_PERIOD_S if victim == "process" else _SCATTER_S
    _pause(contender, _CALM_S + random.uniform(0, _KUBELET_PERIOD_S if contender.name == NAME else lease_scatter_s))
    leader, former = contender.wait_settled()
    start = contender.client.call("now")
    exited_at = contender.client.call("crash", leader.name, leader.address, victim)
    contender.wait_successor(former)
    kill = next(each for each in contender.records(start).departures if each.pod == leader.name)

    def evaluate(seen: Sequence[Answer]) -> Round:
        return Round(outcomes.after_departures(seen, [kill]), outcomes.after_crash(seen, kill, exited_at))

    found = _evaluate(contender, former.opened_at - _LEAD_IN_S, evaluate)
    _replace(contender, leader)
    return found


def _wait_without_back_off(contender: Contender) -> None:
    """Wait until the contender has settled, and no raftq agent remembers a handover that would delay the next one."""
    for _ in range(_MAX_CHANGES):
        contender.wait_settled()
        agents = contender.pods().values() if contender.name == NAME else ()
        pod = next((each for each in agents if contender.client.call("remembers_handover", each.address)), None)
        if pod is None:
            return
        say(f"  {contender.name}: replacing {pod.name}, whose earlier handover would cause a back-off")
        _replace(contender, pod)
    raise BenchmarkFailed(
        f"{contender.name}: the leaders keep handing over. If the nodes are overloaded, run again later"
    )


def _replace(contender: Contender, pod: PodState) -> None:
    """Replace a pod without draining it."""
    kubectl("--namespace", contender.namespace, "delete", "pod", pod.name, "--grace-period=1", "--wait=false")
    contender.wait(lambda: contender.pods().get(pod.name, pod).uid != pod.uid, f"the replacement of {pod.name}")


def _evaluate(contender: Contender, since: float, evaluate: Callable[[Sequence[Answer]], Round]) -> ByRoute:
    """Evaluate the answers on each route from a time on."""
    try:
        return {route: evaluate(contender.records(since, route).answers) for route in contender.routes}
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
            _announce(name, number, rounds, by_route)
    return found


def _pause_api_server(contenders: Sequence[Contender], faults: Faults) -> dict[str, ByRoute]:
    side_by_side(Contender.wait_settled, contenders)
    start = contenders[0].client.call("now")
    with faults.control_plane("apiserver", "freeze"):
        time.sleep(API_PAUSE_S)
    resumed_at = contenders[0].client.call("now")

    def measure(contender: Contender) -> ByRoute:
        contender.wait_settled(resumed_at + 3)  # a Lease can change hands a retry period after the pause
        return _evaluate(contender, start, lambda seen: Round(outcomes.without_departure(seen)))

    return side_by_side(measure, contenders)


def _lose_node(contenders: Sequence[Contender], faults: Faults) -> dict[str, ByRoute]:
    side_by_side(Contender.wait_settled, contenders)
    node = _shared_node(contenders)
    side_by_side(partial(_move_leader, node), contenders)
    time.sleep(random.uniform(0, _SCATTER_S))
    formers = {name: answer for name, (_, answer) in side_by_side(Contender.wait_settled, contenders).items()}

    def measure(contender: Contender) -> ByRoute:
        former = formers[contender.name]
        contender.wait_successor(former)
        return _evaluate(contender, former.opened_at, lambda seen: Round(outcomes.after_silence(seen, former)))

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
    "transfer": Event("Transfer", partial(_each_on_its_own, partial(_round, _transfer))),
    "delete": Event("Leader's pod deleted", partial(_each_on_its_own, partial(_round, _delete))),
    "kill": Event(
        "Leader's elector killed", partial(_each_on_its_own, partial(_round, _kill)), 1, "all traffic at a leader"
    ),
    "crash": Event("Container crashes", partial(_each_on_its_own, partial(_crash_round, "container")), is_crash=True),
    "process": Event(
        "Only the server dies", partial(_each_on_its_own, partial(_crash_round, "process")), 2, is_crash=True
    ),
    "rollout": Event("Rollout", partial(_each_on_its_own, partial(_round, _roll_out)), 2),
    "api": Event(
        f"API paused for {API_PAUSE_S} s", partial(_all_at_once, _pause_api_server), 4, "no leader answers for"
    ),
    "node": Event("Leader's node lost", partial(_all_at_once, _lose_node), 2),
}
"""In the order in which they run. A lost node comes last, because Kubernetes needs time to recover from it."""
