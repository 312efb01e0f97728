"""Translation of the command results of the first release (storage format 1), which have other tags but equal fields.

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
"""Maps the first release's kinds of handshake rejection to the current ones. A process needs the kind to recognize that
it is out of date."""


def retagged(result: list[Any], tags: Mapping[str, str]) -> list[Any]:
    """Return a decoded result with its tag translated by `tags`. A tag that is not in `tags` is kept."""
    tag, *fields = result
    return [tags.get(tag, tag), *fields]


def with_todays_replies(frame: bytes) -> bytes:
    """Return a snapshot frame with the current tags in the stored replies of its sessions.

    Other kinds of frames are returned unchanged. Raises `msgspec.DecodeError`.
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
