"""Serves the readiness probe of `raftq run --election --readiness-port`.

The server has its own thread, because the wrapper's main loop can block while it connects to an agent. It does not use
`http.server`, which would load OpenSSL.
"""

import contextlib
import select
import socket
from threading import Thread
from time import sleep

from raftq_k8s.wrapper.trial import Readiness

_MAX_CONNECTIONS = 32
"""Number of connections that may be sending their request. A further connection closes the oldest."""
_MAX_REQUEST_BYTES = 16 << 10
_ACCEPT_RETRY_S = 0.05


class ReadinessServer:
    def __init__(self, port: int, readiness: Readiness) -> None:
        """Listen on `port` of all addresses, and answer every request with `readiness`. May raise `OSError`."""
        self.readiness = readiness
        has_ipv6 = socket.has_dualstack_ipv6()
        family = socket.AF_INET6 if has_ipv6 else socket.AF_INET
        self._listener = socket.create_server(("", port), family=family, dualstack_ipv6=has_ipv6)
        self._listener.setblocking(False)
        self._requests: dict[socket.socket, bytes] = {}
        """The open connections, oldest first, with what each has sent so far."""
        self._is_closed = False
        self._thread = Thread(target=self._serve, name="readiness probe", daemon=True)
        self._thread.start()

    def close(self) -> None:
        """Stop serving, and wait until the port is free."""
        self._is_closed = True
        self._listener.shutdown(socket.SHUT_RDWR)  # wakes the thread
        self._thread.join()
        for each in (self._listener, *self._requests):
            each.close()

    def _serve(self) -> None:
        while not self._is_closed:
            readable, _, _ = select.select([self._listener, *self._requests], [], [])
            for each in readable:
                if each is not self._listener:
                    self._read(each)
            if self._listener in readable and not self._is_closed:
                self._accept()

    def _accept(self) -> None:
        try:
            connection, _ = self._listener.accept()
        except OSError:
            sleep(_ACCEPT_RETRY_S)  # the process may be out of file descriptors
            return
        connection.setblocking(False)
        self._requests[connection] = b""
        if len(self._requests) > _MAX_CONNECTIONS:
            self._end(next(iter(self._requests)))

    def _read(self, connection: socket.socket) -> None:
        with contextlib.suppress(OSError):
            received = connection.recv(_MAX_REQUEST_BYTES)
            request = self._requests[connection] = self._requests[connection] + received
            if b"\n\r\n" in request or b"\n\n" in request:
                connection.send(_response(self.readiness))
            elif received and len(request) < _MAX_REQUEST_BYTES:
                return
        self._end(connection)

    def _end(self, connection: socket.socket) -> None:
        del self._requests[connection]
        connection.close()


def _response(readiness: Readiness) -> bytes:
    status = "200 OK" if readiness.is_ready else "503 Service Unavailable"
    body = f"{readiness.reason}\n".encode()
    head = f"HTTP/1.1 {status}\r\nContent-Type: text/plain\r\nContent-Length: {len(body)}\r\nConnection: close\r\n\r\n"
    return head.encode() + body
