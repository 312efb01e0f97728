"""Reads the Kubernetes objects of the raftq Helm releases in a namespace, as far as the user's permissions allow.

A missing RBAC permission does not stop the diagnosis, which uses the remaining objects. PVCs, Events, StorageClasses
and logs are read only if a pod is missing or not ready.
"""

import asyncio
from contextlib import suppress
from typing import TypeVar

import msgspec

from raftq_k8s.cli.doctor.release.helm_record import HelmRecord, decode_record, unfinished_secrets
from raftq_k8s.cli.doctor.release.network import Network
from raftq_k8s.cli.doctor.release.snapshot import Events, ReleaseObjects, ReleaseSnapshot
from raftq_k8s.kube.errors import KubeError, KubeForbidden
from raftq_k8s.kube.objects import ObjectMeta, Pod, StorageClass
from raftq_k8s.kube.remote.client import RemoteClient
from raftq_k8s.kube.resources import (
    ENDPOINT_SLICES,
    EVENTS,
    NETWORK_POLICIES,
    PODS,
    SECRETS,
    STATEFUL_SETS,
    STORAGE_CLASSES,
    VOLUME_CLAIMS,
    Resource,
)

_RELEASE = "app.kubernetes.io/instance"
_LOG_LINES = 50

T = TypeVar("T")


def _release_of(metadata: ObjectMeta) -> str:
    return metadata.labels.get(_RELEASE, "")


class ReleaseReader:
    def __init__(self, api: RemoteClient, release: str | None) -> None:
        """Prepare to read a Helm release. If `release` is `None`, all raftq Helm releases in the namespace are read."""
        self._api = api
        self._release = release
        self._denied: list[str] = []

    async def read(self) -> ReleaseSnapshot:
        """Read the objects that the diagnosis needs. Raises `KubeError` if the Kubernetes API is unavailable."""
        selector = "app.kubernetes.io/name=raftq" + (f",{_RELEASE}={self._release}" if self._release else "")
        sets, pods, helm = await asyncio.gather(
            self._list(STATEFUL_SETS, selector), self._list(PODS, selector), self._read_helm_records()
        )
        names = {_release_of(each.metadata) for each in sets} | {_release_of(each.metadata) for each in pods}
        releases = [
            ReleaseObjects(
                name=name,
                statefulset=next((each for each in sets if _release_of(each.metadata) == name), None),
                pods=tuple(each for each in pods if _release_of(each.metadata) == name),
                network=await self._read_network(selector, name),
            )
            for name in sorted(names)
        ]
        elsewhere: tuple[str, ...] = ()
        if not releases:
            elsewhere = await self._find_elsewhere(selector)
        elif not all(release.is_ready for release in releases):
            releases = await self._look_closer(releases, selector)
        else:
            self._denied.clear()  # all pods are ready, so missing permissions do not matter
        return ReleaseSnapshot(
            releases=tuple(releases), helm=helm, elsewhere=elsewhere, denied=tuple(dict.fromkeys(self._denied))
        )

    async def _look_closer(self, releases: list[ReleaseObjects], selector: str) -> list[ReleaseObjects]:
        """Return copies of `releases` with their PVCs, Events, StorageClasses and container logs filled in."""
        claims, events, classes = await asyncio.gather(
            self._list(VOLUME_CLAIMS, selector), self._list(EVENTS), self._list_storage_classes()
        )
        return [
            msgspec.structs.replace(
                release,
                claims=tuple(each for each in claims if _release_of(each.metadata) == release.name),
                events=Events(events),
                storage_classes=classes,
                logs=await self._read_logs(release.pods),
            )
            for release in releases
        ]

    async def _read_network(self, selector: str, release: str) -> Network | None:
        """Read the NetworkPolicies and what they apply to. Return `None` if the user lacks the permission."""
        try:
            if not (policies := await self._api.list(NETWORK_POLICIES)):
                return Network()
            pods = await self._api.list(PODS.raw, labels=f"{selector},{_RELEASE}={release}")
        except KubeForbidden:
            return None
        try:
            return Network(
                policies, pods, await self._api.in_namespace("default").get(ENDPOINT_SLICES.raw, "kubernetes")
            )
        except KubeError:
            return Network(policies, pods)

    async def _list(self, resource: Resource[T], selector: str = "") -> tuple[T, ...]:
        """List the objects of one kind in the namespace.

        If the user lacks the permission, return `()` and remember the missing permission for the diagnosis.
        """
        try:
            return await self._api.list(resource, labels=selector)
        except KubeForbidden:
            self._denied.append(f"list {resource.plural}")
            return ()

    async def _list_storage_classes(self) -> tuple[StorageClass, ...] | None:
        """List the StorageClasses, or return `None` if the user lacks the permission."""
        try:
            return await self._api.list(STORAGE_CLASSES)
        except KubeForbidden:
            return None

    async def _read_logs(self, pods: tuple[Pod, ...]) -> dict[tuple[str, str], str]:
        """Read the last log lines of the containers that are not ready. Containers that never started are skipped."""
        places = [
            (pod.metadata.name, container.name)
            for pod in pods
            if not pod.is_ready
            for container in pod.unready_containers
            if container.instances
        ]
        logs = await asyncio.gather(*(self._read_log(*place) for place in places))
        return dict(zip(places, logs, strict=True))

    async def _read_log(self, pod: str, container: str) -> str:
        """Read a container's last log lines, or return an empty string if the log cannot be read."""
        try:
            return await self._api.read_log(pod, container, _LOG_LINES)
        except KubeForbidden:
            self._denied.append("get pods/log")
        except KubeError:
            pass
        return ""

    async def _read_helm_records(self) -> tuple[HelmRecord, ...]:
        """Read the failed and pending Helm revisions in the namespace.

        Returns no records if the user may not read Secrets, which is common, or if Helm was not used.
        """
        records = []
        with suppress(KubeForbidden):
            for name in unfinished_secrets(await self._api.list(SECRETS.metadata, labels="owner=helm")):
                data = (await self._api.get(SECRETS, name)).data or {}
                with suppress(ValueError):  # the record may use the format of another Helm version
                    records.append(decode_record(data.get("release", b"")))
        return tuple(records)

    async def _find_elsewhere(self, selector: str) -> tuple[str, ...]:
        with suppress(KubeForbidden):
            found = await self._api.in_namespace("").list(STATEFUL_SETS, labels=selector)
            return tuple(sorted({each.metadata.namespace for each in found}))
        return ()
