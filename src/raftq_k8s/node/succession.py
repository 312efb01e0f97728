"""Chooses the next leader when this member hands over its leadership.

A leader hands over when it shuts down, when another member is preferred, or when its application is unhealthy. Raft
itself only needs a voter that is connected and has nearly all entries. Such voters are compared by the following
criteria, and the first difference decides:

 1. Avoid a member with a full volume, because it could not accept writes.
 2. Avoid a pod that is terminating.
 3. Avoid a pod that is not Ready, because Services would not route to it.
 4. Prefer the member that was tried least recently, so that one with a healthy application is found quickly.
 5. Avoid a pod that a rollout has yet to replace, because leadership would move twice.
 6. Follow the configured preference: first priority, then zone.
 7. Prefer the lowest ordinal, which a rollout or a scale-down reaches last.

Each caller knows only some of these facts. The others keep their defaults, and so do not affect the choice.
"""

from collections.abc import Iterable, Sequence
from typing import Final

import msgspec

from raftq_k8s.node.status import MemberStatus
from raftq_k8s.raft.types import MemberId

MAX_SUCCESSOR_LAG: Final = 1000
"""Maximum number of entries that a successor may lack. Writes wait while those entries are replicated to it."""


class Candidate(msgspec.Struct, frozen=True):
    """What is known of a member that could lead next."""

    name: MemberId
    volume_full: bool = False
    terminating: bool = False
    unready: bool = False
    last_tried: float = 0.0
    """When the member was last tried as the leader, as a time or a term. A lower value means longer ago."""
    outdated: bool = False
    """Whether a rollout will replace its pod."""
    preference: tuple[int, bool] = (0, False)
    """The member's priority, and whether it runs in the preferred zone."""


def successor_candidates(me: MemberId, members: Sequence[MemberStatus]) -> list[MemberStatus]:
    """Return the other voters that are connected and have nearly caught up."""
    others = (member for member in members if member.name != me and member.kind == "voter" and member.connected)
    return [member for member in others if (member.lag or 0) <= MAX_SUCCESSOR_LAG]


def best_successor(candidates: Iterable[Candidate]) -> MemberId | None:
    best = min(candidates, key=_rank, default=None)
    return None if best is None else best.name


def _rank(member: Candidate) -> tuple[object, ...]:
    """Return the sort key of a candidate. The lowest key is the best."""
    priority, in_zone = member.preference
    ordinal = int(member.name.rpartition("-")[2])
    health = member.volume_full, member.terminating, member.unready
    return (*health, member.last_tried, member.outdated, -priority, not in_zone, ordinal)
