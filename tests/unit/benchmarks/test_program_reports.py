"""Tests that `tests/support/cluster/program_reports.py` tracks real processes and detects overlapping runs."""

import os
import re
import sys
import time

from tests.support import processes
from tests.support.cluster.program_reports import PROGRAM, Reports, Run, overlaps
from tests.support.waiting import eventually


def test_program_is_seen_from_its_first_moment_until_its_end() -> None:
    with Reports("127.0.0.1") as reports:
        began = time.monotonic()
        environment = {**os.environ, "LISTENER": reports.listener, "HOSTNAME": "raftq-1", "RAFTQ_TERM": "7"}
        with processes.Popen([sys.executable, PROGRAM], env=environment) as program:
            try:
                run = eventually(lambda: reports.next_after(began, "raftq"), "a report", 30)
                assert run[:3] == ("raftq-1", program.pid, 7)
                eventually(lambda: reports.current("raftq") == run, "the program to be the current one", 30)
                killed = time.monotonic()
                eventually(lambda: reports.runs[run] > killed, "a later report", 30)
            finally:
                program.kill()
        ended = time.monotonic()
        eventually(lambda: reports.current("raftq") is None, "silence", 30)
        assert began < run.started < killed < reports.runs[run] < ended


def test_programs_one_after_the_other_do_not_overlap() -> None:
    assert overlaps({Run("raftq-1", 9, 2, 20.0): 30.0, Run("raftq-0", 9, 1, 10.0): 19.9}) == []


def test_program_that_begins_before_the_end_of_any_earlier_one_is_found() -> None:
    runs = {Run("raftq-0", 9, 1, 10.0): 30.5, Run("raftq-1", 9, 2, 20.0): 21.0, Run("raftq-2", 9, 3, 30.0): 40.0}
    first, second = overlaps(runs)
    assert re.match(r"Run\(pod='raftq-1'.* before the end of Run\(pod='raftq-0'.* at least 1\.000 s", first)
    assert re.match(r"Run\(pod='raftq-2'.* before the end of Run\(pod='raftq-0'.* at least 0\.500 s", second)
