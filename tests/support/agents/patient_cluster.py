"""A local cluster whose waits use little CPU."""

import asyncio
import time
from collections.abc import Awaitable, Callable

from raftq_k8s.cli.demo.local_cluster import WAIT_S, LocalCluster

_LONGEST_PAUSE_S = 0.2


class PatientCluster(LocalCluster):
    """Polls less often the longer a wait lasts. Fifty polls a second use six times the CPU of three idle agents."""

    async def until(
        self, condition: Callable[[], Awaitable[bool]], what: str, within_s: float = WAIT_S, every_s: float = 0.02
    ) -> None:
        began = time.monotonic()

        async def check_and_pause() -> bool:
            if await condition():
                return True
            await asyncio.sleep(min(_LONGEST_PAUSE_S, (time.monotonic() - began) / 4))
            return False

        await super().until(check_and_pause, what, within_s, every_s)
