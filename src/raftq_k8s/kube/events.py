"""Creates Kubernetes Events. `EventRecorder` does so in the background, one at a time, so its callers never wait."""

import asyncio
import logging
import time
from typing import Final, NamedTuple

from raftq_k8s.kube.client import KubeClient
from raftq_k8s.kube.errors import KubeError, KubeForbidden
from raftq_k8s.kube.objects import ObjectReference
from raftq_k8s.kube.resources import EVENTS
from raftq_k8s.util.control_loop import ControlLoop
from raftq_k8s.util.timestamp import rfc3339

_MAX_WAITING: Final = 100

log = logging.getLogger(__name__)


class _Event(NamedTuple):
    client: KubeClient
    subject: ObjectReference
    reason: str
    message: str
    is_warning: bool


async def create_event(
    client: KubeClient, name: str, subject: ObjectReference, reason: str, message: str, *, warning: bool = False
) -> None:
    """Create a Kubernetes Event about `subject`. Raises `KubeConflict` if an Event with this name exists."""
    now = rfc3339()
    event = {
        "metadata": {"name": name, "namespace": client.namespace},
        "involvedObject": {
            "apiVersion": subject.api_version,
            "kind": subject.kind,
            "namespace": client.namespace,
            "name": subject.name,
            "uid": subject.uid,
        },
        "type": "Warning" if warning else "Normal",
        "reason": reason,
        "message": message,
        "source": {"component": "raftq"},
        "firstTimestamp": now,
        "lastTimestamp": now,
        "count": 1,
    }
    await client.create(EVENTS.metadata, event)


class EventRecorder:
    def __init__(self, about: str, *, is_optional: bool = False) -> None:
        """`about` describes the Events, and is used in the warning that is logged if a request fails. If `is_optional`
        is true, a missing RBAC permission is normal, and is logged only once for each namespace, at the level INFO.
        """
        self._about = about
        self._is_optional = is_optional
        self._forbidden_namespaces: set[str] = set()
        self._waiting: asyncio.Queue[_Event] = asyncio.Queue(_MAX_WAITING)
        self._loop = ControlLoop(log)

    def create(
        self, client: KubeClient, subject: ObjectReference, reason: str, message: str, *, is_warning: bool = False
    ) -> None:
        """Queue a Kubernetes Event. `client` must be a client for the namespace of `subject`.

        The Event is dropped if the queue is full or the request fails.
        """
        if not self._waiting.full():
            self._waiting.put_nowait(_Event(client, subject, reason, message, is_warning))

    async def run(self) -> None:
        while True:
            event = await self._waiting.get()
            name = f"{event.subject.name}.{time.time_ns():x}"
            try:
                await create_event(
                    event.client, name, event.subject, event.reason, event.message, warning=event.is_warning
                )
            except KubeError as error:
                self._report(event.client.namespace, error)
            else:
                self._loop.resolved()

    def _report(self, namespace: str, error: KubeError) -> None:
        if not (self._is_optional and isinstance(error, KubeForbidden)):
            self._loop.report(f"cannot create a Kubernetes Event about {self._about}", error)
        elif namespace not in self._forbidden_namespaces:
            self._forbidden_namespaces.add(namespace)
            log.info(
                "the optional Kubernetes Events about %s are omitted in namespace %s, because the agents are not "
                "allowed to create events there",
                self._about,
                namespace,
            )
