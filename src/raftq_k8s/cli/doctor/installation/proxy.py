"""Finds the proxy in a pod, and a CPU limit that slows it down.

The limit is read from the pods, not from the Helm values, because a LimitRange can add one.
"""

from collections.abc import Iterable, Iterator

from raftq_k8s.cli.common.installations import AGENT
from raftq_k8s.kube.objects import Container, Pod

_METRICS_PORT = "proxy-metrics"
"""Identifies the proxy, together with the agent's image. In a user's StatefulSet, the container can have any name."""


def find_proxies(pod: Pod) -> Iterator[tuple[Container, int]]:
    """Yield each proxy container of a pod, with the port of its metrics."""
    image = next((each.image for each in pod.spec.containers if each.name == AGENT), None)
    for container in pod.spec.containers:
        if container.image == image:
            yield from ((container, port.container_port) for port in container.ports if port.name == _METRICS_PORT)


def find_limited_proxy(pods: Iterable[Pod]) -> Container | None:
    """Return a proxy container whose CPU limit is below one core, which is the most that a proxy uses."""
    for pod in pods:
        for container, _ in find_proxies(pod):
            limit = container.resources.limits.get("cpu", "")  # the API server writes 0.5 as 500m
            if limit.endswith("m") and float(limit[:-1]) < 1000:
                return container
    return None


def values_without_cpu_limit(proxy: Container) -> Iterator[str]:
    """Yield the Helm values that give the proxy its current resources, except for the CPU limit.

    They repeat the requests and the memory limit, because a proxy with any value in `proxy.resources` inherits nothing.
    """
    limits = {name: quantity for name, quantity in proxy.resources.limits.items() if name != "cpu"}
    for kind, quantities in (("limits", limits), ("requests", proxy.resources.requests)):
        for name in ("cpu", "memory", "ephemeral-storage"):
            if name in quantities:
                yield f"proxy.resources.{kind}.{name}={quantities[name]}"
