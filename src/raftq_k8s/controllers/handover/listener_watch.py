"""Checks which routed ports of this pod have a listener, as often as `listeners.py` asks for."""

import asyncio
import contextlib
import errno
import logging
import time
from collections.abc import Awaitable, Callable, Collection, Sequence
from dataclasses import KW_ONLY, dataclass
from typing import Final

from raftq_k8s.controllers.handover.listeners import FOLLOWER_INTERVAL_S, STARTUP_S, ListenerHistory, Listeners
from raftq_k8s.status.routing import PortReport
from raftq_k8s.util.control_loop import ControlLoop
from raftq_k8s.util.socket_table import SocketTable

_ALL_ADDRESSES: Final = "0.0.0.0"
_LOCALHOST: Final = ("127.0.0.1", "::1")
_NOT_OFFERED: Final = frozenset(
    {errno.ENOSYS, errno.EAFNOSUPPORT, errno.EPROTONOSUPPORT, errno.EOPNOTSUPP, errno.EPERM, errno.EACCES}
)
"""The errors with which a kernel or a sandbox refuses the socket table permanently."""

log = logging.getLogger(__name__)


@dataclass(eq=False, repr=False)
class ListenerWatch:
    addresses: Sequence[str]
    """A port is open if it has a listener on any of these addresses of the pod, or without those, on all addresses."""
    tolerance_s: float
    _: KW_ONLY
    ports: Callable[[], Collection[int]]
    refresh_ports: Callable[[], Awaitable[None]] | None = None
    leads: Callable[[], bool]
    pod_age_s: Callable[[], float]
    clock: Callable[[], float] = time.monotonic

    def __post_init__(self) -> None:
        self.addresses = self.addresses or [_ALL_ADDRESSES]
        self._history = ListenerHistory(self.clock(), self.tolerance_s)
        self._is_open: dict[int, bool] = {}
        self._table: SocketTable | None = None
        self._is_table_offered = True
        self._loop = ControlLoop(log)
        self._subscribers: list[Callable[[], object]] = []

    def subscribe(self, subscriber: Callable[[], object]) -> None:
        """Call `subscriber` whenever a port has been lost, or is no longer lost."""
        self._subscribers.append(subscriber)

    @property
    def listeners(self) -> Listeners:
        """The result of the latest check."""
        return self._history.listeners

    @property
    def silent_ports(self) -> frozenset[int]:
        """The routed ports that were silent at the latest check. A port that could not be checked is not silent."""
        return frozenset(self._history.silent(self._is_open))

    def closed_for_s(self, port: int | None) -> float:
        return self._history.closed_for_s(port, self.clock())

    def report(self, serving_for_s: float) -> PortReport:
        """Report the silent ports of a member that has been Ready and the leader for `serving_for_s`."""
        silent = sorted(self.silent_ports) if serving_for_s >= STARTUP_S else []
        if silent:  # the last check may have missed a new listener on all addresses, which includes localhost
            is_open = self._read()
            silent = [port for port in silent if is_open.get(port) is False]
        on_localhost = tuple(filter(self._listens_on_localhost, silent))
        return PortReport(tuple(silent), on_localhost, self._is_table_offered)

    def _listens_on_localhost(self, port: int) -> bool:
        with contextlib.suppress(OSError):  # for example, the kernel has no IPv6
            return self._table is not None and any(self._table.has_listener(each, port) for each in _LOCALHOST)
        return False

    def remember(self, ports: Collection[int]) -> None:
        """Keep these ports if they are lost, because another member listens on them."""
        self._history.remember(ports, self.clock())

    async def confirm_ports(self) -> None:
        if self.refresh_ports is not None:
            await self.refresh_ports()
        self.check()

    def check(self) -> None:
        """Update `listeners` now."""
        history = self._history
        was_open, lost, next_check_s = self._is_open, history.listeners.lost, history.next_check_s
        self._is_open = self._read()
        history.observe(self.clock(), self._is_open, leads=self.leads(), pod_age_s=self.pod_age_s())
        if history.next_check_s != next_check_s or self._is_open != was_open:
            self._loop.enqueue()
        if history.listeners.lost != lost:
            for subscriber in self._subscribers:
                subscriber()

    async def run(self) -> None:
        try:
            while True:
                self.check()
                self._loop.dequeue()
                await self._wait()
        finally:
            self._close()

    async def _wait(self) -> None:
        """Sleep until the next check.

        Unless the leader is measuring a gap, a check with the same result as before changes nothing. A plain timer
        makes those checks, because waking this task for each would cost an idle leader much more processor time.
        """
        interval_s = self._history.next_check_s
        if interval_s >= FOLLOWER_INTERVAL_S or self._history.tolerates_gap:
            await self._loop.wait(interval_s)
            return
        call_later = asyncio.get_running_loop().call_later
        timer: asyncio.TimerHandle

        def compare() -> None:
            nonlocal timer
            if self._read() == self._is_open:
                timer = call_later(interval_s, compare)
            else:
                self._loop.enqueue()

        timer = call_later(interval_s, compare)
        try:
            await self._loop.wait(FOLLOWER_INTERVAL_S if self.listeners.lost else None)  # a lost port expires
        finally:
            timer.cancel()

    def _read(self) -> dict[int, bool]:
        """Return whether each routed port is open. After an error, return no port, so that none counts as lost."""
        if not self._is_table_offered or not (ports := self.ports()):
            return {}
        try:
            table = self._table = self._table or SocketTable()
            return {port: any(table.has_listener(address, port) for address in self.addresses) for port in ports}
        except (OSError, ValueError) as error:
            self._close()
            self._is_table_offered = not (isinstance(error, OSError) and error.errno in _NOT_OFFERED)
            self._loop.report(
                "cannot read the kernel's socket table, so a crash of the application causes a handover only when "
                "Kubernetes reports the pod as not Ready",
                error,
            )
            return {}

    def _close(self) -> None:
        if self._table is not None:
            self._table.close()
            self._table = None
