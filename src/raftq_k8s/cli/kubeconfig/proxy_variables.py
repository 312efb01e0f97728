"""Chooses a proxy from HTTP_PROXY, HTTPS_PROXY and NO_PROXY by the same rules as kubectl and other Go programs.

Loopback addresses are never proxied. An entry of NO_PROXY is `*`, an IP address, a CIDR range, or a domain. The entry
`example.com` matches that domain and its subdomains, and `.example.com` matches only the subdomains. An address or
domain may include a port. See golang.org/x/net/http/httpproxy.
"""

import os
from ipaddress import IPv4Address, IPv6Address, ip_network

from yarl import URL

from raftq_k8s.util.host_port import is_loopback, parse_ip


def find_proxy(server: URL) -> URL | None:
    """Return the proxy for `server`, or `None` to connect directly. Raises `ValueError` if the proxy URL is invalid."""
    proxy = _variable(f"{server.scheme}_proxy")
    if not proxy or _is_exception(server.host or "", server.port or 0):
        return None
    return parse_proxy(proxy if "://" in proxy else f"http://{proxy}")


def parse_proxy(text: str) -> URL:
    """Parse the URL of an HTTP or SOCKS 5 proxy. Raises `ValueError` if it is invalid."""
    proxy = URL(text)
    if proxy.scheme not in ("http", "https", "socks5", "socks5h") or not proxy.host:
        raise ValueError("not the URL of an HTTP or SOCKS 5 proxy")
    return proxy


def _variable(name: str) -> str:
    return os.environ.get(name.upper()) or os.environ.get(name) or ""


def _is_exception(host: str, port: int) -> bool:
    address = parse_ip(host)
    return is_loopback(host) or any(
        _matches(each.strip().lower(), host.lower(), address, port) for each in _variable("no_proxy").split(",")
    )


def _matches(exception: str, host: str, address: IPv4Address | IPv6Address | None, port: int) -> bool:
    if exception in ("", "*"):
        return exception == "*"
    if "/" in exception:
        try:
            return address is not None and address in ip_network(exception, strict=False)
        except ValueError:
            return False
    if parse_ip(exception) is None:  # do not mistake the end of an IPv6 address for a port
        name, colon, wanted = exception.rpartition(":")
        if colon and wanted.isdecimal():
            if int(wanted) != port:
                return False
            exception = name
    exception = exception.removeprefix("[").removesuffix("]")
    if address is not None:
        return parse_ip(exception) == address
    domain = exception.removeprefix("*")
    return host.endswith(domain if domain.startswith(".") else f".{domain}") or host == domain
