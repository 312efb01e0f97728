"""The bridge on this machine, and the network namespaces behind it."""

import ctypes
import socket
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from ipaddress import IPv4Address
from pathlib import Path

from tests.cluster.layout import BRIDGE, EDGE, HOST_IP, NAMESPACES, NODES, SERVICE_CIDR, Node
from tests.cluster.shell import Failure, sh

_NETNS, _DEVICES = Path("/run/netns"), Path("/sys/class/net")
_CLONE_NEWNET = 0x40000000  # man setns
_FIRST_SPARE, _SPARE = IPv4Address(HOST_IP) + 128, 120


def _ip(commands: Iterable[str], node: Node | None = None, check: bool = True) -> None:
    sh("ip", "-force", "-batch", "-", node=node, check=check, input="".join(f"{each}\n" for each in commands))


def _cable(node: Node) -> str:
    return f"rq-n{node.number}"


def create() -> None:
    commands = [f"link add {BRIDGE} type bridge", f"address add {HOST_IP}/24 dev {BRIDGE}", f"link set {BRIDGE} up"]
    for node in NAMESPACES:
        commands += [
            f"netns add {node.name}",
            f"link add {_cable(node)} type veth peer name eth0 netns {node.name}",
            f"link set {_cable(node)} master {BRIDGE} up",
        ]
    routes = {node: f"route add {node.pod_subnet} via {node.address}" for node in NODES.values()}
    commands += [f"{each} src {HOST_IP}" for each in (*routes.values(), f"route add {SERVICE_CIDR} via {EDGE.address}")]
    _ip(commands)
    for node in NAMESPACES:
        sh("tee", "ipv4/ip_forward", "ipv6/conf/all/disable_ipv6", node=node, cwd="/proc/sys/net", input="1")
        own = ["link set lo up", f"address add {node.address}/24 dev eth0", "link set eth0 up"]
        _ip([*own, f"route add default via {HOST_IP}", *(routes[each] for each in routes if each != node)], node)


def remove() -> None:
    """Remove the devices, and the namespaces with their firewall rules. Any of them may be missing."""
    _ip([f"link delete {each}" for each in (BRIDGE, *map(_cable, NAMESPACES))], check=False)
    _ip([f"netns delete {node.name}" for node in NAMESPACES], check=False)


def existing() -> list[Path]:
    devices = [_DEVICES / each for each in (BRIDGE, *map(_cable, NAMESPACES))]
    return [each for each in (*devices, *(_NETNS / node.name for node in NAMESPACES)) if each.exists()]


def udp_socket(node: Node, port: int) -> socket.socket:
    """Open a socket at a node's address, which the node's pods reach even while the node is isolated."""

    def opened() -> socket.socket:
        with (_NETNS / node.name).open() as network:
            if ctypes.CDLL(None, use_errno=True).setns(network.fileno(), _CLONE_NEWNET):
                raise OSError(ctypes.get_errno(), f"cannot enter the network namespace of {node.name}")
        own = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        own.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 20)
        own.bind((node.address, port))
        return own

    with ThreadPoolExecutor(1) as thread:  # only this thread changes its namespace
        return thread.submit(opened).result()


@contextmanager
def source_addresses(count: int) -> Iterator[list[str]]:
    """Add addresses to this machine in the nodes' network, so that pods see as many different clients."""
    if count > _SPARE:
        raise Failure(f"the nodes' network has only {_SPARE} spare addresses")
    addresses = [str(_FIRST_SPARE + number) for number in range(count)]
    try:
        _ip(f"address replace {each}/24 dev {BRIDGE}" for each in addresses)
        yield addresses
    finally:
        _ip(f"address delete {each}/24 dev {BRIDGE}" for each in addresses)


@contextmanager
def forgetting_unanswered_connections() -> Iterator[None]:
    """Make the nodes forget an unanswered connection after 1 second instead of 2 minutes.

    Until then, a new connection from the same port to the same Service goes to the same pod address, even if kube-proxy
    has removed that address (kubernetes/kubernetes#101607).
    """
    setting = "/proc/sys/net/netfilter/nf_conntrack_tcp_timeout_syn_sent"
    usual = {node: sh("cat", setting, node=node) for node in NODES.values()}
    try:
        for node in usual:
            sh("tee", setting, node=node, input="1")
        yield
    finally:
        for node, seconds in usual.items():
            sh("tee", setting, node=node, input=seconds)


def assign_next(node: Node, address: str) -> None:
    """Give a free address to the node's next pod. The CNI plugin would reuse an address only after 252 other pods."""
    latest = node.assigned_addresses / "last_reserved_ip.0"
    if not latest.exists():
        raise Failure(f"the CNI plugin of {node.name} does not keep its state in {latest}")
    latest.write_text(str(IPv4Address(address) - 1))
