"""Translates frames to and from the format of the first 0.1.0 release, to allow rolling upgrades from it.

The legacy format has the same messages as the current one, but different type tags for the results of forwarded
commands (see `state/legacy_tags.py`). A legacy peer cannot decode the current tags.

The protocol version does not identify a legacy peer, because the second 0.1.0 release reports the same version.
Instead, a legacy peer is recognized by its `VoteResponse` and `AppendResponse` messages, which lack the last field.
This is sufficient, because every peer that forwards commands to a leader also sends that leader such responses.
"""

from collections.abc import Sequence
from typing import Any, Final

import msgspec

from raftq_k8s.node.transport import ForwardResponse, PeerMessage
from raftq_k8s.raft.messages import AppendResponse, VoteResponse
from raftq_k8s.state.legacy_tags import EARLIER_TAGS, TODAYS_TAGS, retagged

_LENGTHS: Final = {"append!": 10, "vote!": 7}
"""Length of an encoded `AppendResponse` and `VoteResponse` in the first 0.1.0 release, by message type tag.

The lengths are those of the msgpack arrays that encode an `AppendResponse` and a `VoteResponse`.
"""


class EarlierForwardResponse(msgspec.Struct, frozen=True, array_like=True, gc=False, tag="forward!"):
    """A `ForwardResponse` in the format of the first 0.1.0 release. Only the type tags in `outcome` differ."""

    source: str
    destination: str
    request_id: int
    outcome: list[Any]


def shows_release(frame: Sequence[object]) -> bool:
    """Return whether this frame reveals if its sender runs the first 0.1.0 release.

    Only frames that start with a `VoteResponse` or `AppendResponse` do.
    """
    return len(frame) > 0 and isinstance(frame[0], AppendResponse | VoteResponse)


def is_from_legacy_release(frame: bytes) -> bool:
    """Return whether an encoded frame was sent by the first 0.1.0 release.

    The frame must start with a `VoteResponse` or `AppendResponse`. Check that with `shows_release`.
    """
    first = msgspec.msgpack.decode(frame)[0]
    return len(first) == _LENGTHS[first[0]]


def with_earlier_tags(messages: Sequence[PeerMessage]) -> list[PeerMessage | EarlierForwardResponse]:
    return [_with_earlier_tag(each) if isinstance(each, ForwardResponse) else each for each in messages]


def _with_earlier_tag(response: ForwardResponse) -> EarlierForwardResponse:
    outcome = retagged(msgspec.to_builtins(response.outcome), EARLIER_TAGS)
    return EarlierForwardResponse(response.source, response.destination, response.request_id, outcome)


def with_todays_tags(frame: bytes) -> bytes:
    """Convert an encoded frame from the format of the first 0.1.0 release to the current format.

    Only the type tags in `ForwardResponse` outcomes change. Raises `ValueError`, `TypeError` or `LookupError` if the
    frame is malformed.
    """
    messages = msgspec.msgpack.decode(frame, type=list[list[Any]])
    for message in messages:
        if message[0] == "forward!":
            message[4] = retagged(message[4], TODAYS_TAGS)
    return msgspec.msgpack.encode(messages)
