"""The folders, addresses and nodes of the cluster."""

import os
import sys
from pathlib import Path
from typing import NamedTuple

from tests.support.paths import REPOSITORY

COMMAND = ("env", f"PYTHONPATH={REPOSITORY}", sys.executable, "-m", "tests.cluster")
"""Runs this package's command line from any folder."""

HOME = Path(os.environ.get("TEST_CLUSTER_HOME") or "~/.cache/raftq-test-cluster").expanduser().resolve()
PROGRAMS = HOME / "programs" / "bin"
CLIENTS = HOME / "bin"
"""Links to kubectl, Helm and Traefik, for the user's PATH."""
IMAGES = HOME / "images"

RUN = HOME / "run"
"""The state of the running cluster. Everything else in `HOME` is a cache."""
KUBECONFIG, READY = RUN / "kubeconfig", RUN / "ready"
PKI, CONF, LOGS = RUN / "pki", RUN / "conf", RUN / "logs"

# All addresses are in 198.18.0.0/15, which RFC 2544 reserves for tests.
BRIDGE, HOST_IP = "raftq0", "198.18.0.1"
POD_CIDR, SERVICE_CIDR = "198.18.64.0/18", "198.19.0.0/16"
API_SERVICE_IP, DNS_SERVICE_IP = "198.19.0.1", "198.19.0.10"
API_PORT = 6443


class Node(NamedTuple):
    """A network namespace on the bridge. A Kubernetes node also has its own containerd, kubelet and kube-proxy."""

    name: str
    number: int

    @property
    def address(self) -> str:
        return f"198.18.0.{100 + self.number}"

    @property
    def pod_subnet(self) -> str:
        return f"198.18.{64 + self.number}.0/24"

    @property
    def folder(self) -> Path:
        return RUN / "nodes" / self.name

    @property
    def socket(self) -> Path:
        return self.folder / "containerd.sock"

    @property
    def bundles(self) -> Path:
        """The folder in which containerd has a subfolder for each running container."""
        return self.folder / "state" / "io.containerd.runtime.v2.task" / "k8s.io"

    @property
    def assigned_addresses(self) -> Path:
        """The folder in which the CNI plugin has a file for each pod's address."""
        return self.folder / "ipam" / self.name

    @property
    def cgroup(self) -> str:
        return f"/raftq/{self.name}"


NODES = {node.name: node for node in (Node(f"raftq-node{number}", number) for number in (1, 2, 3))}
EDGE = Node("raftq-edge", 0)
"""Runs only a kube-proxy, through which this machine reaches Services whatever happens to the nodes."""
NAMESPACES = (*NODES.values(), EDGE)
