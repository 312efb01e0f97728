"""Connects a fleet of MQTT subscribers to Mosquitto through one `raftq proxy`, and then kills the leader's agent.

Run `python -m benchmarks.proxy.fleet`. It takes about six minutes, and needs user namespaces, a hard limit of 20,128
open files, and Debian's packages iproute2 and mosquitto. Each of three agents has its own address and its own
Mosquitto. The fleet runs twice: with a raised memory limit, and with the chart's limit as a control.

Goals: with the raised limit, all clients subscribe, none is disconnected while the leader stays, and all receive a
message from the next leader's Mosquitto.
"""

import argparse
import asyncio
import random
import socket
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path

import msgspec

from benchmarks.proxy import harness
from benchmarks.proxy.harness import ENTRY_HOSTS, HOST, PROXY_READY, TIMEOUT_S, greet, serving
from benchmarks.proxy.network import ClientHost, client_host
from benchmarks.proxy.pressure import MEMORY_LIMIT_MIB
from benchmarks.proxy.traffic.brokers import MOSQUITTO, MQTT_CONNECT
from benchmarks.proxy.traffic.pod import mosquitto_command
from benchmarks.proxy.usage import Memory, ObservedProxy, cpu_s
from benchmarks.shared.progress import say
from raftq_k8s.cli.demo.local_cluster import LocalCluster, free_ports

_BROKER_HOSTS = ENTRY_HOSTS[:3]
_TOPIC = b"fleet"
_PAYLOAD = bytes(100)
_DELIVERY = MOSQUITTO.delivery(_TOPIC, _PAYLOAD)
_MESSAGES = 6
_MESSAGE_EVERY_S = 5.0
_LOGIN_TIMEOUT_S = 30.0
_FIRST_RETRY_S = 1.0
_LONGEST_RETRY_S = 16.0
_LONGEST_WAIT_S = 300.0
_SETTLED_S = 20.0
"""A wait ends if the count has not changed for this time, which is longer than any client waits before a retry."""


class FleetResult(msgspec.Struct):
    limit_mib: int
    subscribed: int
    received_all: int
    """The number of clients that got every message before the failover."""
    disconnected: int
    """The number of subscriptions that ended before the failover."""
    memory: Memory
    resubscribed: int
    resubscribed_s: float
    """From the kill until the last new subscription."""
    resubscribed_cpu_s: float
    """The proxy's CPU time from the kill until the end of the wait for new subscriptions."""
    reached_by_next_leader: int
    failures: list[str]
    """The proxy's counters of dropped connections."""


class Fleet:
    """Clients that retry with an exponential back-off, as MQTT libraries do. Up to `at_once` log in together."""

    def __init__(self, host: ClientHost, port: int, size: int, at_once: int) -> None:
        self.subscriptions: list[float] = []
        """The time of each successful subscription."""
        self.disconnected = 0
        self.received = [0] * size
        """The number of messages that each client has got."""
        self._logins = asyncio.Semaphore(at_once)
        self._host = host
        self._port = port

    async def run_client(self, number: int) -> None:
        retry_s = _FIRST_RETRY_S
        while True:
            with suppress(OSError), self._host.new_socket() as client:
                await self._subscribe(client)
                retry_s = _FIRST_RETRY_S
                try:
                    while True:
                        await _expect(client, _DELIVERY)
                        self.received[number] += 1
                except OSError:
                    self.disconnected += 1
            await asyncio.sleep(retry_s * random.uniform(0.5, 1))
            retry_s = min(2 * retry_s, _LONGEST_RETRY_S)

    async def _subscribe(self, client: socket.socket) -> None:
        loop = asyncio.get_running_loop()
        client.setblocking(False)
        async with self._logins, asyncio.timeout(_LOGIN_TIMEOUT_S):
            await loop.sock_connect(client, (HOST, self._port))
            for greeting in MQTT_CONNECT, MOSQUITTO.subscription(_TOPIC):
                await loop.sock_sendall(client, greeting.request)
                await _expect(client, greeting.response)
        self.subscriptions.append(time.monotonic())


async def measure(cluster: LocalCluster, proxy: ObservedProxy, fleet: Fleet, limit_mib: int) -> FleetResult:
    size = len(fleet.received)
    async with asyncio.TaskGroup() as group:
        clients = [group.create_task(fleet.run_client(number)) for number in range(size)]
        subscribed = await _settled(lambda: len(fleet.subscriptions), size)
        say(f"{subscribed:,} clients have subscribed")
        for _ in range(_MESSAGES):
            await _publish(cluster, proxy.application_port)
            await asyncio.sleep(_MESSAGE_EVERY_S)
        received_all = await _settled(lambda: fleet.received.count(_MESSAGES), subscribed)
        disconnected = fleet.disconnected
        memory = proxy.memory()

        leader = await cluster.leader()
        fleet.subscriptions.clear()
        cpu_before_s = cpu_s(proxy.pid)
        killed_at = time.monotonic()
        await leader.kill()
        resubscribed = await _settled(lambda: len(fleet.subscriptions), size)
        resubscribed_s = round(max(fleet.subscriptions, default=killed_at) - killed_at, 1)
        used_s = round(cpu_s(proxy.pid) - cpu_before_s, 1)
        fleet.received = [0] * size
        await _publish(cluster, proxy.application_port)
        reached = await _settled(lambda: fleet.received.count(1), resubscribed)
        for client in clients:
            client.cancel()
    failures = [each for each in proxy.metrics("failures") if not each.endswith(" 0")]
    leader.start()
    await cluster.all_ready()
    return FleetResult(
        limit_mib,
        subscribed,
        received_all,
        disconnected,
        memory,
        resubscribed,
        resubscribed_s,
        used_s,
        reached,
        failures,
    )


async def _expect(client: socket.socket, expected: bytes) -> None:
    """Read the next bytes. Raises `ConnectionError` if they differ from `expected`, or if the stream ends."""
    while expected:
        part = await asyncio.get_running_loop().sock_recv(client, len(expected))
        if not part or not expected.startswith(part):
            raise ConnectionError(f"received {part!r} instead of {expected!r}")
        expected = expected.removeprefix(part)


async def _settled(count: Callable[[], int], goal: int) -> int:
    """Wait until a count reaches `goal` or stops changing, and return it."""
    last = count()
    changed_at = began = time.monotonic()
    while last < goal and time.monotonic() < min(changed_at + _SETTLED_S, began + _LONGEST_WAIT_S):
        await asyncio.sleep(0.1)
        if count() != last:
            last = count()
            changed_at = time.monotonic()
    return last


async def _publish(cluster: LocalCluster, port: int) -> None:
    """Send one message directly to the leader's Mosquitto, so that only the clients of that broker get it."""
    host = _BROKER_HOSTS[cluster.agents.index(await cluster.leader())]
    with socket.create_connection((host, port), TIMEOUT_S) as publisher:
        greet(publisher, MQTT_CONNECT)
        publisher.sendall(MOSQUITTO.publication(_TOPIC, _PAYLOAD))


def _run_fleet(
    cluster: LocalCluster, runner: asyncio.Runner, number: int, size: int, at_once: int, limit_mib: int
) -> FleetResult:
    """Measure with new brokers, a new proxy and a new host for the clients. Each run needs its own `number`."""
    say(f"{size:,} clients, with a memory limit of {limit_mib} MiB")
    entry, application, metrics = free_ports(3)
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="raftq-benchmarks-")))
        for host in _BROKER_HOSTS:
            stack.enter_context(serving(mosquitto_command(folder, application, host), application, MQTT_CONNECT, host))
        sidecar = harness.sidecar_command(cluster.agents[0].url, {entry: application}, metrics)
        listener = stack.enter_context(serving(harness.with_memory_limit(sidecar, limit_mib), metrics, PROXY_READY))
        proxy = ObservedProxy(listener.pid, entry, application, metrics)
        fleet = Fleet(stack.enter_context(client_host(number, 0)), entry, size, at_once)
        return runner.run(measure(cluster, proxy, fleet, limit_mib))


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.proxy.fleet", description=__doc__)
    parser.add_argument("--clients", type=int, default=10_000, help="number of clients (default: %(default)s)")
    parser.add_argument("--memory", type=int, default=1280, help="raised memory limit in MiB (default: %(default)s)")
    parser.add_argument("--at-once", type=int, help="number of clients that log in together (default: all)")
    options = parser.parse_args()
    at_once = options.clients if options.at_once is None else options.at_once
    if min(options.clients, options.memory, at_once) < 1:
        parser.error("--clients, --memory and --at-once must be at least 1")
    harness.require_programs(parser, ("ip", "ss", "mosquitto"), "iproute2 mosquitto")
    harness.require_open_files(parser, options.clients)
    with harness.agents_in_pod(_BROKER_HOSTS) as (cluster, runner):
        for number, limit_mib in enumerate((options.memory, MEMORY_LIMIT_MIB), start=1):
            result = _run_fleet(cluster, runner, number, options.clients, at_once, limit_mib)
            print(msgspec.json.format(msgspec.json.encode(result)).decode(), flush=True)


if __name__ == "__main__":
    main()
