"""Keeps a proxy that has stalled from forwarding its backlog to a leader that was replaced in the meantime.

1. The proxy has stalled if it has not run for `STALL_S`. It checks that before it serves any socket, so a proxy that
   is merely slow, because it is busy or its CPU time is throttled, has not stalled.
2. After a stall, it forwards nothing until the agents have answered a request that was sent after the stall.
3. It waits at most `MAX_WAIT_S` of its own running time, even if it stalls again. It then uses what it knows.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from time import monotonic

from raftq_k8s.proxy.leader_watch import run_until_first_ends
from raftq_k8s.proxy.running_time import TICK_S, RunningTime
from raftq_k8s.util.control_loop import ControlLoop

STALL_S = 1.0
"""Ten times the period in which Linux throttles a container, and the chart's value of `--close-after`."""
MAX_WAIT_S = 1.0

log = logging.getLogger(__name__)


class StallWatch:
    def __init__(self, clock: Callable[[], float] = monotonic) -> None:
        self._clock = clock
        self._ran_at = clock()
        self._stalled_s = 0.0
        """The total duration of the stalls from which the proxy has yet to catch up."""
        self._stalls = ControlLoop(log)

    def is_behind(self) -> bool:
        """Record that the proxy is running, and return whether it has stalled and not yet caught up."""
        now = self._clock()
        if now - self._ran_at > STALL_S:
            self._stalled_s += now - self._ran_at
            self._stalls.enqueue()
        self._ran_at = now
        return self._stalled_s > 0

    async def run(self, ask_agents: Callable[[], Awaitable[None]], resume: Callable[[float], None]) -> None:
        """After each stall, call `ask_agents`, and then `resume` with the stall's seconds. Run until cancelled."""
        while True:
            await self._stalls.wait(TICK_S)
            if self.is_behind():
                await run_until_first_ends(self._catch_up(ask_agents), self._wait_at_most())
                self._stalls.dequeue()
                stalled_s = self._stalled_s
                self._stalled_s = 0.0
                log.warning("the proxy did not run for %.1f s; check its node and its CPU limit", stalled_s)
                resume(stalled_s)

    async def _catch_up(self, ask_agents: Callable[[], Awaitable[None]]) -> None:
        while self.is_behind() and self._stalls.is_queued:  # another stall outdates the answers
            self._stalls.dequeue()
            await ask_agents()

    async def _wait_at_most(self) -> None:
        waited = RunningTime(self._clock())
        while self.is_behind() and (left_s := MAX_WAIT_S - waited.read(self._clock())) > 0:  # noqa: ASYNC110
            await asyncio.sleep(min(max(left_s, 0.01), TICK_S))
