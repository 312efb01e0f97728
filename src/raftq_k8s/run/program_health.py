"""Health check of a singleton (`raftq run --election --health-check`).

A liveness probe cannot do this job, because the standby pod would fail it. The check runs in a thread, so that a
blocked check does not delay lease renewals. It counts failed checks rather than elapsed time, so the program still gets
all of its attempts after the whole machine has been paused.
"""

import re
import socket
from collections.abc import Callable
from functools import cache
from threading import Event, Thread
from time import monotonic
from typing import TYPE_CHECKING, NamedTuple
from urllib.parse import urlsplit

from raftq_k8s.run.agent_address import RELEASE
from raftq_k8s.text_input import trim

if TYPE_CHECKING:
    import ssl

INTERVAL_S = 3.0
"""Seconds between two health checks. This is also the timeout of each check."""
TRIES = 10
"""Number of consecutive failed health checks that causes the singleton to be stopped. A standby then takes over."""
FIRST_TRIES = 100
"""Number of failed health checks that stops a singleton during startup. Startup lasts until a check passes.

It is higher than `TRIES` to allow for a slow start.
"""
_LOOPBACK = ("127.0.0.1", "::1")
_DEFAULT_PORTS = {"http": 80, "https": 443}
_STATUS_LINE = re.compile(rb"HTTP/\S+\s+([1-9]\d\d)\b")
_MAX_LINE = 65536
_MAX_LINES = 200
_CONTINUE = 100


class ProgramHealthCheck(NamedTuple):
    """An HTTP, HTTPS or TCP health check.

    A URL is healthy if it responds with a status from 200 to 399. `HOST:PORT` is healthy if it accepts a connection.
    The kernel accepts connections even for a frozen process. As with Kubernetes probes, certificates are not verified.
    """

    target: str
    host: str
    port: int
    path: str | None
    """Path and query of the HTTP request, or `None` for a TCP check."""
    uses_tls: bool = False

    def find_problem(self, timeout_s: float) -> str | None:
        """Run the check, and return why it failed, or `None` if the program is healthy."""
        try:
            with self._connect(timeout_s) as connected:
                if self.path is None:
                    return None
                if self.uses_tls:
                    with _unverified_context().wrap_socket(connected, server_hostname=self.host) as encrypted:
                        status = self._get_status(encrypted)
                else:
                    status = self._get_status(connected)
                return None if 200 <= status < 400 else f"{self.target} responded with status {status}"
        except TimeoutError:
            return f"{self.target} did not respond within {timeout_s:g} s"
        except (OSError, ValueError) as error:
            return f"{self.target}: {(error.strerror if isinstance(error, OSError) else None) or error}"

    def _get_status(self, connected: socket.socket) -> int:
        """Send the GET request, and return the status of the response. Raise `ValueError` if it is not HTTP.

        `http.client` is not used, because importing it loads OpenSSL, which takes several megabytes of memory.
        """
        host = f"[{self.host}]" if ":" in self.host else self.host
        if self.port != _DEFAULT_PORTS["https" if self.uses_tls else "http"]:
            host += f":{self.port}"
        headers = {"Host": host, "Accept-Encoding": "identity", **RELEASE}
        lines = [f"GET {self.path} HTTP/1.1", *(f"{name}: {value}" for name, value in headers.items()), "", ""]
        connected.sendall("\r\n".join(lines).encode())
        with connected.makefile("rb") as response:
            status = _CONTINUE
            while status == _CONTINUE:
                line = response.readline(_MAX_LINE)
                if not line:
                    raise ValueError("the connection was closed without a response")
                if (found := _STATUS_LINE.match(line)) is None:
                    raise ValueError(f"the response is not HTTP: {line[:100].decode('latin-1').strip()!r}")
                status = int(found[1])
                for _ in range(_MAX_LINES):  # a program that hangs before the end of its headers is not healthy
                    if not response.readline(_MAX_LINE).strip():
                        break
            return status

    def _connect(self, timeout_s: float) -> socket.socket:
        """Connect to the target. May raise `OSError`.

        `localhost` is not looked up, because the image may lack `/etc/hosts`. Instead, 127.0.0.1 and ::1 are tried.
        """
        first, *others = _LOOPBACK if self.host == "localhost" else (self.host,)
        try:
            return socket.create_connection((first, self.port), timeout_s)
        except ConnectionRefusedError:
            if not others:
                raise
        try:
            return socket.create_connection((others[0], self.port), timeout_s)
        except OSError:
            raise ConnectionRefusedError(None, "Connection refused") from None


@cache
def _unverified_context() -> "ssl.SSLContext":
    import ssl  # imported late, so that only wrappers that use TLS load OpenSSL

    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    return context


def parse_health_check(text: str) -> ProgramHealthCheck:
    """Parse the value of `--health-check`. Raise `ValueError` if it is malformed or is not in this pod."""
    target = trim(text)
    try:
        parts = urlsplit(target if "://" in target else f"tcp://{target}")
        host, port = parts.hostname or "", parts.port
    except ValueError:  # the original message does not include the target, so a better one is raised below
        parts, host, port = urlsplit(""), "", None
    if not (target.isascii() and target.isprintable()) or " " in target:
        raise ValueError(f"{target!r} contains whitespace or other characters that are not allowed in a URL")
    is_url = parts.scheme in _DEFAULT_PORTS
    if not host or not (is_url or (parts.scheme == "tcp" and port and not parts.path)):
        raise ValueError(f"{target!r} is neither an http(s) URL nor HOST:PORT")
    if not _is_local(host):
        raise ValueError(f"cannot check {target!r}: the host must be localhost or an IP address of this pod")
    path = (parts.path or "/") + (f"?{parts.query}" if parts.query else "")
    return ProgramHealthCheck(
        target, host, port or _DEFAULT_PORTS[parts.scheme], path if is_url else None, parts.scheme == "https"
    )


def _is_local(host: str) -> bool:
    """Return whether `host` is localhost or an IP address of this machine. Addresses are tested by binding a socket."""
    if host == "localhost":
        return True
    try:
        family = socket.AF_INET6 if ":" in host else socket.AF_INET
        socket.inet_pton(family, host)
        with socket.socket(family, socket.SOCK_DGRAM) as probe:
            probe.bind((host, 0))
    except OSError:
        return False
    return True


class HealthWatch:
    """Checks the program's health periodically in a background thread, until `end` is called."""

    def __init__(
        self,
        find_problem: Callable[[float], str | None],
        on_failure: Callable[[], None],
        interval_s: float = INTERVAL_S,
    ) -> None:
        """Start checking. `on_failure` is called from the background thread whenever `problem` is set."""
        self._find_problem = find_problem
        self._on_failure = on_failure
        self._interval_s = interval_s
        self._has_ended = Event()
        self.problem: str | None = None
        """Why the program is unhealthy.

        It is `None` until the number of consecutive failed checks reaches the limit.
        """
        Thread(target=self._watch, name="health check", daemon=True).start()

    def end(self) -> None:
        """Stop checking, without waiting for a check that is in progress."""
        self._has_ended.set()

    def _watch(self) -> None:
        failures, tries = 0, FIRST_TRIES
        while not self._has_ended.is_set():
            began_at = monotonic()
            problem = self._find_problem(self._interval_s)
            if problem is None:
                failures, tries, self.problem = 0, TRIES, None
            else:
                failures += 1
                if failures >= tries:
                    self.problem = f"its health check has failed {failures} times in a row: {problem}"
                    self._on_failure()
            self._has_ended.wait(max(0.0, self._interval_s - (monotonic() - began_at)))
