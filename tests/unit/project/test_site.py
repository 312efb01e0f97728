"""The documentation site builds without a warning, and works without a network."""

import json
import os
import re
import sys
from pathlib import Path

import pytest

from tests.support import processes

ROOT = Path(__file__).parents[3]
_LOADED = re.compile(r"<(?:script|img|link)\b[^>]*?\b(?:src|href)=[\"']?(https?:[^\"'\s>]+)")


@pytest.mark.slow
def test_site_has_no_broken_link_renders_callouts_and_loads_nothing_from_elsewhere(tmp_path: Path) -> None:
    built = processes.run(
        [sys.executable, "-m", "mkdocs", "build", "--strict", "--site-dir", tmp_path],
        cwd=ROOT,
        env={**os.environ, "NO_MKDOCS_2_WARNING": "1"},
        capture_output=True,
        text=True,
        check=False,
    )
    assert built.returncode == 0, built.stderr  # with --quiet, --strict would not see the warnings
    pages = {page.relative_to(tmp_path): page.read_text() for page in tmp_path.rglob("*.html")}
    assert 'class="admonition warning"' in pages[Path("quick-start.html")]
    assert {page for page, text in pages.items() if "[!WARNING]" in text} == {Path("design/style.html")}  # an example
    assert {(page, url) for page, text in pages.items() for url in _LOADED.findall(text)} == set()
    api = json.loads((tmp_path / "openapi.json").read_text())
    assert {"/v1/status", "/v1/elections"} <= api["paths"].keys()
    assert api["components"]["schemas"]["LeaderStatus"]["properties"]["term"]["description"]
