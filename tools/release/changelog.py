"""Extracts one version from CHANGELOG.md, as release notes and as the list of changes that Artifact Hub shows."""

import posixpath
import re

from deploy.commands import Refused

_KINDS = ("added", "changed", "deprecated", "removed", "fixed", "security")
"""The headings of Keep a Changelog. Artifact Hub uses the same names for its kinds of changes."""
_LINK = re.compile(r"(!?)\[([^\]]+)\]\(([^)]+)\)")
_IMAGE = re.compile(r'\b(src|srcset)="([^"]+)"')


def notes(changelog: str, version: str) -> str:
    """Return the changelog's section for `version`. Raises `Refused` if it is missing or empty.

    Each paragraph is joined into one line, because GitHub preserves line breaks in release notes.
    """
    found = re.search(rf"^## \[?{re.escape(version)}(?![\w.-]).*\n((?:(?!## ).*\n?)*)", changelog, re.MULTILINE)
    if not found or not found[1].strip():
        raise Refused(f"CHANGELOG.md has no entry for {version}: add a heading `## {version}` with its changes")
    lines: list[str] = []
    is_code = False
    for line in found[1].strip().splitlines():
        is_code ^= line.lstrip().startswith("```")
        continues = line.strip() and not is_code and not re.match(r" *(#|\||- |\d+\. |```)", line)
        if continues and lines and lines[-1] and not re.match(r" *(#|\||```)", lines[-1]):
            lines[-1] += f" {line.strip()}"
        else:
            lines.append(line)
    return "\n".join(lines) + "\n"


def changes(notes: str) -> list[dict[str, str]]:
    """Return the list items in `notes` as Artifact Hub changes, each with its kind and a description without links."""
    found = []
    for section in re.split(r"^### ", notes, flags=re.MULTILINE)[1:]:
        title, _, text = section.partition("\n")
        kind = title.strip().lower()
        items = re.findall(r"^- (.*)", text, re.MULTILINE) if kind in _KINDS else []
        found += [{"kind": kind, "description": _LINK.sub(r"\2", item.strip())} for item in items]
    return found


def with_absolute_links(markdown: str, folder: str, files: str) -> str:
    """Make the relative links and images absolute in the Markdown of a file that is in `folder`.

    `files` is the base URL of the repository's files. If it is empty, the text is returned unchanged.
    """

    def absolute(target: str, *, is_image: bool) -> str:
        if not files or re.match(r"[a-z]+:|#", target):
            return target
        path, hash_sign, anchor = target.partition("#")
        address = f"{files}/{posixpath.normpath(posixpath.join(folder, path))}{hash_sign}{anchor}"
        return f"{address}?raw=true" if is_image else address

    def link(found: re.Match[str]) -> str:
        return f"{found[1]}[{found[2]}]({absolute(found[3], is_image=bool(found[1]))})"

    return _IMAGE.sub(lambda found: f'{found[1]}="{absolute(found[2], is_image=True)}"', _LINK.sub(link, markdown))
