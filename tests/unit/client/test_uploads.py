"""How a large document is divided into requests."""

import json
from unittest.mock import AsyncMock

import pytest

from raftq_k8s.client.http import HttpResponse
from raftq_k8s.client.uploads import PIECE_BYTES, PIECE_KEYS, upload


@pytest.mark.parametrize(("value", "keys_per_piece"), [(1, PIECE_KEYS), ("x" * (PIECE_BYTES // 3), 2)], ids=type)
async def test_pieces_are_limited_in_keys_and_bytes(value, keys_per_piece):
    document = {f"k{number}": value for number in range(2 * keys_per_piece + 1)}
    session = AsyncMock()
    session.send.return_value = HttpResponse("", 200, {}, b'{"revision":7}')
    await upload(session, json.dumps(document).encode(), None)
    *pieces, _ = (json.loads(call.args[0].body) for call in session.send.call_args_list)
    assert [len(piece) for piece in pieces] == [keys_per_piece, keys_per_piece, 1]
    assert [member for piece in pieces for member in piece.items()] == list(document.items())
