"""Installs or upgrades the Helm release, waits for its pods, and describes it."""

import json
import re
import shlex
import subprocess
import sys
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any, NamedTuple

from deploy.commands import Refused, succeeds
from deploy.install.cluster import Context
from deploy.install.options import ImageName

NAME = "raftq"
CHART = Path(__file__).parents[1] / "helm" / "raftq"
OLDEST_HELM = (3, 14)
"""The first version with `--reset-then-reuse-values`."""
DIAGNOSE_AFTER_S, ROLLOUT_TIMEOUT_S, LABEL_TIMEOUT_S = 90, 300, 30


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
    """All values, including the chart's defaults."""
    statefulset: str
    spec: dict[str, Any]
    """The `spec` of the StatefulSet."""

    def wait_for_rollout(self) -> None:
        """Show the progress of the rollout until all pods are ready. Raises `Refused` if they are not in time."""
        if self.spec["updateStrategy"]["type"] == "OnDelete":
            print("updateStrategy is OnDelete: delete the pods one at a time to start the new image.", flush=True)
            return
        if self._rolls_out(DIAGNOSE_AFTER_S):
            return
        print(f"\nThe rollout has not finished after {DIAGNOSE_AFTER_S} seconds. raftq doctor reports:", flush=True)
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
        print("\nStill waiting. Ctrl-C stops the waiting, but not the rollout.", flush=True)
        if not self._rolls_out(ROLLOUT_TIMEOUT_S - DIAGNOSE_AFTER_S):
            raise Refused(
                f"the rollout did not finish within {ROLLOUT_TIMEOUT_S // 60} minutes: "
                f"run `.venv/bin/raftq {shlex.join(doctor)}` to find the cause"
            )

    def _rolls_out(self, seconds: int) -> bool:
        status = ("rollout", "status", f"statefulset/{self.statefulset}", f"--timeout={seconds}s")
        return subprocess.run([*self._kubectl, *status], stderr=subprocess.DEVNULL, check=False).returncode == 0

    def pods_with_roles(self) -> str:
        """Return kubectl's table of the pods, after waiting for their labels, which follow an election."""
        label = self.values["roleLabel"]
        selector = ",".join("=".join(each) for each in self.spec["selector"]["matchLabels"].items())
        get_pods = (*self._kubectl, "get", "pods", "--selector", selector)
        deadline = time.monotonic() + LABEL_TIMEOUT_S
        while self.spec["replicas"] and time.monotonic() < deadline:
            pods = json.loads(_output(*get_pods, "--output", "json"))["items"]
            roles = [pod["metadata"]["labels"].get(label) for pod in pods]
            if "leader" in roles and all(roles):
                break
            time.sleep(0.5)
        return _output(*get_pods, "--label-columns", label)

    def next_steps(self) -> str:
        """Return commands that the user can copy."""
        kubectl, name, label = f"kubectl --namespace {self.namespace}", self.statefulset, self.values["roleLabel"]
        port = self.values["service"]["port"]
        instance = self.spec["selector"]["matchLabels"]["app.kubernetes.io/instance"]
        service = f"{name}-followers" if self.spec["replicas"] > 1 else name  # outlives the deletion of the leader
        return f"""\
The Service {name}-leader routes to the pod with the label {label}=leader. Try this next:

  # Delete the leader, and watch the label move to another pod.
  {kubectl} delete pod --selector app.kubernetes.io/instance={instance},{label}=leader --wait=false
  {kubectl} get pods --label-columns {label} --watch

  # Open the web UI at http://localhost:{port}/ui.
  {kubectl} port-forward service/{service} {port}

  # Show the addresses of the Services, and any warnings about your values.
  helm --namespace {self.namespace} get notes {NAME}

docs/quick-start.md continues from here. After a code change, run the same command again."""

    @property
    def _kubectl(self) -> tuple[str, ...]:
        return (*self.context.kubectl, "--namespace", self.namespace)


def install_or_upgrade(context: Context, namespace: str, image: ImageName, options: Sequence[str]) -> HelmRelease:
    """Apply the chart with this image, and keep the values that were set earlier. Raises `Refused`."""
    target = ("--kube-context", context.name, "--namespace", namespace)
    # Helm tries to create the namespace even if it exists, which the administrator of a namespace may not do.
    create = [] if succeeds(*context.kubectl, "get", "namespace", namespace) else ["--create-namespace"]
    upgrade = ["upgrade", NAME, str(CHART), "--install", "--reset-then-reuse-values", *create]
    # A digest that was set earlier would override the tag.
    image_values = f"image.repository={image.repository},image.tag={image.tag},image.digest="
    _output("helm", *upgrade, *options, *target, "--set-string", image_values)
    values = json.loads(_output("helm", "get", "values", NAME, *target, "--all", "--output", "json"))
    name = values.get("fullnameOverride") or NAME
    statefulset = _output(*context.kubectl, "--namespace", namespace, "get", "statefulset", name, "--output", "json")
    return HelmRelease(context, namespace, values, name, json.loads(statefulset)["spec"])


def _output(*words: str) -> str:
    """Return what a program prints; its errors go to the terminal. Raises `Refused`."""
    done = subprocess.run(words, stdout=subprocess.PIPE, text=True, check=False)
    if done.returncode:
        raise Refused(f"{words[0]} failed with the error above")
    return done.stdout
