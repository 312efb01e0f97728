"""Sets up the controllers that `__init__.py` lists, and gives the HTTP API and the shutdown access to them."""

import asyncio
import contextlib
from collections.abc import Collection, Mapping, Sequence
from importlib import import_module

from raftq_k8s.control_loop import all_completed
from raftq_k8s.controllers import CONTROLLERS
from raftq_k8s.controllers.context import Context
from raftq_k8s.controllers.direct_route import DirectRouteController
from raftq_k8s.controllers.label.controller import LabelController
from raftq_k8s.controllers.label.protocol import LEADER, AbsentPod, ObservedPod
from raftq_k8s.controllers.leader_routes import LeaderRoutes
from raftq_k8s.controllers.leases.controller import ReleasedLeases
from raftq_k8s.controllers.members import MemberController
from raftq_k8s.controllers.pod_readiness import PodReadiness
from raftq_k8s.controllers.services.controller import LeaderServices
from raftq_k8s.controllers.singletons.start_events import StartEvents
from raftq_k8s.controllers.tokens.pod_tokens import PodTokens
from raftq_k8s.controllers.tokens.signing_keys import SigningKeys
from raftq_k8s.controllers.tokens.token_reviews import TokenReviews
from raftq_k8s.kube.errors import KubeError
from raftq_k8s.kube.resources import PODS
from raftq_k8s.node.status import MemberStatus
from raftq_k8s.node.transfer_target import TransferTarget, best_successor, successor_candidates
from raftq_k8s.programs.coordinator import namespace_of
from raftq_k8s.raft.types import MemberId
from raftq_k8s.state.commands import ElectionStarting

_READINESS_TIMEOUT_S = 0.5
"""Timeout in seconds for reading the pods' readiness from the Kubernetes API during a shutdown.

The leader uses the result to choose its successor.
"""


class Operator:
    def __init__(self, context: Context) -> None:
        """Add all controllers to `context.manager`. They start when the manager does."""
        for controller in CONTROLLERS:
            import_module(f"{__package__}.{controller.module}").setup(context)
        settings = context.settings
        self._member = settings.member
        self._pod_set = settings.pods
        self._raftq = context.node
        self.client = context.client
        self.manager = manager = context.manager
        self.routes = LeaderRoutes(context.client, settings.pods.statefulset)
        self.label = manager.get(LabelController)
        self.members = manager.get(MemberController)
        self.readiness = manager.get(PodReadiness)
        self.followed_readiness = self.readiness if settings.follows_readiness else None
        """The tracker of pod readiness that is used to choose the leader. `None` if that choice ignores readiness."""
        self.direct_route = manager.find(DirectRouteController)
        self.leader_services = manager.find(LeaderServices)
        self.leases = manager.find(ReleasedLeases)
        self.tokens = PodTokens(manager.get(SigningKeys), manager.find(TokenReviews))
        self._start_events = manager.get(StartEvents)

    def singleton_started(self, start: ElectionStarting) -> None:
        """Create a Kubernetes Event about the start of a singleton, and wake the leader Services that may follow it."""
        self._start_events.record(start)
        if self.leader_services is not None:
            self.leader_services.election_changed(namespace_of(start.election))

    async def list_ready_leaders(self) -> tuple[str, ...]:
        """Return the names of the Ready pods with the leader label. Raise `KubeError` if they cannot be listed."""
        labelled = await self.client.list(PODS, labels=f"{self._pod_set.selector},{self._pod_set.label_key}={LEADER}")
        return tuple(pod.metadata.name for pod in labelled if pod.is_ready)

    async def choose_successor(self) -> MemberId | None:
        """Return the voter that should lead after this member, or `None` to let Raft choose."""
        unready = await self._find_unready_peers()
        return choose_successor(self._member, self._raftq.members.statuses(), self.label.state.pods, unready)

    async def _find_unready_peers(self) -> frozenset[MemberId]:
        """Return the members whose pods are not Ready.

        The set is empty if this member is not the leader, or if `follow_pod_readiness` is not in effect.

        If another pod seems unready, first try to reread the pods from the Kubernetes API. A rollout deletes this pod
        as soon as the previously replaced pod is Ready, and the watch may not have reported that yet.
        """
        readiness = self.followed_readiness
        if readiness is None or self._raftq.leadership().role != "leader":
            return frozenset()
        if readiness.unready() - {self._member}:
            with contextlib.suppress(KubeError, TimeoutError):
                async with asyncio.timeout(_READINESS_TIMEOUT_S):
                    await readiness.refresh()
        return readiness.unready()

    async def release_routes(self) -> None:
        """Try to remove this pod's leader label, and stop publishing its address in the direct route.

        The address usually stays there until the next leader replaces it (see `DirectRouteController.release`). Both
        steps have a timeout.
        """
        await all_completed(route.release() for route in (self.label, self.direct_route) if route is not None)


def choose_successor(
    me: MemberId,
    members: Sequence[MemberStatus],
    pods: Mapping[MemberId, ObservedPod | AbsentPod],
    unready: Collection[MemberId] = (),
) -> MemberId | None:
    """Return the voter that should lead after `me`, or `None` to let Raft choose.

    A pod whose StatefulSet revision differs from this pod's is preferred, because a rollout has already replaced it.
    """
    own = pods.get(me)
    if not isinstance(own, ObservedPod):
        return None
    return best_successor(
        TransferTarget(
            each.name,
            each.volume_full,
            terminating=pod.terminating,
            unready=each.name in unready,
            outdated=pod.revision == own.revision,
        )
        for each in successor_candidates(me, members)
        if isinstance(pod := pods.get(each.name), ObservedPod)
    )
