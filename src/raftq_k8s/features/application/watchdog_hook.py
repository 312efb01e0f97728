"""Hook that tells the watchdog process (`wrapper/watchdog.py`) to start and stop the COMMAND of `raftq run`."""

import asyncio
import json
import logging
import socket
from collections.abc import Callable
from itertools import count
from typing import Any, Final

from raftq_k8s.features.application.hooks import Hook, HookFailed, RoleNotice, completes_within, environment
from raftq_k8s.features.lease import LeaseDeadlines
from raftq_k8s.raft.types import Instant, Milliseconds, Term
from raftq_k8s.util.boottime import boottime
from raftq_k8s.wrapper.watchdog import PACKET_BYTES

log = logging.getLogger(__name__)

_REPEAT_S: Final = 0.2
"""Seconds after which an unanswered start or stop request is sent to the watchdog again."""


class WatchdogHook(Hook):
    name = "run"

    def __init__(self, descriptor: int, stop_timeout: Milliseconds, on_exit: Callable[[Term], None]) -> None:
        """Create the hook. `descriptor` is the file descriptor of the socket to the watchdog.

        `on_exit` is called with the term if COMMAND exits without having been told to stop. Raise `OSError` if the
        descriptor is not a socket.
        """
        self._socket = socket.socket(fileno=descriptor)
        self._socket.setblocking(False)
        self._stop_timeout = stop_timeout
        self._on_exit = on_exit
        first = int(boottime() * 1000)  # higher than any number that a previous agent process sent to the watchdog
        self._starts = count(first)
        self._start = 0
        self._term: Term | None = None
        self._kill_at: Instant = 0.0
        self._environment: dict[str, str] = {}
        self._running: bool | None = None
        """Whether COMMAND is running, or `None` if the watchdog has not answered the latest start request yet."""
        self._exit = 0
        self._stops = first
        self._stopped = 0
        """Sequence number of the latest stop request that the watchdog has confirmed."""
        self._reported = asyncio.Event()
        self._listening = False

    async def start(self, notice: RoleNotice, lease: LeaseDeadlines) -> None:
        self._start = next(self._starts)
        self._term = notice.term
        self._running = None
        self._environment = environment(notice)
        while self._running is None:
            self._order_run(lease)
            await self._next_report()
        if not self._running:
            raise HookFailed(f"COMMAND exited with code {self._exit}")

    async def stop(self, notice: RoleNotice) -> None:
        self._term = None
        self._stops += 1
        self._order_stop()

    async def wait_stopped(self) -> None:
        while self._running is not False and self._stopped != self._stops:
            self._order_stop()
            await self._next_report()

    async def renew(self, notice: RoleNotice, lease: LeaseDeadlines) -> None:
        self._order_run(lease)

    def _order_run(self, lease: LeaseDeadlines) -> None:
        self._kill_at = lease.kill_at
        order = {"start": self._start, "terminate_at": lease.terminate_at, "kill_at": lease.kill_at}
        self._send(order | {"environment": self._environment})

    def _order_stop(self) -> None:
        now = boottime()
        kill_at = self._kill_at if now < self._kill_at else now + self._stop_timeout
        self._send({"start": 0, "stop": self._stops, "kill_at": kill_at})

    def _send(self, order: dict[str, Any]) -> None:
        if not self._listening:
            self._listening = True
            asyncio.get_running_loop().add_reader(self._socket, self._receive)
        try:
            self._socket.send(json.dumps(order).encode())
        except BlockingIOError:
            pass
        except OSError as error:
            raise HookFailed(
                "cannot start or stop COMMAND, because the watchdog process of raftq run has exited"
            ) from error

    def _receive(self) -> None:
        try:
            packet = self._socket.recv(PACKET_BYTES)
        except BlockingIOError:
            return
        except OSError:
            packet = b""
        if not packet:
            asyncio.get_running_loop().remove_reader(self._socket)
            return
        report = json.loads(packet)
        if report["start"] == 0:
            self._stopped = report["stop"]
        elif report["start"] == self._start:
            self._running, self._exit = report["running"], report.get("exit", 0)
            if "error" in report:
                log.error("raftq run: %s", report["error"])
            if not self._running and self._term is not None:
                self._on_exit(self._term)
        self._reported.set()

    async def _next_report(self) -> None:
        self._reported.clear()
        await completes_within(_REPEAT_S, self._reported.wait())
