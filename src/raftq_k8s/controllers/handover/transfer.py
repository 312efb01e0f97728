"""Makes one attempt to transfer the leadership. `controller.py` decides when to make or repeat an attempt."""

from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, nullcontext
from typing import Protocol

from raftq_k8s.node.raftq import Raftq
from raftq_k8s.node.serving_role import PromotedApplication
from raftq_k8s.node.status import TransferCause
from raftq_k8s.raft.types import MemberId


class Application(PromotedApplication, Protocol):
    """What the core knows of an application that the agent starts and stops (see `features/application/`)."""

    def suspended(self) -> AbstractAsyncContextManager[None]:
        """Keep the application stopped during the `with` block."""

    async def shut_down(self) -> None:
        """Stop the application permanently and release its lease."""


class Transfers:
    def __init__(self, node: Raftq, application: Application | None = None) -> None:
        self._node = node
        self._application = application
        self._listeners: list[Callable[[MemberId], object]] = []
        self.in_progress = 0

    def subscribe(self, listener: Callable[[MemberId], object]) -> None:
        """Call `listener` with the target whenever a transfer is about to start."""
        self._listeners.append(listener)

    async def attempt(
        self, target: MemberId, cause: TransferCause, timeout_s: float, closed_port: int | None = None
    ) -> MemberId:
        """Call `Raftq.transfer_leadership`, with the application stopped so that the successor's can start at once.

        If `target` is no connected voter, the transfer cannot succeed, so the application keeps running.
        """
        status = self._node.status()
        is_possible = target in status.connected and target != status.member
        self.in_progress += 1
        try:
            async with self._application.suspended() if self._application and is_possible else nullcontext():
                for listener in self._listeners if is_possible else ():
                    listener(target)
                return await self._node.transfer_leadership(target, timeout_s, cause=cause, closed_port=closed_port)
        finally:
            self.in_progress -= 1
