"""Adds a new leader's address to the Services that select the label, and removes it again (see `bridge_rules.py`).

After its election, the leader lists the Services and the bridge's EndpointSlices, and writes its address. The label
controller waits a moment for that (`wait_until_tried`). The leader then polls the Services' own slices until they have
its pod. For the rest of its term, it only checks that the bridge's slices stay empty.

The removal of the leader's own address is urgent, so it waits neither for a slow read nor for `Retry-After`.
"""

import asyncio
import contextlib
import logging
import math
from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from raftq_k8s.controllers.context import Context
from raftq_k8s.controllers.own_address import OwnEndpoint, OwnRoute
from raftq_k8s.controllers.pod_model import LeaderAnnotations
from raftq_k8s.controllers.pods.readiness import PodReadiness, WatchedPod
from raftq_k8s.controllers.routing import bridge_rules
from raftq_k8s.controllers.routing.hold import LabelHold
from raftq_k8s.controllers.routing.services import LabelServices
from raftq_k8s.controllers.routing.slice_rules import RouteDecision
from raftq_k8s.controllers.routing.slices import REPAIR_S, OwnSlices, Slices
from raftq_k8s.kube.errors import KubeError, KubeForbidden
from raftq_k8s.kube.objects import PodReference
from raftq_k8s.kube.resources import managed_by
from raftq_k8s.kube.retry_delays import RetryDelays
from raftq_k8s.kube.runtime import Reconciler, Result
from raftq_k8s.kube.slice_writes import MANAGER
from raftq_k8s.node.serving_role import Leading
from raftq_k8s.raft.types import MemberId, Term
from raftq_k8s.util.control_loop import all_completed, loop_time

FIRST_POLL_S: Final = 0.1
RELIST_S: Final = 2.0
"""Seconds after which the leader lists the Services and the bridge's slices again, if it still needs them."""

log = logging.getLogger(__name__)


def setup(context: Context) -> None:
    if (own := context.settings.bridge) is not None:
        context.on_role_change(context.manager.add("bridge", BridgeController(context, own)).look_for_changes)


@dataclass
class _Period:
    """What this member has found out since the leader or its own role last changed."""

    leader: MemberId | None = None
    own_term: LeaderAnnotations | None = None
    """The term in which this member leads, or `None` if it does not."""
    began_at: float = field(default_factory=loop_time)
    listed_at: float = -math.inf
    endpoints: Sequence[OwnEndpoint] = ()
    caught_up: set[bridge_rules.Target] = field(default_factory=set)
    is_finished: bool = False
    """Whether Kubernetes has caught up with all Services or, on other members, whether the clean-up is done."""
    tried: asyncio.Event = field(default_factory=asyncio.Event)

    @property
    def age_s(self) -> float:
        return loop_time() - self.began_at


class BridgeController(Reconciler):
    def __init__(self, context: Context, own: OwnRoute) -> None:
        super().__init__(log, RetryDelays(rejected_cap=60.0))
        settings = context.settings
        self._node = context.node
        self._own = own
        self._statefulset = settings.pods.statefulset
        self._readiness = context.manager.get(PodReadiness)
        self._hold = context.manager.get(LabelHold)
        self._services = LabelServices(context.client, self._readiness, settings.pods, settings.member)
        pool = {
            name for each in own.endpoints for name in bridge_rules.slice_names(self._statefulset, each.address_type)
        }
        self._slices = OwnSlices(context.client, context.node, own.pod, pool, managed_by(MANAGER), self._loop)
        self._period = _Period()
        self._pod_state: object = None
        self._reading: asyncio.Timeout | None = None
        self.has_failed = False
        """Whether the leader's last attempt has failed, for example because a permission is missing."""
        self._readiness.subscribe(self.look_for_changes)
        self._hold.subscribe(self.look_for_changes)

    def look_for_changes(self) -> None:
        """Wake the controller if the leadership, or the label or readiness of this member's pod, has changed."""
        role, leader = self._hold.routing_role(), self._node.leadership().leader
        own_term = LeaderAnnotations.by(role) if isinstance(role, Leading) else None
        if (leader, own_term) != (self._period.leader, self._period.own_term):
            self._period.tried.set()
            self._period = _Period(leader, own_term)
            self.enqueue()
        pod = self._readiness.pod(self._own.pod.name)
        if (state := pod and (pod.metadata.uid, pod.health, pod.labels)) != self._pod_state:
            self._pod_state = state
            self.enqueue()
        if self._reading is not None and not self._reading.expired() and self.is_urgent():
            self._reading.reschedule(0)

    def is_urgent(self) -> bool:
        may_publish = self._period.own_term is not None and self._publishable_pod(self._period) is not None
        return self._slices.may_route_here and not may_publish

    async def wait_until_tried(self, term: Term) -> None:
        """Wait until this member, as the leader of `term`, has added its address to the Services or has failed to."""
        self.look_for_changes()
        if self._period.own_term is not None and self._period.own_term.term == term:
            await self._period.tried.wait()

    async def reconcile(self) -> Result:
        self.look_for_changes()
        period = self._period
        try:
            result = await (self._clean_up(period) if period.own_term is None else self._lead(period))
        except KubeError:
            self.has_failed = True
            raise
        finally:
            period.tried.set()
        self.has_failed = result.requeue
        return result

    def describe_failure(self, error: KubeError) -> str:
        problem = "cannot update the bridge, so Services that select the label may be empty while the leader changes"
        if isinstance(error, KubeForbidden):
            return (
                f"{problem}. If an RBAC permission is missing, allow this pod's ServiceAccount to list Services and to "
                "write the bridge's EndpointSlices (docs/rbac.md). To do without the bridge, set bridge.enabled=false"
            )
        return f"{problem} (will retry)"

    async def _lead(self, period: _Period) -> Result:
        update = partial(self._slices.update, partial(self._decide, period))
        try:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(None) as self._reading:
                    try:
                        await self._read(period)
                    finally:
                        self._reading = None
        except KubeError as error:
            if not error.retry_after_s:
                await update()  # write the term and remove stale addresses, even if the Services are unknown
            raise
        if not await update():
            return Result(requeue=True)
        if not self._slices.may_route_here:
            return Result(requeue_after=REPAIR_S)
        poll_s = min(max(FIRST_POLL_S, period.age_s / 2), REPAIR_S)
        left_s = bridge_rules.UNLABELLED_S - period.age_s
        return Result(requeue_after=min(poll_s, left_s) if left_s > 0 else poll_s)

    async def _read(self, period: _Period) -> None:
        """Read what the leader's decision depends on. The removal of its address needs only the bridge's slices."""
        pod = self._publishable_pod(period)
        if is_old := loop_time() - period.listed_at >= RELIST_S:
            self._slices.forget()
        if pod is None or period.is_finished:
            return
        if is_old:
            await all_completed((self._list_services(period, pod), self._list_slices()))
        if pod.is_serving:
            slices = await self._services.list_slices({each.service for each in period.endpoints})
            period.caught_up |= bridge_rules.caught_up(slices, self._own.pod)
            period.is_finished = all((each.service, each.address_type) in period.caught_up for each in period.endpoints)

    async def _list_services(self, period: _Period, pod: WatchedPod) -> None:
        period.endpoints = bridge_rules.own_endpoints(await self._services.list(), self._own, pod.ports)
        period.listed_at = loop_time()

    async def _list_slices(self) -> None:
        await self._slices.read()

    def _publishable_pod(self, period: _Period) -> WatchedPod | None:
        pod = self._readiness.pod(self._own.pod.name)
        return pod if pod is not None and bridge_rules.may_publish(pod, self._own.pod, period.age_s) else None

    async def _decide(self, period: _Period, slices: Slices) -> list[RouteDecision]:
        self.look_for_changes()
        if period is not self._period:
            return []  # the next reconciliation is already queued
        if period.own_term is None:
            return list(bridge_rules.decide_removals(slices, partial(self._is_stale, period)))
        endpoints = period.endpoints if self._publishable_pod(period) else ()
        return list(
            bridge_rules.decide_leader_writes(
                self._statefulset, slices, self._own, period.own_term, endpoints, period.caught_up
            )
        )

    async def _clean_up(self, period: _Period) -> Result:
        is_due = not period.is_finished and period.age_s >= bridge_rules.CLEAN_UP_S
        if is_due or self._slices.may_route_here:
            self._slices.forget()
            if not await self._slices.update(partial(self._decide, period)):
                return Result(requeue=True)
        if is_due and period.leader is not None:
            period.is_finished = not any(each.pods for each in (await self._slices.read()).values())
        return Result(
            requeue_after=None
            if period.is_finished
            else bridge_rules.CLEAN_UP_S - period.age_s % bridge_rules.CLEAN_UP_S
        )

    def _is_stale(self, period: _Period, published: PodReference) -> bool:
        return bridge_rules.is_stale(published, self._readiness.pod(published.name), self._own.pod, period.age_s)
