"""The exceptions that the client raises. An exception's class shows whether the request was carried out.

- Not carried out, because no server could serve it: `Unreachable`, `Unavailable`.
- Not carried out, because a server rejected it: `RequestRejected` and its subclasses.
- Not sent: `TokenUnreadable`.
- Possibly carried out: `RequestOutcomeUnknown`.
- Carried out, with an unreadable response: `InvalidResponse`.

Whether a retry can succeed is a separate question, which `ClientError.is_temporary` answers.
"""

from http import HTTPStatus

import msgspec

from raftq_k8s.util.agent_address import PROBLEM_PREFIX

CHECK_THE_FILE = (
    "check the path, and that the container mounts the Secret. In a new installation, try again when Kubernetes has "
    "mounted the Secret's keys"
)
"""The remedy for a token file or a CA file that has never been usable."""

_TEMPORARY_REJECTIONS = frozenset({"no-such-session", "reply-expired", "upload-incomplete", "version-not-supported"})
"""Problem types that a new session, a new upload or the end of a rollout cures.

A refused administrative request is not among them, because its type does not tell whether the obstacle will pass.
"""
_TEMPORARY_PROXY_STATUSES = frozenset({HTTPStatus.REQUEST_TIMEOUT, HTTPStatus.TOO_EARLY, HTTPStatus.TOO_MANY_REQUESTS})


class ProblemDetails(msgspec.Struct, frozen=True):
    """The JSON body of an error response, in the Problem Details format (RFC 9457)."""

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
        return self.type.removeprefix(PROBLEM_PREFIX) if self.type.startswith(PROBLEM_PREFIX) else ""


class ClientError(Exception):
    """Base class of all errors that the client raises for a failed request.

    The subclass shows whether the request was carried out, and `is_temporary` whether a retry can succeed.
    """

    is_temporary: bool = False
    """Whether the same call can succeed later, without a change to the program, its input or its settings.

    It does not tell whether a write is safe to repeat: see `RequestOutcomeUnknown`.
    """


class Unreachable(ClientError):
    """The client could not reach a suitable server, or could not verify its certificate. Nothing was changed.

    It is temporary, unless the TLS handshake failed or an address is unusable. A missing CA file is temporary.
    """

    def __init__(
        self, *args: object, response_timed_out: bool = False, tls_failed: bool = False, is_temporary: bool = True
    ) -> None:
        super().__init__(*args)
        self.is_temporary = is_temporary
        self.response_timed_out = response_timed_out
        """Whether the wait for a response timed out, as opposed to a failed or broken connection."""
        self.tls_failed = tls_failed
        """Whether TLS failed, for example because the certificate is not trusted or the CA file does not exist yet."""


class TokenUnreadable(ClientError):
    """The file that should contain the API token cannot be read or contains no token. The request was not sent.

    The next call reads the file again, so a retry succeeds once the file exists.
    """

    is_temporary = True


class RequestOutcomeUnknown(ClientError):
    """The request was sent, but its outcome is unknown. It may have taken effect, or may take effect later.

    A read cannot tell you that a write has failed, so retry it only with a condition or a request ID. A write in a
    session raises this only after its automatic retries have failed.
    """

    is_temporary = True


class InvalidResponse(ClientError):
    """The server reported success, but the client cannot decode the response."""


class _ProblemError(ClientError):
    def __init__(self, message: str, problem: ProblemDetails | None = None) -> None:
        super().__init__(message)
        self.problem = problem or ProblemDetails()  # unpickling passes only the message, and then sets the attributes


class Unavailable(_ProblemError):
    """The cluster could not serve the request before the timeout. Nothing was changed.

    For example, the cluster has no leader or is overloaded.
    """

    is_temporary = True


class RequestRejected(_ProblemError):
    """The server rejected the request, and the client does not retry it. Nothing was changed.

    Most rejections are permanent. `NotLeaderInTerm`, an expired session and a proxy's rate limit are temporary.
    """

    def __init__(self, message: str, problem: ProblemDetails | None = None) -> None:
        super().__init__(message, problem)
        is_busy_proxy = not self.problem.kind and self.problem.status in _TEMPORARY_PROXY_STATUSES
        if is_busy_proxy or self.problem.kind in _TEMPORARY_REJECTIONS:
            self.is_temporary = True


class Unauthorized(RequestRejected):
    """The request was not authorized, usually because the API token is missing or wrong.

    This is also raised for a request that the server accepts only from its own machine.
    """


class PreconditionFailed(RequestRejected):
    """A write was rejected because its condition, such as `if_revision`, did not hold."""

    @property
    def found(self) -> int | None:
        """Actual revision of the key, or of the whole document, that the failed condition tested.

        It is 0 if the key does not exist, and `None` if the server did not report a revision.
        """
        return self.problem.found

    @property
    def condition(self) -> int:
        """Zero-based index of the transaction's condition that failed."""
        return self.problem.condition


class NotLeaderInTerm(RequestRejected):
    """A write was rejected because the agent that received it is not the leader in the write's `term`.

    Discard the state that the write was based on. If the agent leads again, read the data before you write.
    """

    is_temporary = True


class NotAnObject(RequestRejected):
    """The document is not a JSON object, so it has no keys. Replace the whole document with an object first."""


class StorageFull(RequestRejected):
    """A write was rejected because the document would exceed its maximum size, or for lack of disk space."""


class Compacted(RequestRejected):
    """A watch asked for changes that the server no longer keeps.

    Read the document again, and start a new watch from its revision.
    """

    @property
    def oldest(self) -> int | None:
        """Oldest revision from which a watch can begin, or `None` if the server did not report it."""
        return self.problem.oldest
