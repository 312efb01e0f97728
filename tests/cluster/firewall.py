"""Drops packets inside the nodes' network namespaces, after Services have been resolved to pods."""

import re
import shlex
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager

from tests.cluster import containers
from tests.cluster.layout import API_PORT, HOST_IP, NODES, Node
from tests.cluster.shell import Failure, sh

_ISOLATION = ("PREROUTING -i eth0 -j DROP", "POSTROUTING -o eth0 -j DROP")
_PARTITIONS, _PORTS = "RAFTQ-PARTITIONS", "RAFTQ-PORTS"


def _iptables(node: Node, *words: str) -> str:
    return sh("iptables", "--wait", "5", *words, node=node)


def _change(node: Node, *rules: str) -> None:
    """Apply several commands of iptables in one step."""
    sh("iptables-restore", "--noflush", "--wait", "5", node=node, input="\n".join(["*mangle", *rules, "COMMIT\n"]))


def _has(node: Node, rule: str) -> bool:
    return f"-A {rule}\n" in _iptables(node, "-t", "mangle", "-S")


def set_isolated(node: Node, isolated: bool) -> None:
    """Drop all packets that enter or leave a node, or stop doing so. Traffic within the node continues."""
    if isolated != _has(node, _ISOLATION[0]):
        _change(node, *(f"{'-I' if isolated else '-D'} {rule}" for rule in _ISOLATION))


def _matches(side: str) -> tuple[str, str]:
    """Return the options that match packets from and to NAMESPACE/POD, a node, `api` or `dns`."""
    if side in ("api", "dns"):
        protocol, port = ("tcp", API_PORT) if side == "api" else ("udp", 53)
        return f"-s {HOST_IP} -p {protocol} --sport {port}", f"-d {HOST_IP} -p {protocol} --dport {port}"
    addresses = f"{NODES[side].pod_subnet},{NODES[side].address}" if side in NODES else containers.address_of(side)
    return f"-s {addresses}", f"-d {addresses}"


def partition_rules(first: str, second: str, one_way: bool = False) -> list[str]:
    if {first, second} <= {"api", "dns"}:
        raise Failure("one side of a partition must be a pod or a node")
    (from_first, to_first), (from_second, to_second) = _matches(first), _matches(second)
    return [f"{from_first} {to_second}", *([] if one_way else [f"{from_second} {to_first}"])]


def set_partitions(rules: Sequence[str]) -> None:
    """Replace the rules of all partitions on every node."""
    jump = f"POSTROUTING -j {_PARTITIONS}"
    drops = [f"-A {_PARTITIONS} {rule} -j DROP" for rule in rules]
    for node in NODES.values():  # declaring a chain also empties it
        _change(node, f":{_PARTITIONS} - [0:0]", *drops, *([] if _has(node, jump) else [f"-I {jump}"]))


def from_pod(pod: str) -> str:
    return _matches(pod)[0]


def from_kubelet(node: Node) -> str:
    return f"-s {node.address}"


@contextmanager
def blocked_ports(senders: Sequence[str], ports: Sequence[int]) -> Iterator[Callable[[], int]]:
    """Drop what `from_pod` or `from_kubelet` matches if it goes to one of these TCP ports.

    Yields a function that returns the number of dropped packets.
    """
    drops = [f"-A {_PORTS} {sender} -p tcp --dport {port} -j DROP" for sender in senders for port in ports]

    def count() -> int:
        tables = [_iptables(node, "-t", "mangle", "-nvxL", _PORTS) for node in NODES.values()]
        return sum(int(line.split()[0]) for table in tables for line in table.splitlines() if " DROP " in line)

    with ExitStack() as undo:
        for node in NODES.values():
            _change(node, f":{_PORTS} - [0:0]", f"-I POSTROUTING -j {_PORTS}", *drops)
            undo.callback(_change, node, f"-D POSTROUTING -j {_PORTS}", f"-F {_PORTS}", f"-X {_PORTS}")
        yield count


def has_policy_rules(node: Node) -> bool:
    return "-A KUBE-ROUTER-FORWARD" in _iptables(node, "-S")


def remove_policy_rules(node: Node) -> None:
    """Disconnect the chains of the NetworkPolicy controller, which leaves them behind when it exits."""
    for rule in _iptables(node, "-S").splitlines():
        if re.match(r"-A (INPUT|FORWARD|OUTPUT) .*-j KUBE-ROUTER-", rule):
            _iptables(node, "-D", *shlex.split(rule)[1:])
        elif rule.startswith("-N KUBE-ROUTER-"):
            _iptables(node, "-F", rule.split()[1])
