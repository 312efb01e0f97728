"""Finds the member that should lead instead of this one, as configured by `leader_priority` and `leader_zone`.

Members are ranked by their priority, and then by whether they run in the preferred zone. Both settings are the same on
all members. Only the leader looks for a preferred member, and `controller.py` carries out the transfer. Ranks do not
influence elections, so if no preferred member is fit (see `transfer_target.py`), any other member leads.

To prevent flapping, the target must be the best choice for one minute before leadership moves. Each failed transfer
doubles that time. So does each loss of leadership by the target within the last hour, except the first. The maximum is
64 minutes.
"""

import asyncio
import logging
import math
import time
from collections.abc import Callable, Hashable, Iterable, Mapping, Sequence
from dataclasses import dataclass

from raftq_k8s.controllers.handover.successors import LONG_WAIT_S, Successors
from raftq_k8s.controllers.handover.transfer import Application
from raftq_k8s.controllers.handover.transfer_target import choose_successor, member_ordinal
from raftq_k8s.kube.client import KubeClient
from raftq_k8s.kube.errors import KubeError
from raftq_k8s.kube.objects import EndpointSlice
from raftq_k8s.kube.resources import ENDPOINT_SLICES, of_services
from raftq_k8s.node.raftq import Raftq
from raftq_k8s.node.serving_role import Leading, serving_role, watch_serving_role
from raftq_k8s.node.status import Failover, TransferCause
from raftq_k8s.raft.types import MemberId
from raftq_k8s.util.control_loop import ControlLoop

_CHECK_INTERVAL_S = 10.0
_ZONES_INTERVAL_S = 60.0
_STABLE_S = 60.0
_HOUR_S = 3600.0
_MAX_DOUBLINGS = 6

log = logging.getLogger(__name__)


def stable_time(target: MemberId, failed_transfers: int, failovers: Sequence[Failover], time_s: float) -> float:
    """Return the seconds for which `target` must stay preferred (see above). `time_s` is seconds since the epoch."""
    losses = sum(failover.from_ == target and time_s - failover.at < _HOUR_S for failover in failovers)
    return _STABLE_S * 2.0 ** min(max(0, losses - 1) + failed_transfers, _MAX_DOUBLINGS)


def zones_of_pods(slices: Iterable[EndpointSlice]) -> dict[str, str | None]:
    """Return the zone of each pod in these EndpointSlices, by pod name."""
    endpoints = (endpoint for each in slices for endpoint in each.endpoints or ())
    return {endpoint.target_ref.name: endpoint.zone for endpoint in endpoints if endpoint.target_ref is not None}


class Ranking:
    """The configured preference, and the pods' zones that it depends on."""

    def __init__(self, priorities: Mapping[int, int], zone: str, kube: KubeClient | None, service: str) -> None:
        """`priorities` maps ordinals to priorities, which are 0 by default. `zone` is empty if none is preferred.

        `service` is the agents' headless Service. The pods' zones are read from its EndpointSlices, because reading
        them from Nodes would need a cluster-wide RBAC permission.
        """
        self._priorities = priorities
        self._zone = zone
        self._kube = kube
        self._service = service
        self._loop = ControlLoop(log)
        self._zones: dict[str, str | None] = {}
        """The last known zone of each pod. A pod that is being replaced normally returns to its volume's zone."""
        self._situation: Hashable = None
        """The situation in which the zones were last requested."""
        self._reread_at = math.inf

    def rank(self, member: MemberId) -> tuple[int, bool]:
        """Return the member's rank as `(priority, is in the preferred zone)`. A higher rank is preferred."""
        priority = self._priorities.get(member_ordinal(member), 0)
        return priority, bool(self._zone) and self._zones.get(member) == self._zone

    async def read_zones(self, me: MemberId, peers: Iterable[MemberId], situation: Hashable, now: float) -> None:
        """Read the pods' availability zones if `situation`, which changes whenever a pod may have arrived, is new.

        Read them again once a minute until the leader `me` is in the preferred zone, and all its connected `peers` have
        been listed. Do nothing without Kubernetes, or if no zone is preferred.
        """
        if self._kube is None or not self._zone or (situation == self._situation and now < self._reread_at):
            return
        self._situation = situation
        self._reread_at = now + _ZONES_INTERVAL_S
        try:
            self._zones |= zones_of_pods(await self._kube.list(ENDPOINT_SLICES, labels=of_services(self._service)))
        except KubeError as error:
            self._loop.report(
                "cannot read the pods' availability zones, so the leader_zone setting may not take effect", error
            )
        else:
            self._loop.resolved("the pods' availability zones can be read again")
            if self._zones.get(me) == self._zone and all(each in self._zones for each in peers):
                self._reread_at = math.inf


@dataclass(eq=False, repr=False)
class PreferenceWatch:
    node: Raftq
    ranking: Ranking
    successors: Successors
    application: Application | None = None
    clock: Callable[[], float] = time.monotonic

    def __post_init__(self) -> None:
        self._changes = ControlLoop(log)
        if self.successors.readiness is not None:
            self.successors.readiness.subscribe(self._changes.enqueue)
        self._target: MemberId | None = None
        self._target_since = 0.0
        self._failed_transfers = 0
        """Number of failed leadership transfers to the member that is currently preferred."""
        self.due: MemberId | None = None
        """The member that has been preferred to this leader for as long as `stable_time` requires."""

    async def run(self) -> None:
        """Call `reconcile` and `update_zones` periodically until cancelled. A change calls `update_zones` at once."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(watch_serving_role(self.node, None, self._changes.enqueue))
            tasks.create_task(self._keep_updating_zones())
            while True:
                await self.reconcile()
                await asyncio.sleep(_CHECK_INTERVAL_S)

    async def _keep_updating_zones(self) -> None:
        while True:
            self._changes.dequeue()
            await self.update_zones()
            await self._changes.wait(_CHECK_INTERVAL_S)

    async def update_zones(self) -> None:
        """Read the zones when this member has become the leader, and when another has connected or become Ready.

        Any handover needs them, and must not wait for the Kubernetes API.
        """
        leadership = self.node.leadership()
        if leadership.role != "leader":
            return
        readiness = self.successors.readiness
        members = frozenset(
            (each.name, each.connected, readiness and readiness.health(each.name))
            for each in self.node.members.statuses()
        )
        status = self.node.status()
        await self.ranking.read_zones(status.member, status.connected, (leadership.term, members), self.clock())

    async def reconcile(self) -> None:
        target, now = await self._find_target(), self.clock()
        if target != self._target:
            self._target, self._target_since, self._failed_transfers = target, now, 0
        is_due = target is not None and now - self._target_since >= stable_time(
            target, self._failed_transfers, self.node.failovers(), time.time()
        )
        self.due = target if is_due else None

    def postpone(self, target: MemberId) -> None:
        """Record that a transfer to `target` is about to start. If this member keeps leading, it has failed."""
        if target == self.due:
            self.due, self._target_since = None, self.clock()
            self._failed_transfers += 1

    async def _find_target(self) -> MemberId | None:
        status = self.node.status()
        if not isinstance(serving_role(self.node, self.application), Leading) or self.node.state.paused is not None:
            return None
        own_rank = self.ranking.rank(status.member)
        if all(peer.preference <= own_rank for peer in self.successors.peers({})):
            return None
        peers = self.successors.peers(await self.successors.ask(LONG_WAIT_S))
        best = choose_successor((peer for peer in peers if peer.preference > own_rank), TransferCause.PREFERENCE)
        return None if best is None else best.name
