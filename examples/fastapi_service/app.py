"""A FastAPI service in which every worker serves HTTP, and one worker of all pods also runs a background loop.

The loop sends its fencing token with each write to `STORE`. The store must reject any token below the highest that it
has seen, as ../fenced_writer/store.py does, so that a worker that was frozen cannot overwrite its successor's
writes. If `STORE` is empty, the loop only logs.
"""

import asyncio
import logging
import os
import socket
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import aiohttp
from fastapi import FastAPI

from raftq_k8s.client import Client, FencingToken

SERVER, STORE = os.environ["RAFTQ_SERVER"], os.environ.get("STORE")
INTERVAL_S = float(os.environ.get("INTERVAL_S", "1"))
WORKER: dict[str, str | int] = {"pod": socket.gethostname(), "process": os.getpid()}

logging.basicConfig(level=logging.INFO, format="%(levelname)s: worker %(process)d: %(message)s")
log = logging.getLogger(__name__)


async def work(token: FencingToken) -> None:
    """Write a heartbeat until cancelled. Put your own job here, and never block the event loop in it."""
    async with aiohttp.ClientSession(raise_for_status=True, timeout=aiohttp.ClientTimeout(total=5)) as session:
        while True:
            if STORE:
                async with session.put(STORE, json={**WORKER, "time": time.time()}, headers={"X-Term": str(token)}):
                    pass
            else:
                log.info("working with fencing token %d", token)
            await asyncio.sleep(INTERVAL_S)


async def stay_candidate(client: Client, stopping: asyncio.Event) -> None:
    """Take part in the election, and join it again after each error of the loop."""
    while not stopping.is_set():  # if the loop fails during shutdown, `lead` raises that error, not CancelledError
        try:
            await client.lead("jobs", work)
        except Exception:
            log.exception("the background loop has failed")
            await asyncio.sleep(1)


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    stopping = asyncio.Event()
    candidate = asyncio.create_task(stay_candidate(Client(SERVER), stopping))
    yield
    stopping.set()
    candidate.cancel()
    await asyncio.wait([candidate])  # without this wait, the worker could exit before it has handed over


app = FastAPI(lifespan=lifespan)


@app.get("/")
async def identify_worker() -> dict[str, str | int]:
    return WORKER
