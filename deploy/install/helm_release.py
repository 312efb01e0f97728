"""Installs or upgrades the Helm release, waits for its pods, and describes it."""

import json
import re
import shlex
import subprocess
import sys
import time
from collections.abc import Iterator
from typing import Any, NamedTuple

from deploy.commands import Refused, succeeds
from deploy.install.cluster import Context
from deploy.install.helm_upgrade import NAME, NODE_PROXY_SUFFIX, Upgrade
from deploy.install.options import ImageName
from raftq_k8s.cli.common.suggestions import KubeContext

OLDEST_HELM = (3, 14)
"""The first Helm version that has `--reset-then-reuse-values`."""
DIAGNOSE_AFTER_S, ROLLOUT_TIMEOUT_S, POLL_TIMEOUT_S = 90, 300, 30


def check_helm_version() -> None:
    """Raise `Refused` if Helm is too old."""
    found = re.search(r"v(\d+)\.(\d+)", _output("helm", "version", "--short"))
    if found and (int(found[1]), int(found[2])) < OLDEST_HELM:
        oldest = ".".join(map(str, OLDEST_HELM))
        raise Refused(f"Helm {found[0]} is too old: install {oldest} or later (https://helm.sh/docs/intro/install/)")


class HelmRelease(NamedTuple):
    context: Context
    namespace: str
    values: dict[str, Any]
    """All values, including the chart's defaults. Helm omits a key that a values file leaves empty."""
    statefulset: str
    spec: dict[str, Any]
    """The `spec` of the StatefulSet."""

    @property
    def _role_label(self) -> str:
        return self.values.get("roleLabel") or "role"

    def replace_stuck_pods(self) -> None:
        """Delete the pods of earlier revisions whose agent does not run, for example because of a wrong image.

        The rollout would wait forever for its first new pod, which cannot become ready without the others. Deleting
        these pods cannot cost the quorum, because they are not part of it.
        """
        revision = self._updated_revision()
        stuck = [
            pod["metadata"]["name"]
            for pod in self._pods()
            if revision and pod["metadata"]["labels"]["controller-revision-hash"] != revision and not _runs_agent(pod)
        ]
        if stuck:
            print(
                f"Replacing {', '.join(stuck)}, in which the agent of an earlier revision is not running.", flush=True
            )
            _output(*self._kubectl, "delete", "pod", *stuck, "--ignore-not-found", "--wait=false")

    def _updated_revision(self) -> str | None:
        """Wait until the StatefulSet controller has seen the upgrade. Return `None` if it does not in time."""
        for _ in _polls():
            found = json.loads(_output(*self._kubectl, "get", "statefulset", self.statefulset, "--output", "json"))
            if found["status"].get("observedGeneration") == found["metadata"]["generation"]:
                return str(found["status"]["updateRevision"])
        return None

    def wait_for_rollout(self) -> None:
        """Show the progress of the rollout until all pods are ready. Raises `Refused` if they are not in time."""
        if self.spec["updateStrategy"]["type"] == "OnDelete":
            print("updateStrategy is OnDelete: delete the pods one at a time to start the new image.", flush=True)
        else:
            self._wait_for(f"statefulset/{self.statefulset}")
        if (self.values.get("nodeProxy") or {}).get("enabled"):
            daemon_set = f"daemonset/{self.statefulset}{NODE_PROXY_SUFFIX}"
            if _output(*self._kubectl, "get", daemon_set, "--ignore-not-found", "--output", "name").strip():
                self._wait_for(daemon_set)  # replicaCount=0 omits it

    def _wait_for(self, workload: str) -> None:
        if self._rolls_out(workload, DIAGNOSE_AFTER_S):
            return
        unfinished = f"kubectl reported no finished rollout of {workload}"
        print(f"\n{unfinished} within {DIAGNOSE_AFTER_S} seconds. raftq doctor reports:", flush=True)
        doctor = (
            "--context",
            self.context.name,
            "--namespace",
            self.namespace,
            "--release",
            self.statefulset,
            "doctor",
        )
        subprocess.run([sys.executable, "-m", "raftq_k8s.cli.main", *doctor], check=False)
        print("Still waiting. Ctrl-C stops the waiting, but not the rollout.", flush=True)
        if not self._rolls_out(workload, ROLLOUT_TIMEOUT_S - DIAGNOSE_AFTER_S):
            raise Refused(
                f"{unfinished} within {ROLLOUT_TIMEOUT_S // 60} minutes: "
                f"run `.venv/bin/raftq {shlex.join(doctor)}` to find the cause"
            )

    def _rolls_out(self, workload: str, seconds: int) -> bool:
        status = ("rollout", "status", workload, f"--timeout={seconds}s")
        return subprocess.run([*self._kubectl, *status], check=False).returncode == 0

    def pods_with_roles(self) -> str:
        """Wait until the agents have labelled their pods with their roles, and return kubectl's table of the pods."""
        label = self._role_label
        for _ in _polls():
            roles = [pod["metadata"]["labels"].get(label) for pod in self._pods()]
            if all(roles) and ("leader" in roles or not roles):
                break
        return self._get_pods("--label-columns", label)

    def _pods(self) -> list[dict[str, Any]]:
        """Return the StatefulSet's own pods. Other pods, such as the `helm test` pod, can also match its selector."""
        pods = json.loads(self._get_pods("--output", "json"))["items"]
        return [pod for pod in pods if "controller-revision-hash" in pod["metadata"]["labels"]]

    def _get_pods(self, *options: str) -> str:
        selector = ",".join("=".join(each) for each in self.spec["selector"]["matchLabels"].items())
        return _output(*self._kubectl, "get", "pods", "--selector", selector, *options)

    def next_steps(self) -> str:
        """Return commands that the user can copy."""
        place = KubeContext(self.namespace, self.context.name)
        kubectl, name, label = place.kubectl("").rstrip(), self.statefulset, self._role_label
        port = int((self.values.get("service") or {}).get("port") or 7480)
        scheme = "https" if (self.values.get("tls") or {}).get("only") else "http"
        instance = self.spec["selector"]["matchLabels"]["app.kubernetes.io/instance"]
        service = f"{name}-followers" if self.spec["replicas"] > 1 else name  # outlives the deletion of the leader
        return f"""\
The Service {name}-leader routes to the pod with the label {label}=leader. Try this next:

  # Delete the leader, and watch the label move to another pod.
  {kubectl} delete pod --selector app.kubernetes.io/instance={instance},{label}=leader --wait=false
  {kubectl} get pods --label-columns {label} --watch

  # Open the web UI at {scheme}://localhost:{port}/ui.
  {kubectl} port-forward service/{service} {port}

  # Check the health of the agents.
  .venv/bin/{place.raftq("doctor")}

  # Show how to send your traffic to the leader, and any warnings about your values.
  {place.helm(f"get notes {NAME}")}

docs/quick-start.md continues with "Route an application". After a code change, run make deploy again."""

    @property
    def _kubectl(self) -> tuple[str, ...]:
        return (*self.context.kubectl, "--namespace", self.namespace)


def install_or_upgrade(upgrade: Upgrade, image: ImageName) -> HelmRelease:
    """Apply the chart with this image, and keep the values that were set earlier. Raises `Refused`."""
    context, namespace = upgrade.context, upgrade.namespace
    try:
        _output("helm", *upgrade.arguments(image))
    except Refused as refused:
        if succeeds(*context.kubectl, "--namespace", namespace, "auth", "can-i", "create", "endpointslices"):
            raise
        remedy = 'if the error is about permissions for EndpointSlices, add ARGS="--set directRoute.enabled=false"'
        raise Refused(f"{refused}: {remedy}") from None
    values = json.loads(_output("helm", "get", "values", NAME, *upgrade.target, "--all", "--output", "json"))
    name = values.get("fullnameOverride") or NAME
    statefulset = _output(*context.kubectl, "--namespace", namespace, "get", "statefulset", name, "--output", "json")
    return HelmRelease(context, namespace, values, name, json.loads(statefulset)["spec"])


def _runs_agent(pod: dict[str, Any]) -> bool:
    containers = pod["status"].get("containerStatuses", ())
    return any(each["name"] == "agent" and "running" in each["state"] for each in containers)


def _polls() -> Iterator[None]:
    deadline = time.monotonic() + POLL_TIMEOUT_S
    while time.monotonic() < deadline:
        yield
        time.sleep(0.5)


def _output(*words: str) -> str:
    """Run a program and return its standard output. Its errors go to the terminal. Raises `Refused` if it fails."""
    with subprocess.Popen(words, stdout=subprocess.PIPE, text=True) as process:
        try:
            output, _ = process.communicate()
        except KeyboardInterrupt:
            process.communicate()  # if Helm were killed now, it would leave the Helm release locked
            raise
    if process.returncode:
        raise Refused(f"{words[0]} failed with the error above")
    return output
