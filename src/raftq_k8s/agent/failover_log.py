"""Saves the leader changes that this member has seen to a file, so that the history survives restarts.

The history is kept in a small file next to the database, and is only informational: elections, labels and writes do not
depend on it. A file that belongs to another cluster is ignored. The file is written a few seconds after a leader
change, when the election no longer needs the disk.

Format 2 adds the optional field `cause` to each failover of format 1. Format 3 adds the cause `api-unreachable`,
format 4 the cause `pod-not-selected`, format 5 the optional field `closed_port`, and format 6 the cause `disk-stalled`.
A reader of any format can read the others.
"""

import asyncio
import contextlib
from collections.abc import Sequence
from pathlib import Path

import msgspec

from raftq_k8s.agent.small_file import SmallFile
from raftq_k8s.node.errors import NotStarted
from raftq_k8s.node.raftq import Raftq
from raftq_k8s.node.status import Failover
from raftq_k8s.raft.types import ClusterId
from raftq_k8s.status.history import MAX_FAILOVERS

FILE = "failovers.json"
WRITE_DELAY_S = 5.0


class Remembered(msgspec.Struct, frozen=True):
    """The content of the failover history file: a cluster's ID and its failovers, oldest first."""

    cluster: ClusterId | None = None
    failovers: tuple[Failover, ...] = ()


class FailoverLog:
    def __init__(self, node: Raftq, directory: Path) -> None:
        self._node = node
        self._file = SmallFile(directory / FILE, Remembered, "the failover history")
        self._earlier: Remembered | None = None
        """The failover history that was read from the file at startup. It is `None` until the file has been read."""
        self._written: Remembered | None = None

    def failovers(self) -> tuple[Failover, ...]:
        """Return the most recent failovers that this member saw, oldest first."""
        seen = self._node.failovers()
        record = self._node.bootstrap_record
        if self._earlier is None or record is None or self._earlier.cluster != record.cluster:
            return seen
        # After a restart, the node records the current leader again. The saved report of that term knows more.
        by_term = {each.term: each for each in (*seen, *self._earlier.failovers)}
        return tuple(by_term[term] for term in sorted(by_term)[-MAX_FAILOVERS:])

    async def run(self) -> None:
        """Load the failover history, and save it after each leader change until the Raft node stops."""
        if self._earlier is None:
            self._earlier = self._written = await self._file.read()
        with contextlib.suppress(NotStarted):
            while True:
                leadership = self._node.leadership()
                await self.save()
                await self._node.next_leadership(leadership)
                await asyncio.sleep(WRITE_DELAY_S)

    async def save(self) -> None:
        """Save the failover history if it has changed, unless the volume is full. Errors are logged, not raised."""
        record = self._node.bootstrap_record
        if self._earlier is None or record is None or self._node.status().volume_full:
            return
        remembered = Remembered(record.cluster, self.failovers())
        if _terms(remembered) != _terms(self._written) and await self._file.write(remembered):
            self._written = remembered


def _terms(remembered: Remembered | None) -> Sequence[object]:
    """Return the values by which two failover histories are compared: the cluster ID and the failovers' terms.

    The times of the failovers are omitted, because they vary slightly each time they are computed.
    """
    return [] if remembered is None else [remembered.cluster, *(each.term for each in remembered.failovers)]
