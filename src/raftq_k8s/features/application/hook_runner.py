"""Calls the application's hooks concurrently, and counts the outcomes of the calls."""

import asyncio
import logging
from collections import Counter
from collections.abc import Callable, Coroutine, Sequence
from typing import Any

from raftq_k8s.features.application.hooks import Hook, HookFailed
from raftq_k8s.util.control_loop import ControlLoop

log = logging.getLogger(__name__)

HookCall = Callable[[Hook], Coroutine[Any, Any, None]]


class HookRunner:
    def __init__(self, hooks: Sequence[Hook]) -> None:
        self._hooks = hooks
        self._loop = ControlLoop(log)
        self.calls = Counter({(hook.name, outcome): 0 for hook in hooks for outcome in ("done", "failed", "killed")})
        """Number of calls by hook name and outcome: `done`, `failed`, or `killed` (timed out or cancelled)."""

    async def call(self, call: HookCall) -> None:
        """Call all hooks concurrently and wait for all of them. Then raise the first `HookFailed`, if any."""
        results = await asyncio.gather(*(self._counted(hook, call) for hook in self._hooks), return_exceptions=True)
        for result in results:
            if result is not None:
                raise result

    async def wait_promotion_undone(self) -> None:
        """Wait for each hook in turn. This is not counted as a call, and does not yield if nothing is left to undo."""
        for hook in self._hooks:
            await hook.wait_promotion_undone()

    async def _counted(self, hook: Hook, call: HookCall) -> None:
        outcome = "failed"
        try:
            await call(hook)
            outcome = "done"
            self._loop.resolved(source=hook.name)
        except HookFailed as error:
            self._loop.report(f'the application hook "{hook.name}" failed: {error}', source=hook.name)
            raise
        except asyncio.CancelledError:
            outcome = "killed"
            raise
        finally:
            self.calls[hook.name, outcome] += 1
