"""The errors of requests to the Kubernetes API. The type of an error says whether a write may have taken effect."""


class KubeError(Exception):
    """A request to the Kubernetes API failed."""

    status: int | None = None
    """The HTTP status of the response, or `None` if there was no usable response."""
    retry_after_s = 0.0
    """Seconds to wait before the next attempt, according to the `Retry-After` header.

    The value is at most 10. It is 0 unless the agent's client has received that header with status 429 or 503.
    """

    @property
    def is_refusal(self) -> bool:
        """Whether the response had an error status other than 401 (Unauthorized). That includes 429 and 5xx."""
        return self.status not in (None, 401)


class KubeUnreachable(KubeError):
    """The request got no valid response, or one that reports a temporary failure. A write may have taken effect."""


class KubeBusy(KubeUnreachable):
    """The Kubernetes API is overloaded, and asks the client to retry later (status 429)."""


class KubeTimeout(KubeUnreachable):
    """A request timed out while waiting for the response. The API server may be busy, frozen or down."""


class KubeUnknownPath(KubeUnreachable):
    """A 404 came without a Kubernetes status. Either the API group is not installed, or a proxy has responded."""


class KubeUpgradeRefused(KubeUnreachable):
    """The Kubernetes API or a proxy refuses a WebSocket to a pod, for another reason than that pod's state."""


class KubeNotFound(KubeError):
    """The Kubernetes API responded that the object does not exist (status 404)."""


class KubeConflict(KubeError):
    """The write had no effect (status 409). Either the object has changed since it was read, or it already exists."""


class KubeRejected(KubeError):
    """The request was rejected or could not be sent. Repeating it unchanged is unlikely to help."""


class KubeUnauthorized(KubeRejected):
    """The service account token cannot be loaded, or the Kubernetes API rejected the credentials (status 401)."""


class KubeconfigUnusable(KubeRejected):
    """The kubeconfig is missing or invalid, or its credentials cannot be loaded. The request was not sent."""


class KubeForbidden(KubeRejected):
    """The account lacks an RBAC permission, or an admission policy rejected the request."""


class KubeInvalid(KubeRejected):
    """The Kubernetes API rejected the request as invalid, for example with status 400 or 422."""


class KubeExpired(KubeInvalid):
    """The Kubernetes API no longer has the changes since the requested resourceVersion (status 410)."""


_ERRORS_BY_STATUS: dict[int, type[KubeError]] = {
    401: KubeUnauthorized,
    403: KubeForbidden,
    404: KubeNotFound,
    408: KubeUnreachable,
    409: KubeConflict,
    410: KubeExpired,
    429: KubeBusy,
}


def error_for_status(status: int, message: str) -> KubeError:
    """Return the error for a response with the HTTP status `status`."""
    error = _ERRORS_BY_STATUS.get(status, KubeInvalid if 400 <= status < 500 else KubeUnreachable)(message)
    error.status = status
    return error
