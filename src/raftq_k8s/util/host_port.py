"""The address of a TCP server."""

from typing import NamedTuple


class HostPort(NamedTuple):
    host: str
    port: int
