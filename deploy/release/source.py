"""What a release is made of: the files of one commit, and nothing that lies about beside them.

`commit_of` refuses a checkout that is not plainly one version: with uncommitted files, or where package, chart and tag
disagree. All else reads the exported files, so that ignored files, modes and times of a checkout change nothing.
"""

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
from deploy.release.archive import unpack

CHART = Path("deploy", "helm", "raftq")


class Source(NamedTuple):
    folder: Path
    """The files of the commit."""
    version: str
    commit: str
    time: int
    """Of the commit, in seconds since 1970. Archives have no other."""
    address: str
    """Web page of the repository, or empty."""

    def read(self, *path: str) -> str:
        return Path(self.folder, *path).read_text()


def web_address(remote: str) -> str:
    """Page of the repository for the URL that git fetches from, without credentials. Empty if that is no URL."""
    pattern = r"(?:(?:https?|ssh)://)?(?:[^/@]+@)?([\w.-]+\.\w+)(?::\d+)?[:/](.+?)(?:\.git)?/*"
    found = re.fullmatch(pattern, remote.strip())
    return f"https://{found[1]}/{found[2].lstrip('/')}" if found else ""


def disagreement(package: str, chart: str, application: str, tags: list[str]) -> str | None:
    """Why these do not name one version. `tags`: those of the commit that begin with `v`; it need not have one."""
    if not package == chart == application:
        return (
            f"the package has version {package} (src/raftq_k8s/release.py), the chart has version {chart} and "
            f"appVersion {application} ({CHART}/Chart.yaml): write the same three times"
        )
    if tags and f"v{package}" not in tags:
        return (
            f"the commit has the tag {', '.join(tags)}, but its version is {package}: change the version in "
            f"src/raftq_k8s/release.py and {CHART}/Chart.yaml, or name the tag v{package}"
        )
    return None


@contextmanager
def exported(repository: Path, address: str) -> Iterator[Source]:
    """The commit that is checked out, in a folder of its own. Raises `Refused`.

    `address`: web page of the repository. Default: that of the remote `origin`.
    """

    def git(*words: str) -> str:
        return _git(repository, *words).decode()

    if changed := git("status", "--porcelain").splitlines():
        names = ", ".join(line[3:] for line in changed[:5]) + (", …" if len(changed) > 5 else "")
        raise Refused(f"a release is made of a commit, and these files are not committed: {names}")
    with TemporaryDirectory(prefix="raftq-release-") as temporary:
        folder = Path(temporary)
        unpack(_git(repository, "archive", "HEAD"), folder)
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
