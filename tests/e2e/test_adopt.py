"""`raftq adopt` guards programs that run already, and takes the guard away again: never two of them run."""

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from raftq_k8s.cli.adopt.patches import merge
from tests.support import processes, timeouts
from tests.support.cluster import images
from tests.support.cluster.cluster_access import Access, CommandFailed, Image, Object, helm, kubectl
from tests.support.cluster.deployed_pods import CPU_REQUEST
from tests.support.cluster.elected_workload import ElectedWorkload
from tests.support.cluster.program_reports import PROGRAM, Reports, overlaps
from tests.support.cluster.raftq_release import NAME, Release
from tests.support.waiting import eventually

SERVED = """
import http.server, threading
server = http.server.ThreadingHTTPServer(("", 8080), http.server.SimpleHTTPRequestHandler)
threading.Thread(target=server.serve_forever).start()
"""
"""Answers probes."""
PROBE = {"httpGet": {"path": "/", "port": 8080}, "periodSeconds": 1}
SECURITY = {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}}


class Shop:
    """Where the programs run."""

    def __init__(self, access: Access, namespace: str, release: Release, reports: Reports, image: Image) -> None:
        self._access = access
        self._release = release
        self.namespace = namespace
        self.reports = reports
        self.image = image.name

    def workload(self, name: str) -> ElectedWorkload:
        return ElectedWorkload(
            self._access, self.namespace, f"http://{NAME}.{self._release.namespace}:7480", self.reports, name
        )

    def raftq(self, *words: str) -> subprocess.CompletedProcess[str]:
        """As on a laptop: from outside of the cluster."""
        command = [sys.executable, "-m", "raftq_k8s.cli.main", "--namespace", self._release.namespace, *words]
        own = {name: value for name, value in os.environ.items() if not name.startswith("RAFTQ_")}
        return processes.run(command, env=own, capture_output=True, text=True, timeout=timeouts.COMMAND_S, check=False)

    def container(self, **fields: Any) -> Object:
        return {
            "name": "main",
            "image": self.image,
            "command": ["python3", "-uc", PROGRAM.read_text()],
            "env": [{"name": "LISTENER", "value": self.reports.listener}],
            "resources": {"requests": CPU_REQUEST},
            "securityContext": SECURITY,
        } | fields

    def deployment(self, name: str, *containers: Object, **metadata: Any) -> Object:
        labels = {"app": name}
        pod = {
            "terminationGracePeriodSeconds": 2,  # Python as process 1 ignores SIGTERM
            "securityContext": {"runAsNonRoot": True, "runAsUser": 1000, "seccompProfile": {"type": "RuntimeDefault"}},
            "containers": [*containers] or [self.container()],
        }
        template = {"metadata": {"labels": labels}, "spec": pod}
        return {
            "apiVersion": "apps/v1",
            "kind": "Deployment",
            "metadata": {"name": name, **metadata},
            "spec": {"replicas": 1, "selector": {"matchLabels": labels}, "template": template},
        }

    def start(self, deployment: Object) -> ElectedWorkload:
        workload = self.workload(deployment["metadata"]["name"])
        workload.kubectl("apply", "--filename", "-", feed=json.dumps(deployment))
        workload.wait_running()
        return workload


@pytest.fixture(scope="module")
def shopping(access: Access, installed: Release, image: Image, shop: str) -> Iterator[Shop]:
    pod = next(iter(installed.pods.values()))
    with Reports(pod.address or "") as reports:
        yield Shop(access, shop, installed, reports, image)


@pytest.fixture(autouse=True)
def without_earlier_deployments(shopping: Shop) -> None:
    kubectl("--namespace", shopping.namespace, "delete", "deployments", "--all")


def guard_and_release(shop: Shop, deployment: Object, *options: str) -> None:
    """Adopted, rolled out, rolled back, and as it was."""
    workload = shop.start(deployment)
    place = f"{shop.namespace}/{workload.name}"
    done = shop.raftq("adopt", place, "--yes", "--json", *options)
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


@pytest.mark.long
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


@pytest.mark.long
def test_deployment_of_an_operator_is_refused(shopping: Shop) -> None:
    operator = shopping.workload("operator")
    operator.kubectl("create", "configmap", "operator")
    owner = json.loads(operator.kubectl("get", "configmap", "operator", "--output", "json"))["metadata"]["uid"]
    reference = {"apiVersion": "v1", "kind": "ConfigMap", "name": "operator", "uid": owner, "controller": True}
    refuse(shopping, shopping.deployment("operator", ownerReferences=[reference]), "ConfigMap operator")


@pytest.mark.long
def test_program_of_a_helm_chart_never_runs_twice(shopping: Shop, tmp_path: Path) -> None:
    """What the command says is committed in the chart, step by step."""
    chart = tmp_path / "chart"
    (chart / "templates").mkdir(parents=True)
    (chart / "Chart.yaml").write_text("{apiVersion: v2, name: chart, version: 0.1.0}")
    (chart / "templates" / "deployment.yaml").write_text('{{ .Files.Get "deployment.json" }}')
    workload, deployment = shopping.workload("chart"), shopping.deployment("chart")

    def release() -> None:
        (chart / "deployment.json").write_text(json.dumps(deployment))
        helm("upgrade", "--install", "chart", chart, "--namespace", shopping.namespace)

    release()
    workload.wait_running()
    place = f"{shopping.namespace}/chart"
    advised = shopping.raftq("adopt", place, "--json")
    assert advised.returncode == 1, advised.stderr
    stop, guard = [step["patch"] for step in json.loads(advised.stdout)["steps"] if step["patch"] is not None]
    deployment = merge(deployment, stop)
    release()
    workload.kubectl("wait", "--for=delete", "pod", "--selector", "app=chart", f"--timeout={timeouts.CONDITION_S:g}s")
    deployment = merge(deployment, guard)
    release()
    eventually(lambda: workload.wait_running().term, "a guarded program")
    cleaned = shopping.raftq("adopt", place, "--yes", "--json")
    assert len(json.loads(cleaned.stdout)["deleted"]) == 1
    with pytest.raises(CommandFailed):
        workload.kubectl("rollout", "undo", "deployment/chart")
    assert overlaps(shopping.reports.of("chart")) == []


def test_program_never_runs_twice(shopping: Shop) -> None:
    guard_and_release(shopping, shopping.deployment("one"))


@pytest.mark.long
def test_program_beside_another_container_never_runs_twice(shopping: Shop) -> None:
    containers = shopping.container(name="side", command=["sleep", "infinity"]), shopping.container()
    guard_and_release(shopping, shopping.deployment("several", *containers), "--container", "main")


@pytest.mark.long
def test_program_with_probes_never_runs_twice(shopping: Shop) -> None:
    command = ["python3", "-uc", SERVED + PROGRAM.read_text()]
    container = shopping.container(command=command, livenessProbe=PROBE, readinessProbe=PROBE)
    guard_and_release(shopping, shopping.deployment("probes", container))
    assert {pod.restarts for pod in shopping.workload("probes").pods().values()} == {0}


@pytest.mark.long
@pytest.mark.needs_image.with_args(images.derived, PROGRAM.parent)
def test_program_of_an_entrypoint_never_runs_twice(shopping: Shop, extra_image: Image) -> None:
    container = shopping.container(image=extra_image.name)
    del container["command"]
    deployment = shopping.deployment("entrypoint", container)
    workload = shopping.start(deployment)
    asked = shopping.raftq("adopt", f"{shopping.namespace}/{workload.name}", "--yes")
    assert asked.returncode != 0
    assert "python3 /worker.py" in asked.stderr
    guard_and_release(shopping, deployment, "--", "python3", "/worker.py")
