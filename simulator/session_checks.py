"""Checks that each command in a client session takes effect at most once (invariant 9).

A client may send the same command many times. However often the command appears in the log, it takes effect at most
once, and every reply equals the first reply. After its session has expired or been closed, the command has no effect.
The simulator distinguishes the attempts by a trailing field that every version of raftq ignores.
"""

from typing import Final

from raftq_k8s.node.transport import ProposalOutcome
from raftq_k8s.raft.types import Index, Instant, Milliseconds
from raftq_k8s.state.commands import (
    Applied,
    CommandResult,
    DocumentNotObject,
    DocumentResult,
    DocumentTooLarge,
    PatchTooExpensive,
    ReplyExpired,
    RevisionMismatch,
    TransactionApplied,
    UnknownSession,
)
from simulator.determinism import EventRecorder
from simulator.invariants import Invariant, Violation

MAX_SESSIONS: Final = 3
SESSION_IDLE_MS: Final = 2_500
SESSION_CLOCK_INTERVAL: Final[Milliseconds] = 250.0
"""The session limits are low, so that simulated clients encounter every way in which a session can be lost."""

_MIN_SESSION_LIFETIME: Final[Milliseconds] = (SESSION_IDLE_MS - 2 * SESSION_CLOCK_INTERVAL) / 1.05
"""A session that was used within this time cannot have expired, however fast the leader's clock runs."""


class SimulatedSession:
    __slots__ = ("closed", "expired", "id", "used_at")

    def __init__(self, session: int, now: Instant) -> None:
        self.id = session
        self.used_at = now
        """When the client sent the last command that was applied; it reached the log later than that."""
        self.closed = False
        """Whether the client may have closed it."""
        self.expired = False


class SessionRequest:
    """One command of a session, however often it is sent."""

    __slots__ = ("reply", "sequence", "session", "took_effect_at")

    def __init__(self, session: SimulatedSession, sequence: int) -> None:
        self.session, self.sequence = session, sequence
        self.reply: DocumentResult | None = None
        """The first reply."""
        self.took_effect_at: Index | None = None

    def __str__(self) -> str:
        return f"command {self.sequence} of session {self.session.id}"


class SessionChecks:
    def __init__(self, events: EventRecorder) -> None:
        self._events = events
        self._attempts: dict[bytes, tuple[SessionRequest, Instant]] = {}

    def sent(self, command: bytes, request: SessionRequest) -> None:
        self._attempts[command] = (request, self._events.now)

    def check_applied(self, index: Index, command: bytes, result: CommandResult, changed: bool) -> None:
        """Check the command's result on the first replica that applies it. `changed`: whether the document changed."""
        attempt = self._attempts.get(command)
        if attempt is None:
            return
        request, sent_at = attempt
        session = request.session
        match result:
            case (
                Applied()
                | TransactionApplied()
                | DocumentNotObject()
                | DocumentTooLarge()
                | PatchTooExpensive()
                | RevisionMismatch()
            ):
                if session.expired:
                    raise Violation(
                        Invariant.EXACTLY_ONCE,
                        f"{request} is applied at index {index}, after the session expired or was closed",
                    )
                if request.reply is None:
                    request.reply, request.took_effect_at = result, index
                elif request.reply != result or changed:
                    raise Violation(
                        Invariant.EXACTLY_ONCE,
                        f"{request} takes effect at index {request.took_effect_at} and again at index {index}",
                    )
                session.used_at = max(session.used_at, sent_at)
            case UnknownSession() | ReplyExpired() if changed:
                raise Violation(
                    Invariant.EXACTLY_ONCE, f"{request} is rejected at index {index}, but changes the document"
                )
            case UnknownSession():
                self._check_expired(session)
            case ReplyExpired():
                session.used_at = max(session.used_at, sent_at)
            case _:
                raise Violation(
                    Invariant.EXACTLY_ONCE, f"{request} has the unexpected result {result} at index {index}"
                )

    def _check_expired(self, session: SimulatedSession) -> None:
        idle = self._events.now - session.used_at
        if not (session.expired or session.closed) and idle < _MIN_SESSION_LIFETIME:
            raise Violation(
                Invariant.EXACTLY_ONCE,
                f"session {session.id} expired too early, only {idle:.0f} ms after it was last used",
            )
        session.expired = True

    def check_answer(self, command: bytes, index: Index | None, outcome: ProposalOutcome) -> None:
        """Check the outcome of one attempt, as its client is told."""
        request, _ = self._attempts[command]
        match outcome:
            case (
                Applied()
                | TransactionApplied()
                | DocumentNotObject()
                | DocumentTooLarge()
                | PatchTooExpensive()
                | RevisionMismatch()
            ) if request.reply != outcome or index is None:
                raise Violation(
                    Invariant.EXACTLY_ONCE,
                    f"a client receives {outcome} for {request}, but either this attempt is not committed or the "
                    f"result differs from the first result, {request.reply}",
                )
            case UnknownSession() | ReplyExpired() if index is None:
                raise Violation(
                    Invariant.DURABLE_BEFORE_REPLY, f"a client receives {outcome} for {request}, which is not committed"
                )
            case _:
                pass

    def is_session_command(self, command: bytes) -> bool:
        return command in self._attempts

    def effective_index(self, command: bytes) -> Index | None:
        return self._attempts[command][0].took_effect_at
