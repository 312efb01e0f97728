"""Compares the ticket seller in Go with the one in Python, on three agents on loopback.

The sellers take short turns, each with an empty document. The run takes about 2 minutes, and needs `make tools`.
"""

import argparse
import asyncio
import os
import sys
from statistics import quantiles

from benchmarks.state import sellers
from tests.support.prerequisites import GO

_SELLERS: dict[str, sellers.Seller] = {"Python": sellers.example, "Go": sellers.go_example}
_TURN_S = 0.25
"""A turn is short, so that a change of the machine's speed affects all sellers alike."""


def _median_and_quartiles(rates: list[int]) -> str:
    lower, median, upper = quantiles(rates)
    return f"{median:,.0f} ({lower:,.0f} to {upper:,.0f})"


async def _measure(turns: int) -> list[str]:
    lines = ["sales per second: median (quartiles)", f"{'':12}" + "".join(f"{name:>24}" for name in _SELLERS)]
    async with sellers.agents() as cluster:
        leader = await cluster.leader()
        for clients in 1, 16:
            measurement = f"clients: {clients}"
            rates = await sellers.compare(measurement, _SELLERS, leader, clients, turns * [_TURN_S])
            cells = "".join(f"{_median_and_quartiles(rates[name]):>24}" for name in _SELLERS)
            lines.append(f"{measurement:12}{cells}   load average: {os.getloadavg()[0]:.1f}")
    return lines


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.state.languages", description=__doc__)
    parser.add_argument("--turns", type=int, default=60, help="number of turns of each seller in each measurement [60]")
    options = parser.parse_args()
    if options.turns < 2:
        parser.error("--turns must be at least 2")
    if not GO.is_met:
        parser.error(GO.reason)
    try:
        print("\n".join(asyncio.run(_measure(options.turns))))
    except KeyboardInterrupt:
        sys.exit(130)


if __name__ == "__main__":
    main()
