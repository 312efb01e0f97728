"""Decision logic of `Client.lead`: when to start and cancel the work, and when to warn about it.

This module takes the place of the watchdog of `raftq run`. It does no I/O, and all times are passed in as milliseconds
of one local clock. The lease itself is tracked by `CandidateState`, with these differences:

 1. *Nothing can kill the work.* It is cancelled when `raftq run` would send SIGTERM. If it still runs when `raftq run`
    would send SIGKILL, it has *overrun* its lease, which can only be logged.
 2. *There is no stop timeout.* The lease is renewed for as long as cancelled work needs to end, because a handover
    before that would let two copies run.
"""

from enum import Enum, auto

from raftq_k8s.wrapper.election_client import CandidateState

SLOW_STOP_MS = 30_000.0
"""Milliseconds that cancelled work may keep running before a warning is logged."""


class WorkAction(Enum):
    START = auto()
    CANCEL = auto()
    REPORT_OVERRUN = auto()
    REPORT_SLOW_STOP = auto()
    RELEASE = auto()
    """Hand over without having started, because the candidate was told to stop before the work could start."""


class WorkState:
    """The state of one run of the work. Each run gets a new instance."""

    def __init__(self, candidate: CandidateState) -> None:
        self._candidate = candidate
        self._done_at: dict[WorkAction, float] = {}

    def next_action(self, now: float) -> WorkAction | None:
        """Return the action that is due, if any. Call `record` after carrying it out."""
        candidate = self._candidate
        done_at = self._done_at
        if WorkAction.START not in done_at:
            if candidate.may_start(now):
                return WorkAction.START
            return WorkAction.RELEASE if candidate.may_run and not candidate.is_wanted else None
        if self.overruns(now):
            return WorkAction.REPORT_OVERRUN
        if WorkAction.CANCEL not in done_at:
            return WorkAction.CANCEL if not candidate.is_wanted or now >= candidate.terminate_at else None
        is_slow = now >= done_at[WorkAction.CANCEL] + SLOW_STOP_MS
        return WorkAction.REPORT_SLOW_STOP if is_slow and WorkAction.REPORT_SLOW_STOP not in done_at else None

    def overruns(self, now: float) -> bool:
        """Return whether work that runs at `now` has outlived its lease, and this has not been reported yet."""
        return now >= self._candidate.valid_until and WorkAction.REPORT_OVERRUN not in self._done_at

    def record(self, action: WorkAction, now: float) -> None:
        self._done_at[action] = now
