import re
import shutil
import sys
import zipfile
from pathlib import Path

import pytest

from raftq_k8s.release import VERSION, commit, describe_release, find_commit, release
from tests.support import processes
from tests.support.committed_copy import COMMIT_TEMPLATE, git
from tests.support.prerequisites import GIT

ROOT = Path(__file__).parents[2]


@pytest.fixture
def checkout(tmp_path: Path) -> Path:
    """A repository with one commit, that has this one's template for the commit."""
    folder = tmp_path / "checkout"
    (folder / "src/raftq_k8s").mkdir(parents=True)
    (folder / "src/raftq_k8s/commit.txt").write_text(COMMIT_TEMPLATE)
    shutil.copy(ROOT / ".gitattributes", folder)
    git(folder, "init", "--quiet", "--initial-branch", "main")
    git(folder, "add", ".")
    git(folder, "commit", "--quiet", "--message", "first")
    return folder


def test_commit_file_holds_the_template_or_the_commit_of_an_archive() -> None:
    text = (ROOT / "src/raftq_k8s/commit.txt").read_text()
    assert text == COMMIT_TEMPLATE or re.fullmatch("[0-9a-f]{40}\n", text)


def commit_of(folder: Path) -> str | None:
    return find_commit(folder / "src/raftq_k8s/commit.txt", folder)


def test_release_names_the_commit_if_it_is_known() -> None:
    assert describe_release("0.2.0", "530d61d") == "0.2.0 (530d61d)"
    assert describe_release("0.2.0", None) == "0.2.0"
    assert release() == describe_release(VERSION, commit())


@pytest.mark.parametrize("state", ["a branch", "packed", "detached", "a worktree"])
@GIT.mark
def test_commit_of_a_checkout_is_the_one_that_git_tells(checkout: Path, state: str) -> None:
    if state == "packed":
        git(checkout, "pack-refs", "--all")
    elif state == "detached":
        git(checkout, "checkout", "--quiet", "--detach")
    elif state == "a worktree":
        git(checkout, "worktree", "add", "--quiet", "-b", "other/branch", "../beside")
        git(checkout, "commit", "--quiet", "--allow-empty", "--message", "second")
        checkout = checkout.with_name("beside")
    assert commit_of(checkout) == git(checkout, "rev-parse", "HEAD")[:7]


@GIT.mark
def test_source_archive_names_its_commit(checkout: Path) -> None:
    head = git(checkout, "rev-parse", "HEAD")
    git(checkout, "archive", "--output", "../source.zip", "HEAD")
    with zipfile.ZipFile(checkout.with_name("source.zip")) as archive:
        archive.extractall(checkout.with_name("source"))
    assert commit_of(checkout.with_name("source")) == head[:7]


@GIT.mark
def test_commit_is_unknown_without_a_repository(tmp_path: Path, checkout: Path) -> None:
    shutil.rmtree(checkout / ".git")
    assert commit_of(checkout) is None
    assert commit_of(tmp_path) is None


def test_wheel_names_the_commit_of_its_checkout(tmp_path: Path) -> None:
    command = [sys.executable, "-m", "hatchling", "build", "--target", "wheel", "--directory", str(tmp_path)]
    built = processes.run(command, cwd=ROOT, capture_output=True, text=True)
    assert built.returncode == 0, built.stderr
    (wheel,) = tmp_path.glob(f"raftq_k8s-{VERSION}-*.whl")
    with zipfile.ZipFile(wheel) as files:
        files.extract("raftq_k8s/commit.txt", tmp_path)
    assert find_commit(tmp_path / "raftq_k8s/commit.txt", tmp_path) == find_commit(
        ROOT / "src/raftq_k8s/commit.txt", ROOT
    )


def test_documents_install_this_version() -> None:
    places = [ROOT / "README.md", ROOT / "Dockerfile", *ROOT.glob("docs/**/*.md"), *ROOT.glob("deploy/**/*.[my]*ml")]
    places += [path for pattern in ("*.md", "*/*.yaml", "*/Dockerfile") for path in (ROOT / "examples").glob(pattern)]
    named = re.compile(r"(?:/raftq:|charts/raftq --version |newTag: |image\.tag=)(\d+\.\d+\.\d+)")
    found = {(path.name, version) for path in places for version in named.findall(path.read_text())}
    assert ("kustomization.yaml", VERSION) in found
    assert {version for _, version in found} == {VERSION}
