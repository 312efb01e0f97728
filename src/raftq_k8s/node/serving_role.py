"""Determines whether this member is certain to be the leader, and whether it also serves clients as the leader.

A deposed leader may not know yet that another member was elected. A member's leadership is certain while no other
member can have been elected (`quorum_left_ms`) and an entry of its term is committed.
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
    """This node leads, and an entry of its term is committed."""

    term: Term
    cluster: ClusterId
    voters: tuple[MemberId, ...]
    predecessor: MemberId | None = None
    """Leader of the term before this one, if there was one and this node knows it."""


class NotLeading(msgspec.Struct, frozen=True):
    """This node does not lead, or its leadership is not yet or no longer certain."""


class ReportedQuorum(Protocol):
    """The fields of a member's status that `leads_for_sure` needs. The member may be this one or a peer."""

    @property
    def established(self) -> bool:
        """Whether the member leads and an entry of its term is committed."""

    @property
    def quorum_left_ms(self) -> Milliseconds:
        """Time for which no other member can be elected."""


def leads_for_sure(status: ReportedQuorum) -> bool:
    return status.established and status.quorum_left_ms > 0


class PromotedApplication(Protocol):
    """An application in this node's pod. The pod is labelled only while the application serves as the leader."""

    def promoted_in(self) -> Term | None:
        """Return the term in which the application serves as the leader, or `None` if it does not."""

    async def next_promoted(self, seen: Term | None) -> None:
        """Wait until `promoted_in` differs from `seen`."""


def serving_role(node: Raftq, application: PromotedApplication | None) -> Leading | NotLeading:
    """Return the role in which this member serves clients.

    The role is `Leading` if the member leads with a quorum, an entry of its term is committed, and its application, if
    there is one, is promoted in this term.
    """
    leadership, status = node.leadership(), node.status()
    serves = application is None or application.promoted_in() == leadership.term
    if leads_for_sure(status) and serves and status.cluster is not None:
        leaders = {failover.term: failover.to for failover in node.failovers()}
        return Leading(leadership.term, status.cluster, status.voters, leaders.get(Term(leadership.term - 1)))
    return NotLeading()


async def watch_serving_role(
    node: Raftq, application: PromotedApplication | None, on_change: Callable[[], None]
) -> None:
    """Call `on_change` immediately, and again whenever `serving_role` or the leader may have changed.

    If the node stops, call `on_change` once more. Without an `application`, return then; otherwise run until cancelled.
    """
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(_watch_leadership(node, on_change))
        if application is not None:
            tasks.create_task(_watch_promotion(application, on_change))


async def _watch_leadership(node: Raftq, on_change: Callable[[], None]) -> None:
    leadership = node.leadership()
    on_change()
    # The process may outlive the node, so a last `on_change` is needed to withdraw the label and the address.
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
