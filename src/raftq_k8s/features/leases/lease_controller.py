"""Releases Kubernetes Leases when their holders have exited. Each Lease has its own controller.

The controller reads the Lease and the holder's pod, and uses `proof.py` to decide whether they prove that the holder
has exited. If so, it clears the holder with a single write, which fails if the Lease has changed in the meantime. All
agents watch the Lease, so that a new Raft leader already knows the holder, but only an established Raft leader writes.
Watch events trigger a reconciliation, and show the renewals that `expiry.py` needs to recognize an expiry.
"""

import asyncio
import logging
from collections import Counter
from typing import Final, Literal

from raftq_k8s.config.released_leases import ReleasedLease
from raftq_k8s.controllers.context import Context
from raftq_k8s.features.leases.expiry import HolderHistory
from raftq_k8s.features.leases.proof import OBSTACLES, REASONS, Holder, Proof, advise, holder_pod, prove_end
from raftq_k8s.kube.errors import KubeError, KubeForbidden, KubeNotFound, KubeUnreachable
from raftq_k8s.kube.events import EventRecorder
from raftq_k8s.kube.object_watch import ObjectWatch
from raftq_k8s.kube.objects import Lease, LeaseSpec, ObjectReference, Pod
from raftq_k8s.kube.resources import LEASES, PODS
from raftq_k8s.kube.rules.termination import Unproven, UnprovenReason
from raftq_k8s.kube.runtime import Reconciler, Result, RetryDelays
from raftq_k8s.node.serving_role import Leading, serving_role
from raftq_k8s.status.leases import HolderEnd, LeaseList, LeaseStatus
from raftq_k8s.util.control_loop import loop_time
from raftq_k8s.util.timestamp import rfc3339

RELIST_S: Final = 30.0
"""Seconds between checks of the Lease if there are no watch events."""
_QUORUM_S: Final = 1.0
"""Seconds that a Raft leader without a quorum waits before it tries again to release the Kubernetes Lease."""
_RETRY_DELAYS: Final = RetryDelays.between(0.1, RELIST_S)
_FREE: Final = {"holderIdentity": "", "leaseDurationSeconds": 1}
"""The `spec` fields to write when releasing a Lease. The values are those that client-go uses.

A `null` holder would lock some clients out permanently, and some clients check only the duration. The timestamps are
kept, because several clients fail without them.
"""
_WORKERS: Final = 4
"""Maximum number of Leases that are reconciled at the same time.

All Leases are due at once when the agent starts or becomes the Raft leader. Without a limit, each would then open a TLS
connection of its own, just when the new leader needs the CPU and the Kubernetes API for its label.
"""

log = logging.getLogger(__name__)


class LeaseController(Reconciler):
    def __init__(
        self, context: Context, wanted: ReleasedLease, events: EventRecorder, workers: asyncio.Semaphore
    ) -> None:
        """Prepare the controller, and add its watch of the Lease to the manager.

        `workers` limits how many controllers of Leases send requests at the same time.
        """
        super().__init__(log, _RETRY_DELAYS)
        self.wanted = wanted
        self.released = 0
        self.ran_out: Counter[str] = Counter()
        """How many times the Lease expired because this agent did not release it. The keys are the reasons."""
        self._events = events
        self._workers = workers
        self._node = context.node
        self._manager = context.manager
        self._leases = context.client.in_namespace(wanted.namespace)
        self._pods = context.client.in_namespace(wanted.pods)
        self._lease: Lease | None = None
        """The Lease as it was last read or renewed. It is used only for reports, never to decide on a release."""
        self._holder: Holder | None = None
        self._history = HolderHistory(LeaseSpec())
        self._release: Proof | None = None
        """The proof of the holder's exit that made this agent release the Lease. `None` if no release is pending.

        It is also set if the write got no response, because the write may still have taken effect.
        """
        self._watched_pod: Pod | None = None
        """The holder's pod, as the latest watch event showed it. This copy is used after the pod has been deleted."""
        self._pod_watch: ObjectWatch[Pod] | None = None
        self._last: HolderEnd | None = None
        self._problem: str | None = None
        self._advice: str | None = None
        self._manager.add("lease-watch", ObjectWatch(self._leases, LEASES, wanted.name, self._on_lease_event))

    async def reconcile(self) -> Result:
        try:
            async with self._workers:
                return Result(requeue_after=await self._release_if_exited())
        except KubeNotFound:  # somebody has deleted the Lease just before the write
            return Result(requeue=True)
        except KubeForbidden:
            self._problem = (
                "the Kubernetes API refused a request to check or release the Lease (403). If an RBAC permission is "
                f"missing, make sure that the chart value releaseLeases lists {self.wanted.full_name} and that "
                "rbac.create is true, and apply the chart again"
            )
            raise

    def describe_failure(self, error: KubeError) -> str:
        return f"cannot check or release the Lease {self.wanted.full_name} (will retry)"

    def describe_recovery(self) -> str:
        return f"the Lease {self.wanted.full_name} can be checked again"

    # ------------------------------------------------------------------------------------------------------------ watch

    def _watch_pod(self, name: str | None) -> None:
        """Switch the pod watch to the pod `name`. With `None`, keep the current watch.

        Only the holder's pod is watched, because the namespace may have thousands.
        """
        if name is None or (self._pod_watch is not None and self._pod_watch.name == name):
            return
        if self._pod_watch is not None:
            self._manager.remove(self._pod_watch)
        self._pod_watch = self._manager.add("holder-watch", ObjectWatch(self._pods, PODS, name, self._on_pod_event))

    def _on_lease_event(self, lease: Lease, deleted: bool) -> None:
        self._history.note_spec(lease.spec)
        if deleted or self._holder is None or lease.spec.holder_identity != self._holder.identity:
            self.enqueue()
        else:  # without this renewal, `status` would show the Lease as expired before the next read
            self._lease = lease

    def _on_pod_event(self, pod: Pod, deleted: bool) -> None:
        self._watched_pod = pod
        self.enqueue()

    # ---------------------------------------------------------------------------------------------------------- release

    async def _release_if_exited(self) -> float:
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
        self._watch_pod(holder_pod(lease))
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
        last = self._holder
        identity = spec.holder_identity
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
        self._history = HolderHistory(spec)
        self._release = None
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


class ReleasedLeases:
    """The controllers of all released Leases. It reports their state to the HTTP API, and records their Events."""

    def __init__(self, context: Context, wanted: tuple[ReleasedLease, ...]) -> None:
        """Add one controller for each Lease to the manager."""
        self._node = context.node
        self._events = EventRecorder("a released or expired Lease")
        workers = asyncio.Semaphore(_WORKERS)
        self._controllers = [
            context.manager.add("lease", LeaseController(context, each, self._events, workers), instance=each.full_name)
            for each in wanted
        ]

    async def run(self) -> None:
        """Create the Events of all Leases until cancelled."""
        await self._events.run()

    def enqueue_if_leading(self) -> None:
        """Reconcile all Leases if this agent is the Raft leader, because its predecessor may have missed an exit."""
        if self._node.leadership().established:
            for each in self._controllers:
                each.enqueue()

    def list(self) -> LeaseList:
        """Return the status of each Lease, in the order of the `release_leases` setting."""
        return LeaseList(tuple(each.status() for each in self._controllers))

    def released(self) -> dict[str, int]:
        """Return how many times this agent has released each Lease, by `NAMESPACE/NAME`."""
        return {each.wanted.full_name: each.released for each in self._controllers}

    def ran_out(self) -> dict[tuple[str, str], int]:
        """Return how many times each Kubernetes Lease expired because this agent did not release it.

        The keys are `(NAMESPACE/NAME, reason)`.

        Counts of 0 are included, because Prometheus misses the first increase of a counter that first appears with the
        value 1.
        """
        return {
            (each.wanted.full_name, reason.value): each.ran_out[reason]
            for each in self._controllers
            for reason in REASONS
        }
