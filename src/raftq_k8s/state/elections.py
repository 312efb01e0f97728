"""The holder of each singleton election, as recorded in the log.

A leader records that it is about to allow a candidate to start its singleton, and later that the singleton has exited.
So the next leader knows which singletons may still be running. `raftq_k8s/features/singletons/coordinator.py` has the
rules by which leaders write these commands, and the proof that depends on them.
"""

from collections.abc import Mapping
from typing import Final

import msgspec

from raftq_k8s.raft.types import Index
from raftq_k8s.state.commands import ElectionCommand, ElectionStarting, ElectionStopped, Recorded

MAX_ELECTIONS: Final = 1000
"""Maximum number of singletons that can run at the same time. The leader refuses candidates for further singletons."""


class ElectionsSnapshot(msgspec.Struct, frozen=True, array_like=True, gc=False):
    latest_token: int = 0
    """Highest fencing token that was ever given to a singleton."""
    latest_term: int = 0
    """Raft term in which a singleton was last started."""
    holders: tuple[ElectionStarting, ...] = ()
    """The `ElectionStarting` command of each singleton that may still be running, sorted by election name."""


class ElectionTable:
    def __init__(self, snapshot: ElectionsSnapshot = ElectionsSnapshot()) -> None:  # noqa: B008 (it is frozen)
        self.latest_token = snapshot.latest_token
        self.latest_term = snapshot.latest_term
        self._holders = {each.election: each for each in snapshot.holders}

    @property
    def holders(self) -> Mapping[str, ElectionStarting]:
        """The `ElectionStarting` command of each singleton that may still be running, by election name."""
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
        """Forget which singletons are running. A recovery or a restore may have made that information stale."""
        self._holders.clear()

    def snapshot(self) -> ElectionsSnapshot:
        holders = tuple(holder for _, holder in sorted(self._holders.items()))
        return ElectionsSnapshot(self.latest_token, self.latest_term, holders)
