"""HTTP clients that record which pod answers on new connections, and on a connection that stays open."""

import threading
import time
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing
from http.client import HTTPConnection, HTTPException
from typing import Self

from benchmarks.shared.connection_outcomes import Request, Visit
from tests.support.cluster.cluster_access import Place

_CONNECT_S = 0.9
"""Shorter than the second after which TCP repeats a connection attempt, which would hide a failure."""
_ANSWER_S = 5.0


class ServiceClients:
    """At a fixed interval, opens a new connection and sends a request on an open one.

    `read_pod` returns the pod that a response's body names. Times are seconds since the epoch.
    """

    def __init__(
        self,
        service: Place,
        interval_s: float = 0.02,
        read_pod: Callable[[str], str] = str.strip,
        *,
        keeps_connection: bool = True,
    ) -> None:
        self.kept: list[Request] = []
        """The requests on the open connection, which is replaced whenever it fails."""
        self.newest_pod: str | None = None
        """The pod that answered the new connection which ended last."""
        self._service = service
        self._interval_s = interval_s
        self._read_pod = read_pod
        self._visits: list[Future[Visit]] = []
        self._ended = threading.Event()
        self._threads = [threading.Thread(target=self._open_connections)]
        if keeps_connection:
            self._threads.append(threading.Thread(target=self._keep_connection))

    def __enter__(self) -> Self:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._ended.set()
        for thread in self._threads:
            thread.join()

    @property
    def visits(self) -> list[Visit]:
        return [each.result() for each in self._visits]

    def all_reach(self, pod: str) -> bool:
        return bool(self.kept) and self.kept[-1].pod == self.newest_pod == pod

    def _connection(self) -> closing[HTTPConnection]:
        return closing(HTTPConnection(self._service.address, self._service.port, timeout=_CONNECT_S))

    def _keep_connection(self) -> None:
        with self._connection() as connection:
            while not self._ended.wait(self._interval_s):
                self.kept.append(_request(connection, self._read_pod))

    def _open_connections(self) -> None:
        with ThreadPoolExecutor(round(2 * _ANSWER_S / self._interval_s)) as threads:
            while not self._ended.wait(self._interval_s):
                self._visits.append(threads.submit(self._visit))

    def _visit(self) -> Visit:
        with self._connection() as connection:
            first = _request(connection, self._read_pod)
            self.newest_pod = first.pod
            return Visit(first, _request(connection, self._read_pod) if first.was_cut else None)


def _request(connection: HTTPConnection, read_pod: Callable[[str], str]) -> Request:
    started_at = time.time()
    try:
        if connection.sock is None:
            connection.connect()
    except OSError:
        return Request(started_at, time.time(), None, was_connected=False)
    try:
        connection.sock.settimeout(_ANSWER_S)
        connection.request("GET", "/")
        response = connection.getresponse()
        body = response.read().decode()
    except (OSError, HTTPException) as error:
        connection.close()
        return Request(started_at, time.time(), None, isinstance(error, ConnectionResetError | BrokenPipeError))
    return Request(started_at, time.time(), read_pod(body) if response.status == 200 else None, status=response.status)
