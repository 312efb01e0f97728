"""The DNS cache of `raftq run --election`.

`getaddrinfo` can block for 30 seconds while DNS is unavailable, which is longer than a lease. A wrapper therefore
connects to cached addresses, and refreshes them in the background.
"""

import contextlib
import socket
from threading import Thread

from raftq_k8s.boottime import boottime
from raftq_k8s.run.agent_choice import CHECK_MS

_CURRENT_MS = 1.5 * CHECK_MS
"""Milliseconds for which a lookup counts as current. It lasts from one return to `--server` until the next."""


class Names:
    def __init__(self) -> None:
        self._known: dict[str, str] = {}
        """Latest IP address of each host name."""
        self._found_at: dict[str, float] = {}
        self._searches: dict[str, Thread] = {}
        """Latest background lookup of each host name."""

    def connect(self, host: str, port: int, timeout_s: float, *, may_wait: bool) -> tuple[socket.socket, str]:
        """Connect to a host, and return the socket and the IP address. May raise `OSError`.

        If no address is cached or the cached one fails, look the host up in DNS, provided that `may_wait` is set.
        """
        known = host if _is_ip_address(host) else self._known.get(host)
        if known is not None:
            try:
                return socket.create_connection((known, port), timeout_s), known
            except OSError:
                if not may_wait or known == host:
                    raise
        elif not may_wait:
            raise OSError("the agent's IP address is not known yet, and a DNS lookup could take too long now")
        connected = socket.create_connection((host, port), timeout_s)
        self._remember(host, connected.getpeername()[0])
        return connected, self._known[host]

    def resolves_to(self, host: str, ip_address: str) -> bool:
        """Return whether `host` is this IP address, or a recent lookup of `host` has returned it."""
        if host == ip_address:
            return True
        return self._known.get(host) == ip_address and boottime() < self._found_at.get(host, 0.0) + _CURRENT_MS

    def search(self, host: str) -> None:
        """Resolve a host name in the background, and cache the result for later connections."""
        if not _is_ip_address(host) and (host not in self._searches or not self._searches[host].is_alive()):
            self._searches[host] = Thread(target=self._find, args=(host,), daemon=True)
            self._searches[host].start()

    def _find(self, host: str) -> None:
        with contextlib.suppress(OSError, UnicodeError):
            found = [str(each[4][0]) for each in socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)]
            # Of several addresses, such as those of `localhost`, only the one in use is known to work.
            self._remember(host, self._known[host] if self._known.get(host) in found else found[0])

    def _remember(self, host: str, ip_address: str) -> None:
        self._known[host] = ip_address
        self._found_at[host] = boottime()


def _is_ip_address(host: str) -> bool:
    for family in (socket.AF_INET, socket.AF_INET6):
        with contextlib.suppress(OSError):
            return bool(socket.inet_pton(family, host))
    return False
