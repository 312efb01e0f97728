"""A reader who only routes traffic to the leader does not have to learn about the optional features."""

import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml

from tests.support.paths import REPOSITORY

DOCS = REPOSITORY / "docs"
MAIN_SECTIONS = ("Start", "Keep state", "Install and operate", "Understand")
_LINK = re.compile(r'\[[^\]]*\]\([^)]*\)|<a id="[^"]*">')


def pages_in(entry: Any) -> Iterator[str]:
    """Yield the pages of a navigation entry, which is a page, a list of entries, or a title with an entry."""
    if isinstance(entry, str):
        yield entry
    else:
        for each in entry.values() if isinstance(entry, dict) else entry:
            yield from pages_in(each)


def sections() -> dict[str, list[str]]:
    """Return the pages of each section of the site's navigation."""
    # BaseLoader ignores the Python tags in the file.
    navigation = yaml.load((REPOSITORY / "mkdocs.yml").read_text(), yaml.BaseLoader)["nav"]
    return {title: list(pages_in(entries)) for section in navigation for title, entries in section.items()}


def main_pages() -> list[str]:
    return [page for title in MAIN_SECTIONS for page in sections()[title]]


def file_of(page: str) -> Path:
    """Return the source of a page of the site, as `docs/site_links.py` finds it."""
    if page == "overview.md":
        return REPOSITORY / "README.md"
    return DOCS / page if (DOCS / page).exists() else REPOSITORY / page


@pytest.mark.parametrize("page", main_pages())
def test_page_of_the_main_use_mentions_singletons_only_in_links(page: str) -> None:
    """Move such text to docs/optional/operate-optional.md or to the feature's guide, and link to it."""
    text = _LINK.sub("", file_of(page).read_text())
    assert re.findall(r"(?i).*\bsingletons?\b.*", text) == []


def test_index_links_to_every_page_of_the_manual_except_the_runbooks() -> None:
    pages = {page for section in sections().values() for page in section if (DOCS / page).exists()}
    linked = set(re.findall(r"\]\(([^)#]+)", (DOCS / "README.md").read_text()))
    assert {page for page in pages - linked if not page.startswith("runbooks/")} == {"README.md"}
