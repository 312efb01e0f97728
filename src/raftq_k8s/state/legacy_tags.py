"""Converts command results from the format of the first 0.1.0 release. The formats differ only in their type tags.

Such results occur in that release's backups, in the snapshots on its volumes, and in messages from its members. The
current structs can decode them once the tags are replaced. A reader replaces tags only after decoding has failed, so
current results cost no extra work.
"""

from collections.abc import Mapping
from typing import Any, Final

import msgspec

TODAYS_TAGS: Final[Mapping[str, str]] = {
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
EARLIER_TAGS: Final[Mapping[str, str]] = {today: earlier for earlier, today in TODAYS_TAGS.items()}


TODAYS_REJECTIONS: Final[Mapping[str, str]] = {
    "older-process": "stale-process",
    "own-name": "duplicate-name",
    "namesake": "name-conflict",
}
"""Maps the handshake rejection codes of the first 0.1.0 release to the current codes."""


def retagged(result: list[Any], tags: Mapping[str, str]) -> list[Any]:
    """Return a copy of a command result with a different type tag. `tags` maps each old tag to its replacement.

    `result` is a decoded list, and the tag is its first element.

    A tag that is not in `tags` is kept.
    """
    tag, *fields = result
    return [tags.get(tag, tag), *fields]


def with_todays_replies(frame: bytes) -> bytes:
    """Convert a snapshot frame that the first 0.1.0 release wrote to the current format.

    Only the type tags of the replies that are stored in client sessions change.

    A frame without sessions is returned unchanged. Raises `msgspec.DecodeError`.
    """
    match msgspec.msgpack.decode(frame):
        case ["sessions", [*sessions]]:
            renewed = [
                [session, used_at, highest, [[*reply, retagged(result, TODAYS_TAGS)] for *reply, result in replies]]
                for session, used_at, highest, replies in sessions
            ]
            return msgspec.msgpack.encode(["sessions", renewed])
        case _:
            return frame
