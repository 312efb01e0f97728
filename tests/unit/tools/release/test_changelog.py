import pytest

from deploy.commands import Refused
from raftq_k8s.release import VERSION
from tests.support.paths import REPOSITORY
from tools.release.changelog import changes, notes, with_absolute_links

CHANGELOG = """\
# Changelog

Some words.

## 0.3.0 (2026-03-04)

### Added
- A thing, see [its
  page](docs/thing.md#use).
- Another one.

### Upgrade
First this,
then that.

| old | new |
| --- | --- |
| a | b |

## 0.3.0-rc1
- Nothing.
"""


def test_notes_are_those_of_the_version_with_paragraphs_in_one_line() -> None:
    assert notes(CHANGELOG, "0.3.0") == (
        "### Added\n- A thing, see [its page](docs/thing.md#use).\n- Another one.\n\n"
        "### Upgrade\nFirst this, then that.\n\n| old | new |\n| --- | --- |\n| a | b |\n"
    )
    assert notes(CHANGELOG, "0.3.0-rc1") == "- Nothing.\n"


def test_steps_keep_their_lists_and_commands() -> None:
    steps = "1. One.\n2. Two:\n\n    - This.\n    - That.\n\n    ```sh\n    df \\\n        -h\n    ls\n    ```\n"
    assert notes(f"## 1.0.0\n{steps}", "1.0.0") == steps


@pytest.mark.parametrize("version", ["0.2.0", "0.3", "0.3.0-rc"])
def test_version_without_notes_is_refused(version: str) -> None:
    with pytest.raises(Refused, match=f"## {version}"):
        notes(CHANGELOG, version)


def test_changes_are_plain_text() -> None:
    assert changes(notes(CHANGELOG, "0.3.0")) == [
        {"kind": "added", "description": "A thing, see its page."},
        {"kind": "added", "description": "Another one."},
    ]


def test_changelog_has_notes_for_this_version() -> None:
    assert changes(notes((REPOSITORY / "CHANGELOG.md").read_text(), VERSION))


def test_links_and_images_lead_to_the_repository() -> None:
    text = '[a](../x.md#b), [c](#d), [e](https://example.org), ![f](f.svg), <img src="y.png">'
    files = "https://git.example.org/raftq/blob/1"
    assert with_absolute_links(text, "docs/part", files) == (
        f"[a]({files}/docs/x.md#b), [c](#d), [e](https://example.org), ![f]({files}/docs/part/f.svg?raw=true), "
        f'<img src="{files}/docs/part/y.png?raw=true">'
    )
    assert with_absolute_links(text, "docs/part", "") == text
