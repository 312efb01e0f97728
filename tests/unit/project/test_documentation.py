"""The documentation says what the code says, and its links lead somewhere."""

import re
import sys
from pathlib import Path

import pytest

from raftq_k8s.agent.features import METRICS
from raftq_k8s.proxy.metrics import render_metrics
from tests.support import processes
from tests.support.documented_commands import (
    APPLY,
    EXCEPTIONS,
    NEED_A_CLUSTER,
    TESTED_ELSEWHERE,
    blocks,
    command_blocks,
)

ROOT = Path(__file__).parents[3]
PAGES = [
    *sorted(ROOT.glob("*.md")),
    ROOT / "benchmarks/README.md",
    ROOT / "tests/README.md",
    *(page for part in ("docs", "deploy", "examples", "simulator") for page in sorted((ROOT / part).rglob("*.md"))),
]
_CODE_BLOCK = re.compile(r"^```.*?^```", re.MULTILINE | re.DOTALL)
_NAMED_PAGE = re.compile(
    r"\b((?:(?:benchmarks|deploy|docs|examples|simulator|tests)/[\w/-]+|CHANGELOG|CONTRIBUTING|SECURITY)\.md)"
    r"(?:#([\w-]+))?"
)
_TEXT_SUFFIXES = ("", ".go", ".html", ".js", ".json", ".md", ".py", ".sh", ".tpl", ".txt", ".yaml", ".yml")


def test_the_generated_tables_are_up_to_date() -> None:
    checked = processes.run([sys.executable, ROOT / "docs" / "generate.py", "--check"], check=False)
    assert checked.returncode == 0, "run `make docs`, and commit docs/"


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_links_inside_the_project_lead_to_a_file_and_a_heading(page: Path) -> None:
    prose = re.sub(r"`[^`\n]*`", "", _CODE_BLOCK.sub("", page.read_text()))  # `Get[T](tx, key)` is no link
    links = re.findall(r"\]\((?!https?://)([^)#]*)#?([^)]*)\)", prose)
    links += [(image, "") for image in re.findall(r'\b(?:src|srcset)="([^"]+)"', page.read_text())]
    targets = [(page.parent / path if path else page, anchor) for path, anchor in links]
    assert [str(target) for target, _ in targets if not target.exists()] == []
    assert [(target.name, anchor) for target, anchor in targets if anchor and anchor not in _anchors(target)] == []


def _anchors(page: Path) -> set[str]:
    """Anchors that GitHub gives to the headings of a page."""
    text = _CODE_BLOCK.sub("", page.read_text())
    headings = re.findall(r"^#+ (.+)$", text, re.MULTILINE)
    return {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}


@pytest.mark.parametrize("place", ["src", "deploy", "examples", "tools", ".github", "Makefile"])
def test_pages_that_messages_alerts_and_values_name_exist_with_their_heading(place: str) -> None:
    files = [ROOT / place, *(ROOT / place).rglob("*")]
    texts = [path.read_text() for path in files if path.is_file() and path.suffix in _TEXT_SUFFIXES]
    links = {link for text in texts for link in _NAMED_PAGE.findall(text)} - {("docs/runbooks/ALERT.md", "")}
    assert links
    assert sorted(page for page, _ in links if not (ROOT / page).is_file()) == []
    assert sorted((page, anchor) for page, anchor in links if anchor and anchor not in _anchors(ROOT / page)) == []


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_lines_have_at_most_120_columns(page: Path) -> None:
    """Except the rows of tables, which cannot be broken."""
    lines = page.read_text().splitlines()
    assert [line for line in lines if len(line) > 120 and not line.startswith("|")] == []


def test_every_make_target_that_the_pages_name_is_there() -> None:
    targets = set(re.findall(r"^([a-z0-9-]+):", (ROOT / "Makefile").read_text(), re.MULTILINE))
    named = {name for page in PAGES for name in re.findall(r"(?:^|`)make ([a-z0-9-]+)", page.read_text(), re.MULTILINE)}
    assert named - {"soak-"} <= targets  # `make soak-…` stands for several


UNPUBLISHED = re.compile(r"ghcr\.io|oci://|\bOWNER\b|krew install|\b(?:pipx?|uv \w+) install\W+raftq")


def test_only_the_page_for_maintainers_mentions_published_artifacts() -> None:
    """Nothing is published, and somebody else could register the name of the package."""
    folders = ("src", "examples", "deploy/helm", "deploy/manifests", "deploy/install")
    texts = [path for folder in folders for path in (ROOT / folder).rglob("*") if path.is_file()]
    texts = [path for path in texts if path.suffix in ("", ".py", ".sh", ".tpl", ".txt", ".yaml")]
    found = {path for path in (*PAGES, *texts) if UNPUBLISHED.search(path.read_text(errors="replace"))}
    assert found == {ROOT / "docs/design/releasing.md"}


def test_the_pages_about_http_name_every_request_and_no_other() -> None:
    page = "".join((ROOT / "docs" / name).read_text() for name in ("http.md", "optional/http.md"))
    modules = [path.read_text() for path in (ROOT / "src" / "raftq_k8s").rglob("*.py")]
    routes = re.findall(r'@route\(\s*"([A-Z]+) ([^"]+)"', "\n".join(modules))
    table = " ".join(line.split("|")[1] for line in page.splitlines() if line.startswith("|"))
    assert {*re.findall(r"`([A-Z]+) (/[^`]*)`", table)} == {*routes}


@pytest.mark.parametrize(
    "page", [page for page in PAGES if page.name != "CHANGELOG.md"], ids=lambda page: str(page.relative_to(ROOT))
)
def test_every_metric_that_a_page_names_exists(page: Path) -> None:
    """Except in the changelog, which also names removed metrics."""
    named = re.findall(r"\braftq_\w+_(?:total|seconds|info|bytes|entries|index)\b", page.read_text())
    assert {*named} <= {*METRICS, *re.findall(r"# TYPE (\w+)", render_metrics([]))}


def test_every_block_names_its_language() -> None:
    assert [(block.page, block.text) for block in blocks() if not block.language] == []


def test_no_documented_command_reuses_the_values_of_a_helm_release() -> None:
    """With such an option, a line that the user deletes from the values file keeps applying."""
    commented = [*(ROOT / "examples").rglob("*.yaml"), ROOT / "deploy/helm/raftq/values-hardened.yaml"]
    assert [block for block in command_blocks() if "reuse-values" in block.commands] == []
    assert [path for path in commented if "reuse-values" in path.read_text()] == []


def test_every_documented_helm_command_for_raftq_applies_the_values_file_and_no_other_values() -> None:
    text = "\n".join(block.commands for block in command_blocks()).replace("\\\n", "")
    commands = re.findall(r"^helm (?:install|upgrade) [^|\n]*deploy/helm/raftq [^|\n]*", text, re.MULTILINE)
    variants = {f"{APPLY} --create-namespace", APPLY.replace(" --wait", "")}
    assert {each.strip() for each in commands} == {APPLY, *variants}


def test_every_exception_is_needed() -> None:
    found = command_blocks()
    assert [place for place in EXCEPTIONS if not any(block.matches(place) for block in found)] == []
    assert [test for test in TESTED_ELSEWHERE.values() if not (ROOT / "tests" / test).is_file()] == []


def test_what_needs_a_cluster_says_so() -> None:
    needs = re.compile(r"\b(kubectl|helm|kind|docker|cluster-up)\b|--service ")
    blocks = [block for block in command_blocks() if any(block.matches(place) for place in NEED_A_CLUSTER)]
    assert [block for block in blocks if not needs.search(block.commands)] == []


def test_documented_repair_does_not_wait() -> None:
    """With `--wait`, Helm 4 reports a correct repair as failed while an old pod crashes."""
    section = (ROOT / "docs" / "change-your-application.md").read_text().partition("## Roll back")[2]
    assert APPLY.replace(" --wait", "") in section.splitlines()
