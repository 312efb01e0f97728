"""Observes a running proxy from outside: its memory, its CPU time, its connections and its metrics."""

import os
import re
import socket
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

import msgspec

from benchmarks.proxy.harness import HOST, TIMEOUT_S, output

_SAMPLE_EVERY_S = 0.25
_CHARGED_FIELDS = "r", "f", "w", "bl"
"""The fields of `ss --memory` for received, reserved, queued and not yet processed bytes."""


class Memory(msgspec.Struct):
    process_mib: float
    sockets_mib: float
    machine_tcp_mib: float
    """The memory of all TCP sockets. Above the first value of net.ipv4.tcp_mem, Linux limits the proxy's buffers."""

    @property
    def total_mib(self) -> float:
        return self.process_mib + self.sockets_mib


class ObservedProxy(NamedTuple):
    pid: int
    entry_port: int
    application_port: int
    metrics_port: int

    def memory(self) -> Memory:
        """Return the present memory, including that of closed sockets that still hold data."""
        listing = _list_sockets("connected", f"sport = :{self.entry_port} or dport = :{self.application_port}")
        pages = int(Path("/proc/net/sockstat").read_text().partition(" mem ")[2].split()[0])
        return Memory(rss_mib(self.pid), _mib(charged_bytes(listing)), _mib(pages * os.sysconf("SC_PAGE_SIZE")))

    @contextmanager
    def recording_peak(self, peaks: dict[str, Memory], phase: str) -> Iterator[None]:
        """Sample the memory during the context and at its end, and store the largest sample as `peaks[phase]`."""
        has_ended = threading.Event()

        def sample() -> list[Memory]:
            samples = []
            while not has_ended.wait(_SAMPLE_EVERY_S):
                samples.append(self.memory())
            return [*samples, self.memory()]

        with ThreadPoolExecutor(1) as thread:
            sampling = thread.submit(sample)
            try:
                yield
            finally:
                has_ended.set()
        peaks[phase] = max(sampling.result(), key=lambda each: each.total_mib)

    def open_connections(self) -> int:
        """Return the number of connections that are established on both sides of the proxy."""
        sides = f"sport = :{self.entry_port}", f"dport = :{self.application_port}"
        return min(_list_sockets("established", side).count("skmem:") for side in sides)

    def metrics(self, word: str) -> list[str]:
        """Return the samples of /metrics that contain `word`."""
        with socket.create_connection((HOST, self.metrics_port), TIMEOUT_S) as client, client.makefile() as response:
            client.sendall(b"GET /metrics HTTP/1.0\r\n\r\n")
            return [line.strip() for line in response if word in line and not line.startswith("#")]


def charged_bytes(listing: str) -> int:
    """Return the memory of all sockets in the output of `ss --memory`."""
    sizes = re.findall(rf"[(,](?:{'|'.join(_CHARGED_FIELDS)})(\d+)", listing)
    return sum(map(int, sizes))


def rss_mib(pid: int) -> float:
    return _mib(1024 * int(Path(f"/proc/{pid}/status").read_text().partition("VmRSS:")[2].split()[0]))


def cpu_s(pid: int) -> float:
    user, system = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[11:13]
    return (int(user) + int(system)) / os.sysconf("SC_CLK_TCK")


def _list_sockets(state: str, selector: str) -> str:
    return output("ss", "--tcp", "--numeric", "--memory", "state", state, selector)


def _mib(size: int) -> float:
    return round(size / 2**20, 1)
