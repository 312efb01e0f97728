"""Runs one controller for each Kubernetes Lease that the agent is configured to release."""

import asyncio
from collections.abc import Iterable

from raftq_k8s.control_loop import run_with_restarts
from raftq_k8s.controllers.context import Context
from raftq_k8s.controllers.leases.definition import ReleasedLease
from raftq_k8s.controllers.leases.lease_controller import LeaseController
from raftq_k8s.controllers.leases.proof import REASONS
from raftq_k8s.controllers.leases.status import LeaseList
from raftq_k8s.kube.client import KubeClient
from raftq_k8s.kube.events import EventRecorder
from raftq_k8s.node.raftq import Raftq
from raftq_k8s.node.serving_role import watch_serving_role


def setup(context: Context) -> None:
    """Add the controllers of the released Leases to the manager, if there are any such Leases."""
    if leases := context.settings.released_leases:
        context.manager.add("leases", ReleasedLeases(context.client, context.node, leases))


class ReleasedLeases:
    def __init__(self, client: KubeClient, node: Raftq, leases: Iterable[ReleasedLease]) -> None:
        self._node = node
        self._events = EventRecorder("a released or expired Lease")
        self._controllers = [LeaseController(each, client, self._events, node) for each in leases]

    async def run(self) -> None:
        """Run the controllers of all configured Leases until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._events.run())
            for each in self._controllers:
                tasks.create_task(run_with_restarts(f"Lease {each.wanted.full_name}", each.run))
            tasks.create_task(watch_serving_role(self._node, None, self._role_changed))

    def _role_changed(self) -> None:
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
