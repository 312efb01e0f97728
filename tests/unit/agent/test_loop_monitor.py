"""The monitor of stalls on a clock of its own."""

import asyncio
import logging
import re

import pytest

from raftq_k8s.agent.loop_monitor import LoopMonitor

QUARTER_S = 0.0625
"""Of a minimum election timeout of 250 ms."""


class Time:
    """Each sleep takes as long as it was asked for, and as much longer as `late` says."""

    def __init__(self, *late):
        self.now = 100.0
        self.worked = 0.0
        self.late = list(late)

    async def sleep(self, seconds):
        if not self.late:
            raise asyncio.CancelledError
        late, worked = self.late.pop(0)
        self.now += seconds + late
        self.worked += worked


async def watched(*late):
    """`late`: by how much, and how much of it at work, in seconds."""
    time = Time(*late)
    monitor = LoopMonitor(250, clock=lambda: time.now, cpu_clock=lambda: time.worked, sleep=time.sleep)
    with pytest.raises(asyncio.CancelledError):
        await monitor.run()
    return monitor


async def test_lag_without_a_stall():
    monitor = await watched((0.0, 0.0), (0.002, 0.0), (QUARTER_S, 0.0))
    assert (monitor.stalls, monitor.stalled_s_ago) == (0, None)
    assert list(monitor.lag.cumulative())[-1] == (float("inf"), 3)
    assert monitor.lag.total == pytest.approx(0.0645)


async def test_stall_is_counted_and_logged_with_its_cause(caplog, snapshot):
    with caplog.at_level(logging.WARNING):
        assert (await watched((0.5, 0.01))).stalls == 1
        assert (await watched((0.5, 0.49))).stalls == 1
    frozen, busy = caplog.messages
    snapshot(frozen)
    snapshot(busy)


async def test_age_is_that_of_the_latest_stall():
    assert (await watched((0.5, 0.0), (0.5, 0.0), *[(0.0, 0.0)] * 8)).stalled_s_ago == 1.0


async def test_frequent_stalls_are_counted_and_logged_rarely(caplog):
    with caplog.at_level(logging.WARNING):
        assert (await watched(*[(0.5, 0.0)] * 30)).stalls == 30
    assert len(caplog.messages) == 2
    assert re.search(r"\b15\b", caplog.messages[1]), "it counts the stalls that were not logged"
