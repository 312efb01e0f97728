"""`raftq adopt` guards programs that run already, and takes the guard away again: never two of them run."""

import json

import pytest

from raftq_k8s.wrapper.election_client import DEFAULT_LEASE_S
from tests.support.cluster import images
from tests.support.cluster.adoption_shop import Shop
from tests.support.cluster.cluster_access import CommandFailed, Image, Object, kubectl
from tests.support.cluster.program_reports import PROGRAM, overlaps
from tests.support.cluster.raftq_release import Release
from tests.support.waiting import eventually

pytestmark = pytest.mark.long

SERVED = """
import http.server, threading
server = http.server.ThreadingHTTPServer(("", 8080), http.server.SimpleHTTPRequestHandler)
threading.Thread(target=server.serve_forever).start()
"""
"""Answers probes."""
PROBE = {"httpGet": {"path": "/", "port": 8080}, "periodSeconds": 1}


@pytest.fixture(autouse=True)
def without_earlier_deployments(shopping: Shop) -> None:
    kubectl("--namespace", shopping.namespace, "delete", "deployments", "--all")


def guard_and_release(shop: Shop, deployment: Object, *options: str) -> None:
    """Adopted, rolled out, rolled back, and as it was."""
    workload = shop.start(deployment)
    place = f"{shop.namespace}/{workload.name}"
    done = shop.raftq("adopt", place, "--yes", "--json", "--trial", "1", *options)
    assert done.returncode == 0, done.stderr
    assert workload.wait_running().pod == json.loads(done.stdout)["pod"]
    assert workload.wait_running().term > 0
    with pytest.raises(CommandFailed):  # there is nothing to go back to
        workload.kubectl("rollout", "undo", f"deployment/{workload.name}")
    workload.kubectl("rollout", "restart", f"deployment/{workload.name}")
    workload.wait_ready()
    before = workload.wait_running()
    workload.kubectl("rollout", "undo", f"deployment/{workload.name}")
    workload.wait_ready()
    eventually(lambda: workload.wait_running().pod != before.pod, "the program in another pod")
    assert workload.wait_running().term > before.term
    done = shop.raftq("adopt", place, "--remove", "--yes")
    assert done.returncode == 0, done.stderr
    assert workload.wait_running().term == 0
    workload.wait_ready()
    assert overlaps(shop.reports.of(workload.name)) == []


def refuse(shop: Shop, deployment: Object, named: str) -> None:
    """Check that the refusal names a value, and that the program keeps running."""
    workload = shop.start(deployment)
    before = workload.wait_running()
    done = shop.raftq("adopt", f"{shop.namespace}/{workload.name}", "--yes")
    assert done.returncode == 1
    assert named in done.stdout + done.stderr
    assert workload.wait_running() == before
    assert len(shop.reports.of(workload.name)) == 1


def test_deployment_with_a_volume_for_one_node_is_refused(shopping: Shop) -> None:
    claim = {
        "apiVersion": "v1",
        "kind": "PersistentVolumeClaim",
        "metadata": {"name": "books"},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}},
    }
    shopping.workload("volume").kubectl("apply", "--filename", "-", feed=json.dumps(claim))
    deployment = shopping.deployment(
        "volume", shopping.container(volumeMounts=[{"name": "books", "mountPath": "/books"}])
    )
    deployment["spec"]["template"]["spec"]["volumes"] = [
        {"name": "books", "persistentVolumeClaim": {"claimName": "books"}}
    ]
    refuse(shopping, deployment, "ReadWriteMany")


def test_deployment_of_an_operator_is_refused(shopping: Shop) -> None:
    operator = shopping.workload("operator")
    operator.kubectl("create", "configmap", "operator")
    owner = json.loads(operator.kubectl("get", "configmap", "operator", "--output", "json"))["metadata"]["uid"]
    reference = {"apiVersion": "v1", "kind": "ConfigMap", "name": "operator", "uid": owner, "controller": True}
    refuse(shopping, shopping.deployment("operator", ownerReferences=[reference]), "ConfigMap operator")


def test_program_never_runs_twice(shopping: Shop) -> None:
    guard_and_release(shopping, shopping.deployment("one"))


def test_program_beside_another_container_never_runs_twice(shopping: Shop) -> None:
    containers = shopping.container(name="side", command=["sleep", "infinity"]), shopping.container()
    guard_and_release(shopping, shopping.deployment("several", *containers), "--container", "main")


def test_program_with_probes_never_runs_twice(shopping: Shop) -> None:
    command = ["python3", "-uc", SERVED + PROGRAM.read_text()]
    container = shopping.container(command=command, livenessProbe=PROBE, readinessProbe=PROBE)
    guard_and_release(shopping, shopping.deployment("probes", container))
    assert {pod.restarts for pod in shopping.workload("probes").pods().values()} == {0}


@pytest.mark.needs_image.with_args(images.derived, PROGRAM.parent)
def test_program_whose_command_is_given_never_runs_twice(shopping: Shop, extra_image: Image) -> None:
    container = shopping.container(image=extra_image.name)
    del container["command"]
    guard_and_release(shopping, shopping.deployment("entrypoint", container), "--", "python3", "/worker.py")


def test_outage_options_reach_the_agents_and_the_chart_grants_their_permission(
    shopping: Shop, installed: Release, image: Image
) -> None:
    workload = shopping.start(shopping.deployment("outage"))

    def adopt(*options: str) -> None:
        done = shopping.raftq("adopt", f"{shopping.namespace}/outage", "--yes", "--trial", "1", *options)
        assert done.returncode == 0, done.stderr

    def election() -> Object:
        listed = json.loads(shopping.raftq("elections", "--json").stdout)["elections"]
        return next(each for each in listed if each["name"] == "outage")

    adopt("--lease", "30")
    assert election()["stops_within_ms"] == 30_000
    installed.upgrade(image, "--set", f"rbac.singletonNamespaces={{{shopping.namespace}}}")
    adopt("--on-outage", "keep")
    assert election()["stops_within_ms"] is None
    eventually(lambda: election()["may_watch_pods"], "the permission to watch pods", every_s=1)
    adopt("--on-outage", "stop")
    assert election()["stops_within_ms"] == DEFAULT_LEASE_S * 1000
    assert overlaps(shopping.reports.of(workload.name)) == []
