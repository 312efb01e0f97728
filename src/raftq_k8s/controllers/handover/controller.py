"""Starts and repeats the transfers of the leadership for a shutdown, a preference or a leader that cannot serve.

`decision.py` decides whether to transfer and to which member. This controller collects the inputs for that decision
and carries it out. It runs when a pod, a listener, the health check or the leadership changes, and once a second on the
leader. Only a leader with a cause to hand over, or with a lost port, sends requests: it then queries the other agents'
health each time, except while it waits to repeat a failed attempt.

An application that the agent starts has its own rule for a failed start (see `features/application/`).
"""

import asyncio
import logging
import math
import time
from collections.abc import Callable, Sequence
from dataclasses import KW_ONLY, dataclass, field
from functools import partial
from typing import Final, Protocol

from raftq_k8s.controllers.handover.decision import (
    HandOver,
    KeepLeadership,
    LeaderHealth,
    StayReason,
    decide_handover,
    find_causes,
    holder_to_return_to,
    rests_on_closed_port,
)
from raftq_k8s.controllers.handover.disk_stall import DiskStall
from raftq_k8s.controllers.handover.health_history import FullVolumeHistory, ReadinessHistory
from raftq_k8s.controllers.handover.listeners import Listeners, counting_ports, open_ports
from raftq_k8s.controllers.handover.peer_health import PeerHealth
from raftq_k8s.controllers.handover.preference import PreferenceWatch
from raftq_k8s.controllers.handover.successors import LONG_WAIT_S, SHORT_WAIT_S, Answers, Successors
from raftq_k8s.controllers.handover.transfer import Transfers
from raftq_k8s.controllers.handover.transfer_target import UNSELECTED, PodHealth
from raftq_k8s.kube.errors import KubeError
from raftq_k8s.node.errors import NotLeader, NotStarted, TransferFailed
from raftq_k8s.node.raftq import Raftq
from raftq_k8s.node.serving_role import leads_for_sure, watch_serving_role
from raftq_k8s.node.status import TransferCause
from raftq_k8s.raft.consensus import InvalidTransferTarget
from raftq_k8s.raft.types import MemberId
from raftq_k8s.status.routing import PortReport
from raftq_k8s.util.control_loop import ControlLoop

_POLL_S: Final = 1.0
_TRANSFER_TIMEOUT_S: Final = 5.0
_FIRST_RETRY_S: Final = 0.25
_MAX_RETRY_S: Final = 4.0
_FRESH_S: Final = 0.05
"""The age up to which a member's answer shows that it still listens. Normally, a decision takes less time."""

log = logging.getLogger(__name__)


class HealthCheck(Protocol):
    """The health check of an application that runs in every pod. `PermanentApplicationWatch` implements it."""

    has_failed: bool

    def subscribe(self, listener: Callable[[], object]) -> None: ...

    @property
    def is_healthy(self) -> bool: ...

    @property
    def unhealthy_for_s(self) -> float: ...


@dataclass(eq=False, repr=False)
class HandoverController:
    node: Raftq
    member: MemberId
    _: KW_ONLY
    transfers: Transfers
    successors: Successors
    health_check: HealthCheck | None = None
    preference: PreferenceWatch | None = None
    disk_stall: DiskStall = field(default_factory=DiskStall)
    may_lead: bool = True
    """False with the setting `nofailover`."""
    label_holder: Callable[[], MemberId | None] = lambda: None
    clock: Callable[[], float] = time.monotonic

    def __post_init__(self) -> None:
        self._readiness = self.successors.readiness
        self.follows_readiness = self.successors.follows_readiness
        self._listener_watch = self.successors.listener_watch
        self._loop = ControlLoop(log)
        self._history = ReadinessHistory(self.clock())
        self._full_volume = FullVolumeHistory()
        self._others: Sequence[Listeners] = ()
        """The listeners of the other members, according to their latest answers."""
        self._is_drained = False
        self._retry_at = -math.inf
        self._deciding: asyncio.Timeout | None = None
        self.blocked: StayReason | None = None
        """The reason why this member keeps its leadership although it is unhealthy, or `None` if there is none."""
        self.transfers.subscribe(self.successors.record_attempt)
        if self.preference is not None:
            self.transfers.subscribe(self.preference.postpone)
        if self._readiness is not None:
            self._readiness.subscribe(self._on_change)
        if self.health_check is not None:
            self.health_check.subscribe(self._loop.enqueue)
        if self._listener_watch is not None:
            self._listener_watch.subscribe(self._on_listeners_changed)

    @property
    def closed_port(self) -> int | None:
        """A port whose lost listener shows that this pod's application has crashed. Normally `None`.

        A port on which another member listens is preferred, because only such a port can cause a handover.
        """
        closed = self._closed_ports()
        return min(closed & open_ports(self._others) or closed, default=None)

    def port_report(self) -> PortReport | None:
        """Return the state of the routed ports, or `None` if this member does not lead or checks no ports."""
        if self._listener_watch is None or self.node.leadership().role != "leader":
            return None
        return self._listener_watch.report(self._history.serving_for_s(self.clock()))

    def peer_health(self) -> PeerHealth:
        """Return this member's health. The leader queries this from each member to choose its successor."""
        now, pod = self.clock(), self._own_pod()
        self._check_listeners()
        self._record_history()
        status = self.node.status()
        eligible = self.may_lead and not self._is_drained
        return PeerHealth(
            application_healthy=self.health_check is None or self.health_check.is_healthy,
            may_lead=eligible and not (status.is_loading or status.is_disk_stalled),
            handover_ages_s=tuple(now - at for at in self._history.handovers),
            pod_ready=None if pod is None else pod.ready,
            reaches_api=None if self._readiness is None else self._readiness.reaches_api,
            ready_as_follower=self._history.ready_as_follower,
            listeners=self.successors.own_listeners,
            silent_ports=frozenset() if self._listener_watch is None else self._listener_watch.silent_ports,
            disk_wait_s=status.disk_wait_ms / 1000,
            incarnation=status.incarnation if status.connected and status.waiting_for is None else "",
            eligible=eligible,
        )

    async def transfer_on_request(self, target: MemberId | None, timeout_s: float) -> MemberId:
        """Make one attempt to transfer the leadership for a client, and return the new leader.

        Raises the errors of `Raftq.transfer_leadership`.
        """
        if self.disk_stall.lacks_quorum:
            raise InvalidTransferTarget(
                "cannot transfer leadership, because the leader's disk has stalled and too few other voters can write "
                "to elect a successor; repair a volume first"
            )
        if target is None:
            target = await self.successors.choose(TransferCause.REQUESTED)
        else:
            await self.successors.check_target(target)
        return await self.transfers.attempt(target, TransferCause.REQUESTED, timeout_s)

    def drain(self) -> None:
        """Hand the leadership over now and whenever this member leads again, because the member is shutting down."""
        self._is_drained, self._retry_at = True, -math.inf
        if self._deciding is not None:  # the shutdown cannot wait for a slow Kubernetes API
            self._deciding.reschedule(0)
        self._loop.succeeded()
        self._loop.enqueue()

    @property
    def is_transferring(self) -> bool:
        return self.transfers.in_progress > 0

    async def run(self) -> None:
        """Call `reconcile` whenever one of its inputs may have changed, until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(watch_serving_role(self.node, None, self._on_change))
            while True:
                self._loop.dequeue()
                await self.reconcile()
                retry_s = self._retry_at - self.clock()
                wait_s = retry_s if retry_s > 0 else _POLL_S  # no event announces a full or stalled volume
                await self._loop.wait(wait_s if self.node.leadership().role == "leader" else None)

    async def reconcile(self) -> None:
        """If this member leads and has a cause to hand over, do what `decide_handover` says."""
        self._full_volume.observe(is_full=self.node.status().volume_full)
        has_lost_port = bool(self.successors.own_listeners.lost)  # only the others may know whether that port counts
        if not self._leads() or not (find_causes(leader := self._leader_health()) or has_lost_port):
            self._stay(None)
            self._loop.succeeded()
            self._retry_at = -math.inf
            return
        if self.clock() < self._retry_at:
            return
        try:
            async with asyncio.timeout(None) as self._deciding:
                decision = await self._ask_and_decide(leader)
        except (KubeError, TimeoutError) as error:
            if isinstance(error, KubeError) and not self._is_drained:
                self._retry_later(StayReason.API_UNAVAILABLE, error, error.retry_after_s)
            return
        finally:
            self._deciding = None
        if isinstance(decision, HandOver):
            await self._hand_over(decision)
        else:
            self._stay(None if decision is None else decision.reason)

    async def _ask_and_decide(self, leader: LeaderHealth) -> HandOver | KeepLeadership | None:
        asked_at = self.clock()
        answers = await self._ask(leader, partial(self._finds_holder, leader))
        decision = self._decide(answers)
        if not isinstance(decision, HandOver):
            return decision
        may_lack_answers = self._finds_holder(leader, answers)
        await self._confirm(decision.cause)
        leader = self._leader_health()
        if leader.has_crashed and not leader.drained and self.clock() - asked_at > _FRESH_S:
            # Whatever crashed this application may have crashed the others meanwhile.
            answered = set(answers)
            answers = await self._ask(leader, answered.issubset)
        if may_lack_answers and not self._finds_holder(self._leader_health(), answers):
            return await self._ask_and_decide(self._leader_health())
        return self._decide(answers)

    def _finds_holder(self, leader: LeaderHealth, answers: Answers) -> bool:
        return holder_to_return_to(leader, self.successors.peers(answers)) is not None

    async def _ask(self, leader: LeaderHealth, is_enough: Callable[[Answers], bool]) -> Answers:
        if leader.drained:
            answers = await self.successors.ask_quickly()
        else:
            needs_answers = self.health_check is not None or leader.has_lost_api
            timeout_s = LONG_WAIT_S if needs_answers else SHORT_WAIT_S
            answers = await self.successors.ask(timeout_s, check_api=leader.has_lost_api, is_enough=is_enough)
        self._others = [answer.listeners for answer in answers.values()]
        if self._listener_watch is not None:
            self._listener_watch.remember(open_ports(self._others))
        return answers

    async def _confirm(self, cause: TransferCause) -> None:
        """List the pods again if the handover rests on the Kubernetes API. Raises `KubeError`.

        For a closed port, also list the Services, which may no longer route to that port.
        """
        if self._readiness is None or cause is TransferCause.SHUTDOWN:
            return
        if cause is TransferCause.APPLICATION_UNHEALTHY and not rests_on_closed_port(cause, self._leader_health()):
            return
        if cause is TransferCause.API_UNREACHABLE:  # the API may have just returned for all members
            await self._readiness.test_contact()
        elif cause is TransferCause.APPLICATION_UNHEALTHY and self._listener_watch is not None:
            await asyncio.gather(self._readiness.refresh(), self._listener_watch.confirm_ports())
        elif self.follows_readiness or cause is TransferCause.POD_NOT_SELECTED:
            await self._readiness.refresh()  # the watch may be behind, and without the API no label could move

    def _leads(self) -> bool:
        status = self.node.status()
        return leads_for_sure(status) and not status.transferring

    def _on_change(self) -> None:
        self._check_listeners()
        self._on_listeners_changed()

    def _on_listeners_changed(self) -> None:
        self._record_history()
        self._loop.enqueue()

    def _check_listeners(self) -> None:
        if self._listener_watch is not None:
            self._listener_watch.check()

    def _record_history(self) -> None:
        pod, leads = self._own_pod(), self.node.leadership().role == "leader"
        age_s = math.inf if self._readiness is None else self._readiness.age_s(self.member)
        ready = pod is not None and pod.ready and not self.successors.own_listeners.crashed_ports()
        self._history.observe(self.clock(), ready=ready, leads=leads, pod_age_s=age_s)

    def _closed_ports(self) -> frozenset[int]:
        return self.successors.own_listeners.crashed_ports(counting_ports(self._others))

    def _own_pod(self) -> PodHealth | None:
        return None if self._readiness is None else self._readiness.health(self.member)

    def _leader_health(self) -> LeaderHealth:
        ages_s = [time.time() - failover.at for failover in self.node.failovers()] or [0.0]
        failing_for_s = 0.0 if self.health_check is None else self.health_check.unhealthy_for_s
        closed_for_s = 0.0 if self._listener_watch is None else self._listener_watch.closed_for_s(self.closed_port)
        return LeaderHealth(
            pod=self.successors.pod(self.member),
            application_failed=self.health_check is not None and self.health_check.has_failed,
            closed_ports=self._closed_ports(),
            has_lost_api=self.follows_readiness and self._readiness is not None and self._readiness.has_lost_api,
            lacks_quorum=self.disk_stall.lacks_quorum,
            steps_aside=self.disk_stall.steps_aside,
            doubtful_disks=self.disk_stall.doubtful_disks,
            volume_full=self.node.status().volume_full,
            handed_back_by=self._full_volume.handed_back_by(self.clock()),
            preferred=None if self.preference is None else self.preference.due,
            drained=self._is_drained,
            paused=self.node.state.paused is not None,
            ready_as_follower=self._history.ready_as_follower,
            unhealthy_for_s=max(failing_for_s, closed_for_s),
            unready_for_s=self._history.unready_for_s(self.clock()) if self.follows_readiness else 0.0,
            label_holder=self.label_holder(),
            leader_for_s=ages_s[-1],
            member_for_s=ages_s[0],
        )

    def _decide(self, answers: Answers) -> HandOver | KeepLeadership | None:
        if not self._leads():
            return None
        ages_s = [*report.handover_ages_s for report in (self.peer_health(), *answers.values())]
        leader = self._leader_health()
        prefers_ready = leader.steps_aside or leader.volume_full or leader.pod == UNSELECTED
        peers = self.successors.peers(answers, prefers_ready=prefers_ready)
        return decide_handover(leader, peers, ages_s)

    async def _hand_over(self, handover: HandOver) -> None:
        if handover.adds_back_off:
            self._history.handovers.append(self.clock())  # the successor may ask for it before the transfer returns
        port = self.closed_port if handover.cause is TransferCause.APPLICATION_UNHEALTHY else None
        try:
            leader = await self.transfers.attempt(handover.successor, handover.cause, _TRANSFER_TIMEOUT_S, port)
        except (NotLeader, NotStarted, TransferFailed, InvalidTransferTarget) as error:
            if handover.adds_back_off and self._history.handovers:
                self._history.handovers.pop()
            self._retry_later(StayReason.TRANSFER_FAILED, error)  # writes wait during each attempt
        else:
            self._stay(None)
            if handover.cause is TransferCause.DISK_FULL:
                self._full_volume.handed_over(leader, self.clock())
            is_planned = handover.cause in (TransferCause.SHUTDOWN, TransferCause.PREFERENCE)
            level = logging.INFO if is_planned else logging.WARNING
            cause = handover.cause.description if port is None else f"the application's port {port} was closed"
            log.log(level, "transferred leadership to %s: %s", leader, cause)

    def _retry_later(self, reason: StayReason, error: Exception, at_least_s: float = 0.0) -> None:
        self._stay(reason, error)
        self._retry_at = self.clock() + max(at_least_s, self._loop.retry_delay(_FIRST_RETRY_S, _MAX_RETRY_S))

    def _stay(self, reason: StayReason | None, error: Exception | None = None) -> None:
        causes = [] if reason is None else find_causes(self._leader_health())
        self.blocked = reason if set(causes) - {TransferCause.PREFERENCE} else None
        if reason is None:
            self._loop.resolved()
        elif reason is not StayReason.STARTING and (error or not self._is_drained):  # the shutdown logs its timeout
            self._loop.report(
                f"this member should hand over its leadership ({', '.join(causes or [TransferCause.PREFERENCE])}), but "
                f"keeps it for now, because {reason.description}",
                error,
            )
