"""One HTTP connection from a candidate to an agent, with or without TLS."""

import contextlib
import selectors
import socket
import time
from collections.abc import Mapping
from typing import Protocol

from raftq_k8s.wrapper.http_messages import Response, encode_request, parse_response

Selector: type[selectors.BaseSelector] = getattr(selectors, "PollSelector", selectors.SelectSelector)
"""Waits for sockets. Unlike `select`, `poll` works above 1,024 open files, and unlike `epoll`, it opens no file."""
_READ_BYTES = 65536


class Tls(Protocol):
    @property
    def would_block(self) -> tuple[type[OSError], ...]:
        """The exceptions that a non-blocking TLS socket raises if it has no data."""

    def secure(self, connected: socket.socket, name: str) -> socket.socket:
        """Do the handshake, and verify that the certificate has `name`. Raise `TlsFailed` or `TimeoutError`."""


def load_tls(ca_file: str | None) -> Tls:
    """Return the TLS settings for an `https` server. Raise `ValueError` if this Python does not support TLS.

    OpenSSL is loaded only now, because it needs several megabytes.
    """
    try:
        from raftq_k8s.wrapper.agent_tls import AgentTls
    except ImportError as error:
        raise ValueError(f"https needs a Python with the module ssl ({error}): install one, or use http://") from error
    return AgentTls(ca_file)


class AgentConnection:
    """A connection with at most one open request. Its methods may raise `OSError` or `MalformedResponse`."""

    def __init__(
        self, connected: socket.socket, address: tuple[str, int], timeout_s: float, tls: Tls | None, name: str
    ) -> None:
        """Take over a connected socket. With `tls`, do the handshake, and verify that the certificate has `name`.

        `timeout_s` limits the handshake, and each call of `send` and `receive`.
        """
        try:
            connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            connected.settimeout(timeout_s)
            self.socket = connected if tls is None else tls.secure(connected, name)
        except OSError:
            connected.close()
            raise
        self._address = address
        self._timeout_s = timeout_s
        self._would_block: tuple[type[OSError], ...] = (BlockingIOError, *(() if tls is None else tls.would_block))
        self._received = b""
        self._is_closed = False

    def send(self, method: str, path: str, headers: Mapping[str, str], body: str) -> None:
        self._received = b""
        self.socket.settimeout(self._timeout_s)
        self.socket.sendall(encode_request(method, self._address, path, headers, body))

    def poll(self) -> Response | None:
        """Read what has arrived, without waiting. Return the response if it is complete, and otherwise `None`.

        A readable socket does not mean that a response has arrived, because TLS 1.3 sends session tickets after the
        handshake. This method leaves no decrypted bytes in a buffer, so the caller can rely on `select` afterwards.
        """
        self.socket.setblocking(False)
        while (response := parse_response(self._received, is_closed=self._is_closed)) is None:
            try:
                self._read()
            except self._would_block:
                break
        return response

    def receive(self) -> Response:
        """Wait for the response, and return it."""
        deadline = time.monotonic() + self._timeout_s
        while (response := parse_response(self._received, is_closed=self._is_closed)) is None:
            if (left_s := deadline - time.monotonic()) <= 0:
                raise TimeoutError("timed out")
            self.socket.settimeout(left_s)
            self._read()
        return response

    def is_reusable(self) -> bool:
        """Return whether the agent has neither closed this idle connection nor sent anything on it."""
        with Selector() as selector:
            selector.register(self.socket, selectors.EVENT_READ)
            return not self._is_closed and not selector.select(0)

    def _read(self) -> None:
        data = self.socket.recv(_READ_BYTES)
        self._received += data
        self._is_closed = not data

    def close(self) -> None:
        with contextlib.suppress(OSError):  # `close` alone would not end a connection that a child has inherited
            self.socket.shutdown(socket.SHUT_RDWR)
        self.socket.close()
