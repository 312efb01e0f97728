"""The index of the manual agrees with the navigation of the site."""

import re
from collections.abc import Iterator
from typing import Any

import yaml

from tests.support.paths import REPOSITORY

DOCS = REPOSITORY / "docs"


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


def test_index_links_to_every_page_of_the_manual_except_the_runbooks_and_the_design() -> None:
    pages = {page for section in sections().values() for page in section if (DOCS / page).exists()}
    linked = set(re.findall(r"\]\(([^)#]+)", (DOCS / "README.md").read_text()))
    assert {page for page in pages - linked if not page.startswith(("runbooks/", "design/"))} == {"README.md"}
