"""Writes manifests as YAML that kubectl reads back unchanged.

YAML parsers disagree about which unquoted words are strings. For kubectl, `n` is a boolean, and `0o14` and `1e3` are
numbers, but PyYAML would write all three without quotes. Every string is therefore quoted, unless it begins like a
name, a path or a long option and is not one of YAML's keywords. No number, date or special key begins like that.

The text contains only ASCII, so it does not depend on the encoding of a terminal or a file.
"""

import re
import sys
from collections.abc import Mapping
from typing import Any, Final

import yaml

_PLAIN: Final = re.compile(r"(?!(y|n|yes|no|on|off|true|false|null)$)(--)?[a-z/][!-~]*", re.IGNORECASE | re.ASCII)
_BLOCK: Final = re.compile(r"\S(.*\S)?\n?", re.DOTALL)
"""Matches a text that needs no indentation indicator as a block, and loses nothing at the end of a document."""


class Unquoted(str):
    """A word that had no quotes in a user's manifest. It gets none, so that kubectl still decides what it means."""

    __slots__ = ()


def as_yaml(manifest: Mapping[str, Any]) -> str:
    """Return a manifest as one YAML document, to which the caller must add the final line break."""
    return yaml.dump(dict(manifest), Dumper=_Dumper, sort_keys=False, width=sys.maxsize).removesuffix("\n")


class _Dumper(yaml.SafeDumper):
    def ignore_aliases(self, data: Any) -> bool:
        """Repeat an object that occurs twice, so that users can edit each occurrence separately."""
        return True

    def represent_data(self, data: Any) -> yaml.Node:
        if isinstance(data, Unquoted):
            return yaml.ScalarNode(self.resolve(yaml.ScalarNode, data, (True, False)), str(data))
        return super().represent_data(data)

    def represent_scalar(self, tag: str, value: Any, style: str | None = None) -> yaml.ScalarNode:
        return super().represent_scalar(tag, value, _style_of(value) if tag == self.DEFAULT_SCALAR_TAG else style)


def _style_of(text: str) -> str | None:
    """Choose how to write a string. If that style cannot express the string, PyYAML uses a stricter one."""
    if "\n" in text:
        return "|" if _BLOCK.fullmatch(text) else '"'
    return None if _PLAIN.fullmatch(text) else "'"
