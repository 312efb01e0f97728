"""Tests how `tests/soak/program_history.py` detects violated guarantees, and what it tolerates after a pod freezes."""

import itertools

import pytest

from tests.soak.program_history import ProgramHistory
from tests.support.cluster.program_reports import Run


def run(pod: str, term: int, started: float) -> Run:
    return Run(f"jobs-1-{pod}", 9, term, started)


def history(*runs: tuple[Run, float]) -> ProgramHistory:
    """Each program reports every tenth of a second until its last moment."""
    found = ProgramHistory()
    times = ((each.started + tenths / 10, each, last) for each, last in runs for tenths in range(1000))
    for moment, each, last in sorted(times):
        if moment <= last:
            found.add(each, moment)
    return found


def kinds(found: ProgramHistory) -> list[str]:
    return [key[0] for key in found.problems()]


def test_programs_one_after_the_other_keep_the_promise() -> None:
    found = history((run("a", 1, 10.0), 20.0), (run("b", 3, 20.2), 30.0))
    assert kinds(found) == []
    assert found.storage.rejected.total() == 0
    assert found.pause_since(15.0) > 0.19


def test_two_programs_at_once_are_found_and_the_earlier_is_rejected() -> None:
    first, second = run("a", 1, 10.0), run("b", 2, 19.0)
    found = history((first, 20.0), (second, 30.0))
    assert kinds(found) == ["at once"]
    assert found.storage.rejected[first] == 10


@pytest.mark.parametrize("later", [1, 2])
def test_token_that_is_not_higher_is_found(later: int) -> None:
    assert "token" in kinds(history((run("a", 2, 10.0), 20.0), (run("b", later, 21.0), 30.0)))


def test_storage_cannot_tell_programs_with_one_token() -> None:
    assert "write" in kinds(history((run("a", 2, 10.0), 20.0), (run("b", 2, 19.0), 30.0)))


@pytest.mark.parametrize(("resumes_for", "expected"), [(0.5, []), (3.0, ["at once"])])
def test_program_of_a_frozen_pod_may_go_on_for_an_instant(
    resumes_for: float, expected: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    first, second = run("a", 1, 10.0), run("b", 2, 30.0)
    found = history((first, 15.0), (second, 60.0))
    clock = itertools.chain([15.0, 40.0], itertools.repeat(60.0))
    monkeypatch.setattr("tests.soak.program_history.time.monotonic", lambda: next(clock))
    with found.frozen(first.pod):
        pass
    found.add(first, 40.0 + resumes_for)
    assert kinds(found) == expected
    assert found.storage.rejected[first] == 1
