"""The address of a TCP server, and questions about its host."""

from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import NamedTuple


class HostPort(NamedTuple):
    host: str
    port: int


def join_address(host: str, port: int | str) -> str:
    """Return `HOST:PORT`, with brackets around an IPv6 address."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def parse_ip(host: str) -> IPv4Address | IPv6Address | None:
    """Return the IP address that `host` spells, or `None` if it is a name."""
    try:
        return ip_address(host)
    except ValueError:
        return None


def is_loopback(host: str) -> bool:
    """Return whether `host` is `localhost` or a loopback address, without a DNS lookup."""
    if (address := parse_ip(host)) is None:
        return host.lower() == "localhost"
    return (getattr(address, "ipv4_mapped", None) or address).is_loopback
