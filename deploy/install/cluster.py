"""Finds the cluster of the current kubectl context, and detects whether it is a local kind, minikube or k3d cluster."""

import json
import shutil
import subprocess
from pathlib import Path
from typing import Any, NamedTuple

from deploy.commands import Refused, run

_REQUEST_TIMEOUT = "--request-timeout=15s"


class LocalCluster(NamedTuple):
    tool: str
    """`kind`, `minikube` or `k3d`."""
    name: str

    def check(self, server: str) -> str | None:
        """Check that this local cluster is the one at `server`. Return the problem, or `None` if there is none.

        The name of a context does not prove this, because any context can be given such a name.
        """
        if shutil.which(self.tool) is None:
            return f"{self.tool} is not on the PATH"
        commands = {
            "kind": ("get", "kubeconfig", "--name"),
            "k3d": ("kubeconfig", "get"),
            "minikube": ("status", "--profile"),  # also fails if the kubeconfig has another address for it
        }
        answer = _capture(self.tool, *commands[self.tool], self.name)
        if answer.returncode:
            return f"{self.tool} cannot access the cluster {self.name} ({_last_line(answer.stderr or answer.stdout)})"
        if self.tool != "minikube" and server not in answer.stdout.split():
            return f"the {self.tool} cluster {self.name} is not the one at {server}"
        return None

    def load(self, archive: Path) -> None:
        """Load an image archive into every node. Raises `Refused`."""
        if self.tool == "kind":
            run("kind", "load", "image-archive", archive, "--name", self.name)
        elif self.tool == "k3d":
            run("k3d", "image", "import", archive, "--cluster", self.name)
        else:
            run("minikube", "image", "load", archive, "--profile", self.name)


class Context(NamedTuple):
    name: str
    server: str
    looks_like: LocalCluster | None
    """The local cluster that the kubeconfig suggests, which may not exist."""

    @property
    def kubectl(self) -> tuple[str, ...]:
        """The prefix of every kubectl command. It pins the context, in case the user switches contexts during a run."""
        return ("kubectl", "--context", self.name)


def current_context() -> Context:
    """Read the current context from the kubeconfig. Raises `Refused`."""
    viewed = _capture("kubectl", "config", "view", "--output", "json")
    if viewed.returncode:
        raise Refused(f"kubectl cannot read the kubeconfig ({_last_line(viewed.stderr)}): repair it or set KUBECONFIG")
    return context_of(json.loads(viewed.stdout))


def context_of(kubeconfig: dict[str, Any]) -> Context:
    """Return the current context of a parsed kubeconfig. Raises `Refused` if there is none."""
    name = kubeconfig.get("current-context", "")
    context = _named(kubeconfig, "context", name)
    if not context:
        raise Refused(
            "kubectl has no current context: create a cluster, for example with `kind create cluster`, "
            "or select one with `kubectl config use-context NAME`"
        )
    server = _named(kubeconfig, "cluster", context.get("cluster", "")).get("server", "")
    providers = {each["extension"].get("provider") for each in context.get("extensions", ())}
    if name == "minikube" or "minikube.sigs.k8s.io" in providers:
        return Context(name, server, LocalCluster("minikube", name))
    tool, _, cluster = name.partition("-")
    return Context(name, server, LocalCluster(tool, cluster) if tool in ("kind", "k3d") and cluster else None)


def check_reachable(context: Context) -> None:
    """Raise `Refused` unless the API server answers and accepts the credentials."""
    answer = _capture(*context.kubectl, _REQUEST_TIMEOUT, "get", "--raw", "/api")
    if answer.returncode:
        raise Refused(
            f"the cluster of the context {context.name} cannot be reached ({_last_line(answer.stderr)}): "
            "start it, log in to it, or select another one with `kubectl config use-context NAME`"
        )


def node_architectures(context: Context) -> set[str]:
    """Return the CPU architectures of the nodes, such as `amd64`, or an empty set if listing nodes fails."""
    output = "jsonpath={.items[*].status.nodeInfo.architecture}"
    return set(_capture(*context.kubectl, _REQUEST_TIMEOUT, "get", "nodes", "--output", output).stdout.split())


def _named(kubeconfig: dict[str, Any], kind: str, name: str) -> dict[str, Any]:
    return next((each[kind] for each in kubeconfig.get(f"{kind}s") or () if each["name"] == name), {})


def _capture(*words: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(words, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)


def _last_line(text: str) -> str:
    return text.strip().rpartition("\n")[2]
