"""Encodes and decodes the frames between members, and defines the size limits that both sides apply.

Each frame is a msgpack list of messages in the order in which they were sent. A connection begins with a hello in each
direction, alone in its frame. Each side sends an empty frame once it has accepted the other side's handshake, so that
both know that the connection is usable. When the sender's identity changes, it sends another hello, again alone in its
frame.
"""

import struct
from collections import deque
from collections.abc import Sequence
from enum import IntEnum
from typing import TypeAlias

import msgspec

from raftq_k8s.node.transport import PeerMessage
from raftq_k8s.raft.membership import Hello, Rejection
from raftq_k8s.transport.earlier_frames import EarlierForwardResponse, with_todays_tags

MAX_MESSAGE_BYTES = 4 << 20
TARGET_FRAME_BYTES = 256 << 10
"""Size at which no more messages are added to a frame. Decoding a larger frame would block the peer's event loop."""
MAX_FRAME_BYTES = MAX_MESSAGE_BYTES + TARGET_FRAME_BYTES + 1024

MAX_QUEUE_BYTES = 16 << 20
MAX_QUEUE_MESSAGES = 1 << 14

Frame: TypeAlias = list[Hello | PeerMessage]

_HEADER = struct.Struct(">BI")
_ARRAY_32 = 0xDD

_encoder = msgspec.msgpack.Encoder()
_decoder: msgspec.msgpack.Decoder[Frame] = msgspec.msgpack.Decoder(Frame)


class CloseCode(IntEnum):
    """Why a websocket is closed (RFC 6455, section 7.4)."""

    GOING_AWAY = 1001
    INTERNAL_ERROR = 1011
    INVALID_FRAME = 4000
    REJECTED = 4001
    DUPLICATE = 4002


class InvalidFrame(Exception):
    """A frame that no correct peer sends. `kind` is a metric label."""

    def __init__(self, kind: str, reason: str) -> None:
        super().__init__(reason)
        self.kind = kind


def decode(frame: bytes) -> Frame:
    try:
        try:
            return _decoder.decode(frame)
        except msgspec.ValidationError:
            return _decoder.decode(with_todays_tags(frame))
    except (ValueError, TypeError, LookupError, RecursionError) as error:
        raise InvalidFrame("undecodable", f"the frame is not a list of messages: {error}") from error


def check_protocol_version(theirs: Hello, mine: Hello) -> Rejection | None:
    """Return a rejection if the two sides have no protocol version in common, and `None` otherwise."""
    if theirs.protocol_min <= mine.protocol_max and mine.protocol_min <= theirs.protocol_max:
        return None
    return Rejection(
        "version",
        f"no common protocol version: {theirs.identity.member} supports {theirs.protocol_min} to "
        f"{theirs.protocol_max}, {mine.identity.member} supports {mine.protocol_min} to {mine.protocol_max}; upgrade "
        "one version at a time",
    )


class SendQueue:
    """Bounded queue of frames to be written. Messages that do not fit are dropped.

    Messages are encoded into the last frame when they are queued, so that the limit counts the memory in use.
    """

    def __init__(self, max_bytes: int = MAX_QUEUE_BYTES, max_messages: int = MAX_QUEUE_MESSAGES) -> None:
        self._max_bytes = max_bytes
        self._max_messages = max_messages
        self._finished: deque[tuple[bytes | bytearray, int]] = deque()
        self._open = _empty_frame()
        self._open_messages = 0
        self._bytes = 0
        self._messages = 0

    def put(self, messages: Sequence[PeerMessage | EarlierForwardResponse]) -> int:
        """Append the messages that fit. Returns how many were dropped."""
        return sum(not self._put(message) for message in messages)

    def put_hello_frame(self, messages: Sequence[Hello]) -> None:
        """Append a frame with one hello, or an empty frame. These are few and small, so the limits do not apply."""
        self._finish_frame()
        self._append_finished(_encoder.encode(messages), len(messages))

    def take(self) -> bytes | bytearray | None:
        """Remove and return the oldest frame, or return `None` if the queue is empty."""
        if not self._finished:
            self._finish_frame()
        if not self._finished:
            return None
        frame, count = self._finished.popleft()
        self._bytes -= len(frame)
        self._messages -= count
        return frame

    def _put(self, message: PeerMessage | EarlierForwardResponse) -> bool:
        if self._messages + self._open_messages >= self._max_messages or self._bytes >= self._max_bytes:
            return False
        start = len(self._open)
        _encoder.encode_into(message, self._open, -1)
        size = len(self._open) - start
        if size > MAX_MESSAGE_BYTES or self._bytes + len(self._open) > self._max_bytes:
            del self._open[start:]
            return False
        self._open_messages += 1
        if len(self._open) >= TARGET_FRAME_BYTES:
            self._finish_frame()
        return True

    def _finish_frame(self) -> None:
        if not self._open_messages:
            return
        _HEADER.pack_into(self._open, 0, _ARRAY_32, self._open_messages)
        self._append_finished(self._open, self._open_messages)
        self._open = _empty_frame()
        self._open_messages = 0

    def _append_finished(self, frame: bytes | bytearray, count: int) -> None:
        self._finished.append((frame, count))
        self._bytes += len(frame)
        self._messages += count


def _empty_frame() -> bytearray:
    return bytearray(_HEADER.size)
