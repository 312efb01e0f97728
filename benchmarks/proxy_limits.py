"""The parts of `proxy_speed` that drive the proxy to its limits: many short connections, and many stalled clients."""

import asyncio
import re
import socket
import subprocess
import time
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from itertools import cycle
from pathlib import Path

import msgspec

ANSWER_WITHIN_S = 5.0
_TIMEOUT_S = 30.0
_DOWNLOAD_BYTES = 256 << 10
_BLOCK = bytes(16 << 10)


class ShortConnections(msgspec.Struct):
    per_second: int
    seconds: int
    served: int = 0
    failed: int = 0
    slowest_ms: float = 0.0
    cpu_us: float = 0.0


class StalledMemory(msgspec.Struct):
    situation: str
    process_mib: float
    sockets_mib: float


async def open_short_connections(hosts: Sequence[str], port: int, per_second: int, seconds: int) -> ShortConnections:
    """Ping Redis on new connections at a fixed rate, and close each first.

    The clients take turns among the proxy's `hosts`, so that they do not run out of ports themselves.
    """
    result, loop = ShortConnections(per_second, seconds), asyncio.get_running_loop()

    async def ping(host: str) -> None:
        start, answer = time.monotonic(), b""
        with suppress(OSError), socket.socket() as client:
            client.setblocking(False)
            async with asyncio.timeout(ANSWER_WITHIN_S):
                await loop.sock_connect(client, (host, port))
                await loop.sock_sendall(client, b"PING\r\n")
                answer = await loop.sock_recv(client, 16)
        result.served += answer == b"+PONG\r\n"
        result.failed += answer != b"+PONG\r\n"
        result.slowest_ms = max(result.slowest_ms, round(1000 * (time.monotonic() - start), 1))

    began = time.monotonic()
    async with asyncio.TaskGroup() as group:
        for number, host in zip(range(per_second * seconds), cycle(hosts)):
            if (early_s := began + number / per_second - time.monotonic()) > 0:
                await asyncio.sleep(early_s + 0.005)
            group.create_task(ping(host))
    return result


def stall_clients(application: socket.socket, entry: tuple[str, int], pid: int, count: int) -> list[StalledMemory]:
    """Measure the proxy's memory with `count` stalled connections to the listening socket `application`."""
    ports = f"sport = :{entry[1]} or dport = :{application.getsockname()[1]}"
    _shrink(application)
    with ExitStack() as stack:
        clients, servers = [], []
        for _ in range(count):
            clients.append(client := stack.enter_context(_shrink(socket.socket())))
            client.connect(entry)
            servers.append(server := stack.enter_context(_shrink(application.accept()[0])))
            for _ in range(_DOWNLOAD_BYTES // len(_BLOCK)):  # Linux enlarges the buffers of a busy socket, if it may
                server.sendall(_BLOCK)
                missing = len(_BLOCK)
                while missing:
                    if not (received := client.recv(missing)):
                        raise ConnectionError("the proxy closed a connection")
                    missing -= len(received)
        results = []
        for situation, senders in ("do not read", servers), ("and the application do not read", clients):
            _fill(senders)
            results.append(
                StalledMemory(f"{count:,} clients {situation}", rss_mib(pid), _sockets_mib(ports, 2 * count))
            )
        return results


def rss_mib(pid: int) -> float:
    return round(int(Path(f"/proc/{pid}/status").read_text().partition("VmRSS:")[2].split()[0]) / 1024, 1)


def _shrink(connection: socket.socket) -> socket.socket:
    """Limit the buffers of the benchmark's own socket. If the machine ran short, Linux would shrink the proxy's too."""
    for option in socket.SO_RCVBUF, socket.SO_SNDBUF:
        connection.setsockopt(socket.SOL_SOCKET, option, 24 << 10)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    connection.settimeout(_TIMEOUT_S)
    return connection


def _fill(senders: Sequence[socket.socket]) -> None:
    """Send until no socket has accepted anything for a second."""
    for each in senders:
        each.setblocking(False)
    sent = 1
    while sent:
        time.sleep(1)
        sent = 0
        for each in senders:
            with suppress(BlockingIOError):
                while True:
                    sent += each.send(_BLOCK)


def _sockets_mib(ports: str, expected: int) -> float:
    """Return what the kernel charges for the selected sockets: received, reserved and queued bytes."""
    command = ["ss", "--tcp", "--numeric", "--memory", "state", "established", ports]
    text = subprocess.run(command, capture_output=True, text=True, check=True, timeout=_TIMEOUT_S).stdout
    sizes = re.findall(r"skmem:\(r(\d+),.*?,f(\d+),w(\d+),", text)
    if len(sizes) != expected:
        raise RuntimeError(f"the proxy has {len(sizes)} connected sockets instead of {expected}")
    return round(sum(int(size) for each in sizes for size in each) / 2**20, 1)
