"""One worker of `workers.py`. Most calls write unrelated keys, and the others poll a queue or book one of five seats.

The arguments are the agent's address and the duration in seconds. The worker prints an empty line, starts when its
standard input ends, and then prints the seconds that each call took, or `null` for a failed call.
"""

import asyncio
import json
import random
import sys
import time
from collections.abc import Awaitable, Callable

from raftq_k8s.client import Client, ClientError, State, StateData

SEATS = 5


async def _visit(data: StateData) -> None:
    data.put(f"seen/{random.randrange(1000)}", 1)


async def _submit(data: StateData) -> None:
    data.put(f"pending/{random.random()}", 1)


async def _claim(data: StateData) -> None:
    for key in await data.keys("pending/", limit=1):
        data.delete(key)


async def _book(data: StateData) -> None:
    room = f"room/{random.randrange(20)}/"
    if len(await data.keys(room)) < SEATS:
        data.put(f"{room}{random.random()}", 1)


async def _work(agent: str, seconds: float) -> list[float | None]:
    durations_s: list[float | None] = []
    end = time.monotonic() + seconds

    async def repeat(function: Callable[[StateData], Awaitable[None]], pause_s: float) -> None:
        while (began := time.monotonic()) < end:
            try:
                await state.run(function)
                durations_s.append(time.monotonic() - began)
            except ClientError:
                durations_s.append(None)
            await asyncio.sleep(pause_s * random.uniform(0.5, 1.5))

    async with Client(agent) as client:
        state = State(client)
        visits = [repeat(_visit, 0.001) for _ in range(4)]
        await asyncio.gather(*visits, repeat(_submit, 1), repeat(_claim, 0.2), repeat(_book, 0.2))
    return durations_s


if __name__ == "__main__":
    print(flush=True)
    sys.stdin.read()
    print(json.dumps(asyncio.run(_work(sys.argv[1], float(sys.argv[2])))))
