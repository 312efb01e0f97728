"""Checks before the installation that the namespace's NetworkPolicies will let the chart's pods open connections."""

from collections.abc import Sequence
from contextlib import suppress

from deploy.install.cluster import Context, Object, Unanswered
from deploy.install.helm_upgrade import node_proxies
from raftq_k8s.cli.doctor.installation.network import (
    EGRESS_VALUE,
    GUIDE,
    Network,
    find_missing_proxy_rules,
    find_missing_rules,
)


def check_egress(context: Context, namespace: str, objects: Sequence[Object]) -> str:
    """Return a warning if egress rules will be missing once `objects` are applied, or else "". Raises `Unanswered`."""
    if not (existing := context.get("networkpolicies", "--namespace", namespace)):
        return ""
    planned = [each for each in objects if each["kind"] == "NetworkPolicy"]
    policies = {each["metadata"]["name"]: each for each in (*existing, *planned)}
    specs = [each["spec"] for each in objects if each["kind"] == "StatefulSet"]
    pods = [_pod_of(spec, namespace) for spec in specs for _ in range(spec.get("replicas", 2))]
    api_server = None
    with suppress(Unanswered):
        api_server = next(iter(context.get("endpointslice", "kubernetes", "--namespace", "default")), None)
    network = Network([*policies.values()], pods, api_server)
    of_proxies = (find_missing_proxy_rules(network, _pod_of(each["spec"], namespace)) for each in node_proxies(objects))
    for missing in (*find_missing_rules(network), *of_proxies):
        if missing is not None and missing.direction == "egress":
            return f'Warning: {missing}.\nAdd ARGS="--set {EGRESS_VALUE}" to this command, or see {GUIDE}.'
    return ""


def _pod_of(spec: Object, namespace: str) -> Object:
    template: Object = spec["template"]
    return template | {"metadata": template["metadata"] | {"namespace": namespace}}
