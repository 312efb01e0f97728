"""Notices that the cluster no longer accepts this member's volume, and restarts the agent so that it can rejoin.

A process that is fenced while it is serving keeps running, so that it can be inspected. A process that is fenced before
it has caught up restarts as soon as its volume may be archived. A pod that returns with an old volume therefore rejoins
automatically. The next process archives the volume (see `startup_tasks.py`).

A process whose document differs always keeps running. After a bug, only its memory may have that document, and each
restart could fill another archive.
"""

import asyncio
import logging
from collections.abc import Callable
from pathlib import Path

from raftq_k8s.agent.startup_tasks import FencedVolume, HasLeader, fenced_volume, write_fenced_volume
from raftq_k8s.node.raftq import Raftq
from raftq_k8s.util.control_loop import ControlLoop

_POLL_S = 1.0
_ROLLED_BACK = "this member's volume is rolled back, so it takes no part in the cluster (see docs/recovery.md)"
_DIVERGED = (
    "this member's document differs from that of a majority of the voters, so it serves no data and takes no part in "
    "the cluster (see docs/recovery.md#the-members-documents-differ). Save that document with raftq snapshot save"
)

log = logging.getLogger(__name__)


class FencingWatch:
    def __init__(self, node: Raftq, data: Path, has_leader: HasLeader, restart: Callable[[], object]) -> None:
        self.waiting_for: str | None = None
        """A message that says what a rolled-back member needs to rejoin. `None` if the volume is not rolled back."""
        self._node = node
        self._data = data
        self._has_leader = has_leader
        self._restart = restart
        self._recorded: FencedVolume | None = None
        self._loop = ControlLoop(log)

    async def run(self, poll_s: float = _POLL_S) -> None:
        """Wait until this member is fenced, record that in the file `raftq.fenced`, and restart if that is allowed."""
        while not await self._prepare_restart():  # noqa: ASYNC110
            await asyncio.sleep(poll_s)
        self._restart()

    async def _prepare_restart(self) -> bool:
        """If this member is fenced, record that. Return whether the agent should restart now."""
        fenced = fenced_volume(self._node)
        if fenced is None:
            return False
        error = await self._record(fenced)
        status = self._node.status()
        if fenced.kind == "removed":  # even without the record, the next process learns of a removal again
            return not status.caught_up
        has_diverged = status.fenced == "diverged"
        stays = status.caught_up or has_diverged
        cause = _DIVERGED if has_diverged else _ROLLED_BACK
        self.waiting_for = f"{cause}. {self._describe_wait(error, stays=stays)}"
        if error is not None:
            return False
        if not stays and await self._has_leader(fenced.cluster, fenced.others):
            return True
        self._loop.report(self.waiting_for)
        return False

    async def _record(self, fenced: FencedVolume) -> OSError | None:
        """Write the file `raftq.fenced` unless it is up to date. Return the error if that fails."""
        if fenced != self._recorded:  # the node may have learned more addresses
            try:
                await asyncio.to_thread(write_fenced_volume, self._data, fenced)
            except OSError as error:
                self._loop.report(
                    f"the cluster no longer accepts this member's volume (reason: {fenced.kind}), and the agent cannot "
                    "save this fact to disk (will retry)",
                    error,
                )
                return error
            self._recorded = fenced
        return None

    def _describe_wait(self, error: OSError | None, *, stays: bool) -> str:
        """Return what a rolled-back member waits for. `error` is why its record could not be written."""
        if error is not None:
            return (
                f"The agent must record this on its volume before it can rejoin, and keeps trying ({error}). Make the "
                "volume writable, and do not restart the agent until then"
            )
        if stays:
            return "To let it archive the volume and rejoin, restart its agent or delete its pod"
        status = self._node.status()
        if other := next(iter(status.other_clusters.values()), None):
            return f"If a recovery has replaced its cluster with {other}, run on it: raftq recover --join {other}"
        addresses = [each.http_address for each in self._node.members.statuses() if each.name != status.member]
        return (
            "The agent archives the volume and rejoins once it can confirm over HTTP that the cluster has a leader. If "
            "there is one, check that this agent can reach the other members at "
            f"{', '.join(filter(None, addresses)) or 'their HTTP ports'}"
        )
