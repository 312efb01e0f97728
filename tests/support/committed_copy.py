"""A repository of its own with the files of this checkout, for tests that make releases of it."""

import os
import shutil
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path

from tests.support import processes
from tests.support.paths import REPOSITORY
from tests.support.prerequisites import GIT

COMMIT_TEMPLATE = "$Format:%H$\n"
"""The content of `commit.txt` in a repository. In a source archive, git has replaced it with the commit."""
_ANYBODY = {"NAME": "raftq", "EMAIL": "raftq@example.org", "DATE": "2026-01-02T03:04:05Z"}
_ENVIRONMENT = {f"GIT_{role}_{key}": value for role in ("AUTHOR", "COMMITTER") for key, value in _ANYBODY.items()}


def committed_copy(folder: Path, replaced: Mapping[str, Mapping[str, str]] | None = None) -> Path:
    """One commit in `folder` with the files as they are now, also those that are not committed here.

    `replaced`: by path, texts and what stands there instead. The same files make the same commit, whatever the umask.
    """
    folder.mkdir(parents=True, exist_ok=True)
    git(folder, "init", "--quiet", "--initial-branch", "main")
    # The new repository lists the files that are not ignored, because this copy may be a source archive.
    listed = git(folder, "--work-tree", str(REPOSITORY), "ls-files", "-z", "--others", "--exclude-standard").split("\0")
    for name in filter(None, listed):
        if (REPOSITORY / name).is_file():
            (folder / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copyfile(REPOSITORY / name, folder / name)
            if os.access(REPOSITORY / name, os.X_OK):
                (folder / name).chmod(0o755)
    for name, changes in (replaced or {}).items():
        text = (folder / name).read_text()
        for before, after in changes.items():
            assert before in text, f"{name} has no {before!r}"
            text = text.replace(before, after)
        (folder / name).write_text(text)
    (folder / "src/raftq_k8s/commit.txt").write_text(COMMIT_TEMPLATE)
    git(folder, "add", "--all")
    git(folder, "commit", "--quiet", "--message", "release")
    return folder


def make_release(folder: Path, umask: int = 0o022, **variables: str) -> subprocess.CompletedProcess[str]:
    """What `make release` does in a copy, with the packages of this Python environment."""
    return processes.run(
        [sys.executable, "-m", "tools.release"],
        cwd=folder,
        env={**os.environ, **variables},
        umask=umask,
        capture_output=True,
        text=True,
        check=False,
    )


def git(folder: Path, *words: str) -> str:
    GIT.require()
    done = processes.run(
        ["git", "-c", "safe.directory=*", "-c", "commit.gpgsign=false", "-C", str(folder), *words],
        env={**os.environ, **_ENVIRONMENT},
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    return done.stdout
