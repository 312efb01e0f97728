"""The program of the latest release, from the history of this repository.

`source_of(RELEASE)` is a checkout of that release. `run_by(agent, RELEASE)` makes an agent of `LocalCluster` run its
program, on the packages that are installed for the tests.
"""

import fcntl
import os
from functools import cache
from pathlib import Path

import pytest

from raftq_k8s.cli.demo.local_cluster import LocalAgent
from tests.support import processes
from tests.support.paths import REPOSITORY
from tests.support.prerequisites import GIT, HISTORY
from tools.release.archive import unpack

RELEASE = "1a78caaa"
"""The commit from which a cluster must upgrade, and to which it must roll back."""
RELEASE_VERSION = "0.15.0"
MIXED = [pytest.param((RELEASE, None), id="released-current"), pytest.param((None, RELEASE), id="current-released")]
"""The commits of a program and of the agent that it uses. `None` is the current code."""


@cache
def source_of(main: str) -> Path:
    """Return a folder with the files of a commit. Skip the test if the history is missing, as in a shallow clone."""
    GIT.require()
    HISTORY.require()
    folder = REPOSITORY / "build" / "released" / main
    folder.parent.mkdir(parents=True, exist_ok=True)
    with (folder.parent / f"{main}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # tests run in several processes
        if not folder.exists():
            archive = processes.run(["git", "archive", main], cwd=REPOSITORY, capture_output=True, check=True)
            unpacked = folder.with_suffix(".new")
            unpack(archive.stdout, unpacked)
            unpacked.rename(folder)
    return folder


def run_by(agent: LocalAgent, main: str | None) -> None:
    """Make the agent run the program of that commit from its next start on. `None` is the current code."""
    agent.command_prefix = [] if main is None else ["env", f"PYTHONPATH={source_of(main) / 'src'}"]


def variables_of(main: str | None) -> dict[str, str]:
    """Return the environment variables that make Python use the package of that release. `None` is the current code."""
    return {} if main is None else {"PYTHONPATH": str(source_of(main) / "src")}


def environment_of(main: str | None) -> dict[str, str]:
    """Return this process's environment together with `variables_of(main)`."""
    return {**os.environ, **variables_of(main)}
