"""A process that calls `Client.lead`: `python leading_worker.py SERVER ELECTION JOURNAL LEASE_S LOOP [TOKEN_FILE]`.

Its work writes to a `Journal` while its fencing token is valid. SIGTERM cancels the call. SIGUSR1 blocks the event loop
until the process receives SIGUSR2. `LOOP` is `asyncio` or `uvloop`.
"""

import asyncio
import importlib
import logging
import os
import signal
import sys
from pathlib import Path

from raftq_k8s.client import Client
from raftq_k8s.util.boottime import boottime
from raftq_k8s.wrapper import pod_identity

server, election, journal, lease_s, loop_module, *token_file = sys.argv[1:]
journal_file = os.open(journal, os.O_WRONLY | os.O_APPEND)


async def work(token):
    while True:
        now = boottime() / 1000  # read before the check, because the process may be frozen right after the check
        if token.is_valid:
            os.write(journal_file, f"{token} leader {os.getpid()} {now} -\n".encode())
        await asyncio.sleep(0.01)


async def main():
    loop = asyncio.get_running_loop()
    call = asyncio.create_task(Client(server).lead(election, work, lease_s=float(lease_s)))
    loop.add_signal_handler(signal.SIGTERM, call.cancel)
    loop.add_signal_handler(signal.SIGUSR1, signal.sigwait, [signal.SIGUSR2])
    logging.getLogger("worker").info("the event loop is from %s", type(loop).__module__)
    await asyncio.wait([call])
    if not call.cancelled():
        call.result()


signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR2])
logging.basicConfig(level=logging.INFO, format="%(levelname)s %(name)s %(message)s")
if token_file:
    pod_identity.PROJECTED_TOKEN = Path(token_file[0])
importlib.import_module(loop_module).run(main())
