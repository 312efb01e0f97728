"""Compares `Client.lead` with `kubernetes.leaderelection` in handovers and crashes.

Each case is an election of its own, with a holder and a standby. The candidates are plain pods that Kubernetes never
restarts, so that only the standby can take over. A round first starts a new standby for every case, and then ends the
holders one after the other. No pod therefore starts while a failover is being measured.
"""

import json
import random
import time
from collections.abc import Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import NamedTuple

from benchmarks.optional.in_process_candidates.reporting import STARTED
from benchmarks.shared.figures import Figure, figure
from benchmarks.shared.progress import say
from benchmarks.shared.stage import Stage
from tests.support.cluster import images
from tests.support.cluster.cluster_access import Access, Image, Object, kubectl
from tests.support.cluster.cluster_faults import Faults
from tests.support.cluster.deployed_pods import CPU_REQUEST, DeployedPods
from tests.support.cluster.program_reports import Reports, Run, overlaps
from tests.support.cluster.raftq_release import NAME, Release, namespace
from tests.support.waiting import eventually

_CANDIDATES = Path(__file__).parent / "in_process_candidates"
_LONGEST_RETRY_S = 2


class Case(NamedTuple):
    """A library with its settings, and the way in which its holder ends."""

    library: str
    program: tuple[str, ...]
    """A module in `in_process_candidates`, and its arguments after the name of the election."""
    crashes: bool
    """Whether the holder is killed. Otherwise its pod is deleted."""
    goal: str = ""


class Result(NamedTuple):
    seconds: dict[Case, list[float]]
    overlaps: list[str]


def _lease(lease_s: int, renew_s: int, retry_s: int, *options: str, crashes: bool) -> Case:
    settings = f"lease {lease_s} s, renew deadline {renew_s} s, retry period {retry_s} s"
    library = f"kubernetes.leaderelection ({settings}{', released by the program' if options else ''})"
    return Case(library, ("with_lease", str(lease_s), str(renew_s), str(retry_s), *options), crashes)


def _cases(agents: str) -> list[Case]:
    """Return the cases with the slowest first, which keeps a round short."""
    lead = partial(Case, "Client.lead (lease 10 s)", ("with_raftq", agents))
    return [
        _lease(15, 10, 2, crashes=False),
        _lease(15, 10, 2, crashes=True),
        _lease(10, 7, 1, crashes=False),
        _lease(10, 7, 1, crashes=True),
        lead(crashes=True, goal="11"),
        _lease(10, 7, 1, "--release", crashes=False),
        lead(crashes=False, goal="0.1"),
    ]


def measure(access: Access, faults: Faults, release: Release, rounds: int) -> Result:
    """Return the failover time of each case in each round, and the runs of the work that overlapped."""
    image = images.derived(_CANDIDATES)
    cases = _cases(f"http://{NAME}.{release.namespace}:7480")
    seconds: dict[Case, list[float]] = {case: [] for case in cases}
    with namespace("lead") as shop, Reports(next(iter(release.pods.values())).address or "") as reports:
        _allow_leases(shop)
        elections = {case: DeployedPods(access, shop, f"case{number}") for number, case in enumerate(cases)}
        start_candidates = partial(_start_candidates, access, elections, image, reports.listener)
        say(start_candidates(0))
        for number in range(1, rounds + 1):
            start_candidates(number)
            time.sleep(random.uniform(1, 1 + _LONGEST_RETRY_S))  # a fault can come at any time between two renewals
            ended = {case: _end_holder(faults, reports, each, case) for case, each in elections.items()}
            for case, (old, fault_at) in ended.items():
                new = eventually(partial(reports.next_after, fault_at, elections[case].name), f"{case} to fail over")
                seconds[case].append(new.started - (fault_at if case.crashes else reports.runs[old]))
            say(f"round {number} of {rounds}: {', '.join(f'{each[-1]:.3f} s' for each in seconds.values())}")
        return Result(seconds, [found for each in elections.values() for found in overlaps(reports.of(each.name))])


def _end_holder(faults: Faults, reports: Reports, election: DeployedPods, case: Case) -> tuple[Run, float]:
    """Kill the holder or delete its pod. Return the holder's run and the time of the fault."""
    time.sleep(random.uniform(0.5, 1.0))  # until the kubelet has dealt with the previous fault
    run = eventually(partial(reports.current, election.name), f"a holder of {case}")
    end = faults.killer(election.namespace, [run.pod]) if case.crashes else partial(election.delete_pod, run.pod, 30)
    fault_at = time.monotonic()
    end()
    return run, fault_at


def _allow_leases(shop: str) -> None:
    kubectl("--namespace", shop, "create", "role", "leases", "--verb=get,create,update", "--resource=leases")
    account = f"--serviceaccount={shop}:default"
    kubectl("--namespace", shop, "create", "rolebinding", "leases", "--role=leases", account)


def _start_candidates(
    access: Access, elections: dict[Case, DeployedPods], image: Image, listener: str, number: int
) -> str:
    """Add a candidate to each election, and wait until all have started. Return the output of the first one."""
    pods = [_pod(each.name, number, image, case.program, listener) for case, each in elections.items()]
    first = next(iter(elections.values()))
    first.kubectl("create", "--filename", "-", feed=json.dumps({"apiVersion": "v1", "kind": "List", "items": pods}))

    def output(pod: str) -> str | None:
        text = access.api("GET", f"/api/v1/namespaces/{first.namespace}/pods/{pod}/log").body.decode()
        return text.strip() if STARTED in text else None

    names = [pod["metadata"]["name"] for pod in pods]
    outputs = [eventually(partial(output, name), f"the candidate {name} to start", every_s=0.5) for name in names]
    return outputs[0]


def _pod(election: str, number: int, image: Image, program: Sequence[str], listener: str) -> Object:
    module, *arguments = program
    container = {
        "name": "main",
        "image": image.name,
        "command": ["python3", "-m", f"benchmarks.optional.{_CANDIDATES.name}.{module}", election, *arguments],
        "env": [{"name": "LISTENER", "value": listener}],
        "resources": {"requests": CPU_REQUEST},
        "volumeMounts": [{"name": "raftq", "mountPath": "/var/run/secrets/raftq"}],
        "securityContext": {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}},
    }
    token = {"serviceAccountToken": {"audience": "raftq", "path": "token"}}
    spec = {
        "restartPolicy": "Never",
        "securityContext": {"runAsNonRoot": True, "seccompProfile": {"type": "RuntimeDefault"}},
        "containers": [container],
        "volumes": [{"name": "raftq", "projected": {"sources": [token]}}],
    }
    return {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": f"{election}-{number}"}, "spec": spec}


def measure_in_process_elections(stage: Stage) -> Iterator[Figure]:
    found = measure(stage.access, stage.faults, stage.release, stage.rounds)
    for case, seconds in sorted(found.seconds.items()):
        event = "holder killed" if case.crashes else "work ended in the holder's deleted pod"
        yield figure(f"{case.library}: {event} → work starts in the standby", "s", case.goal, seconds)
    yield figure("two runs of the work overlapped", "times", "0", [len(found.overlaps)])
