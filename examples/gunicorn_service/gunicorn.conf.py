"""Runs `work` from your module `jobs` in only one gunicorn worker of all pods."""

import asyncio
import contextlib
import os
import threading
from concurrent.futures import Future

from raftq_k8s.client import Client

client = Client(os.environ.get("RAFTQ_SERVER", "https://raftq.raftq.svc:7480"))


async def stay_candidate(work, worker):
    candidate = asyncio.current_task()
    asyncio.wrap_future(worker.stopping).add_done_callback(lambda _: candidate.cancel())
    with contextlib.suppress(asyncio.CancelledError):
        while not worker.stopping.done():
            try:
                await client.lead("jobs", work)
            except Exception:
                worker.log.exception("the background loop has failed")
                await asyncio.sleep(1)


def post_worker_init(worker):
    from jobs import work  # imported here, after Django's setup, and again after each reload

    worker.stopping = Future()
    worker.election = threading.Thread(target=asyncio.run, args=[stay_candidate(work, worker)], daemon=True)
    worker.election.start()


def worker_exit(server, worker):
    if hasattr(worker, "election"):  # gunicorn also calls this hook for a worker that failed to start
        worker.stopping.set_result(None)
        worker.election.join()  # waits for the handover
