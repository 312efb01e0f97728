"""The members of the cluster, as an application sees and changes them: `Raftq.members`."""

import asyncio
import contextlib
from collections.abc import Callable
from functools import partial

from raftq_k8s.node import errors
from raftq_k8s.node.running_node import RunningNode
from raftq_k8s.node.status import MemberStatus
from raftq_k8s.node.transport import ProposalUnknown
from raftq_k8s.raft.membership import ConfigurationChange
from raftq_k8s.renamed import keep_earlier_names


class Members:
    def __init__(self, running: Callable[[], RunningNode | None]) -> None:
        """Create the view. `running` returns the running node, or `None` until the node is started."""
        self._running = running

    def statuses(self) -> tuple[MemberStatus, ...]:
        """Return the members of the latest configuration, committed or not, sorted by name.

        The result is empty before bootstrap.
        """
        running = self._running()
        return running.driver.members(running.clock()) if running else ()

    async def change(self, change: ConfigurationChange, timeout_s: float) -> None:
        """Change the membership, and wait until the change is committed.

        Voters that `ReplaceVoters` replaces still count towards the quorum for a moment afterwards.

        Raises `NotLeader` or `ChangeRejected` if nothing was done, and `OutcomeUnknown` if the change is not committed
        within `timeout_s` seconds.
        """
        running = self._running() or errors.raise_not_started()
        errors.result_of(await running.request(running.driver.change, change, timeout_s, ProposalUnknown()))

    async def raise_version(self, version: int, timeout_s: float) -> bool:
        """Raise the cluster version, and return whether the cluster reached it within `timeout_s` seconds.

        Call this on the leader. Afterwards, no member can run a raftq release that does not support the version.
        """
        running = self._running() or errors.raise_not_started()
        running.enqueue(partial(running.driver.request_version, version))
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                while running.driver.cluster_version < version:
                    await running.wait(running.applied_waiters)
        return running.driver.cluster_version >= version

    @property
    def version(self) -> int:
        """The cluster version, which determines what the log may contain. It is 0 before bootstrap."""
        running = self._running()
        return running.driver.cluster_version if running else 0

    def leave(self) -> None:
        """Leave the cluster permanently. The leader removes this node once the others have a quorum without it."""
        running = self._running() or errors.raise_not_started()
        running.enqueue(partial(running.driver.remove_member, running.driver.identity.member))


keep_earlier_names(__name__, {"Members.__call__": "statuses"})
