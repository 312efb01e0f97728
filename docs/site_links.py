"""MkDocs hooks that make links to files outside of docs/ work on the site, as they do in the repository.

Every file that a page links to is added to the site under its own path: Markdown files as pages, and source files
unchanged. The exception is the repository's README, because the manual's index has its name. MkDocs checks all links.
"""

import posixpath
import re
from collections.abc import Iterator
from pathlib import Path

from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.files import File, Files
from mkdocs.structure.pages import Page

ROOT = Path(__file__).parents[1]
DOCS = Path(__file__).parent.name
README = "README.md"
OVERVIEW = "overview.md"
"""Site path of the repository's README."""
_LINK = re.compile(r"\[(?P<text>[^\]]*)\]\((?![a-z]+:|#)(?P<path>[^)#\s]+)(?P<anchor>#[^)\s]*)?\)")


def on_files(files: Files, config: MkDocsConfig) -> Files:
    """Add the README, and all files outside of docs/ that can be reached by following links."""
    files.append(File.generated(config, OVERVIEW, abs_src_path=str(ROOT / README)))
    waiting = [file.src_uri for file in files.documentation_pages()]
    while waiting:
        for path in _linked_paths(waiting.pop()):
            target = _site_path(path)
            if not (ROOT / path).is_file() or files.get_file_from_path(target) is not None:
                continue
            files.append(File.generated(config, target, abs_src_path=str(ROOT / path)))
            if target.endswith(".md"):
                waiting.append(target)
    return files


def on_page_markdown(markdown: str, page: Page, config: MkDocsConfig, files: Files) -> str:
    """Rewrite links from repository paths to site paths. The site has no pages for folders, so those become text."""
    here = _project_path(page.file.src_uri)

    def replaced(match: re.Match[str]) -> str:
        path = _resolve(here, match["path"])
        if (ROOT / path).is_dir():
            return match["text"]
        target = posixpath.relpath(_site_path(path), posixpath.dirname(page.file.src_uri) or ".")
        return f"[{match['text']}]({target}{match['anchor'] or ''})"

    return _LINK.sub(replaced, markdown)


def _linked_paths(page: str) -> Iterator[str]:
    """Yield the repository path of each link on a page, which is given by its site path."""
    here = _project_path(page)
    for link in _LINK.finditer((ROOT / here).read_text()):
        yield _resolve(here, link["path"])


def _resolve(page: str, link: str) -> str:
    return posixpath.normpath(posixpath.join(posixpath.dirname(page), link))


def _project_path(path: str) -> str:
    """Return the repository path of a file of the site."""
    if path == OVERVIEW:
        return README
    return f"{DOCS}/{path}" if (ROOT / DOCS / path).exists() else path


def _site_path(path: str) -> str:
    return OVERVIEW if path == README else path.removeprefix(f"{DOCS}/")
