"""Determines whether this member should serve clients as the leader.

A leader that is cut off may not know yet that it has been replaced. A member therefore counts as the leader only while
it has recently heard from a quorum (`quorum_left_ms`) and has committed an entry in its own term.
"""

import asyncio
import contextlib
from collections.abc import Callable
from typing import Protocol

import msgspec

from raftq_k8s.node.errors import NotStarted
from raftq_k8s.node.raftq import Raftq
from raftq_k8s.raft.types import ClusterId, MemberId, Milliseconds, Term


class Leading(msgspec.Struct, frozen=True):
    """The role of a member that serves clients as the leader."""

    term: Term
    cluster: ClusterId
    voters: tuple[MemberId, ...]
    predecessor: MemberId | None = None
    """Leader of the previous term (`term - 1`), or `None` if this node knows of no leader in that term."""


class NotLeading(msgspec.Struct, frozen=True):
    """The role of a member that must not serve clients as the leader.

    It is not the leader, its leadership is unconfirmed, or its application has not been promoted yet.
    """


class ReportedQuorum(Protocol):
    """The status fields that `leads_for_sure` needs. They may describe this member or a peer."""

    @property
    def established(self) -> bool:
        """Whether the member is the leader and has committed a log entry in its current term."""

    @property
    def quorum_left_ms(self) -> Milliseconds:
        """See `NodeStatus.quorum_left_ms`."""


def leads_for_sure(status: ReportedQuorum) -> bool:
    return status.established and status.quorum_left_ms > 0


class PromotedApplication(Protocol):
    """The user's application beside this member.

    The member serves clients as the leader only after the application has switched to its leader role.
    """

    def promoted_in(self) -> Term | None:
        """Return the Raft term for which the application was promoted.

        Return `None` if it is not serving as the leader.
        """

    async def next_promoted(self, seen: Term | None) -> None:
        """Wait until the result of `promoted_in()` differs from `seen`."""


def serving_role(node: Raftq, application: PromotedApplication | None) -> Leading | NotLeading:
    """Return whether this member should serve clients as the leader (`Leading`) or not (`NotLeading`).

    `Leading` requires that the member is the leader, is in contact with a quorum, and has committed an entry in its
    term. If there is an `application`, it must also have been promoted in this term.
    """
    leadership = node.leadership()
    status = node.status()
    serves = application is None or application.promoted_in() == leadership.term
    if leads_for_sure(status) and serves and status.cluster is not None:
        leaders = {failover.term: failover.to for failover in node.failovers()}
        return Leading(leadership.term, status.cluster, status.voters, leaders.get(Term(leadership.term - 1)))
    return NotLeading()


async def watch_serving_role(
    node: Raftq, application: PromotedApplication | None, on_change: Callable[[], None]
) -> None:
    """Watch for changes of the leader and of this member's `serving_role`.

    Call `on_change` once at the start, and then after each possible change.

    `on_change` is also called when the node stops. If `application` is `None`, this function then returns. Otherwise it
    runs until it is cancelled.
    """
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(_watch_leadership(node, on_change))
        if application is not None:
            tasks.create_task(_watch_promotion(application, on_change))


async def _watch_leadership(node: Raftq, on_change: Callable[[], None]) -> None:
    leadership = node.leadership()
    on_change()
    # The process may outlive the node, so a last `on_change` must announce that the member no longer serves.
    with contextlib.suppress(NotStarted):
        while True:
            leadership = await node.next_leadership(leadership)
            on_change()
    on_change()


async def _watch_promotion(application: PromotedApplication, on_change: Callable[[], None]) -> None:
    while True:
        promoted_in = application.promoted_in()
        on_change()
        await application.next_promoted(promoted_in)
