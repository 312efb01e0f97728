"""Programs of released mains, from the history of this repository.

`source_of("8fbebe1")` is a checkout of that main; `run_by(agent, "8fbebe1")` makes an agent of `LocalCluster` run its
program, on the packages that are installed for the tests.
"""

import fcntl
import os
from functools import cache
from pathlib import Path

import pytest

from raftq_k8s.cli.demo.local_cluster import LocalAgent
from tests.support import processes
from tests.support.agents.shared_agents import LONG_TIMEOUTS
from tests.support.paths import REPOSITORY
from tests.support.prerequisites import GIT, HISTORY
from tools.release.archive import unpack

RELEASE = "46562725"
"""The latest release, 0.14.1."""
RELEASED = (
    "8fbebe1",
    "530d61d",
    "d7d610c",
    "dc6910b",
    "f6ff6902",
    "97e02f09",
    "fac4dfe9",
    "3adc9378",
    "fc18cc4e",
    "a568595f",
    "78002907",
    "c26f0544",
    "f98a58de",
    "c5b2a643",
    "dd246240",
    "3bf96830",
    "11c4349d",
)
"""The released commits, oldest first."""
WITH_ELECTIONS = RELEASED[2:]
"""The releases that have `raftq run --election` and uploads."""
KUBERNETES_FORMATS = {1: "dc6910b", 2: "fac4dfe9", 3: "3adc9378"}
"""The first release with each format of the objects that the agents write to the Kubernetes API."""


def since(main: str) -> tuple[str, ...]:
    """Return this release and all later ones."""
    return RELEASED[RELEASED.index(main) :]


def upgrade_origins(releases: tuple[str, ...]) -> tuple[str, ...]:
    """Select the releases from which a cluster test upgrades, among the `releases` to which it applies.

    Each one costs an image build and several rollouts, so only the oldest, the first with each format of the Kubernetes
    objects, and the latest are selected.
    """
    selected = {releases[0], *KUBERNETES_FORMATS.values(), releases[-1]}
    return tuple(main for main in releases if main in selected)


def _marks(main: str) -> list[pytest.MarkDecorator]:
    return [HISTORY.mark] if main == RELEASED[-1] else [HISTORY.mark, pytest.mark.long]


def in_clusters(releases: tuple[str, ...] = RELEASED) -> list[object]:
    """Return the parameters of a test that starts many processes of each release.

    `make test-all` runs it for the latest release only. `make soak` runs it for all.
    """
    return [pytest.param(main, marks=_marks(main)) for main in releases]


MIXED = [
    pytest.param(pair, marks=_marks(main), id="-".join(each or "current" for each in pair))
    for main in RELEASED
    for pair in ((main, None), (None, main))
]
"""The releases of a program and of the agent that it uses, selected as by `in_clusters`. `None` is the current code."""


@cache
def source_of(main: str) -> Path:
    """Folder with the files of a released main. Skips the test if the history is not here, as in a shallow clone."""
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
    """From its next start on, the agent is that released main's; `None`: today's."""
    agent.command_prefix = [] if main is None else ["env", f"PYTHONPATH={source_of(main) / 'src'}"]


def long_timeouts(main: str | None) -> tuple[str, ...]:
    """`LONG_TIMEOUTS` as agents of that main call them."""
    if main != "8fbebe1":
        return LONG_TIMEOUTS
    return tuple(word.replace("election-timeout-ms", "election-ms") for word in LONG_TIMEOUTS)


def variables_of(main: str | None) -> dict[str, str]:
    """Return the environment variables that make Python use the package of that release. `None` is the current code."""
    return {} if main is None else {"PYTHONPATH": str(source_of(main) / "src")}


def environment_of(main: str | None) -> dict[str, str]:
    """Environment in which `python -m raftq_k8s.cli.main` is the program of that released main; `None`: today's."""
    return {**os.environ, **variables_of(main)}
