"""Watches the pods of singletons with `--on-outage keep` that have stopped renewing, to find proof of their exit.

A wrapper cannot report the exit if a `preStop` hook has used up the grace period, or if a mesh proxy has cut it off.
The kubelet records the exit in the pod's status, but deletes the pod immediately afterwards, so only a watch is sure to
see that record. The deletion itself proves nothing, because it may have been forced. Only `prove_end` decides.

 1. *A namespace is watched only while one of its holders is silent,* with one watch for all its pods. A lost node can
    silence holders in many namespaces indefinitely, so only the 32 namespaces with the most recent silences are
    watched.
 2. *A watch starts in the past,* because the pod may be gone before the silence is noticed. While there are such
    holders, the leader notes the resourceVersion of pods every 20 seconds, and a watch starts from the last but one.
    This version is valid in all namespaces. Each later request resumes from the last event.
 3. *A proof is kept* until the holder's exit is in the Raft log, because the pod cannot be read again.

Like `crashes.py`, the controller polls on the leader and sleeps on a follower.
"""

import asyncio
import contextlib
import logging
from collections import deque
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final

import msgspec

from raftq_k8s.controllers.context import Context
from raftq_k8s.features.lease import LONGEST_LEASE
from raftq_k8s.features.singletons.coordinator import namespace_of
from raftq_k8s.features.singletons.crashes import SingletonCrashController
from raftq_k8s.features.singletons.election_controller import Elections
from raftq_k8s.features.singletons.program_end import prove_end
from raftq_k8s.kube import go_json
from raftq_k8s.kube.client import KubeClient
from raftq_k8s.kube.errors import KubeError, KubeExpired, KubeForbidden
from raftq_k8s.kube.objects import Pod, ResourceVersion, Terminated
from raftq_k8s.kube.resources import PODS
from raftq_k8s.kube.rules.termination import Unproven
from raftq_k8s.kube.runtime import Reconciler, Result, RetryDelays
from raftq_k8s.kube.watch_events import WatchEvent
from raftq_k8s.state.commands import ElectionStarting
from raftq_k8s.util.control_loop import ControlLoop, loop_time

_MAX_WATCHES: Final = 32
"""Maximum number of namespaces to watch. Each watch takes a connection, and receives all pod events there."""
_VERBS: Final = ("watch", "list", "get")
_DENIED_S: Final = 60.0
"""Seconds until a namespace without the permission is checked again."""
_ALLOWED_S: Final = 900.0
"""Seconds until a namespace with the permission is checked again."""

log = logging.getLogger(__name__)


class WatchTimings(msgspec.Struct, frozen=True):
    """Timings of the watches of singletons' pods, in seconds."""

    interval: float = 0.5
    """Interval at which the holders are examined. It is also the first delay before a request is repeated."""
    checkpoint: float = 20.0
    """Interval at which the resourceVersion of pods is noted."""
    longest_retry: float = 10.0


def setup(context: Context, elections: Elections, timings: WatchTimings = WatchTimings()) -> None:  # noqa: B008 (it is frozen)
    preparation = WatchPreparation(context.client, elections.may_watch_pods, timings)
    context.manager.add("singleton-permissions", preparation)
    watches = context.manager.add("singleton-pods", PodWatches(context, elections, preparation, timings))
    context.on_role_change(watches.enqueue)


class WatchPermissions:
    """Checks the RBAC permissions early, so that `raftq doctor` can report a missing Role before it is needed."""

    def __init__(self, client: KubeClient, allowed: dict[str, bool]) -> None:
        """Prepare to fill `allowed` with the result for each namespace."""
        self._client = client
        self._allowed = allowed
        self._check_at: dict[str, float] = {}
        self._loop = ControlLoop(log)

    async def check(self, namespaces: Collection[str]) -> None:
        """Check those of `namespaces` that are due, and forget all other namespaces. May raise `KubeError`."""
        for namespace in self._allowed.keys() - namespaces:
            del self._allowed[namespace]
            self._check_at.pop(namespace, None)
            self._loop.resolved(source=namespace)
        for namespace in namespaces:
            if loop_time() >= self._check_at.get(namespace, 0.0):
                self.record(namespace, is_allowed=await self._is_allowed(namespace))

    def may_watch(self, namespace: str) -> bool:
        """Return whether a watch is worth trying. That is also the case before the first check."""
        return self._allowed.get(namespace, True)

    def record(self, namespace: str, *, is_allowed: bool) -> None:
        """Store whether the agents may watch the pods of a namespace, and schedule the next check."""
        self._allowed[namespace] = is_allowed
        self._check_at[namespace] = loop_time() + (_ALLOWED_S if is_allowed else _DENIED_S)
        if is_allowed:
            self._loop.resolved(f"the agents may now watch pods in namespace {namespace}", source=namespace)
        else:
            self._loop.report(
                f"the agents lack an RBAC permission to get, list or watch pods in namespace {namespace}, so a "
                "singleton there with --on-outage keep may need `raftq elections release` after its pod is deleted. "
                "Grant all three permissions in the Role raftq-programs, and bind it to the agents' ServiceAccount",
                source=namespace,
            )

    async def _is_allowed(self, namespace: str) -> bool:
        client = self._client.in_namespace(namespace)
        for verb in _VERBS:
            if not await client.is_allowed(verb, PODS):
                return False
        return True


class WatchPreparation(Reconciler):
    """Checks the RBAC permissions, and notes the resourceVersions (rule 2), while the singletons are still healthy.

    It sleeps while there are no such singletons, and therefore on every follower.
    """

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


@dataclass(eq=False)
class PodStream:
    """Watches the pods of one namespace, and resumes the watch whenever it ends."""

    client: KubeClient
    any_pod: str
    since: ResourceVersion | None
    """Where the watch starts or resumes. If this is `None` or expires, a request for `any_pod` provides a version."""
    timings: WatchTimings
    on_event: Callable[[WatchEvent], None]
    on_forbidden: Callable[[], None]

    async def run(self) -> None:
        """Watch until cancelled. If the Kubernetes API refuses the permission, call `on_forbidden` and return."""
        client = self.client
        retries = ControlLoop(log)
        timings = self.timings
        while True:
            delay_s = timings.interval
            try:
                self.since = self.since or await client.get_version(PODS, self.any_pod)
                await client.watch(PODS, self.since, self._receive)
                retries.succeeded()
            except KubeForbidden:
                self.on_forbidden()
                return
            except KubeError as error:
                if isinstance(error, KubeExpired):
                    self.since = None
                log.debug("the watch of pods in namespace %s failed (will retry): %s", client.namespace, error)
                delay_s = max(retries.retry_delay(timings.interval, timings.longest_retry), error.retry_after_s)
            await asyncio.sleep(delay_s)

    def _receive(self, event: WatchEvent) -> None:
        self.since = event.resource_version
        self.on_event(event)


class PodWatches(Reconciler):
    """Starts and stops the watches of the pods of silent holders, and records the exits that they prove."""

    def __init__(
        self, context: Context, elections: Elections, preparation: WatchPreparation, timings: WatchTimings
    ) -> None:
        super().__init__(log)
        self._client = context.client
        self._node = context.node
        self._manager = context.manager
        self._crashes = context.manager.get(SingletonCrashController)
        self._elections = elections
        self._preparation = preparation
        self._timings = timings
        self._holders: dict[tuple[str, str], list[ElectionStarting]] = {}
        """The holders with `--on-outage keep` whose exit a pod's status can prove, by namespace and pod name."""
        self._silent_since: dict[int, float] = {}
        """When each of these holders was first found silent, by fencing token."""
        self._proofs: dict[int, Terminated] = {}
        """The proven exits that are not yet in the Raft log, by fencing token."""
        self._watches: dict[str, PodStream] = {}

    async def reconcile(self) -> Result:
        silent = self._update_holders()
        self._update_watches(silent)
        for start in silent:
            if (end := self._proofs.get(start.token)) is not None:
                await self._crashes.record_exit(start, end)  # repeated while the holder stays silent
        return Result(self._timings.interval if self._node.leadership().role == "leader" else None)

    def _update_holders(self) -> list[ElectionStarting]:
        """Read the current holders, forget the proofs of earlier ones, and return the holders that are silent."""
        holders = self._elections.holders()  # there are none on a follower
        keeping = [each for each in holders if each.stops_within_ms > LONGEST_LEASE and _namespace(each)]
        self._preparation.set_holders(keeping)
        starts = {each.token: each for each in keeping if each.container}
        self._holders = {}
        for start in starts.values():
            self._holders.setdefault((_namespace(start), start.pod), []).append(start)
        self._proofs = {token: end for token, end in self._proofs.items() if token in starts}
        return [each for each in self._elections.silent_starts() if each.token in starts] if starts else []

    def _update_watches(self, silent: list[ElectionStarting]) -> None:
        may_watch = self._preparation.permissions.may_watch
        # A healthy holder is silent for a moment between two renewals, so it must be found silent twice in a row.
        suspects = [each for each in silent if each.token in self._silent_since and may_watch(_namespace(each))]
        self._silent_since = {each.token: self._silent_since.get(each.token, loop_time()) for each in silent}
        suspects.sort(key=lambda each: self._silent_since[each.token], reverse=True)
        wanted = dict(list({_namespace(each): each.pod for each in suspects}.items())[:_MAX_WATCHES])
        for namespace in self._watches.keys() - wanted.keys():
            self._manager.remove(self._watches.pop(namespace))
        for namespace in wanted.keys() - self._watches.keys():
            stream = PodStream(
                self._client.in_namespace(namespace),
                wanted[namespace],
                next(iter(self._preparation.checkpoints), None),
                self._timings,
                on_event=partial(self._examine, namespace),
                on_forbidden=partial(self._stop_forbidden_watch, namespace),
            )
            self._watches[namespace] = self._manager.add("singleton-pod-stream", stream)

    def _stop_forbidden_watch(self, namespace: str) -> None:
        self._preparation.permissions.record(namespace, is_allowed=False)
        self._manager.remove(self._watches.pop(namespace))

    def _examine(self, namespace: str, event: WatchEvent) -> None:
        """Keep the proof of each exit that this state of a pod shows, even if the holder is not yet found silent."""
        for start in self._holders.get((namespace, event.name), ()):
            with contextlib.suppress(Unproven, ValueError):  # a pod that cannot be decoded proves nothing
                self._proofs[start.token] = prove_end(start, go_json.decode(event.encoded, Pod))
                self.enqueue()


def _namespace(start: ElectionStarting) -> str:
    return namespace_of(start.election)
