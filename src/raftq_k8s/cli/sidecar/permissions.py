"""The objects that hold the agents' state, and the agents' permissions."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Final, cast

from raftq_k8s.cli.sidecar.documents import Manifest
from raftq_k8s.cli.sidecar.workload import Workload
from raftq_k8s.config.resolve import parse_namespaces, wants_bridge
from raftq_k8s.config.settings import AgentConfig, Switch
from raftq_k8s.controllers import object_names
from raftq_k8s.controllers.routing.bridge_rules import slice_names

_RBAC: Final = "rbac.authorization.k8s.io"
_SLICES: Final = "endpointslices endpointslices/restricted"


def state_and_permissions(workload: Workload, settings: Mapping[str, str], pods: Sequence[str]) -> Iterator[Manifest]:
    """Yield the Secret and the ConfigMap that the agents fill in, and their RBAC objects (docs/rbac.md)."""
    name, own, secret = workload.name, workload.own_name, settings["auth_secret_name"]
    yield workload.new("v1", "ServiceAccount", own, automountServiceAccountToken=False)
    credentials = workload.new("v1", "Secret", secret, type="Opaque")
    # An upgrade that omits the post-renderer by mistake must not delete the only lasting copy.
    credentials["metadata"]["annotations"] = {"helm.sh/resource-policy": "keep"}
    yield credentials
    yield workload.new("v1", "ConfigMap", object_names.bootstrap_record(name))
    roles = {
        own: [
            _rule("", "pods", "get list watch"),
            _rule("", "pods", "patch", *pods),
            _rule("apps", "statefulsets", "get", name),
            _rule("", "configmaps", "get patch", object_names.bootstrap_record(name)),
            _rule("", "secrets", "get patch", secret),
            _rule("", "services", "list"),
            _rule("discovery.k8s.io", "endpointslices", "list"),
            _rule("", "events", "create"),
            *_leader_service_rules(workload, settings),
        ]
    }
    slices: dict[str, list[str]] = {}
    if route := settings.get("direct_route"):
        slices[route] = [f"{route}-ipv4", f"{route}-ipv6"]
    if _may_have_bridge(workload, settings):
        slices[object_names.bridge(name)] = [*slice_names(name, "IPv4"), *slice_names(name, "IPv6")]
    for role, names in slices.items():
        roles[role] = [_rule("discovery.k8s.io", _SLICES, "create patch delete", *names)]
    if route:
        roles[route].append(_rule("", "services", "watch", route))
    # The agents' own account is always bound, because pods that a rollout has not replaced yet may still use it.
    accounts = dict.fromkeys((own, workload.pod["serviceAccountName"]))
    subjects = [{"kind": "ServiceAccount", "name": each} for each in accounts]
    for role, rules in roles.items():
        yield workload.new(f"{_RBAC}/v1", "Role", role, rules=rules)
        reference = {"apiGroup": _RBAC, "kind": "Role", "name": role}
        yield workload.new(f"{_RBAC}/v1", "RoleBinding", role, roleRef=reference, subjects=subjects)


def _may_have_bridge(workload: Workload, settings: Mapping[str, str]) -> bool:
    """Return whether the agent may turn the bridge on. Pods without a namespace may run in any that they serve."""
    served = settings.get("leader_services", "")
    config = AgentConfig(
        namespace=workload.namespace or next(iter(parse_namespaces(served)), ""),
        bridge=cast(Switch, settings.get("bridge", "auto")),
        direct_route=settings.get("direct_route", ""),
        leader_services=served,
    )
    return wants_bridge(config)


def _leader_service_rules(workload: Workload, settings: Mapping[str, str]) -> list[Manifest]:
    """Return the further rules for leader Services in the pods' own namespace, and note the other namespaces.

    The output has no objects for other namespaces, because `kubectl apply --namespace` would reject them.
    """
    served = parse_namespaces(settings.get("leader_services", ""))
    if others := [each for each in served if each != workload.namespace]:
        workload.notes.append(
            f"For leader Services in {', '.join(others)}, grant the account {workload.pod['serviceAccountName']} the "
            "permissions in docs/optional/security-optional.md yourself."
        )
    if workload.namespace not in served:
        return []
    return [
        _rule("", "services", "get list watch"),
        _rule("coordination.k8s.io", "leases", "get list watch"),
        _rule("discovery.k8s.io", "endpointslices", "get list watch"),
        _rule("discovery.k8s.io", _SLICES, "create patch delete"),
        _rule("raftq.io", "leaderservices", "route"),  # the admission policies recognize the agents by this rule
    ]


def _rule(group: str, resources: str, verbs: str, *names: str) -> Manifest:
    rule = {"apiGroups": [group], "resources": resources.split(), "verbs": verbs.split()}
    return rule | {"resourceNames": list(names)} if names else rule
