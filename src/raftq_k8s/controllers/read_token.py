"""Gets the read token from the Kubernetes API while the mount of the Secret `NAME-auth` lacks it.

A Secret is complete without the key `read-token`, so these requests have a loop of their own, and delay nothing else.
`AuthSecret` remains the only writer of the copies.

The kubelet may be slow, and a mount may omit the key, so a starting agent keeps its copy. It drops the copy when the
key disappears from the mount, when the Kubernetes API shows that the key is absent, or when that API has not confirmed
the key for one to three minutes.

If the Secret lacks the key, the agent generates a new value. It does not restore the old one, which may have been
revoked while the agents did not use the key, as after a rollback. If that write is refused, or the key is gone again
before the mount has shown it, the Secret has another owner. The agent then sends no requests until the key is mounted.
"""

import logging
from collections.abc import Callable

from raftq_k8s.controllers.auth_copies import ALWAYS, READ_TOKEN, Values, without_empty
from raftq_k8s.controllers.auth_values import generate_value
from raftq_k8s.kube.client import KubeClient
from raftq_k8s.kube.errors import KubeError, KubeForbidden, KubeInvalid, KubeNotFound
from raftq_k8s.kube.resources import SECRETS
from raftq_k8s.kube.runtime import Reconciler, Result, RetryDelays
from raftq_k8s.util.control_loop import loop_time

log = logging.getLogger(__name__)


class ReadToken(Reconciler):
    """Provides the read token while the mount lacks it, and adds that key to the Secret if necessary."""

    def __init__(
        self, client: KubeClient, name: str, on_change: Callable[[], None], *, retry_s: float, interval_s: float
    ) -> None:
        """Prepare to read the Secret `name` every `interval_s` seconds. `on_change` is called when `value` changes."""
        super().__init__(log, RetryDelays.between(retry_s, interval_s))
        self.value: bytes | None = None
        """The read token to use while the mount has none."""
        self._client = client
        self._name = name
        self._on_change = on_change
        self._interval_s = interval_s
        self._is_needed = False
        self._trusted_until = 0.0
        """The event loop time after which a failed request ends the use of `value`, which may have been revoked."""
        self._may_write = True
        """Whether the agent has neither written the key nor found it in the Secret since the mount last had it."""

    def add_to(self, mounted: Values) -> Values:
        """Return `mounted` with the read token, if one is known. If `mounted` lacks it, start to look for it."""
        if READ_TOKEN in mounted:
            self.value = None
            self._is_needed = False
            self._may_write = True
        elif not self._is_needed:
            self._is_needed = True
            self._trusted_until = loop_time() + self._interval_s
            self.enqueue()
        return mounted if self.value is None else {**mounted, READ_TOKEN: self.value}

    async def reconcile(self) -> Result:
        if not self._is_needed:
            return Result()
        try:
            found = await self._client.get(SECRETS, self._name)
        except KubeError:
            if loop_time() > self._trusted_until:
                self._use(None)
            raise
        self._trusted_until = loop_time() + 2 * self._interval_s
        values = without_empty(found.data or {})
        if not values.keys() >= ALWAYS:  # the Secret was emptied, and `AuthSecret` needs the copy to restore it
            return Result(self._interval_s)
        self._use(values.get(READ_TOKEN))
        if READ_TOKEN in values:
            self._may_write = False
            return Result(self._interval_s)
        if not self._may_write:
            remedy = "If you need it, restart an agent, or add the key where the Secret is managed"
            return self._give_up(f"something has removed it again. {remedy}")
        state = {"uid": found.metadata.uid, "resourceVersion": found.metadata.resource_version}
        try:
            await self._client.patch(SECRETS, self._name, {"metadata": state, "data": {READ_TOKEN: generate_value()}})
        except (KubeForbidden, KubeInvalid, KubeNotFound) as error:
            remedy = "If you need it, add it with a random value, which for an immutable Secret means recreating it"
            return self._give_up(f"the Kubernetes API does not let this agent add it. {remedy}", error)
        log.info("Secret %s: added the missing key %s", self._name, READ_TOKEN)
        self._may_write = False
        return Result(0.0)  # an admission webhook may have dropped the key

    def describe_failure(self, error: KubeError) -> str:
        return f"cannot read or add the key {READ_TOKEN} of Secret {self._name} (will retry; readers may be refused)"

    def _use(self, value: bytes | None) -> None:
        if value != self.value:
            self.value = value
            self._on_change()

    def _give_up(self, cause: str, error: KubeError | None = None) -> Result:
        self._use(None)
        problem = f"this agent does not use the key {READ_TOKEN} of Secret {self._name}, because {cause}"
        self._loop.report(problem, error, source="given up")
        return Result()
