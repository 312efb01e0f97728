"""Creates and runs the agent's Kubernetes controllers, which share one API client.

The graceful shutdown also uses this module, to choose the next leader and to check to which pod the Services
`NAME-leader` and `NAME-leader-direct` route.
"""

import asyncio
import contextlib
from collections.abc import Collection, Mapping, Sequence
from pathlib import Path
from typing import Any

from raftq_k8s.agent.config import ConfigError, ResolvedConfig
from raftq_k8s.agent.recovery import LEADERLESS_ELECTION_TIMEOUTS, LocalAgentOperations
from raftq_k8s.agent.startup_tasks import read_recovery_record
from raftq_k8s.control_loop import all_completed, run_with_restarts
from raftq_k8s.controllers import object_names
from raftq_k8s.controllers.auth_secret import AuthSecret
from raftq_k8s.controllers.bootstrap.controller import BootstrapController
from raftq_k8s.controllers.direct_route import DirectRouteController
from raftq_k8s.controllers.label.controller import LabelController
from raftq_k8s.controllers.label.protocol import LEADER, AbsentPod, ObservedPod, PodSet
from raftq_k8s.controllers.leases.controller import ReleasedLeases
from raftq_k8s.controllers.members import MemberController
from raftq_k8s.controllers.pod_readiness import PodReadiness, WatchedPod
from raftq_k8s.controllers.services.controller import LeaderServices
from raftq_k8s.controllers.tokens.pod_tokens import PodTokens
from raftq_k8s.kube import go_json
from raftq_k8s.kube.client import KubeClient, KubeClientConfig, NotInCluster
from raftq_k8s.kube.errors import KubeError, KubeUnreachable
from raftq_k8s.kube.events import EventRecorder
from raftq_k8s.kube.namespace_watch import NamespaceWatch, WatchedKind
from raftq_k8s.kube.objects import EndpointSlice, ObjectReference, Pod, Uid
from raftq_k8s.kube.resources import ENDPOINT_SLICES, PODS, of_services
from raftq_k8s.node.raftq import Raftq
from raftq_k8s.node.status import MemberStatus
from raftq_k8s.node.transfer_target import Candidate, best_successor, successor_candidates
from raftq_k8s.programs.application_controller import ApplicationController
from raftq_k8s.raft.types import MemberId
from raftq_k8s.state.commands import ElectionStarting

_READINESS_TIMEOUT_S = 0.5
"""Timeout in seconds for reading the pods' readiness from the Kubernetes API during a shutdown.

The leader uses the result to choose its successor.
"""


class PodControllers:
    def __init__(
        self,
        resolved: ResolvedConfig,
        raftq: Raftq,
        application: ApplicationController | None,
        operations: LocalAgentOperations,
    ) -> None:
        """Create the controllers and their Kubernetes API client. The caller must close `client`.

        Raise `ConfigError` if the agent does not run in a pod.
        """
        config = resolved.config
        self._member = resolved.name
        self._release = release = resolved.name_prefix
        self._raftq = raftq
        self._pod_set = pods = _pod_set(resolved)
        self.client = client = _create_client(resolved)
        self.label = LabelController(
            client,
            raftq,
            pods,
            resolved.name,
            Uid(config.pod_uid) if config.pod_uid else None,
            service=object_names.leader_service(release),
            application=application,
        )
        self.direct_route = (
            DirectRouteController(client, raftq, resolved.direct_route, application=application)
            if resolved.direct_route
            else None
        )
        self.members = MemberController(client, raftq, resolved.name, release, may_lead=config.nofailover == "off")
        self._bootstrap = BootstrapController(
            client,
            raftq,
            pods,
            operations.join_recovered,
            leaderless_ms=LEADERLESS_ELECTION_TIMEOUTS * resolved.timings.maximum_election,
            recovered=read_recovery_record(Path(config.data)),
        )
        self.readiness = PodReadiness(client, pods, lambda: self.label.state.pods)
        follow = config.follow_pod_readiness
        is_followed = follow == "on" or (follow == "auto" and application is None)
        self.followed_readiness = self.readiness if is_followed else None
        """The tracker of pod readiness that is used to choose the leader. `None` if that choice ignores readiness.

        The setting `follow_pod_readiness` decides this.
        """
        self._pod_watch = NamespaceWatch(client.config, [_watched(pods)], self._pod_observed)
        self.leader_services = (
            LeaderServices(client, raftq, resolved.leader_services, release) if resolved.leader_services else None
        )
        self.leases = ReleasedLeases(client, raftq, resolved.released_leases) if resolved.released_leases else None
        self._auth_secret = _auth_secret(resolved, client) if config.auth_secret else None
        self.tokens = PodTokens(client, Path(config.data), review=config.pod_token_review == "on")
        self._election_events = EventRecorder("the start of a singleton", is_optional=True)

    async def run(self) -> None:
        """Run all controllers until cancelled."""
        controllers = {
            "direct-route": self.direct_route,
            "label": self.label,
            "bootstrap": self._bootstrap,
            "member": self.members,
            "pod-watch": self._pod_watch,
            "pod-readiness": self.readiness,
            "leader-services": self.leader_services,
            "leases": self.leases,
            "auth-secret": self._auth_secret,
            "pod-tokens": self.tokens,
            "election-events": self._election_events,
        }
        async with asyncio.TaskGroup() as tasks:
            for name, controller in controllers.items():
                if controller is not None:
                    tasks.create_task(run_with_restarts(name, controller.run), name=name)

    def program_started(self, start: ElectionStarting) -> None:
        """Create a Kubernetes Event on the pod in which a singleton starts.

        Also notify the controller for leader Services, because a leader Service may route to the singleton's pod.
        """
        namespace, _, name = start.election.rpartition("/")
        pod, _, container = start.container.partition("/")
        if namespace and container:
            subject = ObjectReference("Pod", start.pod, Uid(pod))
            message = f"starting the singleton {name} in this pod with fencing token {start.token}"
            self._election_events.create(self.client.in_namespace(namespace), subject, "ProgramStarted", message)
        if self.leader_services is not None:
            self.leader_services.election_changed(namespace)

    def _pod_observed(self, pod: WatchedPod, deleted: bool) -> None:
        self.label.pod_changed(pod.metadata.name, None if deleted else pod.metadata)
        self.readiness.pod_changed(pod, deleted)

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
        """Remove the leader label from this pod, and remove the pod's address from the direct route.

        Both steps have a timeout.
        """
        await all_completed(route.release() for route in (self.label, self.direct_route) if route is not None)

    async def is_routed_to(self, successor: MemberId) -> bool:
        """Return whether the Services `NAME-leader` and `NAME-leader-direct` route to `successor` and to no other pod.

        `NAME-leader-direct` may also have no ready endpoint, and a Service without EndpointSlices is ignored.

        Return `False` if the Kubernetes API is unreachable, so that the caller tries again. Raise `KubeError` for other
        errors.
        """
        try:
            slices = await self._list_leader_endpoints()
        except KubeUnreachable:
            return False
        return is_routed_to(successor, object_names.leader_service(self._release), slices)

    async def is_routed_here(self) -> bool:
        """Return whether the Service `NAME-leader` or `NAME-leader-direct` routes to this pod.

        Raise `KubeError` if their EndpointSlices cannot be read.
        """
        return any(pod == self._member for _, pod in routes(await self._list_leader_endpoints()))

    async def _list_leader_endpoints(self) -> tuple[EndpointSlice, ...]:
        services = object_names.leader_service(self._release), object_names.direct_leader_service(self._release)
        return await self.client.list(ENDPOINT_SLICES, labels=of_services(*services))


async def obtain_auth_secret(resolved: ResolvedConfig) -> None:
    """Copy the credentials in the Secret `NAME-auth` to the volume. If the Secret is empty, fill it first.

    Call this before creating an `Agent`. It retries until the volume has a copy. Raise `ConfigError` outside of a pod,
    and `VolumeUnusable` if the volume cannot be written.
    """
    client = _create_client(resolved)
    try:
        await _auth_secret(resolved, client).obtain()
    finally:
        await client.close()


def _create_client(resolved: ResolvedConfig) -> KubeClient:
    try:
        return KubeClient(KubeClientConfig.in_cluster())
    except NotInCluster as error:
        raise ConfigError(
            f"cannot use the Kubernetes API (the kubernetes setting is {resolved.config.kubernetes}): {error}"
        ) from error


def _auth_secret(resolved: ResolvedConfig, client: KubeClient) -> AuthSecret:
    config = resolved.config
    token_files = [Path(file) for file in (config.admin_token_file, config.metrics_token_file) if file]
    return AuthSecret(client, _pod_set(resolved), Path(config.auth_secret), Path(config.data), token_files=token_files)


def _pod_set(resolved: ResolvedConfig) -> PodSet:
    selector = resolved.config.pod_selector or f"app.kubernetes.io/instance={resolved.name_prefix}"
    return PodSet(resolved.name_prefix, selector, resolved.config.label_key)


def _watched(pods: PodSet) -> WatchedKind:
    def decode(pod: Any) -> WatchedPod:
        needed = {"metadata": pod["metadata"], "status": {"conditions": (pod.get("status") or {}).get("conditions")}}
        return WatchedPod.of(go_json.convert(needed, Pod), pods)

    return WatchedKind("", "v1", "pods", decode, pods.selector)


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
        Candidate(
            each.name,
            each.volume_full,
            terminating=pod.terminating,
            unready=each.name in unready,
            outdated=pod.revision == own.revision,
        )
        for each in successor_candidates(me, members)
        if isinstance(pod := pods.get(each.name), ObservedPod)
    )


def is_routed_to(pod: MemberId, service: str, slices: Collection[EndpointSlice]) -> bool:
    """Return whether `service` routes to `pod`, and no other pod has a ready endpoint in `slices`.

    If `service` has no EndpointSlices, it is assumed not to exist, and only the second condition is checked.
    """
    services, behind = {each.service for each in slices}, routes(slices)
    return all(name == pod for _, name in behind) and (service not in services or (service, pod) in behind)


def routes(slices: Collection[EndpointSlice]) -> set[tuple[str | None, str]]:
    """Return a `(Service name, pod name)` pair for each ready endpoint in these EndpointSlices."""
    return {
        (each.service, endpoint.target_ref.name)
        for each in slices
        for endpoint in each.endpoints or ()
        if endpoint.target_ref is not None and endpoint.conditions.ready is not False
    }
