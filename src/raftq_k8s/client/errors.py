"""Errors of the client. The class shows whether the request was carried out.

- Not carried out, and the call has timed out: `Unreachable`, `Unavailable`.
- Not carried out, and the same request would be rejected again: `RequestRejected` and its subclasses.
- Possibly carried out: `RequestOutcomeUnknown`.
- Carried out, with an unreadable response: `InvalidResponse`.
"""

import msgspec

PROBLEM_TYPE_PREFIX = "urn:raftq:problem:"


class ProblemDetails(msgspec.Struct, frozen=True):
    """Error body of a server (RFC 9457)."""

    type: str = ""
    title: str = ""
    status: int = 0
    detail: str = ""
    outcome: str | None = None
    revision: int | None = None
    found: int | None = None
    condition: int = 0
    oldest: int | None = None

    @property
    def kind(self) -> str:
        """Machine-readable problem type, such as `no-leader`. It is empty if the response does not come from raftq."""
        return self.type.removeprefix(PROBLEM_TYPE_PREFIX) if self.type.startswith(PROBLEM_TYPE_PREFIX) else ""


class ClientError(Exception):
    """Base class of the client's errors. The subclass shows whether the request was carried out."""


class Unreachable(ClientError):
    """No server responded in time. Nothing was done."""

    def __init__(self, *args: object, response_timed_out: bool = False) -> None:
        super().__init__(*args)
        self.response_timed_out = response_timed_out
        """Whether the wait for a response timed out, as opposed to a failed or broken connection."""


class TokenUnreadable(ClientError):
    """The file of the bearer token cannot be read or holds no token. Nothing was done."""


class RequestOutcomeUnknown(ClientError):
    """The request was sent, but its result is unknown: it may have taken effect, may do so later, or never.

    Read the state before you retry the request. Writes in a session are retried automatically until the timeout.
    """


class InvalidResponse(ClientError):
    """The server reported success in a form that this release does not understand."""


class _ProblemError(ClientError):
    def __init__(self, message: str, problem: ProblemDetails) -> None:
        super().__init__(message)
        self.problem = problem


class Unavailable(_ProblemError):
    """The servers respond, but have no leader or are overloaded, and cannot serve the request. Nothing was done."""


class RequestRejected(_ProblemError):
    """The request was rejected, and would be again. Nothing was done."""


class Unauthorized(RequestRejected):
    """The API token is missing or wrong, or the request is allowed only from the server's own machine."""


class PreconditionFailed(RequestRejected):
    """A condition did not hold when the write was applied."""

    @property
    def found(self) -> int | None:
        """Actual revision of the key: 0 if the key does not exist, `None` if the server did not report it."""
        return self.problem.found

    @property
    def condition(self) -> int:
        """Position of the failed condition in a transaction, beginning with 0."""
        return self.problem.condition


class NotAnObject(RequestRejected):
    """The document is not a JSON object, so it has no keys. Replace the whole document with an object first."""


class StorageFull(RequestRejected):
    """The document has reached its maximum size, or the volume is full."""


class Compacted(RequestRejected):
    """The changes after the requested revision are no longer kept. Read the document and watch from its revision."""

    @property
    def oldest(self) -> int | None:
        """Oldest revision from which a watch can begin, or `None` if the server did not report it."""
        return self.problem.oldest
