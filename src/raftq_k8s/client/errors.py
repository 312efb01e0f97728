"""Errors of the client. Each class says whether the request was carried out.

- Not carried out, and the time of the call is over: `Unreachable`, `Unavailable`.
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
        """Problem type for programs, such as `no-leader`; empty if the response does not come from raftq."""
        return self.type.removeprefix(PROBLEM_TYPE_PREFIX) if self.type.startswith(PROBLEM_TYPE_PREFIX) else ""


class ClientError(Exception):
    """Base class: the request was not carried out, or may not have been."""


class Unreachable(ClientError):
    """No server responded in time. Nothing was done."""

    def __init__(self, *args: object, response_timed_out: bool = False) -> None:
        super().__init__(*args)
        self.response_timed_out = response_timed_out
        """Whether the time ran out while waiting for a response, as opposed to a failed or broken connection."""


class TokenUnreadable(ClientError):
    """The file of the bearer token cannot be read or holds no token. Nothing was done."""


class RequestOutcomeUnknown(ClientError):
    """The request was sent, but its result is unknown: it may have taken effect, may do so later, or never.

    Read before you repeat it. Writes in a session are repeated for you.
    """


class InvalidResponse(ClientError):
    """The server reported success in a form that this release does not understand."""


class _ProblemError(ClientError):
    def __init__(self, message: str, problem: ProblemDetails) -> None:
        super().__init__(message)
        self.problem = problem


class Unavailable(_ProblemError):
    """Servers respond but cannot serve the request now: no leader, or overloaded. Nothing was done."""


class RequestRejected(_ProblemError):
    """The request was rejected, and would be again. Nothing was done."""


class Unauthorized(RequestRejected):
    """The token is missing or wrong, or the request is allowed from the same machine only."""


class PreconditionFailed(RequestRejected):
    """A condition did not hold when the write was applied."""

    @property
    def found(self) -> int | None:
        """Actual revision of the key: 0 if the key does not exist, `None` if the server did not say."""
        return self.problem.found

    @property
    def condition(self) -> int:
        """Position of the failed condition in a transaction, beginning with 0."""
        return self.problem.condition


class NotAnObject(RequestRejected):
    """The document is a JSON value without keys. Replace it as a whole first."""


class StorageFull(RequestRejected):
    """The document has reached its maximum size, or the volume is full."""


class Compacted(RequestRejected):
    """The changes after that revision are no longer kept. Read the document and watch from its revision."""

    @property
    def oldest(self) -> int | None:
        """Oldest revision from which a watch can begin, if the server said so."""
        return self.problem.oldest
