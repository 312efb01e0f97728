"""Requests to the agents over TLS."""

import http.client
import json
import socket
import ssl
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager
from functools import partial
from typing import Any

from tests.support.cluster.cluster_access import Access, Answer, Place
from tests.support.waiting import Unanswered


class TlsAccess(Access):
    """Reaches pods and Services by address, and verifies `server_name` with the CA certificate `ca` (PEM)."""

    def __init__(self, plain: Access, ca: str, server_name: str) -> None:
        super().__init__(plain.proxy_port)
        self._context = ssl.create_default_context(cadata=ca)
        self._server_name = server_name

    def ask(
        self,
        place: Place,
        method: str,
        path: str,
        value: Any = None,
        timeout_s: float = 2.0,
        token: str = "",
        conditions: Mapping[str, str] | None = None,
    ) -> Answer:
        payload = None if value is None else json.dumps(value).encode()
        headers = {"Content-Type": "application/json", **(conditions or {})}
        if token:
            headers["Authorization"] = f"Bearer {token}"
        with (
            self._connect(place, timeout_s) as connected,
            closing(http.client.HTTPConnection(place.address, place.port)) as connection,
        ):
            connection.sock = connected
            connection.request(method, path, payload, headers)
            response = connection.getresponse()
            return Answer(response.status, response.read())

    def connection(self, place: Place, timeout_s: float) -> http.client.HTTPConnection:
        secure = partial(self._context.wrap_socket, server_hostname=self._server_name)

        class Connection(http.client.HTTPConnection):
            def connect(self) -> None:
                super().connect()
                self.sock = secure(self.sock)

        return Connection(place.address, place.port, timeout=timeout_s)

    def certificate(self, place: Place) -> bytes | None:
        """Return the certificate that a pod presents, in DER format. Raises `Unanswered`."""
        with self._connect(place, 2.0) as connected:
            return connected.getpeercert(binary_form=True)

    @contextmanager
    def _connect(self, place: Place, timeout_s: float) -> Iterator[ssl.SSLSocket]:
        try:
            with (
                socket.create_connection((place.address, place.port), timeout_s) as plain,
                self._context.wrap_socket(plain, server_hostname=self._server_name) as connected,
            ):
                yield connected
        except (OSError, http.client.HTTPException) as error:
            raise Unanswered(f"TLS to {place.name}: {error!r}") from None
