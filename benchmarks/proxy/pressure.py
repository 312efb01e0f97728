"""The parts of `speed.py` in which the proxy runs short of memory or of CPU time.

Each situation gets a new proxy, so that its memory and its metrics do not depend on an earlier one. The proxy reads
a memory limit that is not enforced, so a peak above that limit is measured instead of killing it.
"""

import os
import signal
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, suppress
from typing import NamedTuple

import msgspec

from benchmarks.proxy.crowd import Crowd, Flow, connected
from benchmarks.proxy.harness import PROXY_READY, serving, sidecar_command, with_memory_limit
from benchmarks.proxy.network import ClientHost, client_host
from benchmarks.proxy.usage import Memory, ObservedProxy, cpu_s
from benchmarks.shared.progress import say
from raftq_k8s.cli.demo.local_cluster import free_ports
from raftq_k8s.proxy.memory_rules import connection_limit

MEMORY_LIMIT_MIB = 512
PHASES = BEFORE, PAUSED, STALLED = "before", "paused", "stalled"
STARVED_CLIENTS = 200

_DISTANT_MS = 50
_EARLY_CLIENTS = 2000
_DOWNLOAD_BYTES = 256 << 10
_FULL_SPEED_S = 4.0
_EARLY_SPEED_S = 10.0
_PROGRESS_S = 1.5
_OWN_BUFFERS_BYTES = 512 << 20
"""Divided among the benchmark's own sockets. If the machine ran short, Linux would shrink the proxy's buffers too."""
_PERIOD_S, _QUOTA_S = 0.1, 0.01
"""The period and the quota of a container with a CPU limit of 100m."""


class Stall(NamedTuple):
    clients: int
    flow: Flow
    rtt_ms: int = 0
    pauses_proxy: bool = True
    """If so, all clients first run at full speed together. Otherwise, one after the other downloads a little."""
    early_clients: int = 0
    """So many of the clients enlarge their buffers and stall before the others connect."""

    def __str__(self) -> str:
        start = "two waves" if self.early_clients else "full speed" if self.pauses_proxy else "in turns"
        return f"{self.clients:,} {start}, {self.flow}, {self.rtt_ms} ms"


def stalls_within(limit_mib: int) -> list[Stall]:
    """Return the situations for a memory limit. The largest crowd leaves room for one client that makes progress."""
    most = connection_limit(limit_mib << 20) - 1
    counts = most, 500, 50
    return [
        *(Stall(most, flow, pauses_proxy=False) for flow in (Flow.DOWNLOAD, Flow.BOTH)),
        *(Stall(clients, flow) for clients in counts for flow in Flow),
        *(Stall(clients, Flow.BOTH, _DISTANT_MS) for clients in counts),
        Stall(most, Flow.BOTH, _DISTANT_MS, early_clients=_EARLY_CLIENTS),
    ]


class StalledMemory(msgspec.Struct):
    situation: str
    peaks: dict[str, Memory]
    """The largest sample of each phase."""
    closed: int
    further_mb_per_second: dict[Flow, float]
    """The rates of one further client, while the others are stalled. They are 0 if the proxy did not serve it."""
    metrics: list[str]
    limit_mib: int = MEMORY_LIMIT_MIB

    @property
    def peak(self) -> Memory:
        return max(self.peaks.values(), key=lambda each: each.total_mib)

    @property
    def meets_goal(self) -> bool:
        return self.peak.total_mib < self.limit_mib and all(self.further_mb_per_second.values())


class StarvedProxy(msgspec.Struct):
    clients: int
    seconds: float
    share_of_core: float
    mb_per_second: float
    least_mb: float
    """What the slowest direction of any connection carried."""
    closed: int
    metrics: list[str]


def stall_clients(agent_url: str, stalls: Sequence[Stall], limit_mib: int) -> Iterator[StalledMemory]:
    with client_host(1, 0) as near, client_host(2, _DISTANT_MS) as distant:
        for stall in stalls:
            say(f"stalling clients: {stall}")
            host = distant if stall.rtt_ms else near
            with _new_proxy(agent_url, limit_mib) as proxy, _arrivals(stall, proxy, host) as crowd:
                found = _measure_stall(stall, proxy, host, crowd, limit_mib)
            say(f"{found.peak}, {found.closed:,} closed")
            yield found


def starve_proxy(agent_url: str, seconds: float) -> StarvedProxy:
    """Let the proxy run for only a tenth of the time, while its clients upload and download at full speed."""
    say(f"starving the proxy for {seconds:g} s")
    with client_host(3, 0) as host, _new_proxy(agent_url) as proxy, _crowd(proxy, host, STARVED_CLIENTS) as crowd:
        before_s = cpu_s(proxy.pid)
        with _throttled(proxy.pid):
            received = crowd.transfer(Flow.BOTH, seconds)
            used_s = cpu_s(proxy.pid) - before_s
        return StarvedProxy(
            STARVED_CLIENTS,
            seconds,
            share_of_core=round(used_s / seconds, 3),
            mb_per_second=round(sum(received) / seconds / 1e6, 1),
            least_mb=round(min(received) / 1e6, 2),
            closed=STARVED_CLIENTS - proxy.open_connections(),
            metrics=proxy.metrics("memory"),
        )


def _measure_stall(stall: Stall, proxy: ObservedProxy, host: ClientHost, crowd: Crowd, limit_mib: int) -> StalledMemory:
    peaks: dict[str, Memory] = {}
    with proxy.recording_peak(peaks, BEFORE):  # Linux enlarges the buffers of a busy socket, if it may
        if stall.pauses_proxy:
            crowd.transfer(stall.flow, _FULL_SPEED_S)
        else:
            crowd.download_in_turns(_DOWNLOAD_BYTES)
    if stall.pauses_proxy:
        with _paused(proxy.pid), proxy.recording_peak(peaks, PAUSED):
            crowd.fill(stall.flow)
    with proxy.recording_peak(peaks, STALLED):
        crowd.fill(stall.flow)
        further = _further_rates(proxy, host)
    closed = stall.clients - proxy.open_connections()
    return StalledMemory(str(stall), peaks, closed, further, proxy.metrics("memory"), limit_mib)


def _further_rates(proxy: ObservedProxy, host: ClientHost) -> dict[Flow, float]:
    """Return the MB/s of a new client with the kernel's default buffers, which downloads and then uploads."""
    rates = dict.fromkeys((Flow.DOWNLOAD, Flow.UPLOAD), 0.0)
    with suppress(OSError), connected(host, proxy.entry_port, proxy.application_port, 1) as client:
        for flow in rates:
            rates[flow] = round(sum(client.transfer(flow, _PROGRESS_S)) / _PROGRESS_S / 1e6, 2)
    return rates


@contextmanager
def _new_proxy(agent_url: str, limit_mib: int = MEMORY_LIMIT_MIB) -> Iterator[ObservedProxy]:
    entry, application, metrics = free_ports(3)
    command = with_memory_limit(sidecar_command(agent_url, {entry: application}, metrics), limit_mib)
    with serving(command, metrics, PROXY_READY) as listener:
        yield ObservedProxy(listener.pid, entry, application, metrics)


@contextmanager
def _arrivals(stall: Stall, proxy: ObservedProxy, host: ClientHost) -> Iterator[Crowd]:
    """Connect all clients of a situation."""
    if not stall.early_clients:
        with _crowd(proxy, host, stall.clients) as crowd:
            yield crowd
        return
    with _crowd(proxy, host, stall.early_clients) as early:
        early.transfer(stall.flow, _EARLY_SPEED_S)
        early.fill(stall.flow)
        with _crowd(proxy, host, stall.clients - stall.early_clients) as late:
            yield Crowd([*early.clients, *late.clients], [*early.servers, *late.servers])


def _crowd(proxy: ObservedProxy, host: ClientHost, count: int) -> AbstractContextManager[Crowd]:
    buffer_bytes = _OWN_BUFFERS_BYTES // (4 * count)  # a connection has two ends, each with two buffers
    return connected(host, proxy.entry_port, proxy.application_port, count, buffer_bytes)


@contextmanager
def _paused(pid: int) -> Iterator[None]:
    os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(pid, signal.SIGCONT)


@contextmanager
def _throttled(pid: int) -> Iterator[None]:
    """Pause a process for most of each period, as a CPU limit does. Unlike a cgroup, this needs no privilege."""
    has_ended = threading.Event()

    def throttle() -> None:
        while not has_ended.is_set():
            with _paused(pid):
                time.sleep(_PERIOD_S - _QUOTA_S)
            time.sleep(_QUOTA_S)

    thread = threading.Thread(target=throttle)
    thread.start()
    try:
        yield
    finally:
        has_ended.set()
        thread.join()
