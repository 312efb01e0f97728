"""`raftq run --election` in Deployments of another namespace: a program runs in one pod at a time."""

import json
import secrets
import time
from collections.abc import Iterator
from typing import Any

import pytest

from tests.support import timeouts
from tests.support.cluster import images
from tests.support.cluster.cluster_access import Access, Image
from tests.support.cluster.cluster_faults import Faults
from tests.support.cluster.elected_workload import ElectedWorkload, let_agents_read_pods, share_ca
from tests.support.cluster.led_workload import LedWorkload
from tests.support.cluster.program_reports import Reports, Run, overlaps
from tests.support.cluster.raftq_release import Release, namespace
from tests.support.paths import REPOSITORY, SUPPORT
from tests.support.waiting import eventually

SERVES_SHOP = True


@pytest.fixture(scope="module")
def reports(access: Access, installed: Release) -> Iterator[Reports]:
    pod = next(iter(installed.pods.values()))
    with Reports(pod.address or "") as reports:
        yield reports


@pytest.fixture(scope="module")
def workload(access: Access, installed: Release, image: Image, shop: str, reports: Reports) -> ElectedWorkload:
    made = ElectedWorkload(access, shop, share_ca(installed, shop), reports)
    made.create(image, trial_s=1)
    made.wait_ready()
    return made


@pytest.fixture
def jobs(release: Release, workload: ElectedWorkload, reports: Reports) -> Iterator[ElectedWorkload]:
    """It runs at the start of the test, nobody has crashed, and another pod waits. It never runs twice."""
    if crashed := [pod.name for pod in workload.pods().values() if pod.restarts]:
        for pod in crashed:
            workload.delete_pod(pod)
        workload.wait_ready()
    workload.wait_running()
    # One that is being deleted may still wait, but takes over from nobody.
    eventually(lambda: workload.pods().keys() & listed(release)["waiting"], "a pod that waits")
    yield workload
    runs = reports.of(workload.name)
    assert overlaps(runs) == []
    tokens = [run.term for run in sorted(runs, key=lambda run: run.started)]
    assert tokens == sorted(set(tokens))


def listed(release: Release, name: str = "jobs") -> dict[str, Any]:
    return release.listed("elections").get(name, {"waiting": [], "holder": None})


@pytest.fixture
def patient(access: Access, release: Release, image: Image, shop: str, reports: Reports) -> Iterator[ElectedWorkload]:
    """Run a singleton with the longest lease, so that only a proof of its end lets a standby take over early."""
    name = f"patient-{secrets.token_hex(2)}"
    made = ElectedWorkload(access, shop, share_ca(release, shop), reports, name)
    made.create(image, 2, "--lease", "60")
    made.wait_ready()
    yield made
    made.kubectl("delete", f"deployment/{name}", "--wait=false")
    assert overlaps(reports.of(name)) == []


def wait_with_standby(release: Release, workload: ElectedWorkload) -> Run:
    """Wait until the program runs and the other pod is on standby, and return the running program."""

    def running() -> Run | None:
        run = workload.current()
        return run if run and set(listed(release, workload.name)["waiting"]) - {run.pod} else None

    return eventually(running, "a running program and a standby")


@pytest.mark.long
def test_rollout_moves_the_program_once(jobs: ElectedWorkload, reports: Reports) -> None:
    before, old = jobs.wait_running(), set(jobs.pods())
    jobs.kubectl("rollout", "restart", f"deployment/{jobs.name}")
    jobs.wait_ready()
    eventually(lambda: (run := jobs.current()) and run.pod not in old, "a program in a new pod")
    runs = [run for run in reports.of(jobs.name) if run.started > before.started]
    unused_tokens = max(run.term for run in runs) - before.term - len(runs)
    # A new pod that does not begin within a second of its grant is passed over. Its token stays unused.
    assert len(runs) <= 1 + unused_tokens, (before, runs)


def test_command_moves_the_program(release: Release, jobs: ElectedWorkload) -> None:
    before = jobs.wait_running()
    moved = json.loads(release.kubectl("exec", "raftq-0", "--", "raftq", "elections", "move", "jobs", "--json"))
    assert moved["holder"] != before.pod
    assert jobs.wait_running().pod == moved["holder"]


def test_event_of_the_pod_and_the_list_tell_where_it_runs(release: Release, jobs: ElectedWorkload) -> None:
    run = jobs.wait_running()
    eventually(lambda: "ProgramStarted" in jobs.event_reasons(run.pod), "an event")
    shown = listed(release)
    assert (shown["namespace"], shown["holder"], shown["token"]) == (jobs.namespace, run.pod, run.term)


@pytest.mark.long
def test_program_goes_on_while_the_leader_of_raft_changes(
    release: Release, jobs: ElectedWorkload, faults: Faults, reports: Reports
) -> None:
    before = jobs.wait_running()
    for _ in range(2):
        leader = release.wait_settled()
        faults.kill(release.namespace, [leader.name])
        release.wait_elected(leader)
    time.sleep(5)  # half of its lease: what was not renewed is asked to stop by then
    assert jobs.wait_running() == before


def test_leader_service_follows_the_program(
    access: Access, image: Image, release: Release, jobs: ElectedWorkload
) -> None:
    orders = LedWorkload(access, jobs.namespace, jobs.name)
    service = {
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": {"name": "jobs"},
        "spec": {"selector": {"app": "jobs"}, "ports": [{"port": 80}]},
    }
    follower = {
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": {
            "name": "jobs-leader",
            "labels": {"raftq.io/leader-of": "jobs"},
            "annotations": {"raftq.io/follow": "election/jobs"},
        },
        "spec": {"selector": {"raftq.io/direct": "written-by-the-leader"}, "ports": [{"port": 80}]},
    }
    for each in (service, follower):
        orders.kubectl("apply", "--filename", "-", feed=json.dumps(each))

    def route() -> str | None:
        return release.listed("services").get("jobs-leader", {"leader": None})["leader"]

    eventually(lambda: route() == jobs.wait_running().pod, "a route to the program")
    release.kubectl("exec", "raftq-0", "--", "raftq", "elections", "move", "jobs")
    eventually(lambda: route() == jobs.wait_running().pod, "a route to the next program")


# A new cluster waits for a whole lease before it starts `patient`. The tests above use that minute.
@pytest.mark.long
def test_killed_container_is_replaced_before_its_lease_expires(
    release: Release, patient: ElectedWorkload, faults: Faults, figures: list[str]
) -> None:
    eventually(patient.current, "the first program", timeouts.RECOVERY_S)
    before = wait_with_standby(release, patient)
    after, seconds = patient.time_next_start(faults.killer(patient.namespace, [before.pod]), timeouts.BEFORE_EXPIRY_S)
    assert after.pod != before.pod
    figures.append(f"container of a program killed: it runs again after {seconds:.2f} s")


@pytest.mark.long
def test_container_that_is_killed_again_need_not_be_back(
    access: Access, release: Release, image: Image, reports: Reports, faults: Faults, figures: list[str]
) -> None:
    """After its second crash the container is in restart back-off, so the proof must come from the pod's status.

    The test has a namespace of its own, in which the agents may read pods from the beginning.
    """
    with namespace("unlucky") as shop:
        let_agents_read_pods(shop, release.namespace)
        unlucky = ElectedWorkload(access, shop, share_ca(release, shop), reports, "unlucky")
        unlucky.create(image, 2, "--lease", "60")
        unlucky.wait_ready()
        restarts = 0
        while not restarts:
            run = wait_with_standby(release, unlucky)
            restarts = unlucky.pods()[run.pod].restarts
            after, seconds = unlucky.time_next_start(faults.killer(shop, [run.pod]), timeouts.BEFORE_EXPIRY_S)
        assert not faults.has_processes(shop, run.pod)  # the restart count in the API would show a restart too late
        assert unlucky.pods()[run.pod].restarts == restarts
    assert after.pod != run.pod
    assert overlaps(reports.of(unlucky.name)) == []
    figures.append(f"container of a program killed again: it runs again after {seconds:.2f} s")


@pytest.mark.long
def test_program_that_ends_runs_elsewhere_before_its_lease_expires(
    release: Release, patient: ElectedWorkload, faults: Faults, figures: list[str]
) -> None:
    before = wait_with_standby(release, patient)
    kill = faults.killer(patient.namespace, [before.pod], process=before.process)
    after, seconds = patient.time_next_start(kill, timeouts.BEFORE_EXPIRY_S)
    assert after.pod != before.pod
    figures.append(f"program killed: it runs again after {seconds:.2f} s")


@pytest.mark.long
def test_program_below_a_shell_does_not_start(jobs: ElectedWorkload, image: Image) -> None:
    command = ["sh", "-c", "raftq run --election shell --server http://raftq:7480 -- echo PROGRAM-RAN; echo code=$?"]
    pod = json.loads(jobs.kubectl("get", "pod", jobs.wait_running().pod, "--output", "json"))["spec"]
    container = {"name": "main", "image": image.name, "command": command}
    container["securityContext"] = pod["containers"][0]["securityContext"]
    spec = {"securityContext": pod["securityContext"], "restartPolicy": "Never", "containers": [container]}
    shell = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "shell"}, "spec": spec}
    jobs.kubectl("apply", "--filename", "-", feed=json.dumps(shell))
    jobs.kubectl(
        "wait", "--for=jsonpath={.status.phase}=Succeeded", "pod/shell", f"--timeout={timeouts.CONDITION_S:g}s"
    )
    log = jobs.kubectl("logs", "shell")
    assert "PROGRAM-RAN" not in log
    assert "code=0" not in log
    assert "shareProcessNamespace" in log
    jobs.kubectl("delete", "pod", "shell", "--wait=false")


# -------------------------------------------------------------------------------------------------------------- recipes

RECIPES = {
    "celery_beat": ("beat", {"redis://redis:6379/0": "memory://"}, "Sending due task"),
    "apscheduler": ("scheduler", {}, "cleaning up"),
    "consumer": ("consumer", {"http://queue:8080": "http://stand-in:8080"}, "handling"),
    "bot": ("bot", {"http://bot-api:8080": "http://stand-in:8080"}, "answering"),
}
"""By folder: name of the Deployment, addresses in it with those that they are here, and what its program prints."""


@pytest.fixture(scope="module")
def stand_in(workload: ElectedWorkload, image: Image) -> str:
    """Server with the queue of the consumer and the messages of the bot. Its log names each conflict."""
    template = json.loads(workload.kubectl("get", f"deployment/{workload.name}", "--output", "json"))["spec"][
        "template"
    ]
    security = template["spec"]["securityContext"], template["spec"]["containers"][0]["securityContext"]
    program = (SUPPORT / "cluster" / "stand_in.py").read_text()
    container = {
        "name": "main",
        "image": image.name,
        "command": ["python3", "-uc", program],
        "securityContext": security[1],
    }
    pod = {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"name": "stand-in", "labels": {"app": "stand-in"}},
        "spec": {"securityContext": security[0], "terminationGracePeriodSeconds": 1, "containers": [container]},
    }
    service = {
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": {"name": "stand-in"},
        "spec": {"selector": {"app": "stand-in"}, "ports": [{"port": 8080}]},
    }
    for each in (pod, service):
        workload.kubectl("apply", "--filename", "-", feed=json.dumps(each))
    workload.kubectl("wait", "--for=condition=Ready", "pod/stand-in", f"--timeout={timeouts.CONDITION_S:g}s")
    return "stand-in"


def with_image(folder: str) -> object:
    return pytest.param(
        folder, marks=pytest.mark.needs_image.with_args(images.derived, REPOSITORY / "examples" / folder)
    )


@pytest.mark.long
@pytest.mark.parametrize("folder", [*map(with_image, RECIPES)])
def test_recipe_runs_once_and_moves(
    folder: str, release: Release, jobs: ElectedWorkload, extra_image: Image, faults: Faults, stand_in: str
) -> None:
    name, addresses, sign = RECIPES[folder]
    recipe = REPOSITORY / "examples" / folder
    deployment = (recipe / "deployment.yaml").read_text().replace(f"localhost/{name}:1", extra_image.name)
    assert len(deployment.splitlines()) <= 30
    deployment = deployment.replace("https://raftq.raftq.svc:7480", share_ca(release, jobs.namespace))
    deployment = deployment.replace("    spec:\n", "    spec:\n      " + _SECURITY_OF_POD + "\n", 1)
    deployment = deployment.replace(f"- name: {name}\n", f"- {_SECURITY}\n          name: {name}\n")
    for address, address_here in addresses.items():
        assert address in deployment
        deployment = deployment.replace(address, address_here)
    jobs.kubectl("apply", "--filename", "-", feed=deployment)  # once: another rollout would delete the pod that runs it
    jobs.kubectl("rollout", "status", f"deployment/{name}", f"--timeout={timeouts.RECOVERY_S:g}s")

    def working(other_than: str = "") -> str | None:
        pod = listed(release, name)["holder"]
        if not isinstance(pod, str) or pod == other_than:
            return None
        return pod if sign in jobs.kubectl("logs", pod) else None

    first = eventually(working, f"{name} to work", every_s=0.5)
    faults.kill(jobs.namespace, [first])
    eventually(lambda: working(other_than=first), f"{name} to work in the other pod", every_s=0.5)
    assert "conflict" not in jobs.kubectl("logs", stand_in)
    jobs.kubectl("delete", f"deployment/{name}", "--wait=false")


_SECURITY_OF_POD = "securityContext: {runAsNonRoot: true, seccompProfile: {type: RuntimeDefault}}"
_SECURITY = "securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}"
"""What the namespaces of the tests ask for."""
