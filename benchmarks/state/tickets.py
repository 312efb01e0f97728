"""Measures the ticket example end to end, beside that of raftq 0.8.0, on three agents on loopback.

The sellers take turns in short rounds, each with an empty document. The run takes about 4 minutes, and needs a C
compiler and the Git history.
"""

import argparse
import asyncio
import json
import sys
import tempfile
import time
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from itertools import count, pairwise
from pathlib import Path
from statistics import median
from typing import Any

import aiohttp

from benchmarks.shared.progress import say
from raftq_k8s.cli import bench
from raftq_k8s.cli.demo.local_cluster import HOST, LocalAgent, LocalCluster, free_ports
from raftq_k8s.client import Client
from tests.support import processes
from tests.support.paths import REPOSITORY
from tests.support.releases.released_main import environment_of, source_of
from tests.support.ticket_sales import buying

_RELEASES = {"0.8.0": "a568595f", "current": None}
_ROUND_S = 2.0
_SERVE = """
import runpy, sys
from aiohttp import web
from raftq_k8s.client import Client
file, agent, host, port = sys.argv[1:]
web.run_app(runpy.run_path(file)["create_app"](Client(agent)), host=host, port=int(port))
"""
"""Starts either seller. That of 0.8.0 has no variables for its addresses."""


@asynccontextmanager
async def _agents(sync_ms: int) -> AsyncIterator[LocalCluster]:
    with tempfile.TemporaryDirectory(prefix="raftq-benchmarks-") as folder:
        cluster = LocalCluster(Path(folder), 3, ("--profile", "steady", "--log-level", "warning"))
        if sync_ms:
            library = f"{folder}/slow_sync.so"
            source = str(Path(__file__).with_name("slow_sync.c"))
            processes.run(["cc", "-shared", "-fPIC", f"-DDELAY_MS={sync_ms}", "-o", library, source], check=True)
            for agent in cluster.agents:
                agent.command_prefix = ["env", f"LD_PRELOAD={library}"]
        async with cluster:
            await cluster.all_ready()
            yield cluster


@asynccontextmanager
async def _seller(release: str | None, agent: LocalAgent) -> AsyncIterator[int]:
    """Run the example of a release, with that release's client, and yield its port."""
    [port] = free_ports(1)
    file = (source_of(release) if release else REPOSITORY) / "examples/tickets/server.py"
    command = sys.executable, "-c", _SERVE, file, agent.url, HOST, str(port)
    process = await asyncio.create_subprocess_exec(
        *command, env=environment_of(release), stdout=asyncio.subprocess.DEVNULL
    )
    try:
        async with asyncio.timeout(60), aiohttp.ClientSession() as http:
            while True:
                with suppress(aiohttp.ClientConnectionError):
                    await http.head(f"http://{HOST}:{port}/ready")
                    break
                await asyncio.sleep(0.05)
        yield port
    finally:
        process.kill()
        await process.wait()


async def _rate(release: str | None, leader: LocalAgent, clients: int) -> int:
    client = Client(leader.url)
    await client.replace({})
    orders = (bench.BenchRequest("PUT", f"/orders/o{number}", "") for number in count())
    async with _seller(release, leader) as port:
        measured = await bench.load(bench.Server(HOST, port), orders, clients, _ROUND_S)
    tickets = {each.value for each in (await client.keys("order/")).keys.values()}
    if measured.failed or len(tickets) < (measured.per_second - 1) * _ROUND_S:
        raise bench.LoadFailed(f"the document has only {len(tickets)} tickets after {measured}")
    return measured.per_second


async def _rates(sync_ms: int, rounds: int) -> AsyncIterator[dict[str, Any]]:
    async with _agents(sync_ms) as cluster:
        for clients in 1, 16:
            say(f"sales to {clients} clients, with {sync_ms} ms added to each sync")
            rates: dict[str, list[int]] = {name: [] for name in _RELEASES}
            for number in range(rounds):
                for name in sorted(_RELEASES, reverse=number % 2 == 1):
                    rates[name].append(await _rate(_RELEASES[name], await cluster.leader(), clients))
            yield {"measurement": f"sales per second, clients: {clients}, sync: +{sync_ms} ms", **rates}


async def _transfer_pauses(release: str | None, cluster: LocalCluster, rounds: int) -> list[float]:
    """Return the longest time in milliseconds without a sale around each transfer, with 16 clients."""
    pauses = []
    async with AsyncExitStack() as stack:
        ports = {agent.name: await stack.enter_async_context(_seller(release, agent)) for agent in cluster.agents}
        client = Client([agent.url for agent in cluster.agents])
        leader = (await cluster.leader()).name
        sales = await stack.enter_async_context(buying(lambda: f"http://{HOST}:{ports[leader]}"))

        async def sell_for_a_while() -> None:
            until = time.monotonic() + 0.5
            while not sales or sales[-1].answered_at < until:  # noqa: ASYNC110
                await asyncio.sleep(0.05)

        await sell_for_a_while()
        for _ in range(rounds):
            first = len(sales) - 1
            leader = await client.transfer_leadership()
            await sell_for_a_while()
            pauses.append(1000 * max(b.answered_at - a.answered_at for a, b in pairwise(sales[first:])))
    return pauses


async def _pauses(sold: int, rounds: int) -> dict[str, Any]:
    row: dict[str, Any] = {"measurement": f"pause of a transfer in ms, after {sold:,} sales"}
    document = {f"order/old{ticket}": ticket for ticket in range(1, sold + 1)} | {"last-ticket": sold}
    for name, release in _RELEASES.items():
        say(f"transfers after {sold:,} sales: {name}")
        async with _agents(0) as cluster:
            await Client((await cluster.leader()).url, timeout_s=60).replace(document)
            row[name] = await _transfer_pauses(release, cluster, rounds)
    return row


async def _measure(rounds: int) -> list[dict[str, Any]]:
    rows = [row for sync_ms in (0, 3) async for row in _rates(sync_ms, rounds)]
    return rows + [await _pauses(sold, rounds) for sold in (0, 500_000)]


def _table(rows: Sequence[dict[str, Any]]) -> str:
    lines = [f"{'median':50}{'0.8.0':>9}{'current':>9}{'ratio':>7}"]
    for row in rows:
        earlier, current = (median(row[name]) for name in _RELEASES)
        lines.append(f"{row['measurement']:50}{earlier:9,.0f}{current:9,.0f}{current / earlier:7.2f}")
    return "\n".join(lines)


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.state.tickets", description=__doc__)
    parser.add_argument("--rounds", type=int, default=5, help="number of rounds of each measurement [5]")
    parser.add_argument("--json", action="store_true", help="print every round as JSON")
    options = parser.parse_args()
    if options.rounds < 1:
        parser.error("--rounds must be at least 1")
    try:
        rows = asyncio.run(_measure(options.rounds))
    except KeyboardInterrupt:
        sys.exit(130)
    print(json.dumps(rows, indent=2) if options.json else _table(rows))


if __name__ == "__main__":
    main()
