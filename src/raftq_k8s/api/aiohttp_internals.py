"""The code that uses private attributes of aiohttp."""

import time
from email.utils import formatdate
from functools import lru_cache
from http.client import responses as reason_phrases

from aiohttp import HttpVersion11, hdrs, web
from aiohttp.abc import AbstractStreamWriter

from raftq_k8s.api.connections import Connection


class SmallResponse(web.StreamResponse):
    """A response that sends its status line, headers and body in a single socket write.

    It speeds up small data requests by skipping aiohttp's response preparation. `headers` must not contain line breaks.
    """

    def __init__(self, status: int, headers: dict[str, str], body: bytes) -> None:
        # aiohttp's constructor is skipped, because it copies the headers.
        self._status = status
        self._reason = reason_phrases[status]
        self._headers = headers  # type: ignore[assignment]
        self._content = body

    async def prepare(self, request: web.BaseRequest) -> AbstractStreamWriter | None:
        if request.transport is None or request.transport.is_closing():
            raise ConnectionResetError("the client has disconnected")
        self._keep_alive = self._keep_alive is not False and request.keep_alive
        if self._keep_alive != (request.version == HttpVersion11):  # differs from the HTTP version's default
            self._headers[hdrs.CONNECTION] = "keep-alive" if self._keep_alive else "close"
        fields = "".join([f"{name}: {value}\r\n" for name, value in self._headers.items()])
        head = (
            f"HTTP/{request.version.major}.{request.version.minor} {self._status} {self._reason}\r\n"
            f"Date: {_http_date(int(time.time()))}\r\n{fields}Content-Length: {len(self._content)}\r\n\r\n"
        )
        if request.method == hdrs.METH_GET:
            connection = request.protocol
            assert isinstance(connection, Connection)
            await connection.connections.send(request.transport, head.encode() + self._content)
        else:  # responses to writes are not batched: clients in lockstep would leave the disks idle between batches
            request.transport.write(head.encode() + (b"" if request.method == hdrs.METH_HEAD else self._content))
        await request.writer.drain()  # a client that reads nothing gets no further responses
        return None

    async def write_eof(self, data: bytes = b"") -> None:
        """Do nothing: `prepare` has sent the body."""


@lru_cache(maxsize=1)
def _http_date(second: int) -> str:
    return formatdate(second, usegmt=True)
