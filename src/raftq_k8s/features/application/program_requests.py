"""Handles `/v1/application`, where programs poll whether they may run and report their state.

`program_claim.py` has the rules for programs that poll this agent. `program_record.py` has the rules for a program that
has outlived an earlier agent process.
"""

import asyncio
import contextlib
import logging
from collections.abc import Callable
from copy import replace
from typing import Final, Literal, Protocol

from raftq_k8s.features.application import hooks
from raftq_k8s.features.application.application_lease import ApplicationLease
from raftq_k8s.features.application.hooks import ApplicationReport, ApplicationState, HttpHook, ReportRejected
from raftq_k8s.features.application.program_claim import ProgramIdentity
from raftq_k8s.features.application.program_record import ProgramRecord
from raftq_k8s.features.lease import CLOCK_RATE_MARGIN
from raftq_k8s.node.errors import COMMIT_ERRORS
from raftq_k8s.node.raftq import Raftq
from raftq_k8s.node.serving_role import leads_for_sure
from raftq_k8s.raft.types import NO_TERM, Instant, Term

log = logging.getLogger(__name__)

_HELD_S: Final = 0.5
"""Maximum seconds to delay a `/v1/application` response if the application may be about to start."""


class Application(Protocol):
    """The methods of the application controller that the `/v1/application` handler needs."""

    def state(self) -> ApplicationState: ...

    def application_exited(self, term: Term) -> None: ...

    def report_health(self, healthy: bool) -> None: ...


class ProgramRequests:
    def __init__(
        self,
        application: Application,
        node: Raftq,
        lease: ApplicationLease,
        hook: HttpHook | None,
        record: ProgramRecord,
        clock: Callable[[], Instant],
    ) -> None:
        """Create the handler. `hook` is `None` if the agent does not accept state reports over HTTP."""
        self._application = application
        self._node = node
        self._lease = lease
        self._hook = hook
        self._claim = None if hook is None else hook.claim
        self._record = record
        self._clock = clock

    @property
    def admits_only_one(self) -> bool:
        """Whether only one of several polling programs is told to run. Otherwise, all get the same state."""
        return self._claim is not None

    async def answer(self, program: ProgramIdentity) -> ApplicationState:
        """Return the state that tells a polling program whether to run.

        Only one program is told to run, but all get the same `state` and `holder`. A new leader that cannot start the
        application yet delays its response to a program with a key by up to 0.5 seconds, in case it can by then.
        """
        await self._accept_proof(program)
        if program.key and self._hook is not None and self._may_start_soon(program):
            await hooks.completes_within(_HELD_S, self._hook.started.wait())
        return await self._answer_now(program)

    async def report(self, report: ApplicationReport, program: ProgramIdentity) -> ApplicationState:
        """Handle a status report (`PUT /v1/application`), and return the application's resulting state.

        Raise `ReportRejected` if the report cannot be accepted, for example because its term is outdated. The errors of
        `ProgramRecord.release` are passed on.
        """
        if report.state is not None:
            await self._handle_state(report.state, report.term, program)
        if report.healthy is not None:
            if self._lease.healthy and not report.healthy:
                log.warning("the application reports that it is unhealthy: %s", report.reason or "no reason given")
            self._application.report_health(report.healthy)
        await asyncio.sleep(0)
        return await self._answer_now(program, has_stopped=report.state == "stopped")

    def _may_start_soon(self, program: ProgramIdentity) -> bool:
        """Return whether the program may soon be allowed to start, so that delaying the response is useful.

        This is never true for the program that the Raft log records. It may still be running, and must learn
        immediately that it has to stop.
        """
        leads = leads_for_sure(self._node.status())
        return leads and not self._lease.suspended and not self._record.is_about(program)

    async def _accept_proof(self, program: ProgramIdentity) -> None:
        """Check whether the program's container has restarted. If so, record that the previous program has exited.

        This works even if an earlier agent process started the previous program.
        """
        if self._claim is None:
            return
        if self._claim.is_replaced_by(program):
            self._program_ended()
        else:
            with contextlib.suppress(*COMMIT_ERRORS):
                await self._record.release(program, has_stopped=False)

    async def _answer_now(self, program: ProgramIdentity, *, has_stopped: bool = False) -> ApplicationState:
        """Return the response that tells `program` whether to run. Unlike `answer`, do not wait for a pending start.

        Pass `has_stopped` if the request is an exit report, so that the program is not told to run again.
        """
        claim = self._claim
        term = None if has_stopped else self._running_term()
        if claim is None:
            return self._application.state()
        if term is not None and claim.admits(program, self._clock()) and await self._record.names(program, term):
            state = self._application.state()
            lease = self._lease.lease
            if self._running_term() == term and lease is not None and claim.admits(program, self._clock()):
                claim.told(lease)
                # The program may be on a machine with a slower clock.
                return replace(state, lease_left_ms=CLOCK_RATE_MARGIN * state.lease_left_ms)
        return replace(self._application.state(), wanted="stopped", lease_left_ms=0.0, renew_deadline_ms=0.0)

    def _running_term(self) -> Term | None:
        state = self._application.state()
        return state.term if state.wanted == "running" else None

    async def _handle_state(
        self, state: Literal["promoted", "stopped"], term: Term | None, program: ProgramIdentity
    ) -> None:
        if self._hook is None:
            raise ReportRejected(
                "this agent is not configured to accept `state` in PUT /v1/application: set application_status_source "
                "to put"
            )
        claim = self._claim
        is_other = claim is not None and not claim.belongs_to(program)
        if state == "stopped" and is_other and await self._record.release(program, has_stopped=True):
            return
        await self._accept_proof(program)
        now = await self._answer_now(program, has_stopped=state == "stopped")
        # A key identifies one start. In `fenced` mode, that start may exit after the next term has begun.
        has_ended = state == "stopped" and claim is not None and program.key != "" and claim.belongs_to(program)
        if term != now.term and not has_ended:
            raise ReportRejected(
                f"rejected the application's status report, because its `term` ({'missing' if term is None else term}) "
                f"does not match the Raft term in which this agent started the application "
                f"({now.term or 'not started'}); send the `term` that GET /v1/application returns"
            )
        if state == "promoted":
            if now.wanted != "running":
                raise ReportRejected("the program that sent this report is not allowed to run now: stop it")
            # The hook starts slightly after the state changes to "running".
            await hooks.completes_within(_HELD_S, self._hook.started.wait())
            self._hook.promoted(Term(now.term or NO_TERM))
        elif claim is not None and not claim.belongs_to(program):
            raise ReportRejected(
                "rejected the request to record that the application has stopped: no program is running, or the "
                "request does not come from the program that this agent allowed to run"
            )
        else:
            self._program_ended()

    def _program_ended(self) -> None:
        assert self._hook is not None
        self._hook.stopped()
        if (term := self._running_term()) is not None:
            self._application.application_exited(term)
