"""Transfers leadership to the preferred leader, as configured by `leader_priority` and `leader_zone`.

Members are ranked by their priority, and then by whether they run in the preferred zone. Both settings are the same on
all members. Only the leader acts, and it uses an ordinary leadership transfer to a member that is fit to lead (see
`transfer_target.py`). Ranks do not influence elections, so if no preferred member is fit, any other member leads.

To prevent flapping, the target must be the best choice for one minute before leadership moves. Each failed transfer
doubles that time. So does each loss of leadership by the target within the last hour, except the first. The maximum is
64 minutes.
"""

import asyncio
import logging
import time
from collections.abc import Callable, Iterable, Mapping, Sequence

import msgspec

from raftq_k8s.handover.successors import LONG_WAIT_S, Successors
from raftq_k8s.handover.transfer import Application, suspend_and_transfer
from raftq_k8s.handover.transfer_target import choose_successor
from raftq_k8s.kube.client import KubeClient
from raftq_k8s.kube.errors import KubeError
from raftq_k8s.kube.objects import EndpointSlice
from raftq_k8s.kube.resources import ENDPOINT_SLICES, of_services
from raftq_k8s.node.errors import NotLeader, NotStarted, TransferFailed
from raftq_k8s.node.raftq import Raftq
from raftq_k8s.node.serving_role import Leading, serving_role
from raftq_k8s.node.status import Failover, TransferCause
from raftq_k8s.raft.consensus import InvalidTransferTarget
from raftq_k8s.raft.types import MemberId
from raftq_k8s.util.control_loop import ControlLoop

_CHECK_INTERVAL_S = 10.0
_ZONES_INTERVAL_S = 60.0
_TRANSFER_TIMEOUT_S = 5.0
_STABLE_S = 60.0
_HOUR_S = 3600.0
_MAX_DOUBLINGS = 6

log = logging.getLogger(__name__)


class Preference(msgspec.Struct, frozen=True):
    priorities: Mapping[int, int] = {}
    """Priority of each member, by ordinal. Members that are not listed have priority 0."""
    zone: str = ""
    """Zone in which the leader should run. Empty if there is no preference."""

    def rank(self, member: MemberId, zones: Mapping[str, str | None]) -> tuple[int, bool]:
        """Return the member's rank as `(priority, is in the preferred zone)`. A higher rank is preferred as the leader.

        `zones` maps pod names to their availability zones.
        """
        ordinal = int(member.rpartition("-")[2])
        return self.priorities.get(ordinal, 0), bool(self.zone) and zones.get(member) == self.zone


def stable_time(target: MemberId, failed_transfers: int, failovers: Sequence[Failover], time_s: float) -> float:
    """Return how many seconds `target` must remain the preferred leader before leadership is transferred to it.

    The time is 60 seconds, and grows if transfers to `target` failed or if it repeatedly lost leadership within the
    last hour. `time_s` is the current time in seconds since the epoch.
    """
    losses = sum(failover.from_ == target and time_s - failover.at < _HOUR_S for failover in failovers)
    return _STABLE_S * 2.0 ** min(max(0, losses - 1) + failed_transfers, _MAX_DOUBLINGS)


def zones_of_pods(slices: Iterable[EndpointSlice]) -> dict[str, str | None]:
    """Return the zone of each pod in these EndpointSlices, by pod name."""
    endpoints = (endpoint for each in slices for endpoint in each.endpoints or ())
    return {endpoint.target_ref.name: endpoint.zone for endpoint in endpoints if endpoint.target_ref is not None}


class PreferenceController:
    def __init__(
        self,
        node: Raftq,
        preference: Preference,
        *,
        kube: KubeClient | None,
        service: str,
        successors: Successors,
        application: Application | None = None,
        is_shutting_down: Callable[[], bool] = lambda: False,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        """Create a controller that transfers leadership to the preferred member. `clock` returns seconds.

        `service` is the agents' headless Service. The pods' zones are read from its EndpointSlices, because reading
        them from Nodes would need a cluster-wide RBAC permission.
        """
        self._node = node
        self._preference = preference
        self._kube = kube
        self._service = service
        self._successors = successors
        successors.preference = self._rank
        self._application = application
        self._is_shutting_down = is_shutting_down
        self._clock = clock
        self._loop = ControlLoop(log)
        self._zones: Mapping[str, str | None] = {}
        self._zones_read_at = float("-inf")
        self._target: MemberId | None = None
        self._target_since = 0.0
        self._failed_transfers = 0
        """Number of failed leadership transfers to the member that is currently preferred."""

    async def run(self) -> None:
        """Call `reconcile` periodically until cancelled."""
        while True:
            await self.reconcile()
            await asyncio.sleep(_CHECK_INTERVAL_S)

    async def reconcile(self) -> None:
        """Transfer leadership to another member if that member has been the preferred leader for long enough.

        `stable_time` computes the required time, which is at least 60 seconds.
        """
        target = await self._find_target()
        now = self._clock()
        if target != self._target:
            self._target, self._target_since, self._failed_transfers = target, now, 0
        if target is None:
            return
        wait_s = stable_time(target, self._failed_transfers, self._node.failovers(), time.time())
        if now - self._target_since >= wait_s:
            self._target_since = now
            await self._transfer(target)

    async def _find_target(self) -> MemberId | None:
        status = self._node.status()
        if (
            not isinstance(serving_role(self._node, self._application), Leading)
            or status.transferring
            or self._node.state.paused is not None
            or self._is_shutting_down()
        ):
            return None
        await self._read_zones(status.member)
        own_rank = self._rank(status.member)
        if all(peer.preference <= own_rank for peer in self._successors.peers({})):
            return None
        peers = self._successors.peers(await self._successors.ask(LONG_WAIT_S))
        best = choose_successor((peer for peer in peers if peer.preference > own_rank), TransferCause.PREFERENCE)
        return None if best is None else best.name

    def _rank(self, member: MemberId) -> tuple[int, bool]:
        return self._preference.rank(member, self._zones)

    async def _read_zones(self, me: MemberId) -> None:
        """Read the pods' availability zones from the EndpointSlices of the headless Service.

        The zones are read at most once a minute.

        Do nothing without Kubernetes, if no zone is preferred, or if this leader is already in the preferred zone.
        """
        zone, now = self._preference.zone, self._clock()
        if self._kube is None or zone in ("", self._zones.get(me)) or now - self._zones_read_at < _ZONES_INTERVAL_S:
            return
        self._zones_read_at = now
        try:
            self._zones = zones_of_pods(await self._kube.list(ENDPOINT_SLICES, labels=of_services(self._service)))
        except KubeError as error:
            self._loop.report(
                "cannot read the pods' availability zones, so the leader_zone setting may not take effect", error
            )
        else:
            self._loop.resolved("the pods' availability zones can be read again")

    async def _transfer(self, target: MemberId) -> None:
        try:
            leader = await suspend_and_transfer(
                self._node, self._application, target, _TRANSFER_TIMEOUT_S, TransferCause.PREFERENCE
            )
        except (NotLeader, NotStarted, TransferFailed, InvalidTransferTarget) as error:
            self._failed_transfers += 1
            log.warning(
                "an attempt to transfer leadership to the preferred leader %s failed: %s; retrying later if this "
                "member is still the leader",
                target,
                error,
            )
        else:
            log.info("transferred leadership to %s (the preferred leader is %s)", leader, target)
