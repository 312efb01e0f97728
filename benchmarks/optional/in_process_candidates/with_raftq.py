"""A candidate that uses `Client.lead`. Its arguments are the name of the election and the agents' address."""

import asyncio
import signal
import sys
from contextlib import suppress

from benchmarks.optional.in_process_candidates.reporting import INTERVAL_S, STARTED, reporting
from raftq_k8s.client import Client, FencingToken


async def work(token: FencingToken) -> None:
    with reporting() as report:
        while True:
            report()
            await asyncio.sleep(INTERVAL_S)


async def main(election: str, server: str) -> None:
    leading = asyncio.create_task(Client(server).lead(election, work))
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, leading.cancel)
    print(STARTED, flush=True)
    with suppress(asyncio.CancelledError):
        await leading


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
