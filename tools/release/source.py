"""Exports the files of the checked-out commit, from which a release is built.

`exported` refuses a checkout that has uncommitted files, or whose package, chart and Git tag have different versions.
All later steps read the exported files, so the ignored files, file modes and file times of a checkout have no effect.
"""

import os
import re
import runpy
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple

import yaml

from deploy.commands import Refused
from tools.release.archive import unpack

CHART = Path("deploy", "helm", "raftq")
_UNCONVERTED = ("core.autocrlf=false", "core.eol=lf", f"core.attributesFile={os.devnull}", "tar.umask=0002")
"""Overrides for the user's Git settings with which `git archive` would change line endings or file modes."""


class Source(NamedTuple):
    folder: Path
    """The temporary folder that contains the files of the commit."""
    version: str
    commit: str
    time: int
    """The commit time in seconds since 1970, which is used for every timestamp in the archives."""
    address: str
    """The repository's web address, or an empty string if it is unknown."""

    def read(self, *path: str) -> str:
        return Path(self.folder, *path).read_text()


def web_address(remote: str) -> str:
    """Convert a Git remote to the repository's web address, without credentials. Return "" if it is not a URL."""
    pattern = r"(?:(?:https?|ssh)://)?(?:[^/@]+@)?([\w.-]+\.\w+)(?::\d+)?[:/](.+?)(?:\.git)?/*"
    found = re.fullmatch(pattern, remote.strip())
    return f"https://{found[1]}/{found[2].lstrip('/')}" if found else ""


def disagreement(package: str, chart: str, application: str, tags: list[str]) -> str | None:
    """Return an error message if the package, the chart and the Git tags disagree on the version, or else `None`.

    `tags` are the commit's tags that begin with `v`. A commit without such a tag is accepted.
    """
    if not package == chart == application:
        return (
            f"the package has version {package} (src/raftq_k8s/release.py), the chart has version {chart} and "
            f"appVersion {application} ({CHART}/Chart.yaml): set all three to the same version"
        )
    if tags and f"v{package}" not in tags:
        return (
            f"the commit has the tag {', '.join(tags)}, but its version is {package}: change the version in "
            f"src/raftq_k8s/release.py and {CHART}/Chart.yaml, or rename the tag to v{package}"
        )
    return None


@contextmanager
def exported(repository: Path, address: str) -> Iterator[Source]:
    """Export the checked-out commit into a temporary folder. Raises `Refused`.

    `address` is the repository's web address. If it is empty, it is derived from the remote `origin`.
    """

    def git(*words: str) -> str:
        return _git(repository, *words).decode()

    if changed := git("status", "--porcelain").splitlines():
        names = ", ".join(line[3:] for line in changed[:5]) + (", …" if len(changed) > 5 else "")
        raise Refused(f"a release is built from a commit, so commit or remove these changes first: {names}")
    with TemporaryDirectory(prefix="raftq-release-") as temporary:
        folder = Path(temporary)
        settings = [*("-c", setting) for setting in _UNCONVERTED]
        unpack(_git(repository, *settings, "archive", "HEAD"), folder)
        version = runpy.run_path(str(folder / "src" / "raftq_k8s" / "release.py"))["VERSION"]
        chart = yaml.safe_load((folder / CHART / "Chart.yaml").read_text())
        tags = git("tag", "--points-at", "HEAD", "--list", "v*").split()
        if problem := disagreement(version, str(chart["version"]), str(chart["appVersion"]), tags):
            raise Refused(problem)
        origin = git("config", "--default", "", "--get", "remote.origin.url")
        yield Source(
            folder=folder,
            version=version,
            commit=git("rev-parse", "HEAD").strip(),
            time=int(git("log", "-1", "--format=%ct")),
            address=address.strip().rstrip("/") or web_address(origin),
        )


def _git(repository: Path, *words: str) -> bytes:
    done = subprocess.run(["git", "-C", str(repository), *words], capture_output=True, check=False)
    if done.returncode:
        raise Refused(f"git {' '.join(words)}: {done.stderr.decode().strip()}")
    return done.stdout
