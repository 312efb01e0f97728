"""Prefix of an agent's command that lets a new cluster start singletons at once: `python impatient_agent.py python …`.

A new cluster normally waits for one lease first, in case singletons of an earlier cluster are still running. The rest
of the command must run a Python file, such as `labelled_agent.py`.
"""

import runpy
import sys

from raftq_k8s.features.singletons import coordinator
from raftq_k8s.raft.types import NEVER

coordinator.forgotten_until = lambda *arguments, **options: NEVER
del sys.argv[:2]
runpy.run_path(sys.argv[0], run_name="__main__")
