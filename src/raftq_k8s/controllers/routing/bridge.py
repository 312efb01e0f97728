"""Keeps the former leader in the Services that select the label while the label moves. `bridge_rules.py` has the rules.

After its election, the leader lists the Services and their EndpointSlices, and copies the former leader's endpoints.
The label controller waits for that (`wait_until_prepared`). The leader then polls Kubernetes' slices until it can
withdraw the copies. For the rest of its term, it only checks that the bridge's slices stay empty.
"""

import asyncio
import logging
from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from raftq_k8s.controllers.context import Context
from raftq_k8s.controllers.handover.peer_health import PeerHealth
from raftq_k8s.controllers.handover.successors import SHORT_WAIT_S
from raftq_k8s.controllers.own_address import OwnRoute
from raftq_k8s.controllers.pod_model import LeaderAnnotations
from raftq_k8s.controllers.pods.readiness import PodReadiness
from raftq_k8s.controllers.routing import bridge_rules
from raftq_k8s.controllers.routing.bridge_rules import Situation, Target
from raftq_k8s.controllers.routing.bridged_ports import BridgedPorts
from raftq_k8s.controllers.routing.direct_route import DirectRouteController
from raftq_k8s.controllers.routing.role import RoutingRole
from raftq_k8s.controllers.routing.services import RECENT_S, LabelServices
from raftq_k8s.controllers.routing.slice_rules import RouteDecision
from raftq_k8s.controllers.routing.slices import REPAIR_S, OwnSlices, Slices
from raftq_k8s.kube.errors import KubeError, KubeForbidden, KubeInvalid, KubeUnreachable
from raftq_k8s.kube.objects import Service
from raftq_k8s.kube.resources import managed_by
from raftq_k8s.kube.runtime import Reconciler, Result, RetryDelays
from raftq_k8s.kube.slice_writes import MANAGER, WriteSlice
from raftq_k8s.node.raftq import Raftq
from raftq_k8s.node.serving_role import Leading
from raftq_k8s.node.status import MemberStatus
from raftq_k8s.raft.types import MemberId, Term
from raftq_k8s.util.control_loop import all_completed, loop_time

FIRST_POLL_S: Final = 0.1
LONGEST_POLL_S: Final = 2.0
"""Limits of the interval at which a member reads the slices while it waits to withdraw a copy."""
_PREDECESSOR_POLL_S: Final = 0.2

log = logging.getLogger(__name__)


def setup(context: Context) -> None:
    if (own := context.settings.bridge) is not None:
        context.on_role_change(context.manager.add("bridge", BridgeController(context, own)).look_for_changes)


@dataclass
class _Period:
    """The time since the leader or this member's role last changed."""

    leader: MemberId | None = None
    own_term: LeaderAnnotations | None = None
    """The term in which this member leads, or `None` if it does not."""
    began_at: float = field(default_factory=loop_time)
    prepared: asyncio.Event = field(default_factory=asyncio.Event)
    """Set once the label no longer waits for the bridge."""
    is_assigned: bool = False
    """Whether this leader has given each Service a slice."""
    rejection: str | None = None
    situation: tuple[Slices, Situation] | None = None
    """The last situation, with the list of the bridge's slices after which it was read."""

    @property
    def age_s(self) -> float:
        return loop_time() - self.began_at


class BridgeController(Reconciler):
    def __init__(self, context: Context, own: OwnRoute) -> None:
        super().__init__(log, RetryDelays(rejected_cap=60.0))
        settings = context.settings
        self._node = context.node
        self._own = own
        self._pod_set = settings.pods
        self._readiness = context.manager.get(PodReadiness)
        self._routing_role = context.manager.get(RoutingRole)
        self.services = LabelServices(context)
        families = [each.address_type for each in own.endpoints]
        pool = {*bridge_rules.slice_names(settings.pods.statefulset, family) for family in families}
        direct_route = context.manager.find(DirectRouteController)
        self._bridged = direct_route.bridged if direct_route else BridgedPorts()
        self._slices = OwnSlices(context, own.pod, pool, managed_by(MANAGER), self._loop)
        self._period = _Period()
        self._returned_to: frozenset[Target] = frozenset()
        self._is_watching_copies = False
        """Whether this member may have to change a copy when a pod changes."""
        self._pods_changed_at = 0.0
        self._readiness.subscribe(self._pods_changed)
        self._routing_role.subscribe(self.look_for_changes)

    @property
    def rejection(self) -> str | None:
        """Why the API has rejected a write of this leader, as an outdated admission policy does. Normally `None`."""
        return self._period.rejection

    def look_for_changes(self) -> None:
        """Begin a new period, and wake the controller, if the leader or this member's role has changed."""
        role, leader = self._routing_role.current(), self._node.leadership().leader
        own_term = LeaderAnnotations.by(role) if isinstance(role, Leading) else None
        if (leader, own_term) != (self._period.leader, self._period.own_term):
            self._period.prepared.set()
            self._period = _Period(leader, own_term)
            self.enqueue()

    def _pods_changed(self) -> None:
        if self._is_watching_copies:
            self._pods_changed_at = loop_time()
            self.enqueue()

    async def wait_until_prepared(self, term: Term) -> None:
        """Wait until this member, as the leader of `term`, has written the copies or the API has rejected them.

        Once this call has returned or was cancelled, the bridge assumes that the pod may have the label.
        """
        self.look_for_changes()
        period = self._period
        if period.own_term is not None and period.own_term.term == term:
            try:
                await period.prepared.wait()
            finally:
                period.prepared.set()

    async def reconcile(self) -> Result:
        self.look_for_changes()
        period = self._period
        self._slices.forget()
        may_be_transient = False
        try:
            return await (self._clean_up(period) if period.own_term is None else self._lead(period))
        except KubeInvalid as error:
            period.rejection = str(error)
            raise
        except KubeUnreachable:
            may_be_transient = True  # the label waits for the retry, within its own time limit
            raise
        finally:
            if not may_be_transient:
                period.prepared.set()

    def describe_failure(self, error: KubeError) -> str:
        problem = "cannot update the bridge, so Services that select the label may be empty while the leader changes"
        if isinstance(error, KubeForbidden):
            return (
                f"{problem}. If an RBAC permission is missing, allow this pod's ServiceAccount to list Services and to "
                "write the bridge's EndpointSlices (docs/rbac.md). To do without the bridge, set the chart value "
                "bridge.enabled to false"
            )
        if isinstance(error, KubeInvalid):
            return f"{problem}. If a raftq admission policy is outdated, apply deploy/manifests/admission.yaml again"
        return f"{problem} (will retry)"

    async def _lead(self, period: _Period) -> Result:
        if not period.is_assigned:
            await all_completed((self._list_services(), self._list_slices()))
        if not await self._slices.update(partial(self._decide, period)):
            return Result(requeue=True)
        period.is_assigned = True
        return Result(requeue_after=await self._watch_copies(period) or REPAIR_S)

    async def _list_services(self) -> None:
        await self.services.list()

    async def _list_slices(self) -> None:
        self._returned_to |= bridge_rules.targets_with(self._own.pod, self._unreserved(await self._slices.read()))

    def _unreserved(self, slices: Slices) -> Slices:
        reserved = self._bridged.slice_names
        return {name: each for name, each in slices.items() if name not in reserved}

    async def _clean_up(self, period: _Period) -> Result:
        if period.age_s < bridge_rules.LIMIT_S:
            self._is_watching_copies = False
            return Result(requeue_after=bridge_rules.LIMIT_S - period.age_s)
        self._returned_to = frozenset()
        if not await self._slices.update(partial(self._decide, period)):
            return Result(requeue=True)
        without_copies_s = bridge_rules.LIMIT_S if period.leader is None else None
        return Result(requeue_after=await self._watch_copies(period) or without_copies_s)

    def _concerns_copies(self, slices: Slices) -> bool:
        return bool(self._returned_to) or any(each.endpoints for each in slices.values())

    async def _watch_copies(self, period: _Period) -> float | None:
        """Return the seconds until the next poll, or `None` if there is no copy to look after."""
        slices = self._unreserved(await self._slices.read())
        self._is_watching_copies = self._concerns_copies(slices)
        if not self._is_watching_copies:
            return None
        has_other_pod = any(pod.name != period.leader for each in slices.values() for pod in each.pods)
        quiet_s = loop_time() - max(period.began_at, self._pods_changed_at)  # Kubernetes acts just after a pod changes
        poll_s = min(max(FIRST_POLL_S, quiet_s / 2), LONGEST_POLL_S if has_other_pod else REPAIR_S)
        left_s = bridge_rules.LIMIT_S - period.age_s
        return min(poll_s, left_s) if left_s > 0 else poll_s

    async def _decide(self, period: _Period, pool: Slices) -> list[RouteDecision]:
        # The round after a successful write only confirms it, and must not delay the label with another request.
        if period.situation is None or period.situation[0] is not pool or self._returned_to:
            period.situation = pool, await self._read_situation(period, self._unreserved(pool))
        _, situation = period.situation
        slices = self._unreserved(pool)
        self.look_for_changes()
        if period is not self._period:
            return []  # the next reconciliation is already queued
        if period.own_term is None:
            return list(bridge_rules.decide_removals(slices, situation))
        self._returned_to = bridge_rules.track_returns(
            self._returned_to, slices, self._own.pod, situation, label_may_move=period.prepared.is_set()
        )
        decisions = list(
            bridge_rules.decide_leader_writes(
                self._pod_set.statefulset,
                slices,
                self._own,
                period.own_term,
                situation,
                self._returned_to,
                self._bridged.slice_names,
            )
        )
        if not self._returned_to and all(map(_only_fences, decisions)):
            period.prepared.set()
        return decisions

    async def _read_situation(self, period: _Period, slices: Slices) -> Situation:
        """Read the Services and Kubernetes' slices, unless the bridge is empty and needs no further preparation."""
        services: Sequence[Service] = ()
        if self._concerns_copies(slices) or (period.own_term is not None and not period.is_assigned):
            services = await self.services.list(max_age_s=RECENT_S)
        names = {each.metadata.name for each in services[: bridge_rules.MAX_SERVICES]}
        names |= {each.service for each in slices.values() if each.endpoints and each.service}
        kubernetes_slices = await self.services.list_slices(names)
        return Situation(
            services=services,
            kubernetes_slices=kubernetes_slices,
            find_pod=self._readiness.pod,
            label_key=self._pod_set.label_key,
            since_change_s=period.age_s,
            silent=_silent_leaders(self._node, MemberId(self._own.pod.name)),
        )


def _silent_leaders(node: Raftq, member: MemberId) -> set[MemberId]:
    """Return the members whose last leadership may have ended in silence, and that have not answered since."""
    reasons = {each.from_: each.reason for each in node.failovers() if each.from_ is not None}
    silent = {name for name, reason in reasons.items() if reason in ("silent", "unknown")} - {member}
    return silent and silent - {each.name for each in node.members.statuses() if each.match_index}


def _only_fences(decision: RouteDecision) -> bool:
    """Return whether a decision leaves the addresses as they are, so that the label need not wait for it."""
    return decision is None or (
        isinstance(decision, WriteSlice) and decision.endpoints == (decision.on.endpoints or ())
    )


def keeps_serving(answer: PeerHealth) -> bool:
    """Return whether an agent's answer shows a working application in a pod that is not shutting down."""
    listens = not answer.listeners.lost and not answer.silent_ports
    return answer.application_healthy and answer.may_lead and answer.pod_ready is True and listens


class Predecessor:
    """Tells a new leader whether the pod that still has the label keeps serving its clients.

    While that pod serves, the label can wait for a slow bridge, and no connection fails. After a crash, a deletion or
    the loss of a node, waiting could lengthen the outage. Kubernetes reports those late, and only the former leader
    knows why it has handed over, so the new leader asks that pod's agent. An agent that is merely slow to answer is
    asked again, because a busy machine delays both the answer and the bridge. The exception is a former leader that
    has gone silent in Raft too, which the bridge would not copy.
    """

    def __init__(self, context: Context) -> None:
        self._node = context.node
        self._member = context.settings.member
        self._readiness = context.manager.get(PodReadiness)
        self._ask = context.ask_peer

    async def wait_while_serving(self, first_answer_s: float) -> None:
        """Wait until no other pod serves with the label. A silent member must answer within `first_answer_s`."""
        timeout_s = first_answer_s
        while (holder := self._holder()) is not None and await self._may_serve(holder, timeout_s):
            timeout_s = max(first_answer_s, SHORT_WAIT_S)
            await asyncio.sleep(_PREDECESSOR_POLL_S)

    async def _may_serve(self, holder: MemberStatus, timeout_s: float) -> bool:
        if holder.http_address is None:
            return False
        answer = await self._ask(holder.http_address, timeout_s, check_api=False)
        if answer is None:
            is_heard_in_raft = (holder.last_seen_ms or 0.0) < 1000 * SHORT_WAIT_S
            return is_heard_in_raft and holder.name not in _silent_leaders(self._node, self._member)
        return keeps_serving(answer)

    def _holder(self) -> MemberStatus | None:
        own = self._readiness.pod(self._member)
        if own is not None and own.health.terminating:
            return None  # waiting would delay this agent's shutdown, which the label controller's next request starts
        for each in self._node.members.statuses():
            pod = self._readiness.pod(each.name)
            if each.name != self._member and each.connected and pod is not None and pod.is_serving:
                return each
        return None
