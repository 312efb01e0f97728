"""Normalizes the encoding and surrounding whitespace of user input, such as settings, tokens, secrets and JSON.

Editors and shells on Windows may write a byte order mark or UTF-16. A value from a file, a ConfigMap or the clipboard
may be surrounded by spaces or line breaks. Use `to_utf8` for the content of files and request bodies, `split_lines`
for tokens and secrets, `trim` for a single value, and `suggest` for a misspelled name.
"""

import codecs
import string
from collections.abc import Iterable
from pathlib import Path

_AROUND = string.whitespace + "\u00a0\u200b\ufeff"
"""Characters that `trim` removes: whitespace, the no-break space, the zero-width space and the byte order mark."""


def to_utf8(data: bytes) -> bytes:
    """Convert text to UTF-8 without a byte order mark. The input may be UTF-8 or UTF-16.

    Other data is returned unchanged, so that the code that parses it can report any error.
    """
    try:
        return data.decode(encoding).encode() if (encoding := _encoding_of(data)) else data
    except UnicodeError:
        return data


def _encoding_of(data: bytes) -> str:
    """Return the name of the codec that is needed to convert `data` to plain UTF-8.

    Return an empty string if `data` neither has a byte order mark nor looks like UTF-16.
    """
    if data.startswith(codecs.BOM_UTF8):
        return "utf-8-sig"
    if data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        return "utf-16"
    even, odd = data[0:8:2], data[1:8:2]  # every second byte of UTF-16 is zero where the text is Latin
    if odd and all(even) and not any(odd):
        return "utf-16-le"
    return "utf-16-be" if odd and all(odd) and not any(even) else ""


def read_text(path: Path) -> str:
    """Read a UTF-8 or UTF-16 file. Raises `OSError`, or `ValueError` if the file is in neither encoding."""
    try:
        return to_utf8(path.read_bytes()).decode()
    except UnicodeDecodeError as error:
        raise ValueError(f"the file is not valid UTF-8 at byte {error.start + 1}; save the file as UTF-8") from None


def split_lines(data: bytes) -> list[bytes]:
    """Return the non-empty lines of a file with tokens or secrets as UTF-8, without surrounding whitespace.

    A line ends with LF, CRLF or CR. Any line may have a byte order mark, because the file may be a concatenation.
    """
    lines = (line.removeprefix(codecs.BOM_UTF8).strip() for line in to_utf8(data).splitlines())
    return list(filter(None, lines))


def suggest(name: str, names: Iterable[str]) -> str:
    """Return a "did you mean" hint with the entry of `names` that is most similar to the unknown `name`.

    Return an empty string if no entry is similar.
    """
    import difflib  # imported late, because only error messages need it

    close = difflib.get_close_matches(name.partition("=")[0], [*names], 1)
    return f" (did you mean {close[0]}?)" if close else ""


def trim(value: str) -> str:
    """Remove whitespace, zero-width spaces and byte order marks from both ends of the value."""
    return value.strip(_AROUND)
