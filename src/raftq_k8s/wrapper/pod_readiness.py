"""Publishes the state of the wrapper's trial: to the kubelet, to the next instance of the container, and to the log.

The server of the readiness probe (`--readiness-port`) has its own thread, because the wrapper's main loop can block
while it connects to an agent. It does not use `http.server`, which would load OpenSSL.

The file for the next instance is in `/dev/shm`. That directory belongs to the pod and not to the container, and is
writable even if the root file system is not, so the manifest needs no volume.
"""

import contextlib
import json
import select
import socket
import sys
from collections.abc import Mapping
from pathlib import Path
from threading import Thread
from time import sleep
from typing import Any, Self

from raftq_k8s.util.replace_file import replace_file
from raftq_k8s.wrapper.trial import Readiness, TrialState

_MAX_CONNECTIONS = 32
"""Number of connections that may be sending their request. A further connection closes the oldest."""
_MAX_REQUEST_BYTES = 16 << 10
_ACCEPT_RETRY_S = 0.05
_FOLDER = Path("/dev/shm")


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


class TrialFile:
    def __init__(self, container: str, folder: Path = _FOLDER) -> None:
        """Select the file of `container`, which is the identity from `wrapper/container.py`."""
        pod_uid, name, *_ = container.split("/")
        self.path = folder / f"raftq-trials-{pod_uid}-{name}"  # with `hostIPC`, all pods of a node share the folder
        self._written: Mapping[str, Any] | None = None

    def read(self) -> dict[str, Any] | None:
        """Return the stored value, or `None` if the file is missing or damaged."""
        with contextlib.suppress(OSError, ValueError):
            match json.loads(self.path.read_bytes()):
                case {"trials": list(), "has_passed": bool()} as stored:
                    self._written = stored
                    return dict(stored)
                case _:
                    pass
        return None

    def write(self, value: Mapping[str, Any]) -> None:
        """Replace the file, unless it already has this value. May raise `OSError`."""
        if value == self._written:
            return
        replace_file(self.path, json.dumps(value).encode(), 0o600)
        self._written = value


class PodReadiness:
    def __init__(self, trial: TrialState, server: ReadinessServer, file: TrialFile | None) -> None:
        self.trial = trial
        self._server = server
        self._file = file
        self._has_warned = False

    @classmethod
    def start(cls, port: int, trial_ms: float, patience_ms: float, container: str | None) -> Self:
        """Load what an earlier instance of `container` has stored, and serve the probe. May raise `OSError`."""
        file = TrialFile(container) if container else None
        trial = TrialState(trial_ms, None if file is None else file.read(), patience_ms)
        return cls(trial, ReadinessServer(port, trial.readiness), file)

    def publish(self) -> None:
        """Store and serve the current state. Call this after each change of `trial`."""
        try:
            if self._file is not None:
                self._file.write(self.trial.to_store())
        except OSError as error:
            if not self._has_warned:
                _log(
                    f"cannot store the outcome of trials in /dev/shm ({error.strerror}). After a restart of this "
                    "container, the pod stays unready until an agent responds"
                )
            self._has_warned = True
        if (readiness := self.trial.readiness) != self._server.readiness:
            self._server.readiness = readiness
            _log(readiness.reason)


def _log(message: str) -> None:
    print(f"raftq run: {message}", file=sys.stderr, flush=True)
