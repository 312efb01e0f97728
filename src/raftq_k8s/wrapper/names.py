"""The DNS cache of `raftq run --election`.

`getaddrinfo` can block for 30 seconds while DNS is unavailable, which is longer than a lease. A wrapper therefore
connects to cached addresses, and refreshes them in the background.
"""

import contextlib
import socket
from threading import Thread

from raftq_k8s.util.boottime import boottime
from raftq_k8s.util.host_port import parse_ip
from raftq_k8s.wrapper.agent_choice import CHECK_MS

_CURRENT_MS = 1.5 * CHECK_MS
"""Milliseconds for which a lookup counts as current. It lasts from one return to `--server` until the next."""


class Names:
    def __init__(self) -> None:
        self._known: dict[str, list[str]] = {}
        """IP addresses from the latest lookup of each host name."""
        self._order: dict[str, list[str]] = {}
        """Order in which each host's IP addresses are tried. Background lookups do not change it."""
        self._found_at: dict[str, float] = {}
        self._searches: dict[str, Thread] = {}
        """Latest background lookup of each host name."""

    def connect(self, host: str, port: int, timeout_s: float, *, may_wait: bool) -> tuple[socket.socket, str]:
        """Connect to a host, and return the socket and the IP address. May raise `OSError`.

        If no address is cached or the cached ones fail, look the host up in DNS, provided that `may_wait` is set.
        Otherwise, a timeout ends the call, and the next call begins with the host's next address.
        """
        if parse_ip(host) is not None:
            return socket.create_connection((host, port), timeout_s), host
        if host in self._known:
            try:
                return self._connect_to_cached(host, port, timeout_s, may_wait=False)
            except OSError:
                if not may_wait:
                    raise
        elif not may_wait:
            raise OSError("the agent's IP address is not known yet, and a DNS lookup could take too long now")
        self._look_up(host)
        return self._connect_to_cached(host, port, timeout_s, may_wait=True)

    def _connect_to_cached(
        self, host: str, port: int, timeout_s: float, *, may_wait: bool
    ) -> tuple[socket.socket, str]:
        known = self._known[host]
        kept = [each for each in self._order.get(host, ()) if each in known]
        self._order[host] = list(dict.fromkeys((*kept, *known)))
        untried = list(self._order[host])
        while True:
            ip_address = untried.pop(0)
            try:
                return socket.create_connection((ip_address, port), timeout_s), ip_address
            except OSError as error:
                self.try_last(host, ip_address)
                if not untried or (isinstance(error, TimeoutError) and not may_wait):
                    raise

    def try_last(self, host: str, ip_address: str) -> None:
        """Move an IP address that has failed behind the host's other addresses."""
        self._order.get(host, []).sort(key=lambda each: each == ip_address)

    def resolves_to(self, host: str, ip_address: str) -> bool:
        """Return whether `host` is this IP address, or a recent lookup of `host` has returned it."""
        if host == ip_address:
            return True
        return ip_address in self._known.get(host, ()) and boottime() < self._found_at.get(host, 0.0) + _CURRENT_MS

    def search(self, host: str) -> None:
        """Resolve a host name in the background, and cache the result for later connections."""
        if parse_ip(host) is None and (host not in self._searches or not self._searches[host].is_alive()):
            self._searches[host] = Thread(target=self._find, args=(host,), daemon=True)
            self._searches[host].start()

    def _find(self, host: str) -> None:
        with contextlib.suppress(OSError, UnicodeError):
            self._look_up(host)

    def _look_up(self, host: str) -> None:
        self._known[host] = [str(each[4][0]) for each in socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)]
        self._found_at[host] = boottime()
