"""Decodes the response to a watch request, in which the Kubernetes API writes one JSON event per line.

Most events are about objects that the caller ignores, so only an object's name and resourceVersion are decoded here.
"""

from collections.abc import AsyncIterable, AsyncIterator
from typing import Final, NamedTuple

import msgspec

_BAD_GATEWAY: Final = 502


class WatchEvent(NamedTuple):
    """A change of an object, or a bookmark, which only advances the resourceVersion and has an empty name."""

    name: str
    resource_version: str
    """The version from which the next watch continues."""
    encoded: bytes
    """The object as JSON. If the object was deleted, this is its last state."""
    is_deleted: bool


class WatchFailed(Exception):
    """A watch ended with an error event or with an invalid line. The fields are those of an HTTP error response."""

    def __init__(self, status: int, body: bytes) -> None:
        super().__init__(status)
        self.status = status
        self.body = body


class _Line(msgspec.Struct, frozen=True):
    type: str
    object: msgspec.Raw


class _Metadata(msgspec.Struct, frozen=True, rename="camel"):
    resource_version: str
    name: str = ""


class _Object(msgspec.Struct, frozen=True):
    metadata: _Metadata


class _Failure(msgspec.Struct, frozen=True):
    code: int = 500


async def read_events(chunks: AsyncIterable[bytes]) -> AsyncIterator[WatchEvent]:
    """Yield the events in the body of a watch response, and drop an incomplete last line. Raises `WatchFailed`."""
    rest = b""
    async for chunk in chunks:  # aiohttp's own `readline` rejects lines that are as long as a large pod
        *lines, rest = (rest + chunk).split(b"\n")
        for line in lines:
            if line.strip():
                yield _decode(line)


def _decode(line: bytes) -> WatchEvent:
    try:
        event = msgspec.json.decode(line, type=_Line)
        if event.type == "ERROR":
            raise WatchFailed(msgspec.json.decode(event.object, type=_Failure).code, bytes(event.object))
        metadata = msgspec.json.decode(event.object, type=_Object).metadata
    except ValueError as error:
        raise WatchFailed(_BAD_GATEWAY, f"invalid watch event: {error}".encode()) from None
    return WatchEvent(metadata.name, metadata.resource_version, bytes(event.object), event.type == "DELETED")
