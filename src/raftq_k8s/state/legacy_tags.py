"""Converts command results from the format of the first 0.1.0 release. The formats differ only in their type tags.

Such results occur in that release's backups, and in the snapshots on its volumes. The current structs can decode them
once the tags are replaced. A reader replaces tags only after decoding has failed, so current results cost no extra
work.
"""

from collections.abc import Mapping
from typing import Final

import msgspec

_TODAYS_TAGS: Final[Mapping[str, str]] = {
    "too-big": "too-large",
    "too-much-to-merge": "patch-too-expensive",
    "not-as-expected": "revision-mismatch",
    "noted": "recorded",
    "too-many-sessions": "session-limit-reached",
    "no-such-session": "unknown-session",
    "reply-forgotten": "reply-expired",
    "sequence-reused": "sequence-conflict",
    "elapsed": "time-advanced",
    "refused": "rejected",
}


def _retagged(tag: str, *fields: object) -> list[object]:
    return [_TODAYS_TAGS.get(tag, tag), *fields]


def with_todays_replies(frame: bytes) -> bytes:
    """Convert the tags of the sessions' replies in a snapshot frame. Raises `msgspec.DecodeError`."""
    match msgspec.msgpack.decode(frame):
        case ["sessions", [*sessions]]:
            renewed = [
                [session, used_at, highest, [[*reply, _retagged(*result)] for *reply, result in replies]]
                for session, used_at, highest, replies in sessions
            ]
            return msgspec.msgpack.encode(["sessions", renewed])
        case _:
            return frame
