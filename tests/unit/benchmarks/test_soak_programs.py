"""Tests the order of faults, the arguments and the result of `tests/soak/soak_programs.py`."""

import random
import threading
from typing import Any

import pytest

from tests.soak.program_faults import OWN_FAULTS, RESTARTED
from tests.soak.program_history import ProgramHistory
from tests.soak.soak_programs import Deck, Election, Problem, Recovery, Soak, main, table
from tests.support.cluster.program_reports import Run


def test_each_fault_comes_once_before_any_comes_again() -> None:
    deck = Deck(OWN_FAULTS, random.Random(1))
    assert {deck.draw() for _ in OWN_FAULTS} == set(OWN_FAULTS)
    shares = [deck.draw() for _ in range(sum(fault.share for fault in OWN_FAULTS))]
    assert all(shares.count(fault) == fault.share for fault in OWN_FAULTS)


def test_unknown_fault_is_refused_before_anything_happens(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit, match="2"):
        main(["--only", "kill_program,flood"])
    assert "unknown fault: flood (choose from kill_program, " in capsys.readouterr().err


def test_result_lists_the_slowest_recovery_and_each_broken_promise() -> None:
    nowhere: Any = None
    history = ProgramHistory()
    soak = Soak(nowhere, [Election(nowhere, history, 2, threading.Lock())], seed=7, say=lambda text: None)
    soak.recoveries = [Recovery("kill_container", RESTARTED, seconds, seconds < 9) for seconds in (0.5, 9.5, 1.5)]
    soak.caused.update(kill_container=3)
    soak.problems["token"] = Problem("two programs with one token", "move")
    history.add(Run("jobs-1-a", 9, 2, 10.0), 10.0)
    lines = table(soak.result()).splitlines()
    assert lines[1].split() == ["kill_container", "2", "1.00", "1.50", "after", "about", "a", "second"]
    assert lines[-2:] == ["seed 7: 1 broken promises", "  two programs with one token (after move)"]
