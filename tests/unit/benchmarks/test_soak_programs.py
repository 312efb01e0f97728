"""Tests the order of faults, the arguments and the result of `tests/soak/soak_programs.py`."""

import random
import threading
from types import SimpleNamespace
from typing import Any

import pytest

from tests.soak.program_faults import OWN_FAULTS, RESTARTED, SHARED_FAULTS, Scene, reuse_addresses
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
    scene = Scene(nowhere, nowhere, nowhere, nowhere, threading.Event())
    soak = Soak(scene, [Election(nowhere, history, 2, threading.Lock())], seed=7, say=lambda text: None)
    soak.recoveries = [Recovery("kill_container", RESTARTED, seconds, seconds < 9) for seconds in (0.5, 9.5, 1.5)]
    soak.caused.update(kill_container=3)
    soak.problems["token"] = Problem("two programs with one token", "move")
    history.add(Run("jobs-1-a", 9, 2, 10.0), 10.0)
    lines = table(soak.result()).splitlines()
    assert lines[1].split() == ["kill_container", "2", "1.00", "1.50", "after", "about", "a", "second"]
    assert lines[-2:] == ["seed 7: 1 broken promises", "  two programs with one token (after move)"]


@pytest.mark.parametrize("seed", range(5))
def test_addresses_are_reused_before_any_other_shared_fault(seed: int) -> None:
    assert Deck(SHARED_FAULTS, random.Random(seed)).draw().cause is reuse_addresses


@pytest.mark.parametrize(
    ("requests", "singletons", "problems"),
    [(9, {}, []), (0, {}, ["no reuse"]), (9, {"jobs1": "appears"}, [("second", "jobs1")])],
)
def test_run_fails_if_the_second_release_was_not_reached_or_has_a_singleton(
    requests: int, singletons: dict[str, str], problems: list[object]
) -> None:
    nowhere: Any = None
    second: Any = SimpleNamespace(reused=3, requests=requests, singletons=lambda: singletons)
    scene = Scene(nowhere, nowhere, nowhere, nowhere, threading.Event(), second)
    soak = Soak(scene, [], seed=7, names=["move"], say=lambda text: None)
    soak.run(faults=0, seconds=0)
    assert list(soak.problems) == problems
