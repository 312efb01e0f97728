from collections.abc import Callable
from pathlib import Path

import pytest

from deploy.commands import Refused
from tests.support.committed_copy import git
from tests.support.paths import REPOSITORY
from tests.support.prerequisites import GIT
from tools.release.source import disagreement, exported, web_address


@pytest.mark.parametrize(
    ("remote", "page"),
    [
        ("https://github.com/Owner/raftq-k8s.git\n", "https://github.com/Owner/raftq-k8s"),
        ("https://user:secret@github.com/owner/raftq-k8s", "https://github.com/owner/raftq-k8s"),
        ("git@github.com:owner/raftq-k8s.git", "https://github.com/owner/raftq-k8s"),
        ("ssh://git@git.example.org:2222/group/part/raftq.git/", "https://git.example.org/group/part/raftq"),
        ("/srv/git/raftq.git", ""),
        ("../raftq", ""),
        ("file:///srv/git/raftq.git", ""),
        ("", ""),
    ],
)
def test_web_page_is_that_of_the_remote(remote: str, page: str) -> None:
    assert web_address(remote) == page


@pytest.mark.parametrize(
    ("versions", "tags", "named"),
    [
        (("0.2.0", "0.2.0", "0.2.0"), [], None),
        (("0.2.0", "0.2.0", "0.2.0"), ["v0.2.0", "v0"], None),
        (("0.2.0", "0.2.0", "0.2.0"), ["v0.3.0"], "v0.3.0"),
        (("0.3.0", "0.2.0", "0.2.0"), [], "0.3.0"),
        (("0.2.0", "0.2.0", "0.1.0"), ["v0.2.0"], "0.1.0"),
    ],
)
def test_package_chart_and_tag_name_one_version(
    versions: tuple[str, str, str], tags: list[str], named: str | None, snapshot: Callable[..., None]
) -> None:
    found = disagreement(*versions, tags)
    if named is None:
        assert found is None
    else:
        assert named in (found or "")
        snapshot(found)


@pytest.fixture
def small_checkout(tmp_path: Path) -> Path:
    """Create a repository with only the files that contain the version."""
    for name in ("src/raftq_k8s/release.py", "deploy/helm/raftq/Chart.yaml"):
        (tmp_path / name).parent.mkdir(parents=True)
        (tmp_path / name).write_bytes((REPOSITORY / name).read_bytes())
    git(tmp_path, "init", "--quiet", "--initial-branch", "main")
    git(tmp_path, "add", "--all")
    git(tmp_path, "-c", "commit.gpgsign=false", "commit", "--quiet", "--message", "first")
    return tmp_path


@GIT.mark
def test_source_is_the_commit_that_is_checked_out(small_checkout: Path) -> None:
    git(small_checkout, "remote", "add", "origin", "git@github.com:owner/raftq.git")
    with exported(small_checkout, "") as source:
        assert source.commit == git(small_checkout, "rev-parse", "HEAD").strip()
        assert (source.time, source.address) == (1767323045, "https://github.com/owner/raftq")
        assert source.read("src", "raftq_k8s", "release.py") == (REPOSITORY / "src/raftq_k8s/release.py").read_text()
    assert not source.folder.exists()
    with exported(small_checkout, " https://git.example.org/raftq/ ") as source:
        assert source.address == "https://git.example.org/raftq"


@pytest.mark.parametrize("setting", ["autocrlf = true", "attributesFile = {attributes}"])
@GIT.mark
def test_git_settings_of_the_user_do_not_change_line_endings(small_checkout: Path, setting: str) -> None:
    attributes = small_checkout / ".git" / "user-attributes"
    attributes.write_text("* text eol=crlf\n")
    with (small_checkout / ".git" / "config").open("a") as config:
        config.write(f"[core]\n{setting.format(attributes=attributes)}\n")
    name = "src/raftq_k8s/release.py"
    with exported(small_checkout, "") as source:
        assert (source.folder / name).read_bytes() == (REPOSITORY / name).read_bytes()


@pytest.mark.parametrize("changed", ["new.txt", "src/raftq_k8s/release.py"])
@GIT.mark
def test_uncommitted_files_are_refused_by_name(small_checkout: Path, changed: str) -> None:
    (small_checkout / changed).write_text("VERSION = '0.2.0'\n")
    with pytest.raises(Refused, match=changed), exported(small_checkout, ""):
        pass


@GIT.mark
def test_tag_of_another_version_is_refused(small_checkout: Path) -> None:
    git(small_checkout, "tag", "v9.9.9")
    with pytest.raises(Refused, match=r"v9\.9\.9"), exported(small_checkout, ""):
        pass


@GIT.mark
def test_folder_without_repository_is_refused(tmp_path: Path) -> None:
    with pytest.raises(Refused, match="not a git repository"), exported(tmp_path, ""):
        pass
