"""One installation of the chart with its default values, which several modules of `tests/e2e` use in turn."""

from collections.abc import Callable
from contextlib import AbstractContextManager, ExitStack

from tests.support.cluster.raftq_release import Release

SHARING_MODULES = (
    "test_release.py",  # expects that no container has restarted
    "test_laptop.py",
    "test_failover.py",  # its first test expects that no pod has been killed
    "test_stale_addresses.py",
    "test_api_away.py",
    "test_rebuild.py",  # replaces the cluster; the next module shows that Helm can still change the replicas
    "test_scaling.py",  # changes the values and the members
)
"""The modules in the order in which they run. Each must pass alone, and after any of those above it.

The other modules with the default values need a new cluster, damage theirs, or leave other values or singletons behind.
"""


def position(module: str) -> int:
    """Return the sort key of a module's file name. The modules that share nothing come first."""
    return SHARING_MODULES.index(module) if module in SHARING_MODULES else -1


class SharedInstallation:
    """Installs the release on demand. It belongs to one pytest process."""

    def __init__(self, install: Callable[[], AbstractContextManager[Release]]) -> None:
        self.is_changed = False
        """Whether a test has made a change that the next module must not inherit."""
        self._install = install
        self._cleanup = ExitStack()
        self._release: Release | None = None
        self._position = -1
        self._failures = 0

    def begin_module(self, module: str, failures: int) -> None:
        """Remove the installation unless `module` can take it over. `failures` counts the failures of the whole run."""
        is_successor = position(module) > self._position
        if self.is_changed or failures > self._failures or not is_successor:
            self.close()
        self._position = position(module)
        self._failures = failures

    def get(self) -> Release:
        if self._release is None:
            self._release = self._cleanup.enter_context(self._install())
        return self._release

    def close(self) -> None:
        self._release = None
        self.is_changed = False
        self._cleanup.close()
