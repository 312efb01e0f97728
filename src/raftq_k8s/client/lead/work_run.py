"""One run of the work of `Client.lead`, as an asyncio task."""

import asyncio
import inspect
import os
from collections.abc import Awaitable, Callable
from threading import Lock
from typing import Generic, TypeVar

from raftq_k8s.client.fencing_token import FencingToken
from raftq_k8s.util.boottime import boottime
from raftq_k8s.wrapper.election_client import CandidateState

_T = TypeVar("_T")


class WorkRun(Generic[_T]):
    def __init__(self, election: str, work: Callable[[FencingToken], Awaitable[_T]], candidate: CandidateState) -> None:
        """Schedule `work` with the fencing token that `candidate` holds."""
        assert candidate.fencing_token is not None
        self._candidate = candidate
        self.token = FencingToken(candidate.fencing_token, self._check_lease)
        self.ended_at: float | None = None
        """Time at which the work ended. It is `None` until then, and if the work was never called."""
        self._is_revoked = False
        self._was_told_to_stop = False
        self.overrun_logged = Lock()
        """Acquired, and never released, by the first thread that logs an overrun."""
        self._process = os.getpid()
        self._sentinel = asyncio.create_task(asyncio.Event().wait(), name=f"raftq sentinel {election}")
        """An idle task that detects the cancellation of all tasks, which happens at the exit of `asyncio.run`."""
        self.task = asyncio.create_task(self._run(work), name=f"raftq work {election}")
        self.task.add_done_callback(lambda _: self._sentinel.cancel())

    async def _run(self, work: Callable[[FencingToken], Awaitable[_T]]) -> tuple[_T] | None:
        await asyncio.sleep(0)  # an eager task factory must not run the work inside `create_task`
        if not self._candidate.may_start(boottime()):  # the event loop was blocked after the task was created
            return None
        try:
            running = work(self.token)
            if not inspect.isawaitable(running):
                raise TypeError(f"the work {work!r} returned no coroutine: define it with `async def`")
            result = await running
        finally:
            self._is_revoked = True
            self.ended_at = boottime()
        return None if self._was_told_to_stop else (result,)

    def _check_lease(self) -> bool:
        # The flag is read last, because in another thread the candidate may meanwhile have begun its next run. A forked
        # process has only a copy of the lease, which no handover would reach.
        if os.getpid() == self._process and boottime() < self._candidate.valid_until and not self._is_revoked:
            return True
        self._is_revoked = self._was_told_to_stop = True
        return False

    def revoke(self) -> None:
        """Make the token invalid permanently, even if a later renewal succeeds."""
        self._is_revoked = True

    def cancel(self) -> None:
        self._was_told_to_stop = True
        if not self._sentinel.cancelling():  # a second cancellation would interrupt the work's clean-up
            self.task.cancel()

    async def abandon(self) -> None:
        """Invalidate the token because nothing renews the lease any more, cancel the work, and wait until it ends."""
        self.revoke()
        self.cancel()
        await asyncio.wait([self.task])

    def result(self) -> tuple[_T] | None:
        """Return the result of the finished work in a tuple, or raise its error.

        Return `None` if the work was never called, or if it ended after `cancel` or after it found its token invalid.
        """
        if self.task.cancelled() and self._was_told_to_stop:
            return None
        return self.task.result()
