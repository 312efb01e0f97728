"""Prepares to watch the pods of singletons with `--on-outage keep`, while these singletons are still healthy.

The controller checks the RBAC permissions, and notes the resourceVersion from which a watch starts (rule 2 in
`pod_watches.py`). It sleeps while there are no such singletons, and therefore on every follower.
"""

import logging
from collections import deque
from collections.abc import Sequence

import msgspec

from raftq_k8s.features.singletons.coordinator import namespace_of
from raftq_k8s.features.singletons.watch_permissions import WatchPermissions
from raftq_k8s.kube.client import KubeClient
from raftq_k8s.kube.errors import KubeError, KubeForbidden
from raftq_k8s.kube.objects import ResourceVersion
from raftq_k8s.kube.resources import PODS
from raftq_k8s.kube.runtime import Reconciler, Result, RetryDelays
from raftq_k8s.state.commands import ElectionStarting
from raftq_k8s.util.control_loop import loop_time

log = logging.getLogger(__name__)


class WatchTimings(msgspec.Struct, frozen=True):
    """Timings of the watches of singletons' pods, in seconds."""

    interval: float = 0.5
    """Interval at which the holders are examined. It is also the first delay before a request is repeated."""
    checkpoint: float = 20.0
    """Interval at which the resourceVersion of pods is noted."""
    longest_retry: float = 10.0


class WatchPreparation(Reconciler):
    def __init__(self, client: KubeClient, allowed: dict[str, bool], timings: WatchTimings) -> None:
        """Prepare to fill `allowed` with whether the agents may watch pods, for each namespace with a holder."""
        super().__init__(log, RetryDelays.between(timings.interval, timings.longest_retry))
        self.permissions = WatchPermissions(client, allowed)
        self.checkpoints: deque[ResourceVersion] = deque(maxlen=2)
        """The last two resourceVersions of pods that were noted. The older one comes first."""
        self._client = client
        self._timings = timings
        self._holders: Sequence[ElectionStarting] = ()
        self._checkpoint_at = 0.0

    def set_holders(self, holders: Sequence[ElectionStarting]) -> None:
        """Replace the holders whose pods may have to be watched."""
        if holders and not self._holders:  # otherwise the controller is polling, and a back-off must not end early
            self.enqueue()
        self._holders = holders

    def describe_failure(self, error: KubeError) -> None:
        """Log the error for debugging, and return no warning."""
        log.debug("cannot prepare to watch the pods of singletons (will retry): %s", error)

    async def reconcile(self) -> Result:
        namespaces = {namespace_of(each.election) for each in self._holders}
        await self.permissions.check(namespaces)
        await self._note_checkpoint()
        return Result(self._timings.interval if namespaces else None)

    async def _note_checkpoint(self) -> None:
        """Note the current resourceVersion of pods, if that is due. May raise `KubeError`."""
        pods = ((namespace_of(each.election), each.pod) for each in self._holders if each.container)
        namespace, pod = next((each for each in pods if self.permissions.may_watch(each[0])), ("", ""))
        if not namespace:
            self.checkpoints.clear()
        elif not self.checkpoints or loop_time() >= self._checkpoint_at:
            try:
                self.checkpoints.append(await self._client.in_namespace(namespace).get_version(PODS, pod))
                self._checkpoint_at = loop_time() + self._timings.checkpoint
            except KubeForbidden:
                self.permissions.record(namespace, is_allowed=False)
