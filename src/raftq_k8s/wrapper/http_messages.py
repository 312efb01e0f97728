"""Encodes the HTTP/1.1 requests of `raftq run`, and parses the responses (RFC 9112). This module does no I/O.

`http.client` is not used for two reasons. It blocks until a response is complete, and it loads OpenSSL, which would
cost several megabytes in every pod that does not use TLS.
"""

import re
from collections.abc import Iterable, Mapping
from typing import NamedTuple

from raftq_k8s.util.host_port import join_address

MAX_RESPONSE_BYTES = 1 << 20
_STATUS_LINE = re.compile(rb"HTTP/1\.([01]) ([2-9][0-9][0-9])\b")
_END_OF_HEAD = re.compile(rb"\r?\n\r?\n")
_INTERIM = re.compile(rb"\A(HTTP/1\.1 1[0-9][0-9][^\n]*\n([^\r\n]+\r?\n)*\r?\n)+")
_CHUNK_SIZE = re.compile(rb"([0-9A-Fa-f]+)[^\r\n]*\r\n")


class MalformedResponse(Exception):
    """The server sent something other than a complete HTTP response of a reasonable size."""


class IncompleteResponse(MalformedResponse):
    """The server closed the connection before its response was complete."""


class Response(NamedTuple):
    status: int
    headers: Mapping[str, str]
    """The headers, with names in lower case."""
    body: bytes
    closes: bool = False
    """Whether the connection cannot be used for another request."""


def encode_request(method: str, address: tuple[str, int], path: str, headers: Mapping[str, str], body: str) -> bytes:
    """Return the bytes of a request to the host and port in `address`."""
    content = body.encode()
    fields = {"Host": join_address(*address), **headers, "Content-Length": str(len(content))}
    return encode_head(method, path, fields.items()) + content


def encode_head(method: str, path: str, headers: Iterable[tuple[str, str]]) -> bytes:
    lines = [f"{method} {path} HTTP/1.1", *(f"{name}: {value}" for name, value in headers), "", ""]
    return "\r\n".join(lines).encode(errors="surrogateescape")


def parse_response(received: bytes, *, is_closed: bool) -> Response | None:
    """Return the response in `received`, or `None` if more bytes are needed. May raise `MalformedResponse`.

    `is_closed` is whether the server has closed the connection. The result is then never `None`.
    """
    if not b"HTTP/1.".startswith(received[:7]):
        raise MalformedResponse("the server at that address is not a raftq agent (it does not speak HTTP)")
    if len(received) > MAX_RESPONSE_BYTES:
        raise MalformedResponse("the server at that address is not a raftq agent (its response is too large)")
    response = _parse(_INTERIM.sub(b"", received, count=1), is_closed)
    if response is None and is_closed:
        when = "before the response was complete" if received else "without a response"
        raise IncompleteResponse(f"the connection was closed {when}")
    return response


def _parse(received: bytes, is_closed: bool) -> Response | None:
    if (end := _END_OF_HEAD.search(received)) is None:
        return None
    first, *lines = received[: end.start()].splitlines() or [b""]
    rest = received[end.end() :]
    fields = (line.decode("latin-1").partition(":") for line in lines)
    headers = {name.strip().lower(): value.strip() for name, _, value in fields}
    length = headers.get("content-length", "0")
    if (status_line := _STATUS_LINE.match(first)) is None or not re.fullmatch("[0-9]{1,18}", length):
        raise MalformedResponse("the server at that address is not a raftq agent (its response is not valid HTTP)")
    status = int(status_line[2])
    body: bytes | None
    if "chunked" in headers.get("transfer-encoding", "").lower():  # a proxy may choose this encoding
        body = _join_chunks(rest)
    elif "content-length" in headers or status in (204, 304):
        body = rest[: int(length)] if len(rest) >= int(length) else None
    else:
        body = rest if is_closed else None
    closes = is_closed or status_line[1] == b"0" or "close" in headers.get("connection", "").lower()
    return None if body is None else Response(status, headers, body, closes)


def _join_chunks(encoded: bytes) -> bytes | None:
    """Return the content of a chunked body, or `None` if its end has not arrived."""
    chunks: list[bytes] = []
    position = 0
    while (line := _CHUNK_SIZE.match(encoded, min(position, len(encoded)))) is not None:
        size = int(line[1], 16)
        if size == 0:
            return b"".join(chunks) if encoded.endswith(b"\r\n\r\n") else None
        chunks.append(encoded[line.end() : line.end() + size])
        position = line.end() + size + 2
    return None
