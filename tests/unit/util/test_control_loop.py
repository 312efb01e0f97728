import asyncio
import logging

import pytest

from raftq_k8s.util.control_loop import ControlLoop, backoff, run_with_restarts

log = logging.getLogger("controller")


def test_delay_doubles_up_to_the_maximum() -> None:
    assert [backoff(failures, 0.5, 3.0) for failures in range(1, 6)] == [0.5, 1.0, 2.0, 3.0, 3.0]
    assert backoff(10_000, 0.5, 3.0) == 3.0


def test_delay_begins_again_after_a_success() -> None:
    loop = ControlLoop(log)
    assert 0.75 <= loop.retry_delay(1.0, 60.0) <= 1.0
    assert 1.5 <= loop.retry_delay(1.0, 60.0) <= 2.0
    loop.succeeded()
    assert 0.75 <= loop.retry_delay(1.0, 60.0) <= 1.0


async def test_wake_up_during_a_round_ends_the_next_rest() -> None:
    loop = ControlLoop(log)
    loop.dequeue()
    loop.enqueue()
    assert await loop.wait(None) is True
    loop.dequeue()
    assert await loop.wait(0.001) is False


async def test_rest_ends_when_woken() -> None:
    loop = ControlLoop(log)
    rest = asyncio.create_task(loop.wait(60.0))
    await asyncio.sleep(0)
    loop.enqueue()
    assert await rest is True


def test_problem_is_logged_once_until_it_changes_or_is_resolved(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO)
    loop = ControlLoop(log)
    loop.resolved("all is well")
    for attempt in range(3):
        loop.report("no answer", attempt)
    loop.report("no answer", source="another hook")
    loop.report("no rights")
    loop.resolved("all is well")
    loop.report("no rights")
    assert caplog.messages == ["no answer: 0", "no answer", "no rights", "all is well", "no rights"]


async def test_controller_is_restarted_after_a_crash(
    caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("raftq_k8s.util.control_loop._RESTART_DELAY_S", 0.0)
    runs = 0
    enough = asyncio.Event()

    async def crash() -> None:
        nonlocal runs
        runs += 1
        if runs == 3:
            enough.set()
        raise RuntimeError("crashed")

    task = asyncio.create_task(run_with_restarts("label", crash))
    await enough.wait()
    task.cancel()
    assert {record.levelname for record in caplog.records} == {"ERROR"}
    assert "label" in caplog.messages[0]
    assert "RuntimeError: crashed" in caplog.text
