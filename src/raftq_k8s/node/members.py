"""`Raftq.members`, the interface with which an application lists and changes the members of the cluster."""

import asyncio
import contextlib
from collections.abc import Callable, Iterable
from functools import partial
from typing import Any

from raftq_k8s.node import arguments, errors
from raftq_k8s.node.running_node import RunningNode
from raftq_k8s.node.status import MemberStatus
from raftq_k8s.node.transport import ProposalUnknown
from raftq_k8s.raft.membership import (
    ConfigurationChange,
    Member,
    PromoteLearner,
    Rejection,
    RemoveMember,
    ReplaceVoters,
)
from raftq_k8s.raft.quorum import Configuration

_EXPECTED_CHANGE = (
    "a membership change, such as AddLearner(Member(name, incarnation)) with two strings, or RemoveMember(name) with "
    "the name of a current member"
)


class Members:
    def __init__(self, running: Callable[[], RunningNode | None]) -> None:
        """Create the membership interface of a node. `running` returns its `RunningNode`, or `None` before startup."""
        self._running = running

    def statuses(self) -> tuple[MemberStatus, ...]:
        """Return the status of each member, sorted by name, or an empty tuple before bootstrap.

        The result reflects the latest membership change in the log, even if that change is not committed yet.
        """
        running = self._running()
        return running.driver.members(running.clock()) if running else ()

    @property
    def stuck_ms(self) -> float:
        """Milliseconds for which this member has applied nothing, although the leader has committed further entries."""
        running = self._running()
        if not running or (since := running.driver.failovers.stuck_since) is None:
            return 0.0
        return running.clock() - since

    @property
    def configuration(self) -> Configuration | None:
        """The latest configuration in the log, which defines the quorum. `None` before bootstrap."""
        running = self._running()
        consensus = running.driver.consensus if running else None
        return None if consensus is None else consensus.state.configuration

    async def change(self, change: ConfigurationChange, timeout_s: float | None) -> None:
        """Change the membership, and wait until the change is committed.

        In place of a `Member`, a current member may be given by its name or its `MemberStatus`.

        `ReplaceVoters` takes two steps, and this call returns after the first. The replaced voters count towards the
        quorum until the leader has completed the second step.

        Raises `NotLeader`, `NoLeader`, `NotStarted` or `ChangeRejected` if nothing was changed. Raises `OutcomeUnknown`
        if the change may still take effect or may have done so, for example after `timeout_s` seconds without a result.
        """
        running = self._running() or errors.raise_not_started()
        match change:
            case RemoveMember(member) | PromoteLearner(member):
                change = type(change)(self._find(member))
            case ReplaceVoters(voters) if isinstance(voters, Iterable) and not isinstance(voters, str):
                change = ReplaceVoters(tuple(map(self._find, voters)))
            case _:
                pass
        change = arguments.convert("change", change, ConfigurationChange, _EXPECTED_CHANGE)
        timeout_s = arguments.timeout(timeout_s)
        errors.result_of(await running.request(running.driver.change, change, timeout_s, ProposalUnknown()))

    def _find(self, member: object) -> Any:
        """Return the `Member` for a status or for the name of a current member. Return anything else unchanged."""
        found = next((status for status in self.statuses() if status.name == member), member)
        return Member(found.name, found.incarnation) if isinstance(found, MemberStatus) else found

    async def raise_version(self, version: int, timeout_s: float | None) -> bool:
        """Try to raise the cluster version to `version`. Return whether that succeeded within `timeout_s` seconds.

        Call this on the leader. Once the version is raised, no member can run a raftq release that does not support it.
        A timeout does not withdraw the request, so this node may still raise the version later.
        """
        running = self._running() or errors.raise_not_started()
        wanted: int = arguments.convert("version", version, int, "an integer")
        timeout_s = arguments.timeout(timeout_s)
        running.enqueue(partial(running.driver.request_version, wanted))
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                while running.driver.cluster_version < wanted:
                    await running.wait(running.applied_waiters)
        return running.driver.cluster_version >= wanted

    @property
    def version(self) -> int:
        """The cluster version, which determines the commands and formats that members may use. 0 before bootstrap."""
        running = self._running()
        return running.driver.cluster_version if running else 0

    def leave(self) -> None:
        """Request the permanent removal of this node from the cluster, and return immediately.

        The leader removes the node as soon as the other members have a quorum without it and the cluster is not paused.
        A restart of this node cancels the request, unless the leader has already started the removal.
        """
        running = self._running() or errors.raise_not_started()
        running.enqueue(partial(running.driver.remove_member, running.driver.identity.member))

    def stay_out(self) -> None:
        """Stop taking part in the cluster, because an earlier process has found that its volume does not fit."""
        running = self._running() or errors.raise_not_started()
        rejection = Rejection("rolled-back", "an earlier process has found that its volume is rolled back or differs")
        running.enqueue(partial(running.driver.rejected_by, running.driver.identity, rejection))
