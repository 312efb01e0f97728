"""Creates the HTTP sessions with which an agent calls a user's application, and reads only the response's status.

The kubelet's probes accept 10 MiB of headers in total. aiohttp limits the size of each header and their number instead,
and its defaults are too low for an application with a long `Content-Security-Policy` or with many cookies.
"""

import ssl
from typing import Final

import aiohttp

from raftq_k8s.util.uvloop_workaround import create_client_socket

MAX_HEADER_BYTES: Final = 64 << 10
MAX_HEADERS: Final = 200
"""With `MAX_HEADER_BYTES`, this bounds the memory that one response can take from the agent."""


def create_application_session(tls: ssl.SSLContext | None, timeout_s: float | None = None) -> aiohttp.ClientSession:
    """Create a session that verifies certificates with `tls`, or not at all. `timeout_s` limits each request."""
    return aiohttp.ClientSession(
        connector=aiohttp.TCPConnector(socket_factory=create_client_socket, ssl=tls or False),
        timeout=aiohttp.ClientTimeout(total=timeout_s),
        max_line_size=MAX_HEADER_BYTES,
        max_field_size=MAX_HEADER_BYTES,
        max_headers=MAX_HEADERS,
        cookie_jar=aiohttp.DummyCookieJar(),
        auto_decompress=False,  # aiohttp would fail for an encoding whose library is not installed
    )
