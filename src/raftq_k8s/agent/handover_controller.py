"""Transfers leadership when the leader's pod is not Ready or its application fails the health check.

`node/handover.py` decides whether to transfer and to which member. This controller collects the inputs for that
decision and starts the transfer. While the leader is healthy, the controller sleeps until a pod, the health check or
the leadership changes. While the leader is unhealthy, the controller queries the other agents' health about once a
second, except during the back-off after a failed attempt.
"""

import asyncio
import contextlib
import logging
import math
import time
from collections import deque
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Final

from raftq_k8s.api.peer_health import PeerHealth, ask_peer
from raftq_k8s.control_loop import ControlLoop
from raftq_k8s.controllers.pod_readiness import PodReadiness
from raftq_k8s.kube.errors import KubeError
from raftq_k8s.node.errors import NotLeader, NotStarted, TransferFailed
from raftq_k8s.node.handover import (
    HandOver,
    KeepLeadership,
    LeaderHealth,
    Peer,
    PodHealth,
    StayReason,
    decide_handover,
    find_cause,
)
from raftq_k8s.node.raftq import Raftq
from raftq_k8s.node.serving_role import leads_for_sure, watch_serving_role
from raftq_k8s.node.status import MemberStatus, TransferCause
from raftq_k8s.node.transfer_target import TransferTarget, best_successor, successor_candidates
from raftq_k8s.programs.application_controller import ApplicationController
from raftq_k8s.programs.health_watch import PermanentApplicationWatch
from raftq_k8s.raft.consensus import InvalidTransferTarget
from raftq_k8s.raft.types import MemberId

_POLL_S: Final = 1.0
_REQUIRED_ANSWER_S: Final = 2.0
_OPTIONAL_ANSWER_S: Final = 0.5
"""Seconds to wait for another agent to answer a health query, if the controller has no `health_check`.

The timeout is short because, in that case, a member that does not answer can still be chosen as the next leader.
"""
_TRANSFER_TIMEOUT_S: Final = 5.0
_FIRST_RETRY_S: Final = 1.0
_MAX_RETRY_S: Final = 30.0
_REMEMBERED_HANDOVERS: Final = 16
"""Number of recent leadership transfers that the controller remembers. Their times determine the back-off.

The back-off reaches its maximum with fewer handovers than this.
"""

log = logging.getLogger(__name__)


class HandoverController:
    def __init__(
        self,
        node: Raftq,
        member: MemberId,
        *,
        pods: PodReadiness | None,
        health_check: PermanentApplicationWatch | None,
        application: ApplicationController | None = None,
        may_lead: Callable[[], bool] = lambda: True,
        ask: Callable[[str, float], Awaitable[PeerHealth | None]] = ask_peer,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        """Create a controller that transfers leadership if the pod or the application of `member` is unhealthy.

        If `pods` is `None`, pod readiness is ignored. If `application` is given, it is stopped before each transfer.
        `ask` queries the health of the agent at `host:port`, with a timeout in seconds. `clock` returns seconds.
        """
        self._node = node
        self._member = member
        self._pods = pods
        self._health_check = health_check
        self._application = application
        self._may_lead = may_lead
        self._ask = ask
        self._clock = clock
        self._loop = ControlLoop(log)
        self._ready_until = -math.inf
        """The `clock` time at which this pod stopped being Ready.

        It is `math.inf` while the pod is Ready, and `-math.inf` if this process has never seen it Ready.
        """
        self._retry_at = -math.inf
        self._attempts: dict[MemberId, float] = {}
        self._handovers: deque[float] = deque(maxlen=_REMEMBERED_HANDOVERS)
        self.blocked: StayReason | None = None
        """The reason why this member keeps its leadership although it is unhealthy, or `None` if there is none."""
        if pods is not None:
            pods.on_change = self._on_pod_change
        if health_check is not None:
            health_check.on_failure = self._loop.enqueue

    @property
    def follows_readiness(self) -> bool:
        return self._pods is not None

    def peer_health(self) -> PeerHealth:
        """Return this member's health. An unhealthy leader queries this from each member to choose the next leader."""
        healthy = self._health_check is None or self._health_check.is_healthy
        now = self._clock()
        return PeerHealth(healthy, self._may_lead(), tuple(now - at for at in self._handovers))

    async def ready_successor(self) -> MemberId | None:
        """Choose a member with a Ready pod as the target of a leadership transfer.

        Return `None` to leave the choice to Raft. That happens if pod readiness is ignored, if no candidate's pod is
        known to be unready, or if no suitable candidate is Ready.
        """
        candidates = successor_candidates(self._member, self._node.members.statuses())
        if self._pods is None or self._pods.unready().isdisjoint(each.name for each in candidates):
            return None
        peers = self._peers(candidates, await self._ask_members())
        return best_successor(TransferTarget(peer.name) for peer in peers if peer.pod == PodHealth(ready=True))

    async def run(self) -> None:
        """Call `reconcile` whenever pod readiness or leadership changes, or the application fails its health check.

        This runs until it is cancelled.

        While this member is an unhealthy leader, `reconcile` is also called every second.
        """
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(watch_serving_role(self._node, None, self._loop.enqueue))
            while True:
                self._loop.dequeue()
                await self.reconcile()
                is_unhealthy_leader = self._node.leadership().role == "leader" and find_cause(self._leader_health())
                await self._loop.wait(_POLL_S if is_unhealthy_leader else None)

    async def reconcile(self) -> None:
        """If this member is the leader and is unhealthy, try to transfer leadership to another member.

        `decide_handover` decides whether to transfer, and to which member.
        """
        if not self._leads() or find_cause(self._leader_health()) is None:
            self._stay(None)
            self._loop.succeeded()
            self._retry_at = -math.inf
            return
        if self._clock() < self._retry_at:
            return
        answers = await self._ask_members()
        decision = self._decide(answers)
        if isinstance(decision, HandOver) and decision.cause is TransferCause.POD_NOT_READY:
            assert self._pods is not None
            try:
                await self._pods.refresh()  # the watch may be behind, and without the API the label could not move
            except KubeError as error:
                self._retry_later(StayReason.API_UNAVAILABLE, error, error.retry_after_s)
                return
            decision = self._decide(answers)
        if isinstance(decision, HandOver):
            await self._hand_over(decision)
        else:
            self._stay(None if decision is None else decision.reason)

    def _leads(self) -> bool:
        status = self._node.status()
        return leads_for_sure(status) and not status.transferring and self._may_lead()

    def _on_pod_change(self) -> None:
        pod = self._pod(self._member)
        self._ready_until = math.inf if pod is not None and pod.ready else min(self._ready_until, self._clock())
        self._loop.enqueue()

    def _pod(self, name: MemberId) -> PodHealth | None:
        return None if self._pods is None else self._pods.health(name)

    def _leader_health(self) -> LeaderHealth:
        ages_s = [time.time() - failover.at for failover in self._node.failovers()] or [0.0]
        return LeaderHealth(
            pod=self._pod(self._member),
            application_failed=self._health_check is not None and self._health_check.has_failed,
            paused=self._node.state.paused is not None,
            unready_for_s=max(0.0, self._clock() - self._ready_until),
            leader_for_s=ages_s[-1],
            member_for_s=ages_s[0],
        )

    async def _ask_members(self) -> dict[MemberId, PeerHealth | None]:
        addresses = {
            each.name: each.http_address
            for each in self._node.members.statuses()
            if each.name != self._member and each.connected and each.http_address is not None
        }
        timeout_s = _OPTIONAL_ANSWER_S if self._health_check is None else _REQUIRED_ANSWER_S
        answers = await asyncio.gather(*(self._ask(address, timeout_s) for address in addresses.values()))
        return dict(zip(addresses, answers, strict=True))

    def _decide(self, answers: Mapping[MemberId, PeerHealth | None]) -> HandOver | KeepLeadership | None:
        if not self._leads():
            return None
        candidates = successor_candidates(self._member, self._node.members.statuses())
        reports = (self.peer_health(), *filter(None, answers.values()))
        ages_s = [age_s for report in reports for age_s in report.handover_ages_s]
        return decide_handover(self._leader_health(), self._peers(candidates, answers), ages_s)

    def _peers(self, candidates: Sequence[MemberStatus], answers: Mapping[MemberId, PeerHealth | None]) -> list[Peer]:
        unanswered = PeerHealth(application_healthy=self._health_check is None)
        led_until = {failover.from_: failover.at for failover in self._node.failovers()}
        return [
            Peer(
                name=each.name,
                pod=self._pod(each.name),
                application_healthy=answer.application_healthy,
                since_leading_s=time.time() - led_until.get(each.name, -math.inf),
                since_attempt_s=self._clock() - self._attempts.get(each.name, -math.inf),
            )
            for each in candidates
            if (answer := answers.get(each.name) or unanswered).may_lead and not each.volume_full
        ]

    async def _hand_over(self, handover: HandOver) -> None:
        self._attempts[handover.successor] = self._clock()
        self._handovers.append(self._clock())  # the successor may ask for it before the transfer returns
        try:
            async with contextlib.nullcontext() if self._application is None else self._application.suspended():
                leader = await self._node.transfer_leadership(
                    handover.successor, _TRANSFER_TIMEOUT_S, cause=handover.cause
                )
        except (NotLeader, NotStarted, TransferFailed, InvalidTransferTarget) as error:
            self._handovers.pop()
            self._retry_later(StayReason.TRANSFER_FAILED, error)  # writes wait during each attempt
        else:
            self._stay(None)
            log.warning("transferred leadership to %s: %s", leader, handover.cause.description)

    def _retry_later(self, reason: StayReason, error: Exception, at_least_s: float = 0.0) -> None:
        self._stay(reason, error)
        self._retry_at = self._clock() + max(at_least_s, self._loop.retry_delay(_FIRST_RETRY_S, _MAX_RETRY_S))

    def _stay(self, reason: StayReason | None, error: Exception | None = None) -> None:
        self.blocked = reason
        if reason is None:
            self._loop.resolved()
        elif reason is not StayReason.STARTING:
            self._loop.report(
                "this member's application or pod is unhealthy, but the member cannot transfer leadership for now, "
                f"because {reason.description}",
                error,
            )
