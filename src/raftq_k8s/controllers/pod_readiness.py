"""Tracks which pods of the StatefulSet are Ready.

The data normally comes from the pod watch, so an idle agent sends no extra requests. Because a watch can lag or break,
the pods are also listed in two cases: before a decision that depends on their readiness (`refresh`), and when the label
controller's periodic list shows a change that the watch has missed.
"""

import asyncio
import logging
from collections.abc import Callable, Mapping
from typing import Final, NamedTuple

from raftq_k8s.control_loop import ControlLoop
from raftq_k8s.controllers.label.protocol import LEADER, ObservedPod, ObservedPods, PodSet
from raftq_k8s.kube.client import KubeClient
from raftq_k8s.kube.errors import KubeError
from raftq_k8s.kube.objects import Pod
from raftq_k8s.kube.resources import PODS
from raftq_k8s.node.handover import PodHealth
from raftq_k8s.raft.types import MemberId

_WATCH_DELAY_S: Final = 2.0
"""Seconds to wait for a watch event about a changed pod before assuming that the event was lost."""

log = logging.getLogger(__name__)


class WatchedPod(NamedTuple):
    metadata: ObservedPod
    health: PodHealth

    @classmethod
    def of(cls, pod: Pod, pod_set: PodSet) -> "WatchedPod":
        metadata = pod_set.pod(pod.metadata)
        return cls(metadata, PodHealth(pod.is_ready, metadata.terminating))


class PodReadiness:
    def __init__(self, client: KubeClient, pod_set: PodSet, listed_pods: Callable[[], ObservedPods]) -> None:
        """Create the tracker. `listed_pods` returns the pod metadata that the label controller last read."""
        self._client = client
        self._pod_set = pod_set
        self._listed_pods = listed_pods
        self._pods: dict[MemberId, WatchedPod] = {}
        self._changed: set[MemberId] = set()
        """Names of the pods that have had a watch event since the last request to list the pods."""
        self._events = 0
        self._listing = asyncio.Lock()
        self._loop = ControlLoop(log)
        self.on_change: Callable[[], object] = lambda: None

    def health(self, name: MemberId) -> PodHealth | None:
        """Return whether a pod is Ready and whether it is terminating, as last observed.

        Return `None` if the pod is unknown or does not belong to the agents' StatefulSet.
        """
        pod = self._pods.get(name)
        return pod.health if pod is not None and pod.metadata.ours else None

    def unready(self) -> frozenset[MemberId]:
        """Return the pods that are known not to be Ready."""
        return frozenset(name for name, pod in self._pods.items() if not pod.health.ready)

    def ready_leaders(self) -> tuple[MemberId, ...] | None:
        """Return the names of the Ready pods with the leader label, or `None` if no pods are known yet.

        Pods outside the StatefulSet are included if they match its selector, because a Service would route to them too.
        """
        ready = (name for name, pod in self._pods.items() if pod.metadata.role == LEADER and pod.health.ready)
        return tuple(sorted(ready)) if self._pods else None

    def pod_changed(self, pod: WatchedPod, deleted: bool) -> None:
        """Update the stored state of a pod from a watch event."""
        name = pod.metadata.name
        self._changed.add(name)
        self._events += 1
        if deleted:
            self._pods.pop(name, None)
        else:
            self._pods[name] = pod
        self.on_change()

    async def refresh(self) -> None:
        """List the pods through the Kubernetes API, and update their stored state. Raises `KubeError`."""
        async with self._listing:
            self._changed.clear()
            found = await self._client.list(PODS, labels=self._pod_set.selector)
            listed = {MemberId(pod.metadata.name): WatchedPod.of(pod, self._pod_set) for pod in found}
            # An event that arrived meanwhile may be newer than the list. If it is older, another event will follow.
            self._pods = {name: pod for name, pod in listed.items() if name not in self._changed} | {
                name: pod for name, pod in self._pods.items() if name in self._changed
            }
        self.on_change()

    def pods_listed(self) -> None:
        """Schedule a check for missed watch events. Call this after the label controller has listed the pods."""
        self._loop.enqueue()

    async def run(self) -> None:
        """List the pods again whenever the watch appears to have missed a change. Run until cancelled."""
        while True:
            await self._loop.wait(None)
            self._loop.dequeue()
            events = self._events
            await asyncio.sleep(_WATCH_DELAY_S)
            if self._events == events:
                await self.refresh_if_outdated()

    async def refresh_if_outdated(self) -> None:
        listed = {name: pod for name, pod in self._listed_pods().items() if isinstance(pod, ObservedPod)}
        if _versions(listed) == _versions({name: pod.metadata for name, pod in self._pods.items()}):
            return
        try:
            await self.refresh()
        except KubeError as error:
            self._loop.report("cannot read the readiness of the agents' pods (will retry)", error)
        else:
            self._loop.resolved()


def _versions(pods: Mapping[MemberId, ObservedPod]) -> dict[MemberId, str]:
    return {name: pod.resource_version for name, pod in pods.items()}
