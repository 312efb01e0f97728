"""The list of all events, and the rounds of those events that hit one contender at a time."""

import random
import signal
from collections.abc import Callable, Sequence
from functools import partial
from typing import NamedTuple

from benchmarks.failover.comparison import outcomes
from benchmarks.failover.comparison.client import PYTHON, BenchmarkFailed
from benchmarks.failover.comparison.contender import ELECTOR, Contender, PodState
from benchmarks.failover.comparison.installation import IN_PODS
from benchmarks.failover.comparison.outcomes import Answer, Cost, Round
from benchmarks.failover.comparison.rounds import (
    MAX_CHANGES,
    SCATTER_S,
    ByRoute,
    Rounds,
    Tally,
    begin,
    change_leader,
    evaluate_routes,
    pause,
    replace,
    side_by_side,
    transfer,
)
from benchmarks.failover.comparison.shared_events import API_PAUSE_S, busy_day, drain_node, lose_node, pause_api_server
from benchmarks.shared.progress import say
from raftq_k8s.controllers.handover.listeners import NEW_LEADER_S
from raftq_k8s.controllers.object_names import PROXY_CONTAINER
from tests.support.cluster.cluster_access import CommandFailed, kubectl
from tests.support.cluster.cluster_faults import Faults
from tests.support.cluster.raftq_release import NAME

_IDLE_S = 64.0
"""Twice the interval at which an agent reads its pods."""
_PROBE_PERIOD_S = 10.0
"""Kubernetes' default. It replaces `SCATTER_S` where only the readiness probe can notice the event."""
_KUBELET_PERIOD_S = 1.0
"""The interval at which the kubelet checks its containers. It replaces `SCATTER_S` for raftq, which polls no Lease."""
_CALM_S = 1.1
"""Time for kube-proxy to apply the changes of a replaced pod, with its default `minSyncPeriod` of one second."""
_LEAD_IN_S = 0.2
"""A round includes the requests of this time before a crash, so that each route has an answer of the leader."""
_PRINT_MEMORY = "import os; print(int(open('/proc/1/statm').read().split()[1]) * os.sysconf('SC_PAGE_SIZE'))"


class Event(NamedTuple):
    title: str
    measure: Callable[[Sequence[Contender], Faults | None, int], Rounds]
    divisor: int = 1
    """A slow event runs only this fraction of the rounds."""
    first_figure: str = "all traffic at new leader"
    """The meaning of `Outcome.moved_s`."""
    is_crash: bool = False
    needs_election: bool = False
    """Whether one replica has no such event."""
    runs_once: bool = False
    disturbs_others: bool = False
    """Whether the event affects other workloads, although it needs no faults and so is possible on any cluster."""


def raftq_and_others(contenders: Sequence[Contender]) -> tuple[list[Contender], list[Contender]]:
    return [each for each in contenders if each.name == NAME], [each for each in contenders if each.name != NAME]


def measure_idle(contender: Contender) -> Cost:
    def read() -> list[outcomes.Usage]:
        return [outcomes.usage(contender.client.call("metrics", pod.address)) for pod in contender.pods().values()]

    if not contender.has_election:
        return Cost(0, 0, 0)
    contender.wait_settled()
    pause(contender, 5)  # until the writes that follow an election are over
    before, start = read(), contender.client.call("now")
    pause(contender, _IDLE_S)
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


# ---------------------------------------------------------------------------------------------- events of one contender


def _each_on_its_own(
    run_round: Callable[[Contender], ByRoute], contenders: Sequence[Contender], faults: Faults | None, rounds: int
) -> Rounds:
    tally = Tally()
    # raftq's release has several Services that change in each round, and kube-proxy would delay or hasten the changes
    # of the others. Their only Service changes rarely, so they can share their long waits.
    for group in raftq_and_others(contenders):
        side_by_side(partial(tally.measure, run_round, rounds), group)
    return tally.result()


def _round(cause: Callable[[Contender, PodState], None], contender: Contender) -> ByRoute:
    # Kubernetes would delay a second restart.
    change_leader(contender, _delete, until=lambda pod: cause is not _kill or not pod.restarts)
    leader, former = begin(contender)
    pause(contender, random.uniform(0, SCATTER_S))
    start = contender.client.call("now")
    cause(contender, leader)
    # A restarted sidecar resumes its Lease, and so its term.
    contender.wait_settled(contender.client.call("now"), other_than=None if cause is _kill else former)
    departures = contender.records(start).departures
    return evaluate_routes(contender, former.opened_at, lambda seen: Round(outcomes.after_departures(seen, departures)))


def _crash_round(victim: str, contender: Contender) -> ByRoute:
    """Kill the leader's server, and then replace its pod. `victim` is a request to `in_pods.supervisor`."""
    established_at = contender.client.call("now") + NEW_LEADER_S  # until then, a new leader tolerates a closed port
    _wait_without_back_off(contender)
    pause(contender, established_at - _CALM_S - contender.client.call("now"))
    scatter_s = _PROBE_PERIOD_S if victim == "process" else SCATTER_S
    pause(contender, _CALM_S + random.uniform(0, _KUBELET_PERIOD_S if contender.name == NAME else scatter_s))
    leader, former = begin(contender)
    start = contender.client.call("now")
    exited_at = contender.client.call("crash", leader.name, leader.address, victim)
    contender.wait_successor(former)
    kill = next(each for each in contender.records(start).departures if each.pod == leader.name)

    def evaluate(seen: Sequence[Answer]) -> Round:
        return Round(outcomes.after_departures(seen, [kill]), outcomes.after_crash(seen, kill, exited_at))

    found = evaluate_routes(contender, former.opened_at - _LEAD_IN_S, evaluate)
    replace(contender, leader)
    return found


def _wait_without_back_off(contender: Contender) -> None:
    """Wait until the contender has settled, and no raftq agent remembers a handover that would delay the next one."""
    for _ in range(MAX_CHANGES):
        contender.wait_settled()
        agents = contender.pods().values() if contender.name == NAME else ()
        pod = next((each for each in agents if contender.client.call("remembers_handover", each.address)), None)
        if pod is None:
            return
        say(f"  {contender.name}: replacing {pod.name}, whose earlier handover would cause a back-off")
        replace(contender, pod)
    raise BenchmarkFailed(
        f"{contender.name}: the leaders keep handing over. If the nodes are overloaded, run again later"
    )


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
    kubectl("--namespace", contender.namespace, "rollout", "restart", contender.workload)
    contender.wait(
        lambda: len({pod.uid for pod in contender.pods().values()} - before) == contender.replicas, "the rollout"
    )


EVENTS = {
    "transfer": Event("Transfer", partial(_each_on_its_own, partial(_round, transfer)), needs_election=True),
    "delete": Event("Leader's pod deleted", partial(_each_on_its_own, partial(_round, _delete))),
    "kill": Event(
        "Leader's elector killed",
        partial(_each_on_its_own, partial(_round, _kill)),
        1,
        "all traffic at a leader",
        needs_election=True,
    ),
    "crash": Event("Container crashes", partial(_each_on_its_own, partial(_crash_round, "container")), is_crash=True),
    "process": Event(
        "Only the server dies", partial(_each_on_its_own, partial(_crash_round, "process")), 2, is_crash=True
    ),
    "rollout": Event("Rollout", partial(_each_on_its_own, partial(_round, _roll_out)), 2),
    "drain": Event("Leader's node drained", drain_node, 2, disturbs_others=True),
    "api": Event(f"API paused for {API_PAUSE_S} s", pause_api_server, 4, "no leader answers for"),
    "busy": Event("Busy day", busy_day, 1, "no leader answers for", runs_once=True, disturbs_others=True),
    "node": Event("Leader's node lost", lose_node, 2),
}
"""In the order in which they run. A lost node comes last, because Kubernetes needs time to recover from it."""
