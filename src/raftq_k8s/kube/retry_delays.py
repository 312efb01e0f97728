"""The delays with which a controller retries failed requests to the Kubernetes API."""

import msgspec

from raftq_k8s.kube.errors import KubeError, KubeRejected
from raftq_k8s.util.control_loop import ControlLoop


class RetryDelays(msgspec.Struct, frozen=True):
    """Delays before a failed Kubernetes API request is retried, in seconds.

    The defaults are those of the leader label.
    """

    retry: float = 0.1
    """Initial retry delay when the Kubernetes API is unavailable. It doubles up to `retry_cap`."""
    retry_cap: float = 0.8
    """Maximum retry delay while the Kubernetes API is unavailable.

    It is short, so that the leader's pod is labelled within about a second after the API returns.
    """
    rejected: float = 1.0
    """Initial retry delay when the Kubernetes API rejects a request. It doubles up to `rejected_cap`."""
    rejected_cap: float = 10.0
    rejection: type[KubeError] = KubeRejected
    """The kind of error after which the delays `rejected` and `rejected_cap` apply."""

    @staticmethod
    def between(first_s: float, longest_s: float) -> "RetryDelays":
        """Return delays that start at `first_s` and double up to `longest_s`, whatever the error is."""
        return RetryDelays(first_s, longest_s, first_s, longest_s)

    def after_failure(self, loop: ControlLoop, error: KubeError | None = None) -> float:
        """Count a failure in `loop`, and return the seconds until the next attempt. This ignores `Retry-After`."""
        if isinstance(error, self.rejection):
            return loop.retry_delay(self.rejected, self.rejected_cap)
        return loop.retry_delay(self.retry, self.retry_cap)
