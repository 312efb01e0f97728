"""Decides when a member steps aside because its disk has stalled. A leader then hands over, and a follower is unready.

Rules:

 1. *Only beside a majority.* An election needs synced votes from a majority of the voters. Without one, a handover
    would only depose a leader that still gets traffic, and unready pods would only lose theirs.
 2. *Only on a voter's own word.* A voter counts if it has just reported on the volume that the configuration names. It
    need not be connected, because a stalled member cannot accept a restarted one (see `raft/handshake.py`).
 3. *The majority is not waiting.* In a common stall, an idle member begins to wait up to one probe interval after the
    others. It has thus waited for `DISK_BUSY_S` before any member has waited for `DISK_STALLED_S`.
 4. *The majority is steady.* It has answered without a stall for `STEADY_S`, because disks return one by one from a
    common stall, and a restarted voter must first connect. A slow sync does not interrupt that time.
 5. *Unready until the disk returns*, even if another voter fails. The disruption budget must not count this member.

This module reads no clock and does no I/O. `tests/unit/handover/test_disk_stall_model.py` runs it on simulated pods.
"""

import math
from collections.abc import Mapping
from typing import Final

from raftq_k8s.handover.peer_health import PeerHealth
from raftq_k8s.models.node import DISK_BUSY_S, DISK_STALLED_S
from raftq_k8s.raft.types import Incarnation, MemberId

STEADY_S: Final = 7.0


def has_majority(
    voters: Mapping[MemberId, Incarnation],
    answers: Mapping[MemberId, PeerHealth],
    below_s: float,
    *,
    trusts_earlier: bool = False,
) -> bool:
    """Return whether a majority of all `voters` report that they have waited less than `below_s` for their disks.

    Agents before 0.11.0 say nothing about their disks, so they count only with `trusts_earlier`.
    """
    own_words = [
        answer
        for name, answer in answers.items()
        if name in voters and (trusts_earlier if answer.incarnation is None else answer.incarnation == voters[name])
    ]
    return 2 * sum(answer.disk_wait_s < below_s for answer in own_words) > len(voters)


class DiskStall:
    def __init__(self) -> None:
        self._majority_since = math.inf
        self.lacks_quorum = False
        """Whether this member has stalled and the others could elect nobody, so that any transfer would do harm."""
        self.steps_aside = False
        self.is_unready = False

    def observe(
        self,
        now: float,
        wait_s: float,
        voters: Mapping[MemberId, Incarnation],
        answers: Mapping[MemberId, PeerHealth],
        *,
        leads: bool,
    ) -> None:
        """Record how long this member had waited for its disk when it asked the others, and what they answered."""
        if wait_s >= DISK_BUSY_S and has_majority(voters, answers, DISK_STALLED_S):
            self._majority_since = min(self._majority_since, now)
        else:
            self._majority_since = math.inf
        is_stalled = wait_s >= DISK_STALLED_S
        is_steady = now - self._majority_since >= STEADY_S
        self.lacks_quorum = is_stalled and not has_majority(voters, answers, DISK_BUSY_S, trusts_earlier=True)
        self.steps_aside = is_stalled and is_steady and has_majority(voters, answers, DISK_BUSY_S)
        self.is_unready = is_stalled and not leads and (self.is_unready or self.steps_aside)
