"""The Secret `NAME-auth`: the shared secret of the members and the bearer token of the clients.

The chart renders it without data, so that two renderings are equal and upgrades keep the values. The first agent draws
them. Every write names the resourceVersion on which it was decided, so the API accepts one of several, and agents that
start at the same time end with the same values.

Each agent keeps a copy on its volume, in files that the transport, the HTTP API and commands in the pod read. With a
copy it starts without the Kubernetes API. `kubectl replace` and `helm upgrade --force` may empty the Secret: then an
agent writes its copy back. One without a copy waits for that if there are members of a cluster.

The Secret is also mounted. The kubelet updates a mount within a minute or two: too late for the first start, but
without any request by the agents. So they ask the API only while the mount lacks a value.
"""

import asyncio
import contextlib
import logging
import secrets
from collections.abc import Mapping
from pathlib import Path
from typing import Final, TypeAlias

import msgspec

from raftq_k8s import log_markers
from raftq_k8s.control_loop import ControlLoop, loop_time
from raftq_k8s.kube import object_names
from raftq_k8s.kube.client import KubeClient, KubeConflict, KubeError, KubeForbidden, KubeNotFound
from raftq_k8s.kube.label_protocol import CLUSTER_ANNOTATION, PodSet
from raftq_k8s.storage.permissions import check_access
from raftq_k8s.storage.schema import DATABASE_FILE, replace_file
from raftq_k8s.storage.volume import VolumeUnusable

COPIES: Final = {"secret": "raftq.secret", "token": "raftq.token"}
"""Files on the volume, by key of the Secret."""

_RANDOM_BYTES: Final = 32

Values: TypeAlias = Mapping[str, bytes]
"""Values by key of the Secret; none is empty."""

log = logging.getLogger(__name__)


class AuthTimings(msgspec.Struct, frozen=True):
    """Intervals in seconds."""

    retry: float = 0.5
    """First delay after a failed attempt at the start; doubled up to `poll`."""
    poll: float = 5.0
    """Poll interval of the mount."""
    write_back: float = 180.0
    """Time that members have to write their copies back: the kubelet shows them an empty Secret after up to 90 s."""
    check: float = 60.0
    """First delay between two requests while the mount lacks a value; doubled up to `rare_check`."""
    rare_check: float = 900.0


class ValuesKnownElsewhere(Exception):
    """The Secret lacks a value that members of the cluster have copied."""


class AuthSecret:
    def __init__(
        self,
        client: KubeClient,
        pods: PodSet,
        mount: Path,
        data: Path,
        timings: AuthTimings = AuthTimings(),  # noqa: B008 (it is frozen)
    ) -> None:
        """`mount`: directory where the Secret is mounted; it may be empty. `data`: the volume."""
        self._client = client
        self._pods = pods
        self._name = object_names.auth_secret(pods.statefulset)
        self._mount = mount
        self._data = data
        self._timings = timings
        self._loop = ControlLoop(log)
        self._may_draw_at = float("inf")
        """Time after which members no longer get the chance to write their copies back."""

    async def obtain(self) -> None:
        """Wait until the volume has a copy: of the Secret, or an earlier one if the API does not respond.

        Raises `VolumeUnusable`.
        """
        check_access(self._data)
        self._may_draw_at = loop_time() + self._timings.write_back
        while True:
            values = self._mounted()
            requested_s = 0.0
            if not _is_complete(values):
                try:
                    values = await self._fill()
                except (KubeError, ValuesKnownElsewhere) as error:
                    self._report(error)
                    values = self._copied()
                    requested_s = error.retry_after_s if isinstance(error, KubeError) else 0.0
            if _is_complete(values):
                self._save(values)
                return
            await asyncio.sleep(max(requested_s, self._loop.retry_delay(self._timings.retry, self._timings.poll)))

    async def run(self) -> None:
        """Copy changed values, and fill the Secret again when it was emptied. Run until cancelled."""
        saved = await asyncio.to_thread(self._copied)
        next_check = loop_time() + self._timings.check
        while True:
            await asyncio.sleep(self._timings.poll)
            values = self._mounted()
            try:
                if _is_complete(values):
                    self._loop.succeeded()
                    next_check = loop_time()
                elif loop_time() >= next_check:
                    next_check = loop_time() + self._loop.retry_delay(self._timings.check, self._timings.rare_check)
                    values = await self._fill()
                if _is_complete(values):
                    if values != saved:
                        await asyncio.to_thread(self._save, values)
                        saved = values
                    self._loop.resolved(f"Secret {self._name} is complete and copied")
            except (KubeError, ValuesKnownElsewhere, VolumeUnusable) as error:
                self._report(error)

    async def _fill(self) -> Values:
        """Add what the Secret lacks, and return all values. Raises `KubeError` and `ValuesKnownElsewhere`."""
        while True:
            found = await self._client.get_secret(self._name)
            values = _without_empty(found.data or {})
            missing = COPIES.keys() - values.keys()
            if not missing:
                return values
            copied = await asyncio.to_thread(self._copied)
            may_draw = not missing - copied.keys() or loop_time() >= self._may_draw_at or self._is_older(copied)
            if not may_draw and await self._cluster_exists():
                raise ValuesKnownElsewhere(" and ".join(sorted(missing - copied.keys())))
            added = {key: copied.get(key) or _draw() for key in sorted(missing)}
            state = {"uid": found.metadata.uid, "resourceVersion": found.metadata.resource_version}
            try:
                await self._client.patch_secret(self._name, {"metadata": state, "data": added})
                log.info("Secret %s: wrote %s", self._name, " and ".join(added))
            except KubeConflict:
                log.debug("Secret %s was changed by another agent", self._name)

    async def _cluster_exists(self) -> bool:
        return any(CLUSTER_ANNOTATION in pod.annotations for pod in await self._client.list_pods(self._pods.selector))

    def _is_older(self, copied: Values) -> bool:
        """Whether this member is older than the Secret: the others copy it before they create a database."""
        return not copied and (self._data / DATABASE_FILE).exists()

    def _mounted(self) -> Values:
        return _read({key: self._mount / key for key in COPIES})

    def _copied(self) -> Values:
        return _read({key: self._data / file for key, file in COPIES.items()})

    def _save(self, values: Values) -> None:
        copied = self._copied()
        for key, file in COPIES.items():
            if values[key] != copied.get(key):
                try:
                    replace_file(self._data / file, values[key])
                except OSError as error:
                    raise VolumeUnusable(f"cannot write {self._data / file}: {error.strerror}") from error

    def _report(self, error: Exception) -> None:
        match error:
            case KubeNotFound():
                problem = "does not exist: create it, for example by helm upgrade"
            case KubeForbidden():
                problem = f"cannot be read and patched: {log_markers.ROLE_MISSING} of the chart to this ServiceAccount"
            case ValuesKnownElsewhere():
                problem = "lacks values: waiting three minutes for members that may have copies"
            case _:
                problem = "cannot be copied"
        self._loop.report(f"Secret {self._name} {problem}", error)


def _is_complete(values: Values) -> bool:
    return COPIES.keys() <= values.keys()


def _without_empty(values: Values) -> Values:
    return {key: value for key, value in values.items() if value.strip()}


def _draw() -> bytes:
    return secrets.token_urlsafe(_RANDOM_BYTES).encode()


def _read(files: Mapping[str, Path]) -> Values:
    """Contents by key, without files that are missing, empty or unreadable."""
    contents = {}
    for key, file in files.items():
        with contextlib.suppress(OSError):
            contents[key] = file.read_bytes()
    return _without_empty(contents)
