"""Text as editors, shells and people leave it."""

import codecs
from collections.abc import Callable

import pytest

from raftq_k8s.util.text_input import decode_text, read_text, to_utf8, trim

TEXT = 'name = "größe"\r\n'


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-16-be"])
def test_text_of_any_editor_becomes_utf8(encoding: str) -> None:
    assert to_utf8(TEXT.encode(encoding)) == TEXT.encode()
    assert decode_text(TEXT.encode(encoding)) == TEXT


def test_big_endian_mark_is_known() -> None:
    assert to_utf8(codecs.BOM_UTF16_BE + TEXT.encode("utf-16-be")).decode() == TEXT


@pytest.mark.parametrize("data", [b"", b"\0", b"1", b"\xff", "größe".encode("latin-1")])
def test_bytes_without_a_sign_of_another_encoding_are_left_to_the_parser(data: bytes) -> None:
    assert to_utf8(data) is data


@pytest.mark.parametrize(
    ("data", "position"), [(b"\xff\xfe1\0\n", 5), (b"\xff\xfe\0\xd8", 3), (codecs.BOM_UTF8 + b"\xff", 4)]
)
def test_damaged_text_is_refused_with_its_position(data: bytes, position: int) -> None:
    with pytest.raises(UnicodeError, match=f"byte {position};"):
        to_utf8(data)


def test_legacy_code_page_is_named(tmp_path, snapshot: Callable[..., None]) -> None:
    path = tmp_path / "raftq.toml"
    path.write_bytes(TEXT.encode("latin-1"))
    with pytest.raises(ValueError, match="UTF-8") as raised:
        read_text(path)
    snapshot(str(raised.value))


@pytest.mark.parametrize("typed", ["fast", " fast ", "fast\r\n", "\ufefffast", "\u00a0fast\t"])
def test_value_is_trimmed(typed: str) -> None:
    assert trim(typed) == "fast"
