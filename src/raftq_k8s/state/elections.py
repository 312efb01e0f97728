"""The holder of each singleton election, as recorded in the log.

A leader records that it is about to allow a candidate to start its singleton, and later that the singleton has exited.
So the next leader knows which singletons may still be running. `raftq_k8s/programs/desk.py` has the rules by which
leaders write these commands, and the proof that depends on them.
"""

from collections.abc import Mapping
from typing import Final

import msgspec

from raftq_k8s.raft.types import Index
from raftq_k8s.state.commands import ElectionCommand, ElectionStarting, ElectionStopped, Recorded

MAX_ELECTIONS: Final = 1000
"""Maximum number of elections that have a holder at the same time. Leaders refuse candidates for further elections."""


class ElectionsSnapshot(msgspec.Struct, frozen=True, array_like=True, gc=False):
    latest_token: int = 0
    """Highest fencing token of any start."""
    latest_term: int = 0
    """Term of the latest start."""
    holders: tuple[ElectionStarting, ...] = ()
    """Starts of the singletons whose exit is not recorded, sorted by election."""


class ElectionTable:
    def __init__(self, snapshot: ElectionsSnapshot = ElectionsSnapshot()) -> None:  # noqa: B008 (it is frozen)
        self.latest_token = snapshot.latest_token
        self.latest_term = snapshot.latest_term
        self._holders = {each.election: each for each in snapshot.holders}

    @property
    def holders(self) -> Mapping[str, ElectionStarting]:
        """Start of each singleton whose exit is not recorded, by election."""
        return self._holders

    def apply(self, index: Index, command: ElectionCommand) -> Recorded:
        match command:
            case ElectionStarting(election, token, term) if token > self.latest_token:
                self.latest_token, self.latest_term = token, term
                self._holders[election] = command
            case ElectionStopped(election, token) if (holder := self._holders.get(election)) and holder.token == token:
                del self._holders[election]
            case _:
                pass  # a duplicate, or superseded by a later start
        return Recorded(index)

    def forget_holders(self) -> None:
        """Forget all holders. In a recovered or restored cluster, the recorded ones may be outdated."""
        self._holders.clear()

    def snapshot(self) -> ElectionsSnapshot:
        holders = tuple(holder for _, holder in sorted(self._holders.items()))
        return ElectionsSnapshot(self.latest_token, self.latest_term, holders)
