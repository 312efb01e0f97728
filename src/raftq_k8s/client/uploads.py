"""Uploads a document in several pieces if it is too large for one request."""

from collections.abc import Iterable, Iterator

import msgspec

from raftq_k8s.client.errors import RequestRejected
from raftq_k8s.client.http import UPLOAD_PATH, HttpRequest
from raftq_k8s.client.models import decode_field
from raftq_k8s.client.sessions import WriteSession, document_condition_headers

MAX_REQUEST_BYTES = 2 << 20
"""Size of the largest request body that any server accepts."""
PIECE_BYTES = 256 << 10
"""Approximate maximum size of one upload request, in bytes.

If a single key and its value exceed this size, they are sent in a request of their own.
"""
PIECE_KEYS = 1000
"""Maximum number of keys in one upload request.

Every member applies a piece in one step, during which it sends and answers no heartbeat.
"""

_split_members = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode


async def upload(session: WriteSession, document: bytes, if_revision: int | None) -> int:
    """Replace the cluster's document with the JSON object `document`, uploaded in pieces. Return the new revision.

    Raises `ClientError` on failure. The document is then unchanged, unless the error is `RequestOutcomeUnknown` or
    `InvalidResponse`.
    """
    members = _split_members(document)
    return await upload_members(session, ((key, bytes(value)) for key, value in members.items()), if_revision)


async def upload_members(session: WriteSession, members: Iterable[tuple[str, bytes]], if_revision: int | None) -> int:
    """Do the same as `upload` with distinct keys and their JSON, of which only one piece is in memory at a time."""
    keys = 0
    for piece in _pieces(members):
        body = b"{" + b",".join(piece) + b"}"
        try:
            await session.send(HttpRequest("POST", UPLOAD_PATH, body=body))
        except RequestRejected as error:
            if error.problem.status != 413 or len(body) <= MAX_REQUEST_BYTES:
                raise
            [key] = _split_members(body)  # a key of this size has a piece of its own
            message = (
                f"{error}. The key {key!r:.200} has {len(body)} bytes with its value. An upload cannot split a "
                "value, so divide it among several keys"
            )
            raise RequestRejected(message, error.problem) from None
        keys += len(piece)
    body = msgspec.json.encode({"keys": keys})
    headers = document_condition_headers(if_revision)
    response = await session.send(HttpRequest("PUT", UPLOAD_PATH, headers=headers, body=body))
    return decode_field(response.body, "revision", int)


def _pieces(members: Iterable[tuple[str, bytes]]) -> Iterator[list[bytes]]:
    piece: list[bytes] = []
    size = 0
    for key, value in members:
        member = msgspec.json.encode(key) + b":" + value
        if piece and (size + len(member) > PIECE_BYTES or len(piece) == PIECE_KEYS):
            yield piece
            piece, size = [], 0
        piece.append(member)
        size += len(member) + 1
    yield piece
