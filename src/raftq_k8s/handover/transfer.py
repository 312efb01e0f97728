"""What the core knows of an application that the agent starts and stops (see `features/application/`)."""

from contextlib import AbstractAsyncContextManager, nullcontext
from typing import Protocol

from raftq_k8s.node.raftq import Raftq
from raftq_k8s.node.serving_role import PromotedApplication
from raftq_k8s.node.status import TransferCause
from raftq_k8s.raft.types import MemberId


class Application(PromotedApplication, Protocol):
    def suspended(self) -> AbstractAsyncContextManager[None]:
        """Keep the application stopped during the `with` block."""

    async def shut_down(self) -> None:
        """Stop the application permanently and release its lease."""


async def suspend_and_transfer(
    node: Raftq, application: Application | None, target: MemberId | None, timeout_s: float, cause: TransferCause
) -> MemberId:
    """Call `Raftq.transfer_leadership` with the application stopped, so that the successor's can start at once."""
    async with nullcontext() if application is None else application.suspended():
        return await node.transfer_leadership(target, timeout_s, cause=cause)
