"""The controller's end of the socket to the watchdog. `watchdog.py` describes the orders and reports."""

import json
import socket
from collections.abc import Mapping
from typing import TypedDict

from raftq_k8s.wrapper.watchdog import PACKET_BYTES


class WatchdogReport(TypedDict, total=False):
    start: int
    stop: int
    running: bool
    exit: int
    asked: bool
    error: str
    signalled: bool


class WatchdogLink:
    """Sends orders and receives reports. Times are milliseconds of CLOCK_BOOTTIME. Methods may raise `OSError`."""

    def __init__(self, connection: socket.socket) -> None:
        self.socket = connection

    def send(self, order: Mapping[str, object]) -> None:
        self.socket.send(json.dumps(order).encode())

    def receive(self) -> WatchdogReport | None:
        """Return the next report, or `None` if the watchdog has exited, and the program with it."""
        packet = self.socket.recv(PACKET_BYTES)
        return json.loads(packet) if packet else None
