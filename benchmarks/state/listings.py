"""Measures how often a function of `State` with a listing must run, on three agents on loopback.

The second worker is the ticket example, which serves 16 clients, and writes none of the listed keys. The control is the
same function without that worker. The run takes about 3 minutes.
"""

import argparse
import asyncio
import json
import multiprocessing
import sys
import time
from collections.abc import Sequence
from concurrent.futures import ProcessPoolExecutor
from contextlib import aclosing
from statistics import median
from typing import Any

from benchmarks.shared.progress import say
from benchmarks.state import sellers
from raftq_k8s.client import Client, State, StateData, Unavailable

_SEATS = 5
_LIMITS = {"below its limit": _SEATS + 1, "at its limit": _SEATS}
_CONTROL_SHARE = 0.1
_COLUMNS = ("calls", "timeouts", "median_runs", "most_runs", "slowest_ms", "sales_per_second")


def _order_tickets(port: int, seconds: float) -> int:
    return asyncio.run(sellers.order_tickets(port, 16, seconds))


async def _list_seats(state: State, limit: int, seconds: float) -> dict[str, Any]:
    runs: list[int] = []
    durations_s = []
    timeouts = 0

    async def count_seats(data: StateData) -> None:
        runs[-1] += 1
        data.put("seats", len(await data.keys("seat/", limit=limit)))

    end = time.monotonic() + seconds
    while (began := time.monotonic()) < end:
        runs.append(0)
        try:
            await state.run(count_seats)
        except Unavailable:
            timeouts += 1
        durations_s.append(time.monotonic() - began)
    return {
        "calls": len(runs),
        "timeouts": timeouts,
        "median_runs": round(median(runs)),
        "most_runs": max(runs),
        "slowest_ms": round(1000 * max(durations_s)),
    }


async def _measure(keys: int, value_bytes: int, seconds: float) -> list[dict[str, Any]]:
    rows = []
    document: dict[str, object] = {f"old/{number}": "x" * value_bytes for number in range(keys)}
    document |= {f"seat/{seat}": seat for seat in range(_SEATS)}
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as buyers:
        async with sellers.agents() as cluster:
            leader = await cluster.leader()
            async with Client(leader.url, timeout_s=60) as client, sellers.example(leader) as port:
                state = State(client)
                for name, limit in _LIMITS.items():
                    say(f"listings {name}")
                    await client.replace(document)
                    alone = await _list_seats(state, limit, _CONTROL_SHARE * seconds)
                    rows.append({"listing": f"{name}, alone", **alone, "sales_per_second": 0})
                    async with aclosing(client.watch((await client.keys(limit=0)).revision)) as writes:
                        sales = asyncio.wrap_future(buyers.submit(_order_tickets, port, seconds + 1))
                        await anext(writes)
                    rivalled = await _list_seats(state, limit, seconds)
                    rows.append(
                        {"listing": f"{name}, with a second worker", **rivalled, "sales_per_second": await sales}
                    )
    return rows


def _table(rows: Sequence[dict[str, Any]]) -> str:
    lines = [f"{'listing':38}" + "".join(f"  {name.replace('_', ' ')}" for name in _COLUMNS)]
    lines += [f"{row['listing']:38}" + "".join(f"  {row[name]:{len(name)},}" for name in _COLUMNS) for row in rows]
    return "\n".join(lines)


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.state.listings", description=__doc__)
    parser.add_argument("--keys", type=int, default=100_000, help="number of other keys at the start [100000]")
    parser.add_argument("--value-bytes", type=int, default=4, help="length of their values [4]")
    parser.add_argument("--seconds", type=float, default=60, help="duration with the second worker [60]")
    parser.add_argument("--json", action="store_true", help="print the results as JSON")
    options = parser.parse_args()
    if min(options.keys, options.value_bytes) < 0 or options.seconds <= 0:
        parser.error("--keys and --value-bytes must be at least 0, and --seconds must be positive")
    try:
        rows = asyncio.run(_measure(options.keys, options.value_bytes, options.seconds))
    except KeyboardInterrupt:
        sys.exit(130)
    print(json.dumps(rows, indent=2) if options.json else _table(rows))


if __name__ == "__main__":
    main()
