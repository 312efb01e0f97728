"""Resolves host names as kubectl and curl do, for the commands and the Python client outside a pod.

With aiodns installed, aiohttp's default resolver is c-ares, which sends its own DNS queries. It knows neither mDNS nor
the name servers that a VPN on macOS sets for its own domains. aiohttp's `ThreadedResolver` uses the event loop's
executor, so a lookup that hangs would delay the end of the process, and the other work of that executor.
"""

import asyncio
import os
import socket
from concurrent.futures import Future
from contextlib import suppress
from threading import Thread

from aiohttp import ThreadedResolver
from aiohttp.abc import AbstractResolver, ResolveResult

_IMPORTING_PROCESS = os.getpid()
_LOOPBACK = {"127.0.0.1": socket.AF_INET, "::1": socket.AF_INET6}


def choose_resolver() -> AbstractResolver | None:
    """Return the resolver for connections to agents, or `None` for aiohttp's default.

    A pod uses c-ares, which gets past a lost query or a dead name server sooner than the system does.
    """
    if "KUBERNETES_SERVICE_HOST" not in os.environ:
        return SystemResolver()
    # pycares cleans up in a thread that does not survive a fork. Without that thread, every connection pool would leak
    # a thread and several file descriptors.
    return None if os.getpid() == _IMPORTING_PROCESS else ThreadedResolver()


class SystemResolver(AbstractResolver):
    """Calls `getaddrinfo` in a daemon thread, for which nothing waits once the caller has given up."""

    async def resolve(
        self, host: str, port: int = 0, family: socket.AddressFamily = socket.AF_UNSPEC
    ) -> list[ResolveResult]:
        found: Future[list[ResolveResult]] = Future()
        found.set_running_or_notify_cancel()  # a lookup cannot be cancelled

        def look_up() -> None:
            try:
                found.set_result(_look_up(host, port, family))
            except Exception as error:
                found.set_exception(error)

        Thread(target=look_up, name="host lookup", daemon=True).start()
        return await asyncio.wrap_future(found)

    async def close(self) -> None:
        """Do nothing, because no resources are kept between lookups."""


def _look_up(host: str, port: int, family: socket.AddressFamily) -> list[ResolveResult]:
    """Ask the system. `localhost`, and its subdomains that the system does not know, are the loopback addresses."""
    *subdomain, domain = host.lower().removesuffix(".").split(".")
    if domain != "localhost":
        return _ask_system(host, [host], port, family)
    if subdomain:
        with suppress(socket.gaierror):
            return _ask_system(host, [host], port, family)
    loopback = [address for address, its_family in _LOOPBACK.items() if family in (socket.AF_UNSPEC, its_family)]
    return _ask_system(host, loopback, port, family)


def _ask_system(host: str, names: list[str], port: int, family: socket.AddressFamily) -> list[ResolveResult]:
    try:
        entries = [each for name in names for each in socket.getaddrinfo(name, port, family, socket.SOCK_STREAM)]
    except UnicodeError as error:  # for example, a label is empty or too long
        raise socket.gaierror(socket.EAI_NONAME, f"{host} is not a valid host name") from error
    numeric = socket.NI_NUMERICHOST | socket.NI_NUMERICSERV
    return [
        ResolveResult(
            hostname=host,
            host=socket.getnameinfo(address, numeric)[0],  # this adds the zone of a link-local address
            port=port,
            family=address_family,
            proto=protocol,
            flags=socket.AI_NUMERICHOST | socket.AI_NUMERICSERV,
        )
        for address_family, _, protocol, _, address in entries
    ]
