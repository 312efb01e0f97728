"""Worker that says a hundred times a second that it runs. `program_reports.py` listens.

Without `raftq run` its token is 0.
"""

import os
import time

started = time.monotonic()

import socket  # noqa: E402 - takes time, in which this program runs already

host, _, port = os.environ["LISTENER"].rpartition(":")
about = f"{os.environ['HOSTNAME']} {os.getpid()} {os.environ.get('RAFTQ_TERM', 0)} {started}"
with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sender:
    while True:
        sender.sendto(f"{about} {time.monotonic()}".encode(), (host, int(port)))
        time.sleep(0.01)
