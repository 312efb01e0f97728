"""Tells `tests/support/cluster/program_reports.py` when a candidate's work starts, runs and ends."""

import os
import socket
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager

INTERVAL_S = 0.01
STARTED = "joining the election"
"""The line that a candidate prints when it has finished its imports."""


@contextmanager
def reporting() -> Iterator[Callable[[], None]]:
    """Yield a function that reports that the work is running. Send a last report when the work ends."""
    about = f"{os.environ['HOSTNAME']} {os.getpid()} 0 {time.monotonic()}"
    host, _, port = os.environ["LISTENER"].rpartition(":")
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sender:

        def report() -> None:
            sender.sendto(f"{about} {time.monotonic()}".encode(), (host, int(port)))

        try:
            yield report
        finally:
            report()
