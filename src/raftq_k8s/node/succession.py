"""Who should lead next, when this member gives up the leadership on purpose: at its end, because another one is
preferred, or because the application beside it does not work.

Raft itself only needs a voter that is connected and has nearly all entries. Among these, the first difference counts:

 1. A full volume: it could not take writes.
 2. A pod that is about to end.
 3. A pod that is not Ready: Services would not route to it.
 4. How long ago the member was last tried, so that one where the application works is found soon.
 5. A pod that a rollout will still replace: leadership would move twice.
 6. The preference of the settings: priority, then zone.
 7. The lowest ordinal, which a rollout or a smaller number of replicas reaches last.

Each caller knows some of these facts; members do not differ in the others.
"""

from collections.abc import Iterable, Sequence
from typing import Final

import msgspec

from raftq_k8s.node.status import MemberStatus
from raftq_k8s.raft.types import MemberId

MAX_SUCCESSOR_LAG: Final = 1000
"""Entries that a successor may lack. They are replicated to it while writes wait."""


class Candidate(msgspec.Struct, frozen=True):
    """What is known of a member that could lead next."""

    name: MemberId
    volume_full: bool = False
    terminating: bool = False
    unready: bool = False
    last_tried: float = 0.0
    """When it was last to take over because the application did not work elsewhere: a time or a term."""
    outdated: bool = False
    """Whether a rollout will replace its pod."""
    preference: tuple[int, bool] = (0, False)
    """Priority, and whether it runs in the preferred zone."""


def successor_candidates(me: MemberId, members: Sequence[MemberStatus]) -> list[MemberStatus]:
    """Other voters that are connected and have nearly caught up."""
    others = (member for member in members if member.name != me and member.kind == "voter" and member.connected)
    return [member for member in others if (member.lag or 0) <= MAX_SUCCESSOR_LAG]


def best_successor(candidates: Iterable[Candidate]) -> MemberId | None:
    best = min(candidates, key=_rank, default=None)
    return None if best is None else best.name


def _rank(member: Candidate) -> tuple[object, ...]:
    """The lowest is the best."""
    priority, in_zone = member.preference
    ordinal = int(member.name.rpartition("-")[2])
    health = member.volume_full, member.terminating, member.unready
    return (*health, member.last_tried, member.outdated, -priority, not in_zone, ordinal)
