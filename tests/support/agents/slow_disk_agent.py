"""Prefix of an agent's command that makes its disk slow: `python slow_disk_agent.py FILE python -m MODULE agent …`.

`FILE` contains the additional time of a sync in seconds. It is read before each one.
"""

import runpy
import sys
import time
from collections.abc import Sequence
from pathlib import Path

from raftq_k8s.raft.persistence import Write
from raftq_k8s.storage.database import Database

_delay = Path(sys.argv[1])
_commit = Database.commit


def _commit_late(self: Database, writes: Sequence[Write]) -> None:
    if writes:
        time.sleep(float(_delay.read_text()))
    _commit(self, writes)


Database.commit = _commit_late  # type: ignore[method-assign]
del sys.argv[:4]
runpy.run_module(sys.argv[0], run_name="__main__", alter_sys=True)
