"""A reader who only routes traffic to the leader does not have to learn about the optional features."""

import re
from collections.abc import Iterator
from typing import Any

import pytest
import yaml

from tests.support.paths import REPOSITORY

MAIN_SECTIONS = ("Get started", "Install", "Operate")
_LINK = re.compile(r'\[[^\]]*\]\([^)]*\)|<a id="[^"]*">')


def pages_in(entry: Any) -> Iterator[str]:
    """Yield the pages of a navigation entry, which is a page, a list of entries, or a title with an entry."""
    if isinstance(entry, str):
        yield entry
    else:
        for each in entry.values() if isinstance(entry, dict) else entry:
            yield from pages_in(each)


def main_pages() -> list[str]:
    # BaseLoader ignores the Python tags in the file.
    navigation = yaml.load((REPOSITORY / "mkdocs.yml").read_text(), yaml.BaseLoader)["nav"]
    sections = {title: entries for section in navigation for title, entries in section.items()}
    return [page for title in MAIN_SECTIONS for page in pages_in(sections[title])]


@pytest.mark.parametrize("page", main_pages())
def test_page_of_the_main_use_mentions_singletons_only_in_links(page: str) -> None:
    """Move such text to docs/optional/operate-optional.md or to the feature's guide, and link to it."""
    in_docs = REPOSITORY / "docs" / page
    text = _LINK.sub("", (in_docs if in_docs.exists() else REPOSITORY / page).read_text())
    assert re.findall(r"(?i).*\bsingletons?\b.*", text) == []
