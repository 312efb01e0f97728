"""Reads the Kubernetes objects of the raftq Helm releases in a namespace, as far as the user's permissions allow.

A missing RBAC permission does not stop the diagnosis, which uses the remaining objects. PVCs, Events, StorageClasses
and logs are read only if a pod is missing or not ready.
"""

import asyncio
import time
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from copy import replace
from typing import Any

from raftq_k8s.cli.common.installations import SIDECAR_LABEL, installation_of, list_installed
from raftq_k8s.cli.doctor.installation.backups import Backups, is_backup
from raftq_k8s.cli.doctor.installation.deletions import ACCOUNTS, DeletedAccount, find_deleted_accounts
from raftq_k8s.cli.doctor.installation.helm_record import HelmRecord, decode_record, unfinished_secrets
from raftq_k8s.cli.doctor.installation.lost_agent import REVISIONS, LostAgent, find_empty_services, find_former_labels
from raftq_k8s.cli.doctor.installation.monitoring import (
    NAMESPACES,
    POD_MONITOR,
    PROMETHEUSES,
    REJECTION_REASON,
    RULE,
    Monitoring,
    PodMonitor,
    secret_keys,
)
from raftq_k8s.cli.doctor.installation.network import Network
from raftq_k8s.cli.doctor.installation.snapshot import Events, ReleaseObjects, ReleaseSnapshot
from raftq_k8s.cli.kubeconfig.client import RemoteClient
from raftq_k8s.kube import go_json
from raftq_k8s.kube.errors import KubeError, KubeForbidden, KubeNotFound
from raftq_k8s.kube.objects import ObjectMeta, Pod, Service, StatefulSet, StorageClass
from raftq_k8s.kube.resources import (
    CRON_JOBS,
    DISRUPTION_BUDGETS,
    ENDPOINT_SLICES,
    EVENTS,
    JOBS,
    NETWORK_POLICIES,
    PODS,
    SECRETS,
    SERVICES,
    STATEFUL_SETS,
    STORAGE_CLASSES,
    VOLUME_CLAIMS,
    Resource,
)

_LOG_LINES = 50


class ReleaseReader:
    def __init__(self, api: RemoteClient, release: str | None) -> None:
        """Prepare to read a Helm release. If `release` is `None`, all raftq Helm releases in the namespace are read."""
        self._api = api
        self._release = release
        self._denied: list[str] = []

    async def read(self) -> ReleaseSnapshot:
        """Read the objects that the diagnosis needs. Raises `KubeError` if the Kubernetes API is unavailable."""
        listed, pods, helm = await asyncio.gather(
            self._list(STATEFUL_SETS), self._list(PODS, self._release), self._read_helm_records()
        )
        sets = self._select(listed)
        names = {name for name, _ in sets} | {installation_of(each.metadata) for each in pods}
        releases = [
            ReleaseObjects(
                name=name,
                statefulset=next((each for owner, each in sets if owner == name), None),
                pods=tuple(each for each in pods if installation_of(each.metadata) == name),
                network=await self._read_network(name),
            )
            for name in sorted(names)
        ]
        if any(release.is_sidecar for release in releases):
            with suppress(KubeError):
                budgets = await self._api.list(DISRUPTION_BUDGETS)
                releases = [replace(release, budgets=budgets) for release in releases]
        elsewhere: tuple[str, ...] = ()
        if not releases:
            elsewhere = await self._find_elsewhere()
        elif not all(release.is_ready for release in releases):
            releases = await self._look_closer(releases)
        else:
            self._denied.clear()  # all pods are ready, so missing permissions do not matter
        services: tuple[Service, ...] = ()
        with suppress(KubeError):  # the check `endpoints` reports that the Services cannot be listed
            services = await self._api.list(SERVICES)
        return ReleaseSnapshot(
            releases=tuple(releases),
            services=services,
            lost_agents=await self._find_lost_agents(services, {owner for owner, _ in sets}),
            deleted_accounts=await self._find_deleted_accounts() if pods else {},
            deleted_claims=await self._find_deleted_claims() if pods else frozenset(),
            helm=helm,
            elsewhere=elsewhere,
            denied=tuple(dict.fromkeys(self._denied)),
        )

    async def read_backups(self, agents: Iterable[Pod]) -> Backups:
        """Read the CronJobs that back up `agents`, and if there are any, their jobs. Raises `KubeError`."""
        # With a sidecar, the chart's labels would select the backups of the user's own application.
        releases = {installation_of(each.metadata) for each in agents if SIDECAR_LABEL not in each.metadata.labels}
        cron_jobs = tuple(each for each in await self._list(CRON_JOBS, everything=True) if is_backup(each, releases))
        if not cron_jobs:
            return Backups()
        jobs, pods, events = await asyncio.gather(
            self._list(JOBS, everything=True), self._list(PODS, everything=True), self._list(EVENTS, everything=True)
        )
        return Backups(cron_jobs, jobs, pods, Events(events))

    async def _look_closer(self, releases: list[ReleaseObjects]) -> list[ReleaseObjects]:
        """Return copies of `releases` with their PVCs, Events, StorageClasses and container logs filled in."""
        claims, events, classes = await asyncio.gather(
            self._list(VOLUME_CLAIMS, self._release), self._list(EVENTS, everything=True), self._list_storage_classes()
        )
        return [
            replace(
                release,
                claims=tuple(each for each in claims if installation_of(each.metadata) == release.name),
                unlisted_pods=await self._find_pods(release.missing_pods),
                events=Events(events),
                storage_classes=classes,
                logs=await self._read_logs(release.pods),
            )
            for release in releases
        ]

    async def _find_lost_agents(self, services: tuple[Service, ...], installed: set[str]) -> tuple[LostAgent, ...]:
        """Find the StatefulSets that no longer have the agent. Those in `installed` are known to have it."""
        revisions: tuple[ObjectMeta, ...] = ()
        with suppress(KubeError):
            revisions = await self._api.list(REVISIONS, labels=SIDECAR_LABEL)
        found = []
        for name, labels in sorted(find_former_labels(revisions, services).items()):
            if name in installed or self._release not in (None, name):
                continue
            with suppress(KubeNotFound, KubeForbidden):
                if SIDECAR_LABEL in (await self._api.get(STATEFUL_SETS.metadata, name)).labels:
                    continue
                empty = tuple(find_empty_services(labels, services, await self._api.list(ENDPOINT_SLICES)))
                if empty or await self._has_secret(name):
                    found.append(LostAgent(name, empty))
        return tuple(found)

    async def _find_deleted_accounts(self) -> dict[DeletedAccount, list[str]]:
        """Find the pods whose ServiceAccount is gone. Finds none if the user may not list ServiceAccounts."""
        try:
            accounts = await self._api.list(ACCOUNTS)
            return find_deleted_accounts(
                accounts, await list_installed(self._api, PODS.raw, self._release), time.time()
            )
        except KubeError:
            return {}

    async def _find_deleted_claims(self) -> frozenset[str]:
        """Find the PVCs that are being deleted. Finds none if the user may not list PVCs."""
        with suppress(KubeError):
            claims = await self._api.list(VOLUME_CLAIMS.metadata)
            return frozenset(each.name for each in claims if each.deletion_timestamp is not None)
        return frozenset()

    async def _has_secret(self, statefulset: str) -> bool:
        return bool(await self._api.list(SECRETS.metadata, labels=f"{SIDECAR_LABEL}={statefulset}"))

    async def _find_pods(self, names: list[str]) -> tuple[Pod, ...]:
        found = []
        for name in names:
            with suppress(KubeNotFound, KubeForbidden):
                found.append(await self._api.get(PODS, name))
        return tuple(found)

    async def _read_network(self, release: str) -> Network | None:
        """Read the NetworkPolicies and what they apply to. Return `None` if the user lacks the permission."""
        try:
            if not (policies := await self._api.list(NETWORK_POLICIES)):
                return Network()
            pods = await list_installed(self._api, PODS.raw, release)
        except KubeForbidden:
            return None
        try:
            return Network(
                policies, pods, await self._api.in_namespace("default").get(ENDPOINT_SLICES.raw, "kubernetes")
            )
        except KubeError:
            return Network(policies, pods)

    def _select(self, sets: tuple[StatefulSet, ...]) -> list[tuple[str, StatefulSet]]:
        """Return the StatefulSets of the Helm releases to read, each after the name of its Helm release."""
        named = ((installation_of(each.metadata, each.spec.selector.match_labels), each) for each in sets)
        return [(name, each) for name, each in named if not self._release or name == self._release]

    async def _list[T](
        self, resource: Resource[T], release: str | None = None, *, everything: bool = False
    ) -> tuple[T, ...]:
        """List one kind of object in the namespace: those of `release`, of all raftq releases, or `everything`.

        If the user lacks the permission, return `()` and remember the missing permission for the diagnosis.
        """
        try:
            return await (self._api.list(resource) if everything else list_installed(self._api, resource, release))
        except KubeForbidden:
            self._denied.append(f"list {resource.plural}")
            return ()

    async def _list_storage_classes(self) -> tuple[StorageClass, ...] | None:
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

    async def _find_elsewhere(self) -> tuple[str, ...]:
        with suppress(KubeForbidden):
            found = self._select(await list_installed(self._api.in_namespace(""), STATEFUL_SETS))
            return tuple(sorted({each.metadata.namespace for _, each in found}))
        return ()


async def read_monitoring(api: RemoteClient, release: str | None) -> Monitoring:
    """Read the PodMonitors and PrometheusRules of `release`, or of all Helm releases, and what they depend on."""
    manifests: Sequence[Mapping[str, Any]] = ()
    # Even without the CRD, most accounts get a 403, so an error is no sign that monitoring is in use.
    with suppress(KubeError):
        manifests = await list_installed(api, POD_MONITOR.resource.raw, release)
    monitors = [await _read_pod_monitor(api, each) for each in manifests]
    objects = [(POD_MONITOR, each.metadata) for each in monitors]
    with suppress(KubeError):
        objects += [(RULE, each) for each in await list_installed(api, RULE.resource, release)]
    if not objects:
        return Monitoring()
    try:
        servers = await api.in_namespace("").list(PROMETHEUSES)
        namespace = await api.get(NAMESPACES, api.namespace)
    except KubeNotFound:
        return Monitoring(objects)
    except KubeError as error:
        return Monitoring(objects, pod_monitors=monitors, error=error)
    return Monitoring(objects, servers, namespace.labels, monitors)


async def _read_pod_monitor(api: RemoteClient, manifest: Mapping[str, Any]) -> PodMonitor:
    endpoints = (manifest.get("spec") or {}).get("podMetricsEndpoints") or ()
    secrets = {}
    for name in {name for name, _ in secret_keys(endpoints)}:
        try:
            data = (await api.get(SECRETS, name)).data or {}
        except KubeNotFound:
            data = {}
        except KubeError:
            continue
        secrets[name] = {key: b"\n" in value or b"\r" in value for key, value in data.items()}
    rejections: Sequence[Mapping[str, Any]] = ()
    with suppress(KubeError):
        rejections = await api.list(EVENTS.raw, fields=f"reason={REJECTION_REASON}")
    return PodMonitor(go_json.convert(manifest["metadata"], ObjectMeta), endpoints, secrets, rejections)
