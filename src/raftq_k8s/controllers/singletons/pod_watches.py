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
"""

import asyncio
import contextlib
import logging
from collections import deque
from collections.abc import Awaitable, Callable
from typing import Final

import msgspec

from raftq_k8s.control_loop import ControlLoop, loop_time
from raftq_k8s.controllers.context import Context
from raftq_k8s.controllers.singletons.crashes import SingletonCrashController
from raftq_k8s.controllers.singletons.watch_permissions import WatchPermissions
from raftq_k8s.kube import go_json
from raftq_k8s.kube.client import KubeClient
from raftq_k8s.kube.errors import KubeError, KubeExpired, KubeForbidden
from raftq_k8s.kube.objects import Pod, ResourceVersion, Terminated
from raftq_k8s.kube.resources import PODS
from raftq_k8s.kube.termination import Unproven
from raftq_k8s.kube.watch_events import WatchEvent
from raftq_k8s.programs.coordinator import namespace_of
from raftq_k8s.programs.election_controller import Elections
from raftq_k8s.programs.lease import LONGEST_LEASE
from raftq_k8s.programs.program_end import prove_end
from raftq_k8s.state.commands import ElectionStarting

_MAX_WATCHES: Final = 32
"""Each watch takes one of the 100 connections that the agent may open to the Kubernetes API."""

log = logging.getLogger(__name__)


class WatchTimings(msgspec.Struct, frozen=True):
    """Timings of the watches of singletons' pods, in seconds."""

    interval: float = 0.5
    """Interval at which the holders are examined. It is also the first delay before a request is repeated."""
    checkpoint: float = 20.0
    """Interval at which the resourceVersion of pods is noted."""
    longest_retry: float = 10.0


def setup(context: Context) -> None:
    crashes = context.manager.get(SingletonCrashController)
    context.manager.add("singleton-pods", PodWatches(context.client, context.elections, crashes.record_exit))


class PodWatches:
    def __init__(
        self,
        client: KubeClient,
        elections: Elections,
        record_exit: Callable[[ElectionStarting, Terminated], Awaitable[None]],
        timings: WatchTimings = WatchTimings(),  # noqa: B008 (it is frozen)
    ) -> None:
        """Prepare the watches. `record_exit` is called with each proof, repeatedly while the holder stays silent."""
        self._client = client
        self._elections = elections
        self._record_exit = record_exit
        self._timings = timings
        self._loop = ControlLoop(log)
        self._permissions = WatchPermissions(client, elections.may_watch_pods)
        self._holders: dict[tuple[str, str], list[ElectionStarting]] = {}
        """The holders with `--on-outage keep` whose exit a pod's status can prove, by namespace and pod name."""
        self._silent_since: dict[int, float] = {}
        """When each of these holders was first found silent, by fencing token."""
        self._proofs: dict[int, Terminated] = {}
        """The proven exits that are not yet in the Raft log, by fencing token."""
        self._watches: dict[str, asyncio.Task[None]] = {}
        self._checkpoints: deque[ResourceVersion] = deque(maxlen=2)
        self._checkpoint_at = 0.0

    async def run(self) -> None:
        """Check the permissions, watch the pods of silent holders and record their exits, until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._prepare_regularly())
            while True:
                self._loop.dequeue()
                silent = self._update_holders()
                self._update_watches(silent, tasks)
                for start in silent:
                    if (end := self._proofs.get(start.token)) is not None:
                        await self._record_exit(start, end)
                await self._loop.wait(self._timings.interval)

    def _keeping(self) -> list[ElectionStarting]:
        """Return the holders with `--on-outage keep` that have a namespace. The result is empty on a follower."""
        return [each for each in self._elections.holders() if each.stops_within_ms > LONGEST_LEASE and _namespace(each)]

    def _may_watch(self, namespace: str) -> bool:
        return self._elections.may_watch_pods.get(namespace, True)  # before the first check, it is worth trying

    # ---------------------------------------------------------------------------------------- while holders are healthy

    async def _prepare_regularly(self) -> None:
        retries, timings = ControlLoop(log), self._timings
        while True:
            delay_s = timings.interval
            try:
                await self._permissions.check({_namespace(each) for each in self._keeping()})
                await self._note_checkpoint()
                retries.succeeded()
            except KubeError as error:
                log.debug("cannot prepare to watch the pods of singletons (will retry): %s", error)
                delay_s = max(retries.retry_delay(timings.interval, timings.longest_retry), error.retry_after_s)
            await asyncio.sleep(delay_s)

    async def _note_checkpoint(self) -> None:
        """Note the current resourceVersion of pods, if that is due. May raise `KubeError`."""
        namespace, pod = next((each for each in self._holders if self._may_watch(each[0])), ("", ""))
        if not namespace:
            self._checkpoints.clear()
        elif not self._checkpoints or loop_time() >= self._checkpoint_at:
            try:
                self._checkpoints.append(await self._client.in_namespace(namespace).get_version(PODS, pod))
                self._checkpoint_at = loop_time() + self._timings.checkpoint
            except KubeForbidden:
                self._permissions.record(namespace, is_allowed=False)

    # ----------------------------------------------------------------------------------------- while holders are silent

    def _update_holders(self) -> list[ElectionStarting]:
        """Read the current holders, forget the proofs of earlier ones, and return the holders that are silent."""
        starts = {each.token: each for each in self._keeping() if each.container}
        self._holders = {}
        for start in starts.values():
            self._holders.setdefault((_namespace(start), start.pod), []).append(start)
        self._proofs = {token: end for token, end in self._proofs.items() if token in starts}
        return [each for each in self._elections.silent_starts() if each.token in starts] if starts else []

    def _update_watches(self, silent: list[ElectionStarting], tasks: asyncio.TaskGroup) -> None:
        # A healthy holder is silent for a moment between two renewals, so it must be found silent twice in a row.
        suspects = [each for each in silent if each.token in self._silent_since and self._may_watch(_namespace(each))]
        self._silent_since = {each.token: self._silent_since.get(each.token, loop_time()) for each in silent}
        suspects.sort(key=lambda each: self._silent_since[each.token], reverse=True)
        wanted = dict(list({_namespace(each): each.pod for each in suspects}.items())[:_MAX_WATCHES])
        for namespace, watch in list(self._watches.items()):
            if namespace not in wanted or watch.done():
                self._watches.pop(namespace).cancel()
        for namespace in wanted.keys() - self._watches.keys():
            self._watches[namespace] = tasks.create_task(self._watch(namespace, wanted[namespace]))

    async def _watch(self, namespace: str, any_pod: str) -> None:
        """Watch the pods of a namespace until cancelled, or until the Kubernetes API refuses the permission."""
        client, retries, timings = self._client.in_namespace(namespace), ControlLoop(log), self._timings
        since = self._checkpoints[0] if self._checkpoints else ""

        def on_event(event: WatchEvent) -> None:
            nonlocal since
            since = event.resource_version
            self._examine(namespace, event)

        while True:
            delay_s = timings.interval
            try:
                since = since or await client.get_version(PODS, any_pod)
                await client.watch(PODS, since, on_event)
                retries.succeeded()
            except KubeForbidden:
                self._permissions.record(namespace, is_allowed=False)
                return
            except KubeError as error:
                if isinstance(error, KubeExpired):
                    since = ""
                log.debug("the watch of pods in namespace %s failed (will retry): %s", namespace, error)
                delay_s = max(retries.retry_delay(timings.interval, timings.longest_retry), error.retry_after_s)
            await asyncio.sleep(delay_s)

    def _examine(self, namespace: str, event: WatchEvent) -> None:
        """Keep the proof of each exit that this state of a pod shows, even if the holder is not yet found silent."""
        for start in self._holders.get((namespace, event.name), ()):
            with contextlib.suppress(Unproven, ValueError):  # a pod that cannot be decoded proves nothing
                self._proofs[start.token] = prove_end(start, go_json.decode(event.encoded, Pod))
                self._loop.enqueue()


def _namespace(start: ElectionStarting) -> str:
    return namespace_of(start.election)
