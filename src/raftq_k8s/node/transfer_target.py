"""Chooses the next leader when this member hands over its leadership.

A leader hands over, for example, when it shuts down, when it is unhealthy, or when another member is preferred. Any
voter that is connected and has nearly caught up can take over. These voters are compared by the following criteria, and
the first difference decides:

 1. Avoid a member with a full volume, because it could not accept writes.
 2. Avoid a pod that is terminating.
 3. Avoid a pod that is not Ready, because Services would not route to it.
 4. Prefer the member that was tried least recently, so that one with a healthy application is found quickly.
 5. Avoid a pod that a rollout has yet to replace, because leadership would move twice.
 6. Follow the configured preference: first priority, then zone.
 7. Prefer the lowest ordinal, which a rollout or a scale-down reaches last.

Each caller knows only some of these facts. The unknown ones keep their default values and do not affect the choice.
"""

from collections.abc import Iterable, Sequence
from typing import Final

import msgspec

from raftq_k8s.node.status import MemberStatus
from raftq_k8s.raft.types import MemberId

MAX_SUCCESSOR_LAG: Final = 1000
"""Maximum replication lag, in log entries, of a voter that is chosen as the next leader.

The limit is needed because writes wait during a leadership transfer until the voter has caught up.
"""


class TransferTarget(msgspec.Struct, frozen=True):
    """A member that could become the next leader, with the facts that are used to rank it."""

    name: MemberId
    volume_full: bool = False
    terminating: bool = False
    unready: bool = False
    last_tried: float = 0.0
    """Time at which the member last led or was asked to take over.

    The value is used only for ranking: an earlier time is preferred.
    """
    outdated: bool = False
    """Whether the member's pod has yet to be replaced by a rolling update."""
    preference: tuple[int, bool] = (0, False)
    """The member's configured leader priority, and whether it runs in the preferred zone."""


def successor_candidates(me: MemberId, members: Sequence[MemberStatus]) -> list[MemberStatus]:
    """Return the voters that could take over from `me`.

    Each is connected, and is at most `MAX_SUCCESSOR_LAG` log entries behind.
    """
    others = (member for member in members if member.name != me and member.kind == "voter" and member.connected)
    return [member for member in others if (member.lag or 0) <= MAX_SUCCESSOR_LAG]


def best_successor(candidates: Iterable[TransferTarget]) -> MemberId | None:
    best = min(candidates, key=_rank, default=None)
    return None if best is None else best.name


def _rank(member: TransferTarget) -> tuple[object, ...]:
    """Return the sort key of a candidate. The lowest key is the best."""
    priority, in_zone = member.preference
    ordinal = int(member.name.rpartition("-")[2])
    health = member.volume_full, member.terminating, member.unready
    return (*health, member.last_tried, member.outdated, -priority, not in_zone, ordinal)
