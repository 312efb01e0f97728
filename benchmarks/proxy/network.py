"""Creates network namespaces for the clients, each with its own link to the pod. It changes no sysctl.

A link has an MTU of 1500 and segmentation offload, as the link of a pod usually does. Its bandwidth is not limited.
"""

import fcntl
import os
import socket
import struct
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import NamedTuple

from benchmarks.proxy import delay_line
from benchmarks.proxy.harness import HOST, TIMEOUT_S, output, running

_TUNSETIFF = 0x400454CA
_TUNSETOFFLOAD = 0x400454D0
_TUN_FLAGS = 0x0001 | 0x1000 | 0x4000  # IFF_TUN, IFF_NO_PI and IFF_VNET_HDR
_TUN_OFFLOADS = 0x01 | 0x02  # TUN_F_CSUM and TUN_F_TSO4
_QUEUE_PACKETS = 10_000
"""Length of a device's queue, which must not overflow while the delay line waits for the CPU."""
_CLIENT_DEVICE = "eth0"


class ClientHost(NamedTuple):
    rtt_ms: int
    namespace: int
    """File descriptor of the network namespace."""

    def new_socket(self) -> socket.socket:
        with _entered(self.namespace):
            return socket.socket()

    def connect(self, port: int) -> socket.socket:
        """Open a connection from this host to a port of the pod."""
        with _entered(self.namespace):
            return socket.create_connection((HOST, port), TIMEOUT_S)


@contextmanager
def client_host(number: int, rtt_ms: int) -> Iterator[ClientHost]:
    """Create a host whose link to the pod has the given round-trip time. Each host needs its own `number`."""
    device, address = f"client{number}", f"198.51.100.{number}"
    with ExitStack() as stack:
        namespace = _new_namespace()
        stack.callback(os.close, namespace)
        tuns = []
        if rtt_ms:
            tuns.append(stack.enter_context(_tun(device)))
            with _entered(namespace):
                tuns.append(stack.enter_context(_tun(_CLIENT_DEVICE)))
        else:
            _ip(f"link add {device} type veth peer name {_CLIENT_DEVICE} netns /proc/{os.getpid()}/fd/{namespace}")
        _ip(f"link set {device} txqueuelen {_QUEUE_PACKETS} up")
        _ip(f"route add {address} dev {device} src {HOST}")
        with _entered(namespace):
            _ip(f"address add {address}/32 dev {_CLIENT_DEVICE}")
            _ip(f"link set {_CLIENT_DEVICE} txqueuelen {_QUEUE_PACKETS} up")
            _ip(f"route add {HOST} dev {_CLIENT_DEVICE}")
        if tuns:
            one_way_s = rtt_ms / 2000
            stack.enter_context(running([sys.executable, delay_line.__file__, str(one_way_s), *map(str, tuns)], tuns))
        yield ClientHost(rtt_ms, namespace)


def _ip(arguments: str) -> None:
    output("ip", *arguments.split())


@contextmanager
def _tun(name: str) -> Iterator[int]:
    device = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
    try:
        fcntl.ioctl(device, _TUNSETIFF, struct.pack("16sH22x", name.encode(), _TUN_FLAGS))
        fcntl.ioctl(device, _TUNSETOFFLOAD, _TUN_OFFLOADS)
        yield device
    finally:
        os.close(device)


def _new_namespace() -> int:
    with _returning():
        os.unshare(os.CLONE_NEWNET)
        return _open_namespace()


@contextmanager
def _entered(namespace: int) -> Iterator[None]:
    """Move this thread into a namespace. The sockets and processes that it creates there stay there."""
    with _returning():
        os.setns(namespace, os.CLONE_NEWNET)
        yield


@contextmanager
def _returning() -> Iterator[None]:
    """Move this thread back into its present namespace when the context ends."""
    home = _open_namespace()
    try:
        yield
    finally:
        os.setns(home, os.CLONE_NEWNET)
        os.close(home)


def _open_namespace() -> int:
    return os.open("/proc/thread-self/ns/net", os.O_RDONLY)
