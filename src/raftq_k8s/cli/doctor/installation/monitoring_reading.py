"""Reads the objects that the monitoring checks need, as far as the user's permissions allow."""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any

from raftq_k8s.cli.common.installations import list_installed
from raftq_k8s.cli.doctor.installation.monitoring import NAMESPACES, POD_MONITOR, PROMETHEUSES, RULE, Monitoring
from raftq_k8s.cli.doctor.installation.pod_monitor import REJECTION_REASON, PodMonitor, secret_keys
from raftq_k8s.cli.kubeconfig.client import RemoteClient
from raftq_k8s.kube import go_json
from raftq_k8s.kube.errors import KubeError, KubeNotFound
from raftq_k8s.kube.objects import ObjectMeta
from raftq_k8s.kube.resources import EVENTS, SECRETS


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
