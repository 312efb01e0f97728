"""Benchmarks of raftq, with one folder for each subject. `python -m benchmarks list` lists them.

A command that a release has documented must keep working. When its module moves, add it to `MOVED_COMMANDS`.
"""

import sys
from importlib.machinery import ModuleSpec
from importlib.util import spec_from_file_location
from pathlib import Path

MOVED_COMMANDS = {
    "benchmarks.cluster_failover": "failover/comparison/__main__.py",
    "benchmarks.leader_service": "routing/failed_requests.py",
    "benchmarks.proxy_fleet": "proxy/fleet.py",
    "benchmarks.proxy_speed": "proxy/speed.py",
    "benchmarks.proxy_traffic": "proxy/traffic/__main__.py",
    "benchmarks.redis_failover": "failover/redis/__main__.py",
}
"""The file that `python -m NAME` runs for each earlier name."""


class _MovedCommandFinder:
    """Finds the files in `MOVED_COMMANDS`. Python imports this package before it looks for one of its modules."""

    def find_spec(self, name: str, path: object, target: object = None) -> ModuleSpec | None:
        if name not in MOVED_COMMANDS:
            return None
        return spec_from_file_location(name, Path(__file__).parent / MOVED_COMMANDS[name])


# First in the list, because Python would take a former folder in which only `__pycache__` remains for a package.
sys.meta_path.insert(0, _MovedCommandFinder())
