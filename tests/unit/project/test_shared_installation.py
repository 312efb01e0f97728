"""A module of the cluster tests takes over an installation only if its predecessors have left it intact."""

from collections.abc import Iterator
from contextlib import contextmanager
from types import SimpleNamespace

import pytest

from tests.support.cluster.shared_installation import SHARING_MODULES, SharedInstallation
from tests.support.paths import REPOSITORY

FIRST, SECOND, THIRD, *_, LAST = SHARING_MODULES


@contextmanager
def install() -> Iterator[SimpleNamespace]:
    release = SimpleNamespace(is_running=True)
    yield release
    release.is_running = False


@pytest.fixture
def shared() -> SharedInstallation:
    shared = SharedInstallation(install)
    shared.begin_module(SECOND, failures=0)
    return shared


def test_later_module_takes_over_the_installation(shared: SharedInstallation) -> None:
    release = shared.get()
    shared.begin_module(LAST, failures=0)
    assert shared.get() is release
    assert release.is_running


@pytest.mark.parametrize("module", [FIRST, "test_unrelated.py"])
def test_installation_ends_before_an_earlier_or_unrelated_module(shared: SharedInstallation, module: str) -> None:
    release = shared.get()
    shared.begin_module(module, failures=0)
    assert not release.is_running


@pytest.mark.parametrize(("failures", "is_changed"), [(1, False), (0, True)], ids=["failure", "change"])
def test_spoiled_installation_is_replaced_once(shared: SharedInstallation, failures: int, is_changed: bool) -> None:
    spoiled = shared.get()
    shared.is_changed = is_changed
    shared.begin_module(THIRD, failures)
    replacement = shared.get()
    shared.begin_module(LAST, failures)
    assert not spoiled.is_running
    assert replacement.is_running


def test_each_sharing_module_exists_once() -> None:
    names = [path.name for path in (REPOSITORY / "tests/e2e").rglob("test_*.py")]
    assert [module for module in SHARING_MODULES if names.count(module) != 1] == []
