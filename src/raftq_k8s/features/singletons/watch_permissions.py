"""Checks in which namespaces the agents may watch the pods of singletons with `--on-outage keep`.

The check runs while the singleton is healthy, so that `raftq doctor` can report a missing Role before it is needed.
"""

import logging
from collections.abc import Collection
from typing import Final

from raftq_k8s.kube.client import KubeClient
from raftq_k8s.kube.resources import PODS
from raftq_k8s.util.control_loop import ControlLoop, loop_time

_VERBS: Final = ("watch", "list", "get")
_DENIED_S: Final = 60.0
"""Seconds until a namespace without the permission is checked again."""
_ALLOWED_S: Final = 900.0
"""Seconds until a namespace with the permission is checked again."""

log = logging.getLogger(__name__)


class WatchPermissions:
    def __init__(self, client: KubeClient, allowed: dict[str, bool]) -> None:
        """Prepare to fill `allowed` with the result for each namespace."""
        self._client = client
        self._allowed = allowed
        self._check_at: dict[str, float] = {}
        self._loop = ControlLoop(log)

    async def check(self, namespaces: Collection[str]) -> None:
        """Check those of `namespaces` that are due, and forget all other namespaces. May raise `KubeError`."""
        for namespace in self._allowed.keys() - namespaces:
            del self._allowed[namespace]
            self._check_at.pop(namespace, None)
            self._loop.resolved(source=namespace)
        for namespace in namespaces:
            if loop_time() >= self._check_at.get(namespace, 0.0):
                self.record(namespace, is_allowed=await self._is_allowed(namespace))

    def may_watch(self, namespace: str) -> bool:
        """Return whether a watch is worth trying. That is also the case before the first check."""
        return self._allowed.get(namespace, True)

    def record(self, namespace: str, *, is_allowed: bool) -> None:
        """Store whether the agents may watch the pods of a namespace, and schedule the next check."""
        self._allowed[namespace] = is_allowed
        self._check_at[namespace] = loop_time() + (_ALLOWED_S if is_allowed else _DENIED_S)
        if is_allowed:
            self._loop.resolved(f"the agents may now watch pods in namespace {namespace}", source=namespace)
        else:
            self._loop.report(
                f"the agents lack an RBAC permission to get, list or watch pods in namespace {namespace}, so a "
                "singleton there with --on-outage keep may need `raftq elections release` after its pod is deleted. "
                "Grant all three permissions in the Role raftq-programs, and bind it to the agents' ServiceAccount",
                source=namespace,
            )

    async def _is_allowed(self, namespace: str) -> bool:
        client = self._client.in_namespace(namespace)
        for verb in _VERBS:
            if not await client.is_allowed(verb, PODS):
                return False
        return True
