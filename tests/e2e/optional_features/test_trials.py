"""After `raftq adopt`, a broken release fails its rollout and a working one succeeds. Two programs never run."""

import json
from collections.abc import Iterator
from typing import Any

import pytest

from tests.support import timeouts
from tests.support.cluster import images
from tests.support.cluster.adoption_shop import Shop
from tests.support.cluster.cluster_access import CommandFailed, Image, kubectl
from tests.support.cluster.cluster_faults import Faults
from tests.support.cluster.elected_workload import ElectedWorkload
from tests.support.cluster.program_reports import PROGRAM, Run, overlaps
from tests.support.cluster.raftq_release import Release
from tests.support.waiting import eventually

SERVES_SHOP = True

PROBE = {
    "httpGet": {"path": "/ready", "port": 8080, "httpHeaders": [{"name": "Host", "value": "jobs.example.org"}]},
    "periodSeconds": 1,
    "timeoutSeconds": 5,
}
PROGRESS_DEADLINE_S = 100
RECREATE = {"spec": {"strategy": {"type": "Recreate", "rollingUpdate": None}}}

pytestmark = [pytest.mark.long, pytest.mark.needs_image.with_args(images.derived, PROGRAM.parent)]


@pytest.fixture
def jobs(
    shopping: Shop, release: Release, extra_image: Image, faults: Faults, request: pytest.FixtureRequest
) -> Iterator[ElectedWorkload]:
    """Run a Deployment without `command`, whose image is in the registry."""
    name = request.node.name.removeprefix("test_").replace("_", "-")[:24].strip("-")
    registry = faults.registry()
    faults.push(extra_image.name, "shop/jobs:1")
    container = shopping.container(image=f"{registry}/shop/jobs:1", readinessProbe=PROBE)
    del container["command"]
    workload = shopping.start(shopping.deployment(name, container))
    workload.wait_ready()
    yield workload
    workload.kubectl("delete", "deployment", name, "--wait=false")
    assert overlaps(shopping.reports.of(name)) == []


def adopt(shop: Shop, jobs: ElectedWorkload, *options: str) -> dict[str, Any]:
    done = shop.raftq("adopt", f"{shop.namespace}/{jobs.name}", "--yes", "--json", *options)
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


def deploy(jobs: ElectedWorkload, manner: str) -> None:
    jobs.kubectl("set", "env", f"deployment/{jobs.name}", "--containers=main", f"MANNER={manner}")


def wait_failed(release: Release, jobs: ElectedWorkload, old: set[str]) -> Run:
    """Wait until a trial has failed and an old pod runs the program again. Return that run."""

    def outcomes() -> list[str]:
        return [each["outcome"] for each in release.listed("elections")[jobs.name]["trials"]]

    eventually(lambda: outcomes() == ["passed", "failed"], "a failed trial", timeouts.RECOVERY_S)
    return eventually(lambda: (run := jobs.current()) and run.pod in old and run, "the program in an old pod")


def ready_pods(jobs: ElectedWorkload) -> set[str]:
    return {name for name, pod in jobs.pods().items() if pod.ready}


def test_default_trial_stops_a_crashing_release_and_admits_a_working_one(
    shopping: Shop, release: Release, jobs: ElectedWorkload
) -> None:
    assert adopt(shopping, jobs)["pod"] == jobs.wait_running().pod
    old = set(jobs.pods())
    assert ready_pods(jobs) == old
    patch = {"spec": {"progressDeadlineSeconds": PROGRESS_DEADLINE_S}}
    jobs.kubectl("patch", f"deployment/{jobs.name}", "--patch", json.dumps(patch))

    deploy(jobs, "crashes")
    returned = wait_failed(release, jobs, old)
    with pytest.raises(CommandFailed, match="progress deadline"):
        jobs.kubectl("rollout", "status", f"deployment/{jobs.name}", timeout_s=2 * PROGRESS_DEADLINE_S)
    assert (jobs.wait_running(), ready_pods(jobs)) == (returned, old)
    (broken,) = jobs.pods().keys() - old
    assert [run.pod for run in shopping.reports.of(jobs.name)].count(broken) == 1

    deploy(jobs, "works")
    eventually(lambda: len(ready_pods(jobs) - old) == 2, "two new pods that are ready", timeouts.RECOVERY_S)
    jobs.wait_ready()
    assert jobs.wait_running().pod in jobs.pods().keys() - old - {broken}


def test_verdict_on_an_unready_release_survives_restarts_and_a_new_raft_leader(
    shopping: Shop, release: Release, jobs: ElectedWorkload, faults: Faults
) -> None:
    adopt(shopping, jobs, "--trial", "3")
    old = set(jobs.pods())
    deploy(jobs, "unready")
    wait_failed(release, jobs, old)
    (broken,) = jobs.pods().keys() - old

    # Without agents, only the pods' own files can tell them what they knew.
    kubectl("--namespace", release.namespace, "scale", "statefulset", "raftq", "--replicas=0")
    try:
        eventually(lambda: not release.pods, "the end of the agents", timeouts.RECOVERY_S)
        assert ready_pods(jobs) == old
        faults.killer(jobs.namespace, [*old, broken])()
        eventually(lambda: all(pod.restarts for pod in jobs.pods().values()), "the restart of all containers")
        eventually(lambda: ready_pods(jobs) == old, "the old pods to be ready again")
    finally:
        kubectl("--namespace", release.namespace, "scale", "statefulset", "raftq", "--replicas=3")
    release.wait_settled()
    eventually(
        lambda: broken in release.listed("elections").get(jobs.name, {}).get("waiting", ()),
        "a standby",
        timeouts.RECOVERY_S,
    )
    returned = wait_failed(release, jobs, old)

    jobs.delete_pod(broken)
    eventually(
        lambda: (jobs.pods().keys() - old - {broken}) & set(release.listed("elections")[jobs.name]["waiting"]),
        "the replacement of the broken pod",
    )
    assert (wait_failed(release, jobs, old), ready_pods(jobs)) == (returned, old)


def test_late_crash_rolls_the_adoption_back_and_keeps_the_history(shopping: Shop, jobs: ElectedWorkload) -> None:
    jobs.kubectl("patch", f"deployment/{jobs.name}", "--patch", json.dumps(RECREATE))
    first = jobs.wait_running()
    deploy(jobs, "works")  # a second revision
    eventually(lambda: (run := jobs.current()) and run != first, "the second revision")
    jobs.wait_ready()
    crashes = ("env", "MANNER=crashes", "python3", "/releasable.py")
    done = shopping.raftq("adopt", f"{shopping.namespace}/{jobs.name}", "--yes", "--", *crashes)
    assert done.returncode == 1, done.stderr
    assert "code 42" in done.stderr
    assert jobs.wait_running().term == 0
    jobs.kubectl("rollout", "undo", f"deployment/{jobs.name}", "--dry-run=server")


def test_leader_service_reaches_the_program_during_its_trial(shopping: Shop, jobs: ElectedWorkload) -> None:
    place = f"{shopping.namespace}/{jobs.name}"
    jobs.kubectl("expose", f"deployment/{jobs.name}", "--port=8080")
    assert shopping.raftq("adopt", place, "--yes").returncode == 1
    created = shopping.raftq("services", "create", place, "--apply")
    assert created.returncode == 0, created.stderr

    def endpoints() -> list[str]:
        selector = f"kubernetes.io/service-name={jobs.name}-leader"
        path = "jsonpath={.items[*].endpoints[*].targetRef.name}"
        return jobs.kubectl("get", "endpointslices", "--selector", selector, "--output", path).split()

    eventually(endpoints, "an endpoint of the leader Service")
    holder = adopt(shopping, jobs, "--trial", "10")["pod"]
    assert endpoints() == [holder]
    old = set(jobs.pods())
    deploy(jobs, "works")
    on_trial = eventually(lambda: (run := jobs.current()) and run.pod not in old and run.pod, "a trial")
    eventually(lambda: endpoints() == [on_trial], "a route to the pod on trial")
    assert on_trial not in ready_pods(jobs)
    jobs.wait_ready()
