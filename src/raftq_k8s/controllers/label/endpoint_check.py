"""Creates a Kubernetes Event and verifies the Service's endpoints each time that a new leader has labelled its pod.

The verification works around a race in the EndpointSlice controller of Kubernetes, which reads its own last write from
a cache. If it sees the new label before the cache shows the removal of the previous leader, it backs off. The back-off
starts at one second and can grow to minutes, but a further label change cuts it short. The leader therefore removes and
reapplies its label if the endpoints are wrong, and again whenever they have changed but are still wrong. No pod has the
label for a moment when it does so.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Sequence
from typing import Final, NamedTuple

from raftq_k8s.controllers.label.protocol import pod_ordinal
from raftq_k8s.kube.client import KubeClient
from raftq_k8s.kube.errors import KubeConflict, KubeError, KubeRejected
from raftq_k8s.kube.events import create_event
from raftq_k8s.kube.objects import ObjectReference, Uid
from raftq_k8s.kube.resources import ENDPOINT_SLICES, of_services
from raftq_k8s.node.raftq import Raftq
from raftq_k8s.node.status import Failover
from raftq_k8s.raft.types import MemberId, Term
from raftq_k8s.util.control_loop import ControlLoop, backoff

log = logging.getLogger(__name__)

_MAX_CHECKS: Final = 60
"""Maximum number of times that a new leader checks whether the Service routes to its pod.

The checks span about 2 minutes, because Kubernetes may need over a minute to resume updating endpoints after an API
outage.
"""


class EndpointCheckBackoff(NamedTuple):
    """Seconds between checks of the Service's endpoints. The delay starts at `first` and doubles up to `longest`."""

    first: float
    longest: float


class EndpointCheck:
    def __init__(
        self,
        client: KubeClient,
        node: Raftq,
        member: MemberId,
        statefulset: str,
        service: str | None,
        delays: EndpointCheckBackoff,
        *,
        leads_in: Callable[[Term], bool],
        write_label_again: Callable[[], Awaitable[bool]],
    ) -> None:
        """Set up the task that runs after each election of this member.

        The task creates a Kubernetes Event and verifies the Service's endpoints.

        `service` is the name of the Service that selects the leader label. `write_label_again` removes and reapplies
        the leader label, and returns `True` if the removal succeeded.
        """
        self._client = client
        self._node = node
        self._member = member
        self._statefulset = statefulset
        self._service = service
        self._delays = delays
        self._leads_in = leads_in
        self._write_label_again = write_label_again
        self._loop = ControlLoop(log)
        self._labelled: asyncio.Queue[tuple[Term, Uid]] = asyncio.Queue()

    def labelled(self, term: Term, uid: Uid) -> None:
        """Notify `run` that this agent's pod has received the leader label in `term`. `uid` is the pod's uid."""
        self._labelled.put_nowait((term, uid))

    async def run(self) -> None:
        """After each election of this member, create a Kubernetes Event and verify the Service's endpoints.

        Run until cancelled.
        """
        while True:
            term, uid = await self._labelled.get()
            await self._create_event(term, uid)
            await self._check_endpoints(term, uid)

    async def _create_event(self, term: Term, uid: Uid) -> None:
        """Create the Kubernetes Event `LeaderElected` on this pod. A failed attempt is logged but not retried."""
        name = f"{self._member}.term-{term}.{uid[:8]}"
        message = _describe_election(self._member, term, self._node.failovers())
        try:
            await create_event(self._client, name, ObjectReference("Pod", self._member, uid), "LeaderElected", message)
        except KubeConflict:  # the Event exists, because this leader briefly lost its quorum in the same term
            pass
        except KubeError as error:
            self._loop.report("cannot create a Kubernetes Event about the change of leader", error, source="events")
        else:
            self._loop.resolved(source="events")

    async def _check_endpoints(self, term: Term, uid: Uid) -> None:
        """Poll the Service's endpoints until they include this pod and no other agent's pod.

        Reapply the leader label if the endpoints are wrong, and again each time that they change but are still wrong.
        Give up after `_MAX_CHECKS` checks, if the Service has no EndpointSlices, if the Kubernetes API rejects a
        request, or when this member stops being the leader.
        """
        seen: set[Uid] | None = None
        requested_s = 0.0
        for check in range(1, _MAX_CHECKS + 1):
            await asyncio.sleep(max(requested_s, backoff(check, self._delays.first, self._delays.longest)))
            requested_s = 0.0
            if self._service is None or not self._leads_in(term):
                return
            try:
                slices = await self._client.list(ENDPOINT_SLICES, labels=of_services(self._service))
                pods = {pod for each in slices for pod in each.pods}
                routed = {pod.uid for pod in pods if pod_ordinal(pod.name, self._statefulset) is not None}
                if not slices or routed == {uid}:
                    return
                if routed != seen and await self._write_label_again():
                    seen = routed
            except KubeRejected:
                return
            except KubeError as error:
                requested_s = error.retry_after_s


def _describe_election(member: MemberId, term: Term, failovers: Sequence[Failover]) -> str:
    election = f"{member} was elected leader in term {term}"
    if failovers and failovers[-1].term == term and failovers[-1].from_ is not None:
        return (
            f"{election}; the previous leader was {failovers[-1].from_} (reason for the change: {failovers[-1].reason})"
        )
    return election
