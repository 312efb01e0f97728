"""Version of this package, and the commit that it was built from.

The commit is found in one of two places. `commit.txt` beside this module has it in a source archive (`git archive`
writes it there), a wheel (`hatch_build.py` does) and an image (the build argument `COMMIT`). In a checkout that file
is a template, and the commit is the one that is checked out.
"""

from functools import cache
from pathlib import Path

VERSION = "0.3.0"

_SHORT = 7
"""Digits of a commit that people read."""


def release() -> str:
    """Version and commit, for people: `0.2.0 (530d61d)`, or `0.2.0` if the commit is unknown."""
    return describe_release(VERSION, commit())


def describe_release(version: str, commit: str | None) -> str:
    return f"{version} ({commit})" if commit else version


@cache
def commit() -> str | None:
    """Short hash of the commit; `None` if it is unknown. The first call decides: a checkout may move on later."""
    module = Path(__file__).resolve()
    return find_commit(module.with_name("commit.txt"), module.parents[2])


def find_commit(written: Path, checkout: Path) -> str | None:
    """The commit in the file `written`, or else the one that is checked out in the folder `checkout`."""
    try:
        return _short_hash(written.read_text()) or _short_hash(_read_head(checkout / ".git"))
    except (OSError, UnicodeDecodeError):
        return None


def _read_head(git: Path) -> str:
    """Full hash of the commit that HEAD names, or an empty text. Reads files, as starting git takes longer."""
    if git.is_file():  # a worktree, or a submodule
        git = git.parent / git.read_text().removeprefix("gitdir:").strip()
    head = (git / "HEAD").read_text().strip()
    if not head.startswith("ref:"):
        return head
    branch = head.removeprefix("ref:").strip()
    shared = git / (git / "commondir").read_text().strip() if (git / "commondir").exists() else git
    if (shared / branch).exists():
        return (shared / branch).read_text()
    packed = (line.split() for line in (shared / "packed-refs").read_text().splitlines())
    return next((words[0] for words in packed if words[1:] == [branch]), "")


def _short_hash(text: str) -> str | None:
    digits = text.strip()
    is_hash = len(digits) >= _SHORT and not digits.strip("0123456789abcdef")
    return digits[:_SHORT] if is_hash else None
