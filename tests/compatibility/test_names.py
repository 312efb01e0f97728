"""Every name of a released main can still be used, and every coroutine function still is one.

`names/released.txt` lists each name (see `public_names.py`) after the first release that had it. Lines are only added
to that file. `names/not-kept.txt` says why some of the names may be missing.
"""

import asyncio
from functools import cache
from operator import attrgetter

import pytest

from raftq_k8s import MemberId, MemoryVolume, Raftq, RaftqOptions
from tests.support.releases import public_names
from tests.support.releases.records import NAMES, first_releases
from tests.support.releases.released_main import RELEASED

NOT_KEPT = NAMES.with_name("not-kept.txt")
PATCH_RELEASES = ("dd246240",)

pytestmark = [
    pytest.mark.xdist_group("public names"),  # they share one look at an agent
    pytest.mark.filterwarnings("ignore::DeprecationWarning"),
]


@cache
def names_of_today() -> set[str]:
    return asyncio.run(public_names.names())


def exists(name: str) -> bool:
    kind, *words = name.split()
    if kind == "coroutine":
        return public_names.is_coroutine_function(*words)
    return public_names.python_name_exists(*words) if kind == "py" else name in names_of_today()


@cache
def not_kept() -> dict[str, str]:
    """The reason for each name. A comment is the reason for all lines below it."""
    reasons, reason = {}, ""
    for line in filter(None, NOT_KEPT.read_text().splitlines()):
        if line.startswith("# "):
            reason = line.removeprefix("# ")
        else:
            reasons[line] = reason
    return reasons


@pytest.mark.parametrize("main", RELEASED)
def test_names_of_a_released_main_still_exist(main: str) -> None:
    recorded = [name for name, release in first_releases().items() if release == main]
    missing = [name for name in recorded if name not in not_kept() and not exists(name)]
    assert missing == [], f"keep these names beside the new ones, or say in {NOT_KEPT.name} why they were never public"


def test_each_name_is_recorded_once_and_each_release_but_a_patch_has_added_names() -> None:
    assert len(first_releases()) == len(NAMES.read_text().splitlines()) > 2000
    assert [*dict.fromkeys(first_releases().values())] == [each for each in RELEASED if each not in PATCH_RELEASES]


def test_documented_names_below_the_attributes_of_a_node_still_exist() -> None:
    """Their classes are in no `__all__`, so the recorded names lack them. See docs/optional/library.md."""
    node = Raftq(RaftqOptions(), volume=MemoryVolume(MemberId("raftq-0")))
    methods = attrgetter("members.statuses", "members.change", "members.leave", "state.changes.since")(node)
    assert all(map(callable, methods))
    assert node.state.document.revision == 0


def test_each_name_that_is_not_kept_has_a_reason_and_is_missing() -> None:
    assert [name for name, reason in not_kept().items() if not reason] == []
    assert [name for name in not_kept() if exists(name)] == [], f"they exist: remove them from {NOT_KEPT.name}"


def test_each_name_that_is_not_kept_was_recorded() -> None:
    assert not_kept().keys() - first_releases().keys() == set()
