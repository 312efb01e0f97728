"""Collects the inputs of `disk_stall.py`. It sends requests only while this member waits for its disk."""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

from raftq_k8s.controllers.handover.disk_stall import DiskStall
from raftq_k8s.controllers.handover.peer_health import PeerHealth
from raftq_k8s.controllers.handover.successors import collect_answers
from raftq_k8s.node.raftq import Raftq
from raftq_k8s.raft.membership import Membership
from raftq_k8s.raft.quorum import configuration_of
from raftq_k8s.raft.types import MemberId
from raftq_k8s.util import log_markers
from raftq_k8s.util.control_loop import ControlLoop, loop_time

STALLED_DISK: Final = (
    f"this member's {log_markers.DISK_STALLED}, so it can neither vote nor store writes; check its volume"
)
_INTERVAL_S: Final = 1.0
_WAITING_LEADER_INTERVAL_S: Final = 0.25
"""A sync of 2.5 seconds already endangers an election, but a member reports it for only 0.5 seconds."""

log = logging.getLogger(__name__)


class DiskWatch:
    def __init__(self, node: Raftq, ask: Callable[[MemberId, str], Awaitable[PeerHealth | None]]) -> None:
        """`ask` queries a member, given its name and its HTTP address. It must also reach a disconnected one."""
        self._node = node
        self._ask = ask
        self._loop = ControlLoop(log)
        self.stall = DiskStall()

    async def run(self) -> None:
        while True:
            is_waiting_leader = self._node.leadership().role == "leader" and self._node.status().disk_wait_ms > 0
            next_at = loop_time() + (_WAITING_LEADER_INTERVAL_S if is_waiting_leader else _INTERVAL_S)
            await self.check()
            await asyncio.sleep(next_at - loop_time())

    async def check(self) -> None:
        status = self._node.status()
        members = [each for each in self._node.members.statuses() if each.kind == "voter"]
        configuration = self._node.members.configuration or configuration_of(Membership(voters=()))
        connected = {each.name for each in members if each.connected and each.name != status.member}
        queries = {
            each.name: partial(self._ask, each.name, each.http_address)
            for each in members
            if status.disk_wait_ms > 0 and each.name != status.member and each.http_address is not None
        }
        answers = await collect_answers(queries, partial(self.stall.has_enough_answers, configuration, connected))
        leads = self._node.leadership().role == "leader"
        self.stall.observe(loop_time(), status.disk_wait_ms / 1000, configuration, connected, answers, leads=leads)
        if status.is_disk_stalled:
            self._loop.report(STALLED_DISK)
        else:
            self._loop.resolved("this member's disk responds again")
