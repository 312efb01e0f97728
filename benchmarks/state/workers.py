"""Measures a busy service with listings, with one and four workers, and 3 ms between three agents on loopback.

The control is the latest release, with its own agents and client, and the two take turns. The ticket example, without
that delay, shows the cost for a service without listings. The run takes about 6 minutes, and needs the Git history.
"""

import argparse
import asyncio
import json
import sys
from asyncio.subprocess import PIPE
from collections import Counter
from contextlib import AsyncExitStack
from statistics import mean

from benchmarks.shared.progress import say
from benchmarks.state import busy_worker, sellers
from raftq_k8s.cli.bench import LoadFailed
from raftq_k8s.client import Client
from tests.support import processes
from tests.support.releases.released_main import RELEASE, environment_of

_RELEASES = {"control": RELEASE, "current": None}
_BUSY_TURN_S = 20
_SALES_TURN_S = 0.25
_SALES_TURNS_PER_ROUND = 50


def _turns(rounds: int) -> list[str]:
    return [name for number in range(rounds) for name in sorted(_RELEASES, reverse=number % 2 == 1)]


async def _serve(release: str | None, count: int) -> list[float | None]:
    """Return the duration of each call of `count` workers, or `None` for a failed call."""
    async with sellers.agents(release=release, delay_ms=3) as cluster:
        url = (await cluster.leader()).url
        command = sys.executable, "-P", busy_worker.__file__, url, str(_BUSY_TURN_S)
        workers = [
            await processes.create_subprocess_exec(*command, env=environment_of(release), stdin=PIPE, stdout=PIPE)
            for _ in range(count)
        ]
        for worker in workers:
            assert worker.stdout is not None
            await worker.stdout.readline()
        outputs = await asyncio.gather(*(worker.communicate(b"start") for worker in workers))
        seats = Counter(key.split("/")[1] for key in (await Client(url).keys("room/")).keys)
    if max(seats.values(), default=0) > busy_worker.SEATS:
        raise LoadFailed(f"a room is overbooked: {seats}")
    return [duration for output, _ in outputs for duration in json.loads(output)]


async def _compare_workers(rounds: int) -> dict[str, list[float]]:
    calls: dict[int, dict[str, list[float | None]]] = {count: {name: [] for name in _RELEASES} for count in (1, 4)}
    for name in _turns(rounds):
        for count, by_release in calls.items():
            say(f"{name}, workers: {count}")
            by_release[name] += await _serve(_RELEASES[name], count)
    rows = {}
    for count, by_release in calls.items():
        completed = [list(filter(None, each)) for each in by_release.values()]
        rows[f"calls per second, workers: {count}"] = [len(each) / rounds / _BUSY_TURN_S for each in completed]
        rows[f"slowest call in ms, workers: {count}"] = [1000 * max(each, default=0) for each in completed]
        rows[f"failed calls, workers: {count}"] = [each.count(None) for each in by_release.values()]
    return rows


async def _compare_sales(rounds: int) -> dict[str, list[float]]:
    say("the ticket example")
    rows = {}
    async with AsyncExitStack() as stack:
        ports = {}
        for name, release in _RELEASES.items():
            cluster = await stack.enter_async_context(sellers.agents(release=release))
            ports[name] = await stack.enter_async_context(sellers.example(await cluster.leader(), release))
        for clients in 1, 16:
            rates: dict[str, list[float]] = {name: [] for name in _RELEASES}
            for name in _turns(rounds * _SALES_TURNS_PER_ROUND):
                rates[name].append(await sellers.order_tickets(ports[name], clients, _SALES_TURN_S))
            rows[f"ticket sales per second, clients: {clients}"] = [mean(each) for each in rates.values()]
    return rows


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.state.workers", description=__doc__)
    parser.add_argument("--rounds", type=int, default=2, help="number of rounds of each measurement [2]")
    options = parser.parse_args()
    if options.rounds < 1:
        parser.error("--rounds must be at least 1")
    try:
        rows = asyncio.run(_compare_workers(options.rounds)) | asyncio.run(_compare_sales(options.rounds))
    except KeyboardInterrupt:
        sys.exit(130)
    print(f"{'':40}{'control':>9}{'current':>9}")
    for measurement, (control, current) in rows.items():
        print(f"{measurement:40}{control:9,.0f}{current:9,.0f}")


if __name__ == "__main__":
    main()
