"""Translates frames for peers that run the first 0.1.0 release (volume format 1), during an upgrade from it.

That release, called the *legacy release* below, has the same messages as this one. However, it uses different tags for
the results of forwarded commands (see `state/earlier_tags.py`), and cannot decode a frame with the current tags. It
reports the same protocol version as the second 0.1.0 release, so it is recognized by its vote and append responses,
which lack the last field. Every peer that forwards commands to this node as the leader also sends it such responses.
"""

from collections.abc import Sequence
from typing import Any, Final

import msgspec

from raftq_k8s.node.transport import ForwardResponse, PeerMessage
from raftq_k8s.raft.messages import AppendResponse, VoteResponse
from raftq_k8s.state.earlier_tags import EARLIER_TAGS, TODAYS_TAGS, retagged

_LENGTHS: Final = {"append!": 10, "vote!": 7}
"""Number of array elements, including the tag, in each kind of response from the legacy release."""


class EarlierForwardResponse(msgspec.Struct, frozen=True, array_like=True, gc=False, tag="forward!"):
    """A `ForwardResponse` whose outcome has the tags of the legacy release."""

    source: str
    destination: str
    request_id: int
    outcome: list[Any]


def shows_release(frame: Sequence[object]) -> bool:
    """Return whether a decoded frame starts with a vote or append response, which identifies the sender's release."""
    return len(frame) > 0 and isinstance(frame[0], AppendResponse | VoteResponse)


def is_from_legacy_release(frame: bytes) -> bool:
    """Return whether an encoded frame comes from the legacy release. `shows_release` must be true for the frame."""
    first = msgspec.msgpack.decode(frame)[0]
    return len(first) == _LENGTHS[first[0]]


def with_earlier_tags(messages: Sequence[PeerMessage]) -> list[PeerMessage | EarlierForwardResponse]:
    return [_with_earlier_tag(each) if isinstance(each, ForwardResponse) else each for each in messages]


def _with_earlier_tag(response: ForwardResponse) -> EarlierForwardResponse:
    outcome = retagged(msgspec.to_builtins(response.outcome), EARLIER_TAGS)
    return EarlierForwardResponse(response.source, response.destination, response.request_id, outcome)


def with_todays_tags(frame: bytes) -> bytes:
    """Re-encode a frame with the current tags in the results of forwarded commands.

    Raises `ValueError`, `TypeError` or `LookupError` if the frame is malformed.
    """
    messages = msgspec.msgpack.decode(frame, type=list[list[Any]])
    for message in messages:
        if message[0] == "forward!":
            message[4] = retagged(message[4], TODAYS_TAGS)
    return msgspec.msgpack.encode(messages)
