"""A pytest plugin that compares complete messages with recorded ones, so that rewording changes no test.

Most tests assert only the type or code of an error, and the values that its message must name. A test whose subject is
the text itself uses the fixture `snapshot`:

    snapshot(str(error), {str(tmp_path): "TMP"})

The texts are in `tests/snapshots`, in one file for each package. `pytest --update-snapshots` records the current texts
instead of comparing them. Review the diff afterwards.
"""

import fcntl
import re
from collections.abc import Callable, Mapping
from pathlib import Path

import pytest

from tests.support.paths import REPOSITORY

FOLDER = REPOSITORY / "tests" / "snapshots"
_INDENT = "    "


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--update-snapshots", action="store_true", help="record the current messages in tests/snapshots")


def parse(content: str) -> dict[str, str]:
    """Return the texts of a snapshot file by test id. Each id is on a line of its own, above its indented text."""
    entries = re.findall(r"^(\S.*)\n((?: .*\n|\n)*)", content, re.MULTILINE)
    return {test: re.sub(rf"(?m)^{_INDENT}", "", text).rstrip() for test, text in entries}


def _format(texts: Mapping[str, str]) -> str:
    return "\n".join(f"{test}\n{re.sub(r'(?m)^(?=.)', _INDENT, texts[test])}\n" for test in sorted(texts))


def _file_of(test_id: str) -> Path:
    folders = [part for part in test_id.partition("::")[0].split("/")[:-1] if part not in ("tests", "unit")]
    return FOLDER / f"{folders[0] if folders else 'unit'}.txt"


def _record(file: Path, test_id: str, text: str) -> None:
    file.parent.mkdir(exist_ok=True)
    with file.open("a+", encoding="utf-8") as opened:
        fcntl.flock(opened, fcntl.LOCK_EX)  # parallel workers update the same file
        opened.seek(0)
        texts = parse(opened.read()) | {test_id: text}
        opened.truncate(0)
        opened.write(_format(texts))


@pytest.fixture
def snapshot(request: pytest.FixtureRequest) -> Callable[..., None]:
    """Return a function that compares a text with the recorded one. A test may call it several times.

    Its optional second argument maps strings that differ between runs, such as paths and ports, to placeholders.
    """
    calls = 0

    def compare(text: str, placeholders: Mapping[str, str] | None = None) -> None:
        nonlocal calls
        calls += 1
        for value, placeholder in (placeholders or {}).items():
            text = text.replace(value, placeholder)
        text = "\n".join(line.rstrip() for line in text.splitlines()).rstrip()
        test = f"{request.node.nodeid.partition('::')[0]}::{request.node.name}"  # without the suffix of xdist_group
        test_id, file = test if calls == 1 else f"{test} ({calls})", _file_of(test)
        if request.config.getoption("--update-snapshots"):
            _record(file, test_id, text)
            return
        recorded = parse(file.read_text(encoding="utf-8")) if file.exists() else {}
        assert test_id in recorded, f"{file.name} has no text for this test. Run it with --update-snapshots."
        assert text == recorded[test_id], "If the new text is intended, run this test with --update-snapshots."

    return compare
