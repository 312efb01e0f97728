"""Hooks, which tell the application in this member's pod to start as the leader or to stop.

A hook only carries out a call and reports the result; `application_lease.py` decides what to do and when. Every hook
must tolerate being told to stop when nothing is running, and getting the same call twice.
"""

import asyncio
import contextlib
import logging
from collections import Counter
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from typing import Any, Literal

import msgspec

from raftq_k8s.features.application.program_claim import ProgramClaim
from raftq_k8s.features.lease import LeaseDeadlines
from raftq_k8s.raft.types import Instant, MemberId, Milliseconds, Term
from raftq_k8s.util.boottime import boottime
from raftq_k8s.util.control_loop import ControlLoop

HookRole = Literal["leader", "follower"]

log = logging.getLogger(__name__)


class HookFailed(Exception):
    """A hook failed, or its outcome is unknown. The message gives the reason."""


class RoleNotice(msgspec.Struct, frozen=True):
    """The role and leader information that a hook passes to the application."""

    role: HookRole
    """Role that the application on this node must take."""
    term: Term
    """The Raft term, which serves as the fencing token."""
    member: MemberId
    leader: MemberId | None
    """Name of the current leader, or `None` if this member knows of no leader."""
    leader_address: str | None
    """`host:port` of the leader's HTTP API, or `None` if this member does not know it."""


class Hook:
    """Base class of the hooks, which tell the application to start or stop.

    Each method raises `HookFailed` on failure. A method that is cancelled must not leave any of its own work running.
    Only the webhook does, because it cannot interrupt the application's handler.
    """

    name: str

    async def start(self, notice: RoleNotice, lease: LeaseDeadlines) -> None:
        """Start the application, and return once it serves as the leader."""
        raise NotImplementedError

    async def stop(self, notice: RoleNotice) -> None:
        """Tell the application to stop, without necessarily waiting until it has stopped."""
        raise NotImplementedError

    async def wait_stopped(self) -> None:
        """Wait until this hook considers the application stopped. The default implementation returns immediately."""

    async def wait_promotion_undone(self) -> None:
        """Wait until a promotion that outlasted `stop` has been undone. By default, return immediately.

        The agent calls this before it exits. Cancelling the call gives up on that promotion.
        """

    async def announce_leader(self, notice: RoleNotice) -> None:
        """Tell the application on a follower which member is the leader. By default, do nothing."""

    async def renew(self, notice: RoleNotice, lease: LeaseDeadlines) -> None:
        """Extend the lease of the running application. By default, do nothing."""


type HookCall = Callable[[Hook], Coroutine[Any, Any, None]]


class HookRunner:
    def __init__(self, hooks: Sequence[Hook]) -> None:
        self._hooks = hooks
        self._loop = ControlLoop(log)
        self.calls = Counter({(hook.name, outcome): 0 for hook in hooks for outcome in ("done", "failed", "killed")})
        """Number of calls by hook name and outcome: `done`, `failed`, or `killed` (timed out or cancelled)."""

    async def call(self, call: HookCall) -> None:
        """Call all hooks concurrently and wait for all of them. Then raise the first `HookFailed`, if any."""
        results = await asyncio.gather(*(self._counted(hook, call) for hook in self._hooks), return_exceptions=True)
        for result in results:
            if result is not None:
                raise result

    async def wait_promotion_undone(self) -> None:
        """Wait for each hook in turn. This is not counted as a call, and does not yield if nothing is left to undo."""
        for hook in self._hooks:
            await hook.wait_promotion_undone()

    async def _counted(self, hook: Hook, call: HookCall) -> None:
        outcome = "failed"
        try:
            await call(hook)
            outcome = "done"
            self._loop.resolved(source=hook.name)
        except HookFailed as error:
            self._loop.report(f'the application hook "{hook.name}" failed: {error}', source=hook.name)
            raise
        except asyncio.CancelledError:
            outcome = "killed"
            raise
        finally:
            self.calls[hook.name, outcome] += 1


class NotifyHook(Hook):
    """Base class of the hooks that send a `RoleNotice` for each start, stop and change of leader."""

    async def start(self, notice: RoleNotice, lease: LeaseDeadlines) -> None:
        await self._notify(notice)

    async def stop(self, notice: RoleNotice) -> None:
        await self._notify(notice)

    announce_leader = stop

    async def _notify(self, notice: RoleNotice) -> None:
        raise NotImplementedError


async def completes_within(seconds: float, waiting: Awaitable[object]) -> bool:
    """Await `waiting`, and return `False` if it had to be cancelled after `seconds`."""
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(seconds):
            await waiting
        return True
    return False


def environment(notice: RoleNotice) -> dict[str, str]:
    """Return the `RAFTQ_*` environment variables that tell a command its role, the term and the leader."""
    return {
        "RAFTQ_ROLE": notice.role,
        "RAFTQ_TERM": str(notice.term),
        "RAFTQ_MEMBER": notice.member,
        "RAFTQ_LEADER": notice.leader or "",
        "RAFTQ_LEADER_ADDRESS": notice.leader_address or "",
    }


# ------------------------------------------------------------------------------------------------------------- HTTP API

ApplicationCondition = Literal["stopped", "starting", "promoted", "stopping"]


class ApplicationState(msgspec.Struct, frozen=True, kw_only=True):
    """Response of `GET /v1/application`, which tells a program whether it should run."""

    wanted: Literal["running", "stopped"]
    """Whether the requesting program should be `running` or `stopped`.

    If several programs poll the agent, only one is told to run.
    """
    state: ApplicationCondition
    """State of the application as far as the agent knows: `stopped`, `starting`, `promoted` or `stopping`."""
    term: Term | None
    """Raft term in which the application was started, or `None` if it is not started. Use it as the fencing token."""
    lease_left_ms: Milliseconds
    """Milliseconds until the application lease expires. The application must have stopped by then.

    A later response may extend the lease.

    Count the time from before the request was sent. The value is 0 while the application should not run.
    """
    renew_deadline_ms: Milliseconds
    """Milliseconds until the application should begin to shut down. A later response may extend this time.

    The value is 0 while the application should not run.
    """
    healthy: bool
    """Whether the application is healthy.

    It is false after a failed health check or the report `{"healthy": false}`.
    """
    holder: MemberId | None
    """Member whose application has started and not yet stopped, according to the Raft log. `None` if none is known."""
    holder_term: Term | None
    """Raft term in which the application of `holder` was started. `None` if `holder` is `None`."""


class ApplicationReport(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Request body of `PUT /v1/application`, in which a program reports its state. Omitted fields are not changed."""

    state: Literal["promoted", "stopped"] | None = None
    """`promoted` if the application now serves as the leader, or `stopped` if it no longer does."""
    term: Term | None = None
    """Term to which the reported `state` refers."""
    healthy: bool | None = None
    """Whether the application considers itself healthy."""
    reason: str = ""
    """Why the application is unhealthy. The agent logs this text."""


class ReportRejected(Exception):
    """The agent rejected the application's status report (`promoted` or `stopped`). The message gives the reason."""


class HttpHook(Hook):
    """A hook for an application that polls `GET /v1/application` and reports its state with `PUT /v1/application`.

    The application reports `promoted` when it serves as the leader, and `stopped` when it no longer does. Without a
    `stopped` report, it counts as stopped once the latest lease that it could have read has expired. A lease that a
    previous agent process granted is not tracked here, because it is in the Raft log.
    """

    name = "put"

    def __init__(self, on_exit: Callable[[Term], None]) -> None:
        """Create the hook. `on_exit` is called with the term if the program stops polling."""
        self._on_exit = on_exit
        self.claim: ProgramClaim | None = ProgramClaim()
        """Tracks which of the polling programs may run. `None` if the agent was started by `raftq run`."""
        self.started = asyncio.Event()
        """Set while the application should be running."""
        self._promoted: asyncio.Future[None] | None = None
        self._stopped = asyncio.Event()
        self._term: Term | None = None
        self._lease_until: Instant = 0.0

    async def start(self, notice: RoleNotice, lease: LeaseDeadlines) -> None:
        self._term, self._lease_until = notice.term, lease.kill_at
        self._stopped.clear()
        if self.claim is not None:
            self.claim.begin(boottime())
        self.started.set()
        self._promoted = asyncio.get_running_loop().create_future()
        await self._promoted

    async def stop(self, notice: RoleNotice) -> None:
        self.started.clear()  # the application learns of this at its next poll

    async def wait_stopped(self) -> None:
        until = self._lease_until if self.claim is None else self.claim.ends_by(self._lease_until)
        await completes_within(max(0.0, until - boottime()) / 1000, self._stopped.wait())
        if self.claim is not None:
            self.claim.ended()

    async def renew(self, notice: RoleNotice, lease: LeaseDeadlines) -> None:
        self._lease_until = lease.kill_at
        if self.claim is not None and self.claim.is_silent(boottime()):
            log.warning(
                "the application has stopped polling /v1/application; this member will try to transfer leadership "
                "once the application has stopped or its lease has expired"
            )
            self._on_exit(lease.term)

    def promoted(self, term: Term) -> None:
        if term == self._term and self._promoted is not None and not self._promoted.done():
            self._promoted.set_result(None)
            if self.claim is not None:
                self.claim.promoted()

    def stopped(self) -> None:
        """Record the application's report that it has stopped.

        A previous agent process may have started it.
        """
        self._stopped.set()


class HttpPromotionHook(HttpHook):
    """A hook that waits for an application under `raftq run` to report over HTTP that it is ready (`promoted`).

    No `stopped` report is needed, because `raftq run` sees the application exit.
    """

    def __init__(self, on_exit: Callable[[Term], None]) -> None:
        super().__init__(on_exit)
        self.claim = None

    async def wait_stopped(self) -> None:
        pass
