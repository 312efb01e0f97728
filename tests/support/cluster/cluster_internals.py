"""Access to the addresses and processes of the fault-injecting cluster, for the soaks and benchmarks."""

import socket
import time
from collections.abc import Iterator
from contextlib import contextmanager
from ipaddress import IPv4Address
from pathlib import Path

from tests.support.cluster.cluster_access import run
from tests.support.cluster.cluster_faults import Faults

_FIRST_SPARE = 128
"""Offset of the first unused address in the nodes' network, counted from this machine's address."""
_SPARE = 120
_ESTABLISHED = "01"
_PRIORITY = 10


class Internals(Faults):
    @contextmanager
    def lost_node(self, node: str) -> Iterator[float]:
        """Isolate a node, and yield the monotonic time just before that.

        Unlike `isolated_node`, this does not start the control program, which would add 0.2 s to a measured time.
        """
        start = time.monotonic()
        try:
            self._module.fault_node(node, "isolate")
            yield start
        finally:
            self._module.fault_node(node, "heal")

    @contextmanager
    def without_api(self, side: str) -> Iterator[None]:
        """Partition a node or NAMESPACE/POD from the API server. Unlike `partitioned`, this heals no other fault."""
        cluster, fault = self._module, f"partition {side} and api"
        (from_side, to_side), (from_api, to_api) = cluster.endpoint(side), cluster.endpoint("api")
        removals = [f"-D {cluster.CHAIN} {rule} -j DROP" for rule in (f"{from_side} {to_api}", f"{from_api} {to_side}")]
        try:
            self._fault("partition", side, "api")
            yield
        finally:
            with cluster.lock("fault.lock"):
                if fault in cluster.active_faults():
                    for node in cluster.node_names():
                        cluster.iptables(node, *removals)
                    cluster.note_fault(fault, False)

    def assign_next(self, node: str, address: str) -> None:
        """Give a free address to the next pod on this node.

        The CNI plugin host-local assigns addresses in turn, so it would otherwise reuse one only after 252 other pods.
        """
        latest = self._module.node_dir(node) / "ipam" / node / "last_reserved_ip.0"
        assert latest.exists(), f"the CNI plugin of {node} does not keep its state in {latest}"
        latest.write_text(str(IPv4Address(address) - 1))

    @contextmanager
    def source_addresses(self, count: int) -> Iterator[list[str]]:
        """Add addresses to this machine in the nodes' network, so that pods see as many different clients."""
        assert count <= _SPARE, f"the nodes' network has only {_SPARE} spare addresses"
        first = IPv4Address(self._module.HOST_IP) + _FIRST_SPARE
        addresses = [str(first + number) for number in range(count)]

        def change(verb: str) -> None:
            commands = "".join(f"address {verb} {each}/24 dev {self._module.BRIDGE}\n" for each in addresses)
            run("ip", "-force", "-batch", "-", feed=commands)

        try:
            change("replace")
            yield addresses
        finally:
            change("delete")

    @contextmanager
    def pods_first(self) -> Iterator[None]:
        """Give the test cluster's pods priority over the control plane and the test, which share their machine.

        By default, all pods together get the same share of the processors as one session of this machine.
        """
        shares = self._module.CGROUPS / "cpu" / "raftq" / "cpu.shares"
        before = shares.read_text()
        shares.write_text(str(_PRIORITY * int(before)))
        try:
            yield
        finally:
            shares.write_text(before)

    def processes(self, namespace: str, pod: str) -> list[Path]:
        """Return the folders in /proc of a pod's processes."""
        groups = [each.cgroup for each in self._containers(namespace, pod)]
        return [Path(f"/proc/{process}") for group in groups for process in self._module.cgroup_pids(group)]

    def clients(self, namespace: str, pod: str, port: int) -> set[str]:
        """Return the addresses that have an open TCP connection to a pod's port."""
        network = self.processes(namespace, pod)[0] / "net"
        return connected_to(port, *((network / table).read_text() for table in ("tcp", "tcp6")))


def connected_to(port: int, *tables: str) -> set[str]:
    """Return the remote IPv4 addresses of the connections to `port` in tables such as /proc/net/tcp."""
    rows = [line.split()[1:4] for table in tables for line in table.splitlines()[1:]]
    return {
        socket.inet_ntoa(bytes.fromhex(remote.partition(":")[0][-8:])[::-1])
        for local, remote, state in rows
        if state == _ESTABLISHED and int(local.partition(":")[2], 16) == port
    }
