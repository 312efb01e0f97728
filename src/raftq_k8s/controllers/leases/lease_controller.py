"""Releases one Kubernetes Lease when its holder has exited.

The controller reads the Lease and the holder's pod, and uses `proof.py` to decide whether they prove that the holder
has exited. If so, it clears the holder with a single write, which fails if the Lease has changed in the meantime. All
agents watch the Lease, so that a new Raft leader already knows the holder, but only an established Raft leader writes.
Watch events trigger a reconciliation, and show the renewals that `expiry.py` needs to recognize an expiry.
"""

import asyncio
import logging
from collections import Counter
from collections.abc import Coroutine
from typing import Any, Final, Literal

import msgspec

from raftq_k8s.control_loop import ControlLoop, loop_time
from raftq_k8s.controllers.leases.definition import ReleasedLease
from raftq_k8s.controllers.leases.expiry import HolderHistory
from raftq_k8s.controllers.leases.proof import OBSTACLES, Holder, Proof, advise, holder_pod, prove_end
from raftq_k8s.controllers.leases.status import HolderEnd, LeaseStatus
from raftq_k8s.kube import go_json
from raftq_k8s.kube.client import KubeClient
from raftq_k8s.kube.errors import KubeConflict, KubeError, KubeForbidden, KubeNotFound, KubeUnreachable
from raftq_k8s.kube.events import EventRecorder
from raftq_k8s.kube.namespace_watch import NamespaceWatch, ObjectListener, WatchedKind
from raftq_k8s.kube.objects import Lease, LeaseSpec, ObjectReference, Pod
from raftq_k8s.kube.resources import LEASES, PODS
from raftq_k8s.kube.termination import Unproven, UnprovenReason
from raftq_k8s.node.raftq import Raftq
from raftq_k8s.node.serving_role import Leading, serving_role
from raftq_k8s.timestamp import rfc3339

RELIST_S: Final = 30.0
"""Seconds between checks of the Lease if there are no watch events."""
_QUORUM_S: Final = 1.0
"""Seconds that a Raft leader without a quorum waits before it tries again to release the Kubernetes Lease."""
_FREE: Final = {"holderIdentity": "", "leaseDurationSeconds": 1}
"""The `spec` fields to write when releasing a Lease. The values are those that client-go uses.

A `null` holder would lock some clients out permanently, and some clients check only the duration. The timestamps are
kept, because several clients fail without them.
"""

log = logging.getLogger(__name__)


class LeaseController:
    def __init__(self, wanted: ReleasedLease, client: KubeClient, events: EventRecorder, node: Raftq) -> None:
        self.wanted = wanted
        self.released = 0
        self.ran_out: Counter[str] = Counter()
        """How many times the Lease expired because this agent did not release it. The keys are the reasons."""
        self._events = events
        self._node = node
        self._leases = client.in_namespace(wanted.namespace)
        self._pods = client.in_namespace(wanted.pods)
        self._loop = ControlLoop(log)
        self._lease: Lease | None = None
        """The Lease as it was last read."""
        self._holder: Holder | None = None
        self._history = HolderHistory(LeaseSpec())
        self._release: Proof | None = None
        """The proof of the holder's exit that made this agent release the Lease. `None` if no release is pending.

        It is also set if the write got no response, because the write may still have taken effect.
        """
        self._watched_pod: Pod | None = None
        """The holder's pod, as the latest watch event showed it. This copy is used after the pod has been deleted."""
        self._pod_watch: tuple[str, asyncio.Task[None]] | None = None
        """The name of the watched pod, and the task that watches it."""
        self._last: HolderEnd | None = None
        self._problem: str | None = None
        self._advice: str | None = None

    async def run(self) -> None:
        """Watch the Lease and release it whenever its holder has exited, until cancelled."""
        try:
            async with asyncio.TaskGroup() as tasks:
                kind = WatchedKind("coordination.k8s.io", "v1", "leases", _decode_spec, name=self.wanted.name)
                tasks.create_task(self._watch(self.wanted.namespace, kind, self._on_lease_event))
                while True:
                    self._loop.dequeue()
                    delay_s = await self._round()
                    self._follow_pod(tasks)
                    await self._loop.wait(delay_s)
        finally:
            self._pod_watch = None

    def enqueue(self) -> None:
        """Trigger an immediate check of the Lease. Call this when this agent becomes the Raft leader."""
        self._loop.enqueue()

    # ------------------------------------------------------------------------------------------------------------ watch

    def _watch(self, namespace: str, kind: WatchedKind, on_event: ObjectListener) -> Coroutine[Any, Any, None]:
        config = msgspec.structs.replace(self._leases.config, namespace=namespace)
        return NamespaceWatch(config, [kind], on_event).run()

    def _follow_pod(self, tasks: asyncio.TaskGroup) -> None:
        """Switch the pod watch to the current holder's pod.

        Only that pod is watched, because the namespace may have thousands.
        """
        name = holder_pod(self._lease) if self._lease is not None else None
        if name is None or (self._pod_watch is not None and self._pod_watch[0] == name):
            return
        if self._pod_watch is not None:
            self._pod_watch[1].cancel()
        kind = WatchedKind("", "v1", "pods", _decode_pod, name=name)
        self._pod_watch = name, tasks.create_task(self._watch(self.wanted.pods, kind, self._on_pod_event))

    def _on_lease_event(self, spec: LeaseSpec, deleted: bool) -> None:
        self._history.note_spec(spec)
        if deleted or self._holder is None or spec.holder_identity != self._holder.identity:
            self._loop.enqueue()

    def _on_pod_event(self, pod: Pod, deleted: bool) -> None:
        self._watched_pod = pod
        self._loop.enqueue()

    # ---------------------------------------------------------------------------------------------------------- release

    async def _round(self) -> float:
        """Reconcile once and handle API errors. Return the seconds until the next reconciliation."""
        name = self.wanted.full_name
        try:
            delay_s = await self._reconcile()
        except (KubeConflict, KubeNotFound):  # the holder has renewed the Lease, or somebody has deleted it
            return self._loop.retry_delay(0.01, 1.0)
        except KubeError as error:
            if isinstance(error, KubeForbidden):
                self._problem = (
                    "the agents lack an RBAC permission to check or release the Lease: make sure that the chart "
                    f"value releaseLeases lists {name}, and apply the chart again"
                )
            self._loop.report(f"cannot check or release the Lease {name} (will retry)", error)
            return max(self._loop.retry_delay(0.1, RELIST_S), error.retry_after_s)
        self._loop.succeeded()
        self._loop.resolved(f"the Lease {name} is accessible again")
        return delay_s

    async def _reconcile(self) -> float:
        """Release the Lease if its holder has exited. Return the seconds until the next check.

        May raise `KubeError`.
        """
        self._advice = None
        try:
            lease = await self._leases.get(LEASES, self.wanted.name)
        except KubeNotFound:
            self._lease = None
            self._note_holder(LeaseSpec())
            self._problem = "the Lease does not exist: correct its name, or start the program that creates it"
            return RELIST_S
        self._lease = lease
        holder = self._note_holder(lease.spec)
        if holder is None:
            self._problem = None
            return RELIST_S
        asked_at_s = loop_time()
        pod = await self._read_pod(holder_pod(lease))
        if pod is not None and pod is not self._watched_pod:
            holder.observe(pod, asked_at_s)
        try:
            proof = prove_end(lease, pod, self.wanted.container, holder.seen_running)
        except Unproven as doubt:
            self._history.note_refusal(doubt)
            self._problem = str(doubt) if doubt.reason in OBSTACLES else None
            if pod is not None and self._problem is None:
                self._advice = advise(lease, pod, self.wanted.container)
            return RELIST_S if asked_at_s >= holder.settled_at_s else holder.settled_at_s - asked_at_s
        self._problem = None
        self._history.note_refusal(
            Unproven(UnprovenReason.RUNS, f"{proof}, but the agent could not update the Lease in time")
        )
        if not isinstance(serving_role(self._node, None), Leading):
            return _QUORUM_S if self._node.leadership().established else RELIST_S
        version = {"uid": lease.metadata.uid, "resourceVersion": lease.metadata.resource_version}
        try:
            await self._leases.patch(LEASES, self.wanted.name, {"metadata": version, "spec": _FREE})
        except KubeUnreachable:
            self._release = proof
            raise
        self._release = proof
        self._note_holder(LeaseSpec())
        return RELIST_S

    async def _read_pod(self, name: str | None) -> Pod | None:
        """Read a pod from the Kubernetes API.

        If the pod is gone, return its last state from the watch, if there is one.
        """
        if name is None:
            return None
        try:
            return await self._pods.get(PODS, name)
        except KubeNotFound:
            shown = self._watched_pod
            return shown if shown is not None and shown.metadata.name == name else None

    def _note_holder(self, spec: LeaseSpec) -> Holder | None:
        """Record the Lease's current holder.

        If the holder has changed, count and report whether this agent released the Lease or the Lease expired. A
        Lease that its holder released is not counted.
        """
        last, identity = self._holder, spec.holder_identity
        if last is not None and last.identity == identity:
            self._history.note_spec(spec)
            self._release = None
            return last
        self._holder = Holder(identity, loop_time()) if identity else None
        if last is not None and self._release is not None:
            self.released += 1
            self._announce("released", f"the holder {last.identity} is no longer running: {self._release}")
        elif last is not None and self._history.expired_before(spec) and self._node.leadership().established:
            refusal = self._history.refusal
            self.ran_out[refusal.reason] += 1
            self._announce("ran-out", f"raftq could not release the Lease of the holder {last.identity}: {refusal}")
        self._history, self._release = HolderHistory(spec), None
        return self._holder

    # -------------------------------------------------------------------------------------------------------- reporting

    def _announce(self, result: Literal["released", "ran-out"], why: str) -> None:
        self._last = HolderEnd(result, rfc3339(), why)
        outcome = "was released" if result == "released" else "expired"
        log.info("Lease %s %s because %s", self.wanted.full_name, outcome, why)
        if self._lease is not None:
            uid = self._lease.metadata.uid
            subject = ObjectReference("Lease", self.wanted.name, uid, "coordination.k8s.io/v1")
            reason = "Released" if result == "released" else "RanOut"
            self._events.create(self._leases, subject, reason, why, is_warning=result == "ran-out")

    def status(self) -> LeaseStatus:
        """Return the status of the Lease as this agent sees it. This works on any agent, not only on the leader."""
        spec = self._lease.spec if self._lease is not None else LeaseSpec()
        is_held = bool(spec.holder_identity) and not spec.has_run_out
        taken = spec.acquire_time if is_held else None
        return LeaseStatus(
            namespace=self.wanted.namespace,
            name=self.wanted.name,
            holder=spec.holder_identity if is_held else None,
            since=rfc3339(taken.timestamp()) if taken is not None else None,
            released=self.released,
            ran_out=self.ran_out.total(),
            last=self._last,
            problem=self._problem if is_held or self._lease is None else None,
            advice=self._advice if is_held else None,
        )


def _decode_spec(lease: Any) -> LeaseSpec:
    return go_json.convert(lease.get("spec") or {}, LeaseSpec)


def _decode_pod(found: Any) -> Pod:
    return go_json.convert(found, Pod)
