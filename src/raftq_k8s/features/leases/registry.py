"""Runs one controller for each Kubernetes Lease that the agent is configured to release."""

import asyncio
from typing import Final

from raftq_k8s.config.released_leases import ReleasedLease
from raftq_k8s.controllers.context import Context
from raftq_k8s.features.leases.lease_controller import LeaseController
from raftq_k8s.features.leases.proof import REASONS
from raftq_k8s.kube.events import EventRecorder
from raftq_k8s.status.leases import LeaseList

_WORKERS: Final = 4
"""Maximum number of Leases that are reconciled at the same time.

All Leases are due at once when the agent starts or becomes the Raft leader. Without a limit, each would then open a TLS
connection of its own, just when the new leader needs the CPU and the Kubernetes API for its label.
"""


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
