"""Tests how the benchmarks of lost nodes find stopped singletons, and the agent that each wrapper uses."""

import math
from types import SimpleNamespace
from typing import Any

from benchmarks.optional.singletons.lost_nodes import stopped_runs
from tests.support.cluster.cluster_faults import connected_to
from tests.support.cluster.program_reports import Run


def test_program_that_sends_no_further_report_has_stopped() -> None:
    silent, running = Run("jobs-1", 9, 1, 0.0), Run("mail-1", 9, 2, 0.0)
    reports: Any = SimpleNamespace(runs={silent: 0.0, running: math.inf})
    assert stopped_runs(reports, [silent, running], within_s=0) == [silent]


def test_only_established_connections_to_the_port_count() -> None:
    table = """sl local_address rem_address st
0: 024112C6:1D38 034112C6:9000 01
1: 024112C6:1D38 044112C6:9000 06
2: 024112C6:1CE8 054112C6:9000 01
3: 0000000000000000FFFF0000024112C6:1D38 0000000000000000FFFF0000064212C6:9000 01
"""
    assert connected_to(7480, table) == {"198.18.65.3", "198.18.66.6"}
