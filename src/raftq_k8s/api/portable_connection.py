"""The server side of an HTTP connection, for untested versions of aiohttp. It uses only aiohttp's public API.

aiohttp does not tell whether it has parsed a request that it has not yet passed to the handler. This module infers
that from the calls of the handler: a connection is *idle* if its handler is not running, and is not called within the
next few iterations of the event loop. `aiohttp_internals.py` lists the effects on clients.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, Final

from aiohttp import StreamReader, web

from raftq_k8s.api.connections import MAX_HEADER_BYTES, Connection

IDLE_ITERATIONS: Final = 8
"""Number of iterations of the event loop that aiohttp gets to call the handler for a request. It needs 2."""
HEADER_GRACE_S: Final = 0.05
"""Additional seconds that aiohttp gets before a large amount of data is taken for headers and rejected.

The data may instead be a valid request with a large body, which must not be rejected if aiohttp becomes slower.
"""


class PortableConnection(Connection):
    """A connection whose server must call the request handler through `handle_and_track`."""

    __slots__ = ("_idle_check", "_is_handling", "_skipped_body")

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self._is_handling = False
        self._idle_check: asyncio.Task[None] | None = None
        self._skipped_body: StreamReader | None = None
        """The body of the last request, if it was still arriving when the handler returned."""

    @property
    def may_have_pipelined_requests(self) -> bool:
        return True

    def request_began(self) -> None:
        self._is_handling = True
        self._header_bytes = 0
        self._cancel_idle_check()

    def request_ended(self, body: StreamReader) -> None:
        self._is_handling = False
        self._skipped_body = None if body.is_eof() else body
        self._check_when_idle()

    def resume_writing(self) -> None:
        super().resume_writing()
        self._check_when_idle()

    def connection_lost(self, exc: BaseException | None) -> None:
        super().connection_lost(exc)
        self._cancel_idle_check()

    def _close_after_due_responses(self) -> bool:
        self._check_when_idle()
        return True

    def _check_received(self, size_bytes: int) -> None:
        if self._skipped_body is not None:
            if self._skipped_body.is_eof():
                self._skipped_body = None
        elif not self._is_handling:
            self._header_bytes += size_bytes
            if self._idle_check is None:
                self._check_when_idle()

    def _check_when_idle(self) -> None:
        """If the client has stopped sending or may have sent too many headers, close the connection once it is idle."""
        self._cancel_idle_check()
        if self.transport is None or self._is_handling:
            return
        if self._has_ended or self._header_bytes > MAX_HEADER_BYTES:
            self._idle_check = asyncio.create_task(self._close_if_idle(), name="idle HTTP connection")

    async def _close_if_idle(self) -> None:
        """Close the connection, unless the next request cancels this task."""
        has_large_headers = self._header_bytes > MAX_HEADER_BYTES
        if has_large_headers:
            await asyncio.sleep(HEADER_GRACE_S)
        for _ in range(IDLE_ITERATIONS):
            await asyncio.sleep(0)
        if self.writing_paused:  # the next request waits for the client to read; `resume_writing` checks again
            return
        if has_large_headers:
            self._refuse_headers()
        else:
            self.force_close()  # still sends the buffered data

    def _cancel_idle_check(self) -> None:
        if self._idle_check is not None:
            self._idle_check.cancel()
            self._idle_check = None


async def handle_and_track(
    handler: Callable[[web.BaseRequest], Awaitable[web.StreamResponse]], request: web.BaseRequest
) -> web.StreamResponse:
    """Call `handler`, and tell the request's `PortableConnection` when the handler begins and ends."""
    connection = request.protocol
    assert isinstance(connection, PortableConnection)
    connection.request_began()
    try:
        return await handler(request)
    finally:
        connection.request_ended(request.content)
