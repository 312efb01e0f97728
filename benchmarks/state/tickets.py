"""Measures the ticket example end to end, on three agents on loopback.

The control is the latest release's example with its own client. In Flask, `State.run_sync` is compared with
`asyncio.run`. The sellers take short turns, each with an empty document. The run takes about 5 minutes, and
needs a C compiler, the Git history and `make tools`.
"""

import argparse
import asyncio
import json
import sys
import time
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack
from functools import partial
from itertools import pairwise
from statistics import median
from typing import Any

from benchmarks.shared.progress import say
from benchmarks.state import sellers
from raftq_k8s.cli.demo.local_cluster import HOST, LocalCluster
from raftq_k8s.client import Client
from tests.support.prerequisites import WSGI_PACKAGES
from tests.support.releases.released_main import RELEASE
from tests.support.ticket_sales import buying

_RELEASES = {"control": RELEASE, "current": None}
_FLASK_CALLS = {"control": "asyncio.run", "current": "run_sync"}
_EXAMPLE_ROUND_S = [0.25] * 16
"""The turns of one round. They are short, so that a change of the machine's speed affects both sellers alike."""
_FLASK_ROUND_S = [2.0]
"""With `asyncio.run`, a single request can outlast a short turn."""


async def _rates(sync_ms: int, rounds: int) -> AsyncIterator[dict[str, Any]]:
    examples = {name: partial(sellers.example, release=release) for name, release in _RELEASES.items()}
    async with sellers.agents(sync_ms) as cluster:
        leader = await cluster.leader()
        for clients in 1, 16:
            measurement = f"sales per second, clients: {clients}, sync: +{sync_ms} ms"
            yield await sellers.compare(measurement, examples, leader, clients, rounds * _EXAMPLE_ROUND_S)
        if not sync_ms:
            calls = {name: partial(sellers.flask, call=call) for name, call in _FLASK_CALLS.items()}
            yield await sellers.compare(
                "sales per second, Flask with 16 threads", calls, leader, 16, rounds * _FLASK_ROUND_S
            )


async def _transfer_pauses(release: str | None, cluster: LocalCluster, rounds: int) -> list[float]:
    """Return the longest time in milliseconds without a sale around each transfer, with 16 clients."""
    pauses = []
    async with AsyncExitStack() as stack:
        ports = {
            agent.name: await stack.enter_async_context(sellers.example(agent, release)) for agent in cluster.agents
        }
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
        async with sellers.agents() as cluster:
            await Client((await cluster.leader()).url, timeout_s=60).replace(document)
            row[name] = await _transfer_pauses(release, cluster, rounds)
    return row


async def _measure(rounds: int) -> list[dict[str, Any]]:
    rows = [row for sync_ms in (0, 3) async for row in _rates(sync_ms, rounds)]
    return rows + [await _pauses(sold, rounds) for sold in (0, 500_000)]


def _table(rows: Sequence[dict[str, Any]]) -> str:
    lines = [f"{'median':50}{'control':>9}{'current':>9}{'ratio':>7}"]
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
    if not WSGI_PACKAGES.exists():
        parser.error("gunicorn and Flask are not installed: run make tools")
    try:
        rows = asyncio.run(_measure(options.rounds))
    except KeyboardInterrupt:
        sys.exit(130)
    print(json.dumps(rows, indent=2) if options.json else _table(rows))


if __name__ == "__main__":
    main()
