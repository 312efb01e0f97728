"""Sends requests to every route of real agents."""

import asyncio
import contextlib
import itertools
from typing import NamedTuple

import aiohttp

KEY, VALUE = "privatekey7c1e", "privatevalue90bd"
"""They are alphanumeric, so that the encodings of URLs, JSON and metrics leave them unchanged."""

FEATURES = (
    *("--application-mode", "exclusive", "--application-status-source", "put"),
    *("--application-stop-timeout-ms", "20000"),
    *("--leader-services", "default", "--release-leases", "default/other"),
)
_QUERIES = (
    {},
    {"redirect": "1"},
    {"prefix": "", "consistency": "local"},
    {"prefix": "", "after": "0"},
    {"look": "1", "once": "1"},
)
STREAM_S = 2.0


class Exchange(NamedTuple):
    route: str
    method: str
    statuses: list[int]
    """The status of each redirect, and then that of the last response."""
    received: bytes
    """The status lines, headers and bodies of all these responses."""


async def exchange(
    http: aiohttp.ClientSession, server: str, route: str, method: str, query: dict[str, str]
) -> Exchange:
    path = route.split()[1].format(key=KEY, session="1", name="app.js" if "/ui/" in route else "jobs")
    body = None if method in ("GET", "HEAD") else b"{}"
    async with http.request(method, server + path, params=query, data=body) as response:
        responses = (*response.history, response)
        received = b"".join(f"{each.status} {each.reason} {each.raw_headers}".encode() for each in responses)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(STREAM_S if response.content_type == "text/event-stream" else None):
                async for chunk in response.content.iter_any():
                    received += chunk
    return Exchange(route, method, [each.status for each in responses], received)


async def walk(servers: list[str], routes: set[str], headers: dict[str, str]) -> list[Exchange]:
    """Send each route's requests to each server. A GET route also gets HEAD."""
    methods = [(route, route.split()[0]) for route in routes]
    methods += [(route, "HEAD") for route, method in methods if method == "GET"]
    async with aiohttp.ClientSession(headers=headers) as http:
        cases = itertools.product(servers, methods, _QUERIES)
        return await asyncio.gather(*(exchange(http, server, *method, query) for server, method, query in cases))
