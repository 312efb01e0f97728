"""What CHANGELOG.md says of one version: notes for the release, and the list of changes that Artifact Hub shows."""

import posixpath
import re

from deploy.commands import Refused

_KINDS = ("added", "changed", "deprecated", "removed", "fixed", "security")
"""Headings of Keep a Changelog, which Artifact Hub knows by the same names."""
_LINK = re.compile(r"(!?)\[([^\]]+)\]\(([^)]+)\)")
_IMAGE = re.compile(r'\b(src|srcset)="([^"]+)"')


def notes(changelog: str, version: str) -> str:
    """Text under the heading of that version, with each paragraph in one line: GitHub shows every line break."""
    found = re.search(rf"^## \[?{re.escape(version)}(?![\w.-]).*\n((?:(?!## ).*\n?)*)", changelog, re.MULTILINE)
    if not found or not found[1].strip():
        raise Refused(f"CHANGELOG.md says nothing about {version}: add a heading `## {version}` with its changes")
    lines: list[str] = []
    for line in found[1].strip().splitlines():
        continues = line.strip() and not re.match(r"#|\||- ", line)
        if continues and lines and lines[-1] and not re.match(r"#|\|", lines[-1]):
            lines[-1] += f" {line.strip()}"
        else:
            lines.append(line)
    return "\n".join(lines) + "\n"


def changes(notes: str) -> list[dict[str, str]]:
    """Items of the lists in `notes`, as plain text."""
    found = []
    for section in re.split(r"^### ", notes, flags=re.MULTILINE)[1:]:
        title, _, text = section.partition("\n")
        kind = title.strip().lower()
        items = re.findall(r"^- (.*)", text, re.MULTILINE) if kind in _KINDS else []
        found += [{"kind": kind, "description": _LINK.sub(r"\2", item.strip())} for item in items]
    return found


def with_absolute_links(markdown: str, folder: str, files: str) -> str:
    """The text of a file in `folder`, whose links and images also work elsewhere.

    `files`: address of the repository's files. If it is empty, the text stays as it is.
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
