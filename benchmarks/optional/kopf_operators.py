"""Compares the operator of `examples/kopf_operator` under `raftq run` with the same operator under kopf's peering.

With peering, every replica runs kopf, and pauses while the peering object lists a replica with a higher priority. The
record of a killed replica stays there for up to 60 s. How soon the operator works again therefore depends on the
identity and the priority with which the kubelet restarts the container, and the benchmark has a case for each choice.

All cases kill a container for the first time, so that the kubelet restarts it without a delay.
"""

import json
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial
from typing import NamedTuple

from benchmarks.shared.figures import Figure, figure
from benchmarks.shared.progress import say
from benchmarks.shared.stage import Stage
from tests.support.cluster import images, kopf_example
from tests.support.cluster.cluster_access import Access, Image, Object, kubectl
from tests.support.cluster.cluster_faults import Faults
from tests.support.cluster.elected_workload import ca_config_map
from tests.support.cluster.kopf_example import OPERATOR, KopfOperator
from tests.support.cluster.raftq_release import Release
from tests.support.waiting import eventually

_MAX_RANDOM_ROUNDS = 10
"""Each round with random priorities needs an operator of its own, because it can take a minute."""
_DYING_S = 0.1
"""A call of the timer so soon after a kill may still come from the killed process."""
_RESTART_S = 4.0
"""Time in which a restarted container starts kopf. No other container is killed meanwhile."""

_PEERING_DEFINITION = {
    "apiVersion": "apiextensions.k8s.io/v1",
    "kind": "CustomResourceDefinition",
    "metadata": {"name": "kopfpeerings.kopf.dev"},
    "spec": {
        "group": "kopf.dev",
        "names": {"kind": "KopfPeering", "plural": "kopfpeerings"},
        "scope": "Namespaced",
        "versions": [
            {
                "name": "v1",
                "served": True,
                "storage": True,
                "schema": {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}},
            }
        ],
    },
}


class Recovery(NamedTuple):
    seconds: float
    """From the kill until the next call of the timer."""
    by_standby: bool
    """Whether that call was in the other pod. Otherwise it was in the restarted container."""


class Result(NamedTuple):
    raftq: list[Recovery]
    random_priority: list[Recovery]
    """Peering with a new identity and a random priority for each process."""
    fixed_priority: list[Recovery]
    """Peering with the pod's name as the identity and the pod's address as the priority."""


class _Kill(NamedTuple):
    operator: KopfOperator
    pod: str
    at: float

    def wait_recovery(self) -> Recovery:
        call = self.operator.wait_call(self.at + _DYING_S)
        return Recovery(call.at - self.at, call.pod != self.pod)


def measure(access: Access, faults: Faults, release: Release, rounds: int) -> Result:
    """Kill the working replica of each case in turn, and return how each case recovered in each round."""
    image = images.derived(kopf_example.EXAMPLE)
    with _peering_definition(), _operators(access, release) as start:
        shipped = start(kopf_example.example_objects(image, release.namespace))
        fixed = start(_with_peering(image, "${POD_IP//./}", POD_ID="metadata.name", POD_IP="status.podIP"))
        randoms = []
        for _ in range(min(rounds, _MAX_RANDOM_ROUNDS)):
            randoms.append(start(_with_peering(image, "$RANDOM")))
            _wait_peers(access, randoms[-1])
        result, pending = Result([], [], []), []
        for number in range(rounds):
            shipped.wait_ready()  # a pod is ready once it has joined the election
            result.raftq.append(_kill_and_replace(faults, shipped))
            _wait_peers(access, fixed)
            result.fixed_priority.append(_kill_and_replace(faults, fixed))
            if number < len(randoms):
                _wait_peers(access, fixed)
                pending.append(_kill(faults, randoms[number]))
                time.sleep(_RESTART_S)
            say(f"round {number + 1} of {rounds}: raftq {result.raftq[-1]}, peering {result.fixed_priority[-1]}")
        result.random_priority.extend(kill.wait_recovery() for kill in pending)
        return result


def _kill(faults: Faults, operator: KopfOperator) -> _Kill:
    """Kill the container in which the timer runs."""
    time.sleep(1)  # until a replica with a lower priority has paused
    pod = operator.wait_call().pod
    kill, at = faults.killer(operator.namespace, [pod]), time.time()
    kill()
    return _Kill(operator, pod, at)


def _kill_and_replace(faults: Faults, operator: KopfOperator) -> Recovery:
    """Measure a kill, and then replace the pod, because the kubelet would delay its next restart."""
    kill = _kill(faults, operator)
    recovery = kill.wait_recovery()
    operator.delete_gracefully(kill.pod)
    return recovery


# -------------------------------------------------------------------------------------------------------------- set-up


@contextmanager
def _operators(access: Access, release: Release) -> Iterator[Callable[[list[Object]], KopfOperator]]:
    """Yield a function that applies an operator. At the end, delete all operators at once, which saves a minute."""
    stacks: list[ExitStack] = []

    def start(objects: list[Object]) -> KopfOperator:
        stacks.append(ExitStack())
        return stacks[-1].enter_context(kopf_example.applied(access, [*objects, ca_config_map(release)]))

    try:
        yield start
    finally:
        with ThreadPoolExecutor() as threads:
            list(threads.map(ExitStack.close, stacks))


@contextmanager
def _peering_definition() -> Iterator[None]:
    definition = json.dumps(_PEERING_DEFINITION)
    kubectl("create", "--filename", "-", feed=definition)  # fails if it exists, so that only our own is deleted
    try:
        kubectl("wait", "--for=condition=Established", "--filename", "-", feed=definition)
        yield
    finally:
        kubectl("delete", "--filename", "-", feed=definition)


def _with_peering(image: Image, priority: str, **variables: str) -> list[Object]:
    """Return the example's objects with peering instead of the wrapper.

    `priority` is an expression for bash. `variables` maps further environment variables to fields of the pod.
    """
    objects = {each["kind"]: each for each in kopf_example.example_objects(image, agents="unused")}
    rule = {"apiGroups": ["kopf.dev"], "resources": ["kopfpeerings"], "verbs": ["get", "list", "watch", "patch"]}
    objects["Role"]["rules"].append(rule)
    (container,) = objects["Deployment"]["spec"]["template"]["spec"]["containers"]
    container["command"] = ["bash", "-c", f'exec "$@" --peering={OPERATOR} --priority={priority}', "bash"]
    container["args"].remove("--standalone")
    container["env"] += [
        {"name": name, "valueFrom": {"fieldRef": {"fieldPath": field}}} for name, field in variables.items()
    ]
    del container["readinessProbe"]
    return [{"apiVersion": "kopf.dev/v1", "kind": "KopfPeering", "metadata": {"name": OPERATOR}}, *objects.values()]


def _wait_peers(access: Access, operator: KopfOperator) -> None:
    """Wait until the peering object lists exactly the operator's two pods."""
    read = partial(access.get, f"/apis/kopf.dev/v1/namespaces/{operator.namespace}/kopfpeerings/{OPERATOR}")

    def are_listed() -> bool:
        identities, pods = read().get("status", {}), operator.pods()
        return len(identities) == len(pods) == 2 and all(any(pod in each for each in identities) for pod in pods)

    eventually(are_listed, f"two peers in {operator.namespace}", 90, every_s=0.2)


def measure_kopf_operators(stage: Stage) -> Iterator[Figure]:
    found = measure(stage.access, stage.faults, stage.release, stage.rounds)
    for how, goal, recoveries in (
        ("under raftq run", "3", found.raftq),
        ("with peering and random priorities", "", found.random_priority),
        ("with peering and a fixed identity and priority for each pod", "", found.fixed_priority),
    ):
        what = f"kopf operator {how}"
        yield figure(f"{what}: container killed → timer runs again", "s", goal, [each.seconds for each in recoveries])
        by_standby = sum(each.by_standby for each in recoveries)
        yield figure(f"{what}: rounds in which the other pod took over", f"of {len(recoveries)}", "", [by_standby])
