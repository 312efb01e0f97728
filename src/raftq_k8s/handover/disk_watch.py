"""Collects the inputs of `disk_stall.py` once a second. It sends requests only while this member waits for its disk."""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

from raftq_k8s.handover.disk_stall import DiskStall, has_majority
from raftq_k8s.handover.peer_health import PeerHealth
from raftq_k8s.handover.successors import collect_answers
from raftq_k8s.models.node import DISK_BUSY_S
from raftq_k8s.node.raftq import Raftq
from raftq_k8s.raft.types import MemberId
from raftq_k8s.util import log_markers
from raftq_k8s.util.control_loop import ControlLoop, loop_time

STALLED_DISK: Final = (
    f"this member's {log_markers.DISK_STALLED}, so it can neither vote nor store writes; check its volume"
)
_INTERVAL_S: Final = 1.0

log = logging.getLogger(__name__)


class DiskWatch:
    def __init__(self, node: Raftq, ask: Callable[[MemberId, str], Awaitable[PeerHealth | None]]) -> None:
        """`ask` queries a member, given its name and its HTTP address. It must also reach a disconnected one."""
        self._node = node
        self._ask = ask
        self._loop = ControlLoop(log)
        self.stall = DiskStall()

    async def run(self) -> None:
        """Call `check` periodically until cancelled."""
        while True:
            await self.check()
            await asyncio.sleep(_INTERVAL_S)

    async def check(self) -> None:
        status = self._node.status()
        members = [each for each in self._node.members.statuses() if each.kind == "voter"]
        voters = {each.name: each.incarnation for each in members}
        queries = {
            each.name: partial(self._ask, each.name, each.http_address)
            for each in members
            if status.disk_wait_ms > 0 and each.name != status.member and each.http_address is not None
        }
        answers = await collect_answers(queries, partial(has_majority, voters, below_s=DISK_BUSY_S))
        leads = self._node.leadership().role == "leader"
        self.stall.observe(loop_time(), status.disk_wait_ms / 1000, voters, answers, leads=leads)
        if status.is_disk_stalled:
            self._loop.report(STALLED_DISK)
        else:
            self._loop.resolved("this member's disk responds again")
