"""Text as editors, shells and people leave it."""

import codecs
from collections.abc import Callable

import pytest

from raftq_k8s.util.text_input import read_text, to_utf8, trim

TEXT = 'name = "größe"\r\n'


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-16-be"])
def test_text_of_any_editor_becomes_utf8(encoding: str) -> None:
    assert to_utf8(TEXT.encode(encoding)).decode() == TEXT


def test_big_endian_mark_is_known() -> None:
    assert to_utf8(codecs.BOM_UTF16_BE + TEXT.encode("utf-16-be")).decode() == TEXT


@pytest.mark.parametrize("data", [b"", b"\0", b"1", b"\xff", b"\xff\xfe\0", b"\0\x01\x02\x03 secret", b"a\0bc secret"])
def test_other_bytes_are_unchanged(data: bytes) -> None:
    assert to_utf8(data) == data


def test_legacy_code_page_is_named(tmp_path, snapshot: Callable[..., None]) -> None:
    path = tmp_path / "raftq.toml"
    path.write_bytes(TEXT.encode("latin-1"))
    with pytest.raises(ValueError, match="UTF-8") as raised:
        read_text(path)
    snapshot(str(raised.value))


@pytest.mark.parametrize("typed", ["fast", " fast ", "fast\r\n", "\ufefffast", "\u00a0fast\t"])
def test_value_is_trimmed(typed: str) -> None:
    assert trim(typed) == "fast"
