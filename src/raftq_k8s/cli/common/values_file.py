"""Formats chart values as lines for the user's values file.

Messages print such lines, and never a `helm upgrade` command. A value from `--set` would be lost in the user's next
upgrade with the file, and a command with `--values` would drop every value that the file lacks.
"""

from collections.abc import Iterable, Iterator
from typing import Final

MERGE: Final = "Merge these lines into your values file (docs/install.md#the-values-file)"
"""Says "merge", because Helm ignores the first of two sections with the same key."""


def value_lines(values: Iterable[str]) -> Iterator[str]:
    """Yield the YAML lines for values such as `image.tag="1.10"`, in which the text after `=` is already YAML."""
    sections: dict[str, list[str]] = {}
    for value in values:
        path, _, text = value.partition("=")
        key, _, rest = path.partition(".")
        if rest:
            sections.setdefault(key, []).append(f"{rest}={text}")
        else:
            yield f"{key}: {text}"
    for key, nested in sections.items():
        yield f"{key}:"
        yield from (f"  {line}" for line in value_lines(nested))
