"""Tells the user what happens to a leader Service, in the agent's log and in Kubernetes Events."""

import logging

from raftq_k8s.features.leader_services.candidates import CandidatePod
from raftq_k8s.features.leader_services.namespace_cache import NamespaceCache
from raftq_k8s.features.leader_services.reason import Reason, describe
from raftq_k8s.kube.client import KubeClient
from raftq_k8s.kube.events import EventRecorder
from raftq_k8s.kube.objects import ObjectReference, Uid
from raftq_k8s.node.raftq import Raftq

log = logging.getLogger(__name__)


class ServiceReporter:
    """Keeps the current problem and advice of one leader Service, and reports each of them once."""

    def __init__(
        self, name: str, cache: NamespaceCache, client: KubeClient, events: EventRecorder, node: Raftq
    ) -> None:
        self.problem: str | None = None
        """Why the leader Service cannot be routed as it should be, or `None` if it can."""
        self.advice: str | None = None
        """A warning about a leader Service that is valid, or `None` if there is nothing to improve."""
        self._name = name
        self._cache = cache
        self._client = client
        self._events = events
        self._node = node
        self._is_reported = False
        """Whether `problem` needs no further report.

        Either this agent has reported it, or another agent is the Raft leader and will do so.
        """

    def announce(self, service: Uid, active: CandidatePod | None, reason: Reason | None) -> None:
        """Report that this agent has routed the leader Service to the pod `active`, or has removed its endpoint."""
        why = describe(reason) if reason is not None else None
        message = (
            f"now routes to pod {active.pod.name}: {why}"
            if active is not None
            else "has no endpoint, because its active pod is gone, unreachable or no longer selected, and no other pod "
            "can take over"
        )
        log.info("leader Service %s/%s %s", self._cache.namespace, self._name, message)
        self._create_event(service, "LeaderChanged", message, is_warning=active is None)

    def report(self, problem: str) -> None:
        """Record a problem with the leader Service. The Raft leader also logs it and creates a Kubernetes Event, once.

        If there is no Raft leader at the moment, the next one reports it.
        """
        if problem == self.problem and self._is_reported:
            return
        leadership = self._node.leadership()
        self.problem = problem
        self._is_reported = leadership.established or (leadership.role != "leader" and leadership.leader is not None)
        service = self._cache.service(self._name)
        if service is not None and leadership.established:
            log.warning("leader Service %s/%s: %s", self._cache.namespace, self._name, problem)
            self._create_event(service.metadata.uid, "NoRoute", problem, is_warning=True)

    def resolve(self) -> None:
        """Record that the leader Service has no problem. If it had one, log that."""
        if self.problem is not None:
            log.info(
                "this agent no longer sees a problem with the leader Service %s/%s", self._cache.namespace, self._name
            )
            self.problem = None

    def advise(self, service: Uid, advice: str | None) -> None:
        """Record the current advice. If it is new, the Raft leader also creates a Kubernetes Event."""
        if advice is not None and advice != self.advice and self._node.leadership().established:
            self._create_event(service, "Advice", advice, is_warning=True)
        self.advice = advice

    def _create_event(self, service: Uid, reason: str, message: str, *, is_warning: bool) -> None:
        subject = ObjectReference("Service", self._name, service)
        self._events.create(self._client, subject, reason, message, is_warning=is_warning)
