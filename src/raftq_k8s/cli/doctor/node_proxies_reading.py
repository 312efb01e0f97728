"""Reads the objects for the check of the node proxies. Only the permission to list pods is required."""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from typing import Any, Final

from raftq_k8s.cli.common.installations import installation_of, list_installed, node_proxy_labels
from raftq_k8s.cli.doctor.node_proxies import NodeProxies
from raftq_k8s.kube.client import KubeClient, KubeClientConfig, NotInCluster
from raftq_k8s.kube.errors import KubeError
from raftq_k8s.kube.objects import Service
from raftq_k8s.kube.resources import DAEMON_SETS, NODES, POD_METADATA, PODS, SERVICES, Resource
from raftq_k8s.kube.verbs import KubeApi

_TIMEOUT_S: Final = 6.0
"""Seconds for the required objects, and again for the optional ones."""


async def read_node_proxies(api: KubeApi, release: str, services: Sequence[Service]) -> NodeProxies | None:
    """Read the node proxies of a Helm release. Return `None` if it has none, or if its pods cannot be listed.

    `services` are all Services of the namespace, or none if they could not be listed.
    """
    with suppress(KubeError, TimeoutError):  # other checks report these
        async with asyncio.timeout(_TIMEOUT_S):
            seen = await _read_pods(api, release, services)
        return seen and await _add_placement(api, release, seen)
    return None


async def read_node_proxies_in_pod(pod: str) -> NodeProxies | None:
    """Like `read_node_proxies`, with the service account of the agent pod `pod`, which may not list nodes."""
    with suppress(NotInCluster, KubeError, TimeoutError):  # other checks report these
        api = KubeClient(KubeClientConfig.in_cluster())
        try:
            async with asyncio.timeout(_TIMEOUT_S):
                release = installation_of(await api.get(POD_METADATA, pod))
                return await _read_pods(api, release, await api.list(SERVICES))
        finally:
            await api.close()
    return None


async def _read_pods(api: KubeApi, release: str, services: Sequence[Service]) -> NodeProxies | None:
    labels = node_proxy_labels(release)
    selecting = [each for each in services if each.spec.selector == labels]
    if services and not selecting:
        return None
    pods = await api.list(PODS.raw, labels=",".join(map("=".join, labels.items())))
    if not pods and not selecting:
        return None
    members = await list_installed(api, PODS, release)
    member_nodes = {each.spec.node_name for each in members if each.spec.node_name}
    # Kubernetes fills in the policy `Cluster`. The user's own Services may select the proxies too.
    policies = {each.spec.internal_traffic_policy for each in selecting}
    return NodeProxies(pods, member_nodes, has_fallback=policies == {"Cluster"})


async def _add_placement(api: KubeApi, release: str, seen: NodeProxies) -> NodeProxies:
    nodes, daemon_sets = await asyncio.gather(_list_optional(api, NODES), _list_optional(api, DAEMON_SETS))
    labels = node_proxy_labels(release)
    own = (each for each in daemon_sets or () if each["spec"]["selector"].get("matchLabels") == labels)
    return seen._replace(nodes=nodes, daemon_set=next(own, None))


async def _list_optional(api: KubeApi, resource: Resource[dict[str, Any]]) -> Sequence[dict[str, Any]] | None:
    with suppress(KubeError, TimeoutError):
        async with asyncio.timeout(_TIMEOUT_S):
            return await api.list(resource)
    return None
