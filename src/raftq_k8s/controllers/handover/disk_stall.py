"""Decides when a member steps aside because its disk has stalled. A leader then hands over, and a follower is unready.

Rules:

 1. *Only beside a quorum.* An election needs synced votes from a quorum. Without one, a handover would only depose a
    leader that still gets traffic, and unready pods would only lose theirs.
 2. *Only on a voter's own word.* A voter counts if it has just reported on the volume that the configuration names. It
    need not be connected, because a stalled member cannot accept a restarted one (see `raft/handshake.py`).
 3. *Only beside quick disks.* Each voter of that quorum, and the successor, has reported no wait for `STEADY_S`. One
    answer proves nothing, because an idle member waits only during its probes. Also, disks return one by one from a
    common stall, and a restarted voter must first connect.
 4. *Doubt blocks nothing.* A transfer for another cause is refused only if too many voters are unreachable, or report
    that they cannot vote in time.
 5. *Unready until the disk returns*, even if another voter fails. The disruption budget must not count this member.

This module reads no clock and does no I/O. `tests/unit/controllers/handover/test_disk_stall_model.py` runs it on
simulated pods.
"""

from collections.abc import Mapping, Set
from typing import Final

from raftq_k8s.controllers.handover.peer_health import PeerHealth
from raftq_k8s.raft.election import MAX_DISK_ALLOWANCE
from raftq_k8s.raft.quorum import Configuration, is_quorum
from raftq_k8s.raft.types import MemberId
from raftq_k8s.status.node import DISK_BUSY_S, DISK_STALLED_S

STEADY_S: Final = 8.0
"""Longer than the probe interval plus `DISK_BUSY_S`, which is how long an idle member's slow disk can look quick."""
_TOO_SLOW_TO_VOTE_S: Final = MAX_DISK_ALLOWANCE / 1000 / 2
"""An election needs two syncs in a row."""


class DiskStall:
    def __init__(self) -> None:
        self._quick_since: dict[MemberId, float] = {}
        self.doubtful_disks: frozenset[MemberId] = frozenset()
        """The voters whose disks are not known to have been quick for `STEADY_S`."""
        self.lacks_quorum = False
        """Whether this member has stalled and the others could elect nobody, so that any transfer would do harm."""
        self.steps_aside = False
        self.is_unready = False

    def has_enough_answers(
        self, configuration: Configuration, connected: Set[MemberId], answers: Mapping[MemberId, PeerHealth]
    ) -> bool:
        """Return whether a quorum is quick, and only voters that seem to be down have yet to answer."""
        expected = {*connected, *self._quick_since}
        return expected.issubset(answers) and is_quorum(_quick_members(configuration, answers), configuration)

    def observe(
        self,
        now: float,
        wait_s: float,
        configuration: Configuration,
        connected: Set[MemberId],
        answers: Mapping[MemberId, PeerHealth],
        *,
        leads: bool,
    ) -> None:
        """Record how long this member had waited for its disk when it asked the others, and what they answered.

        `connected` contains the other voters to which this member has a Raft connection.
        """
        quick = _quick_members(configuration, answers) if wait_s >= DISK_BUSY_S else ()
        self._quick_since = {name: self._quick_since.get(name, now) for name in quick}
        steady = {name for name, since in self._quick_since.items() if now - since >= STEADY_S}
        is_stalled = wait_s >= DISK_STALLED_S
        self.doubtful_disks = frozenset(configuration.all_voters) - steady
        self.lacks_quorum = is_stalled and not _may_elect(configuration, connected, answers)
        self.steps_aside = is_stalled and is_quorum(steady, configuration)
        self.is_unready = is_stalled and not leads and (self.is_unready or self.steps_aside)


def _quick_members(configuration: Configuration, answers: Mapping[MemberId, PeerHealth]) -> set[MemberId]:
    return {
        name
        for name, incarnation in configuration.incarnations.items()
        if name in answers and answers[name].incarnation == incarnation and answers[name].disk_wait_s < DISK_BUSY_S
    }


def _may_elect(configuration: Configuration, connected: Set[MemberId], answers: Mapping[MemberId, PeerHealth]) -> bool:
    """Return whether the others might elect a leader."""
    unable = {
        name
        for name, answer in answers.items()
        if answer.incarnation not in (None, configuration.incarnations.get(name))
        or answer.disk_wait_s >= _TOO_SLOW_TO_VOTE_S
    }
    return is_quorum({*connected, *answers} - unable, configuration)
