"""Reports the archives of rolled-back volumes, which may hold the only copy of acknowledged writes.

The agent creates such an archive only before it starts its controllers, so it polls the folder only while one exists.
"""

import asyncio
import logging
import os
import time
from pathlib import Path

from raftq_k8s.controllers.context import Context
from raftq_k8s.kube.errors import KubeError
from raftq_k8s.kube.events import create_event
from raftq_k8s.kube.objects import ObjectReference
from raftq_k8s.storage.offline import ARCHIVE_FOLDER
from raftq_k8s.storage.schema import DATABASE_FILE

_POLL_S = 2.0

log = logging.getLogger(__name__)


class ArchiveWatch:
    def __init__(self, data: Path, kubernetes: Context | None) -> None:
        self.archives: tuple[str, ...] = ()
        """Absolute paths of the archives that were found last. Reading them never waits for the disk."""
        self._data = data.absolute()
        self._kubernetes = kubernetes

    async def run(self, poll_s: float = _POLL_S) -> None:
        """Create a Kubernetes Event if the volume has such archives, and keep `archives` up to date until cancelled."""
        self.archives = await asyncio.to_thread(self._find)
        if self.archives and self._kubernetes is not None:
            await self._create_event(self._kubernetes)
        while self.archives:
            await asyncio.sleep(poll_s)
            self.archives = await asyncio.to_thread(self._find)
        await asyncio.Event().wait()

    def _find(self) -> tuple[str, ...]:
        """Return the archives. A folder whose database has been moved back does not count.

        JSON cannot carry a name that is not UTF-8, so its invalid bytes are replaced.
        """
        databases = self._data.glob(f"{ARCHIVE_FOLDER}/*-rolled-back*/{DATABASE_FILE}")
        return tuple(sorted(os.fsencode(each.parent).decode(errors="replace") for each in databases))

    async def _create_event(self, kubernetes: Context) -> None:
        pod = ObjectReference("Pod", kubernetes.settings.member, kubernetes.settings.pod_uid or "")
        message = (
            f"{pod.name} has archived a rolled-back volume in {', '.join(self.archives)}. The archive may hold "
            "acknowledged writes that the cluster lacks. Run raftq doctor for the next steps"
        )
        name = f"{pod.name}.{time.time_ns():x}"
        try:
            await create_event(kubernetes.client, name, pod, "RolledBackVolumeArchived", message, warning=True)
        except KubeError as error:
            log.warning("cannot create a Kubernetes Event about the archive of a rolled-back volume: %s", error)
