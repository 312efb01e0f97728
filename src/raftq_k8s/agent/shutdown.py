"""Orderly shutdown of an agent, so that clients of the cluster do not notice it.

Steps, each for a limited time:

 1. The member cannot be elected any more, and asks HTTP clients to open their next connection elsewhere.
 2. It waits while the others alone would have no quorum, because another member may be about to return.
 3. The application beside it is stopped, and that is committed to the log, so that the next leader need not wait for
    it.
 4. If it leads, leadership is transferred. Then its own label is removed; and its address from the direct route, unless
    another member leads.
 5. It waits until the Services of the leader route to the successor.
 6. It forwards requests for a while, because not every node of Kubernetes knows that yet.

The caller then closes the agent. A shutdown is started by whatever asks first (a signal, `POST /v1/drain`, the
deletion of the pod); later requests wait for the same one. It cannot be cancelled by its callers.
"""

import asyncio
import contextlib
import logging
from collections.abc import Awaitable, Callable

import msgspec

from raftq_k8s.agent.pod_controllers import PodControllers
from raftq_k8s.kube.client import KubeError
from raftq_k8s.node.errors import NotLeader, NotStarted, TransferFailed
from raftq_k8s.node.raftq import Raftq
from raftq_k8s.node.status import NodeStatus, TransferCause
from raftq_k8s.programs.application_controller import SidecarController
from raftq_k8s.raft.consensus import InvalidTransferTarget
from raftq_k8s.raft.quorum import majority
from raftq_k8s.raft.types import MemberId

log = logging.getLogger(__name__)

TRANSFER_ELECTION_TIMEOUTS = 4
"""Longest time for the leadership transfer, in maximum election timeouts."""
QUORUM_WAIT_S, ROUTE_WAIT_S, ENDPOINT_SETTLE_S = 10.0, 5.0, 3.0
"""Defaults in a pod. Elsewhere there are no Services, and the process should end at once."""

_POLL_S = 0.1


class ShutdownTimeouts(msgspec.Struct, frozen=True):
    """In seconds."""

    quorum: float
    transfer: float
    route: float
    """Until the Services of the leader route to the successor."""
    settle: float
    """Time for which requests are forwarded. Always waited for in full."""


class Shutdown:
    def __init__(
        self,
        node: Raftq,
        timeouts: ShutdownTimeouts,
        *,
        redirect_clients: Callable[[], None],
        application: SidecarController | None,
        pods: PodControllers | None,
        sleep: Callable[[float], Awaitable[None]] = asyncio.sleep,
    ) -> None:
        self._node = node
        self._timeouts = timeouts
        self._redirect_clients = redirect_clients
        self._application = application
        self._pods = pods
        self._sleep = sleep
        self._task: asyncio.Task[None] | None = None

    def begin(self, reason: str) -> "asyncio.Task[None]":
        """Start the shutdown unless it was started before. The task ends when all steps are done."""
        if self._task is None:
            log.info("shutting down: %s", reason)
            self._task = asyncio.create_task(self._run_steps(), name="shutdown")
        return self._task

    def has_begun(self) -> bool:
        return self._task is not None

    async def run(self, reason: str) -> None:
        """Begin, and wait for the end. Cancelling the caller does not cancel the shutdown."""
        await asyncio.shield(self.begin(reason))

    async def cancel(self) -> None:
        """Skip the remaining steps."""
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)

    async def _run_steps(self) -> None:
        self._redirect_clients()
        await self._wait_for_quorum_of_others()
        if self._application is not None:
            try:
                await self._application.shut_down()
            except Exception:  # leadership must be transferred even if a hook fails
                log.exception("could not stop the application")
        successor = await self._transfer_leadership()
        if self._pods is not None:
            try:
                await self._pods.release_routes()
            except Exception:  # the next leader does it; requests must still be forwarded
                log.exception("could not remove the leader label")
            if successor is not None:
                await self._wait_for_routes(self._pods, successor)
        await self._sleep(self._timeouts.settle)

    async def _wait_for_quorum_of_others(self) -> None:
        if not is_needed_for_quorum(self._node.status()):
            return
        log.warning("waiting for other voters: without this member there would be no quorum")
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(self._timeouts.quorum):
                while is_needed_for_quorum(self._node.status()):
                    await self._sleep(_POLL_S)

    async def _transfer_leadership(self) -> MemberId | None:
        """Returns the next leader, unless this node does not lead, or nobody took over in time."""
        try:
            self._node.set_eligible(False)
            async with asyncio.timeout(self._timeouts.transfer):
                target = None if self._pods is None else await self._pods.choose_successor()
                while True:
                    try:
                        successor = await self._node.transfer_leadership(
                            target, self._timeouts.transfer, cause=TransferCause.SHUTDOWN
                        )
                    except (InvalidTransferTarget, TransferFailed) as error:
                        log.info("leadership not transferred yet: %s", error)
                        target = None
                        if not _connected_others(self._node.status()):
                            return None
                        await self._sleep(_POLL_S)
                    else:
                        log.info("transferred leadership to %s", successor)
                        return successor
        except (NotLeader, NotStarted):
            pass
        except TimeoutError:
            log.warning("leadership not transferred in time: the others elect a leader when this process has ended")
        return None

    async def _wait_for_routes(self, pods: PodControllers, successor: MemberId) -> None:
        try:
            async with asyncio.timeout(self._timeouts.route):
                while not await pods.is_routed_to(successor):
                    await self._sleep(_POLL_S)
        except TimeoutError:
            log.warning("the Services of the leader do not route to %s yet", successor)
        except KubeError as error:
            log.warning("cannot see whether the Services of the leader route to %s: %s", successor, error)


def is_needed_for_quorum(status: NodeStatus) -> bool:
    """Whether the connected voters are a quorum with this one but not without it, and a missing voter could return.

    Without a quorum the shutdown changes nothing, and if all voters are connected there is none to wait for.
    """
    others, voters = len(_connected_others(status)), len(status.voters)
    return status.member in status.voters and others + 1 == majority(voters) and others < voters - 1


def _connected_others(status: NodeStatus) -> set[MemberId]:
    return set(status.connected) - {status.member}
