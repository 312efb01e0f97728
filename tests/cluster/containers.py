"""Running containers, as containerd's files show them. Finding them does not need the API server."""

import json
from contextlib import suppress
from pathlib import Path

from tests.cluster.components import process
from tests.cluster.layout import NODES, Node
from tests.cluster.shell import Failure


class Container:
    def __init__(self, bundle: Path, node: Node) -> None:
        config = json.loads((bundle / "config.json").read_text())
        notes = {key.removeprefix("io.kubernetes.cri."): value for key, value in config["annotations"].items()}
        self.bundle, self.node = bundle, node
        self.pod = f"{notes['sandbox-namespace']}/{notes['sandbox-name']}"
        self.sandbox: str = notes["sandbox-id"]
        self.name: str | None = notes.get("container-name")
        """`None` for the pod's sandbox."""
        self.cgroup: str = config["linux"]["cgroupsPath"]
        self.pid = int((bundle / "init.pid").read_text())


def _with_sandbox(pod: str) -> list[Container]:
    found = []
    for node in NODES.values():
        for bundle in node.bundles.glob("*"):
            with suppress(OSError, ValueError, KeyError):  # containerd is creating or removing it
                container = Container(bundle, node)
                if container.pod == pod and process(container.pid):
                    found.append(container)
    if not found:
        raise Failure(f"the pod {pod} is not running on any node")
    return found


def of_pod(pod: str) -> list[Container]:
    """Return the running containers of NAMESPACE/POD. Raises `Failure` if the pod is not running."""
    return [each for each in _with_sandbox(pod) if each.name is not None]


def address_of(pod: str) -> str:
    for sandbox in (each for each in _with_sandbox(pod) if each.name is None):
        for path in sandbox.node.assigned_addresses.glob("198.*"):
            with suppress(FileNotFoundError):  # another pod has released its address meanwhile
                if path.read_text().startswith(sandbox.sandbox):
                    return path.name
    raise Failure(f"the pod {pod} has no address")


def shims(node: Node) -> set[int]:
    """Return the containerd-shim processes of a node, whose command lines name the socket of its containerd."""
    found = set()
    for path in Path("/proc").glob("[0-9]*/cmdline"):
        with suppress(OSError):
            words = path.read_bytes().split(b"\0")
            if b"containerd-shim" in words[0] and bytes(node.socket) in words:
                found.add(int(path.parent.name))
    return found
