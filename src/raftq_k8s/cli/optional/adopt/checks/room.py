"""Checks that there is room for the standby pod, and for the third pod that a rollout starts.

The pods can be limited by the nodes, by a ResourceQuota, or by a volume that they cannot share.

For the nodes, only rules that allow one pod for each node or zone are considered: host ports and required
anti-affinity. Free CPU and memory are not, because the scheduler can preempt other pods. The result is therefore an
upper bound.
"""

from collections.abc import Iterator
from decimal import Decimal
from typing import Final, NamedTuple

from raftq_k8s.cli.optional.adopt.checks.proposal import Concern, ProposedAdoption, lasting_containers, refusal, warning
from raftq_k8s.cli.optional.adopt.patches import Manifest
from raftq_k8s.kube.resources import VOLUME_CLAIMS
from raftq_k8s.kube.rules.label_selectors import holds, selects
from raftq_k8s.kube.rules.node_rules import labels_of, may_run_on, required_terms
from raftq_k8s.kube.rules.quantities import parse_quantity

_READ_ONLY_MANY: Final = ("fc", "gcePersistentDisk", "iscsi", "rbd")
"""Types of disk that several pods can mount, but only for reading."""
_ONE_NODE_ONLY: Final = ("awsElasticBlockStore", "azureDisk", "cinder", "photonPersistentDisk", "vsphereVolume")
_INSTEAD: Final = (
    "Use a ReadWriteMany volume. Alternatively, do not adopt the Deployment, and run it with replicas: 1 and strategy: "
    "{type: Recreate}"
)
_HOSTNAME: Final = "kubernetes.io/hostname"


class RoomLimit(NamedTuple):
    """A limit on the number of the Deployment's pods that can run at the same time."""

    pods: int | None
    """The limit, or `None` if there is one but its value is unknown."""
    cause: str
    remedy: str


def depends_on_nodes(pod: Manifest) -> bool:
    """Return whether any check of a pod's `spec` needs the list of nodes, which can be large."""
    has_claims = any("persistentVolumeClaim" in each for each in pod.get("volumes") or ())
    return has_claims or bool(pod.get("hostNetwork") or _host_ports(pod) or required_terms(pod, "podAntiAffinity"))


def has_room_for_port(proposal: ProposedAdoption) -> bool:
    """Return whether both pods can open the wrapper's readiness port. With `hostNetwork` on one node, they cannot."""
    return not proposal.pod.get("hostNetwork") or count_nodes(proposal) != 1


def find_node_limits(proposal: ProposedAdoption) -> Iterator[RoomLimit]:
    """Yield a limit for each rule that keeps the Deployment's pods apart."""
    pod = proposal.pod
    if pod.get("hostNetwork") and has_room_for_port(proposal):
        cause = "with hostNetwork, raftq run serves its readiness probe on a host port, so each pod needs its own node"
        yield RoomLimit(count_nodes(proposal), cause, "let the pods run on more nodes")
    elif ports := _host_ports(pod):
        cause = f"the hostPort {ports[0]} allows only one pod on each node"
        remedy = "remove the hostPort (with hostNetwork, the containerPort), or let the pods run on more nodes"
        yield RoomLimit(count_nodes(proposal), cause, remedy)
    for term in required_terms(pod, "podAntiAffinity"):
        if not _repels_own_pods(term, proposal):
            continue
        key = term["topologyKey"]
        nodes = _eligible_nodes(proposal)
        values = {labels_of(each).get(key) for each in nodes}
        if key == _HOSTNAME:
            count = count_nodes(proposal)
        elif None in values:  # the rule does not apply on nodes without the label
            continue
        else:
            count = len(values) or (1 if key in (pod.get("nodeSelector") or {}) else None)
        if count == 1 or "pod-template-hash" not in (term.get("matchLabelKeys") or ()):  # else a third pod is exempt
            cause = f"the required podAntiAffinity allows one pod for each value of the node label {key}"
            remedy = "make the anti-affinity a preference, or let the pods also run on nodes with another value"
            yield RoomLimit(count, cause, remedy)


def count_nodes(proposal: ProposedAdoption) -> int | None:
    """Return on how many nodes the Deployment's pods may run, or `None` if that is unknown."""
    pod = proposal.pod
    if pod.get("nodeName") or _HOSTNAME in (pod.get("nodeSelector") or {}) or len(proposal.found.nodes) == 1:
        return 1
    if nodes := _eligible_nodes(proposal):
        return len(nodes)
    listed = [_listed_nodes(term) for term in required_terms(pod, "nodeAffinity")]
    return len({name for names in listed for name in names}) if listed and all(listed) else None


def _host_ports(pod: Manifest) -> list[int]:
    field = "containerPort" if pod.get("hostNetwork") else "hostPort"
    return [port[field] for each in lasting_containers(pod) for port in each.get("ports") or () if port.get(field)]


def _repels_own_pods(term: Manifest, proposal: ProposedAdoption) -> bool:
    if term.get("labelSelector") is None or term.get("mismatchLabelKeys"):
        return False
    namespaces, selector = term.get("namespaces"), term.get("namespaceSelector")
    if selector is None:
        is_in_scope = not namespaces or proposal.namespace in namespaces
    else:
        labels = {"kubernetes.io/metadata.name": proposal.namespace}
        is_in_scope = proposal.namespace in (namespaces or ()) or selects(selector, labels)
    return is_in_scope and selects(term["labelSelector"], proposal.labels)


def _listed_nodes(term: Manifest) -> list[str]:
    """Return the nodes to which a term of a node affinity is restricted by name. The list is empty if it is not."""
    for each in [*(term.get("matchExpressions") or ()), *(term.get("matchFields") or ())]:
        if each["key"] in (_HOSTNAME, "metadata.name") and each["operator"] == "In":
            return list(each["values"])
    return []


def _eligible_nodes(proposal: ProposedAdoption) -> list[Manifest]:
    pod = {**proposal.pod, "tolerations": proposal.admitted_pod.get("tolerations")}
    named = (node for node in proposal.found.nodes if pod.get("nodeName") in (None, "", node["metadata"]["name"]))
    return [node for node in named if may_run_on(pod, node)]


def check_room(proposal: ProposedAdoption) -> Iterator[Concern]:
    limits = [*find_node_limits(proposal), *_find_quota_limits(proposal)]
    if too_low := [each for each in limits if each.pods is not None and each.pods < 2]:
        for each in too_low:
            yield refusal(f"there is no room for the standby pod, because {each.cause}: {each.remedy}")
        return
    # A rollout without a third pod works wherever two pods fit, so it is also the safe choice for an unknown limit.
    for each in limits:
        if each.pods in (2, None):
            finding = (
                "There is no room for a third pod"
                if each.pods
                else "raftq cannot tell which nodes the pods may use. There may be no room for a second or third pod"
            )
            yield Concern(
                "no surge",
                f"{finding}: {each.cause}. A rollout will therefore stop an old pod before it starts a new pod "
                "(maxSurge: 0), and the singleton will have no standby during that time.",
            )
            return


def check_readiness_port(proposal: ProposedAdoption) -> Iterator[Concern]:
    if not has_room_for_port(proposal):
        yield warning(
            "With hostNetwork on a single node, both pods would need the same port for the readiness probe of raftq "
            "run, so that probe will not be added. Without it, a rollout will not stop if the new revision is broken, "
            "and a pod will stay ready if the program's own readiness probe fails. To add the probe, let the pods run "
            "on more nodes, and run raftq adopt again."
        )


def check_claims(proposal: ProposedAdoption) -> Iterator[Concern]:
    modes = {each["metadata"]["name"]: each["spec"].get("accessModes") or () for each in proposal.found.claims}
    for volume in proposal.pod.get("volumes") or ():
        if (claim := (volume.get("persistentVolumeClaim") or {}).get("claimName")) is None:
            continue
        shared = {"ReadWriteMany", "ReadOnlyMany", *(("ReadWriteOnce",) if count_nodes(proposal) == 1 else ())}
        if claim in modes and not shared & set(modes[claim]):
            yield _cannot_share(volume, f"the PVC {claim} is {', '.join(modes[claim])}")
        elif VOLUME_CLAIMS.kind in proposal.found.unreadable:
            yield warning(
                f"Your account is not allowed to list PVCs. Make sure that two pods can mount the PVC {claim}."
            )


def check_disks(proposal: ProposedAdoption) -> Iterator[Concern]:
    """Check the volumes that the pod template defines without a PVC."""
    for volume in proposal.pod.get("volumes") or ():
        for kind, source in volume.items():
            if kind in _ONE_NODE_ONLY or (kind in _READ_ONLY_MANY and not source.get("readOnly")):
                yield _cannot_share(volume, f"only one node can write to a disk of the type {kind}")
        if "hostPath" in volume:
            yield warning(
                f"The volume {volume['name']} is a hostPath volume, so the standby pod will see different files if it "
                "runs on another node."
            )


def _cannot_share(volume: Manifest, reason: str) -> Concern:
    return refusal(
        f"an adopted Deployment has two pods, but they may be unable to share the volume {volume['name']} ({reason}). "
        f"{_INSTEAD}"
    )


def _find_quota_limits(proposal: ProposedAdoption) -> Iterator[RoomLimit]:
    """Yield the tightest limit of each ResourceQuota, once the Deployment's current pods are gone.

    The wrapper's init container has the resources of the program's container, so it adds nothing to a pod's usage.
    """
    for quota in proposal.found.quotas:
        pod = proposal.admitted_pod
        status = quota.get("status") or {}
        if not _applies(quota["spec"], pod):
            continue
        needed = _usage(pod)
        fits = {}
        current = [_usage(each["spec"]) for each in proposal.own_pods]
        for resource, hard in (status.get("hard") or {}).items():
            name = resource if resource in needed else f"requests.{resource}"
            if needed.get(name):
                used = parse_quantity((status.get("used") or {}).get(resource, 0))
                by_others = max(used - sum(each.get(name, 0) for each in current), Decimal(0))
                fits[f"{resource} to {hard}"] = int((parse_quantity(hard) - by_others) // needed[name])
        if fits:
            tightest = min(fits, key=fits.__getitem__)
            cause = f"the ResourceQuota {quota['metadata']['name']} limits {tightest}"
            yield RoomLimit(fits[tightest], cause, "raise the quota, or reduce what the namespace uses")


def _applies(quota: Manifest, pod: Manifest) -> bool:
    """Return whether the scopes in a ResourceQuota's `spec` cover a pod's `spec`. Unknown scopes do not."""
    is_best_effort = not any(name.endswith((".cpu", ".memory")) for name, amount in _usage(pod).items() if amount)
    scopes = {"NotTerminating": "", "BestEffort" if is_best_effort else "NotBestEffort": ""}
    if priority := pod.get("priorityClassName"):
        scopes["PriorityClass"] = priority
    conditions = [{"scopeName": name, "operator": "Exists"} for name in quota.get("scopes") or ()]
    conditions += (quota.get("scopeSelector") or {}).get("matchExpressions") or ()
    return all(holds(each | {"key": each["scopeName"]}, scopes) for each in conditions)


def _usage(pod: Manifest) -> dict[str, Decimal]:
    """Return what a pod's `spec` counts towards a ResourceQuota, by names such as `requests.cpu`."""
    usage = {"pods": Decimal(1), "count/pods": Decimal(1)}
    for container in lasting_containers(pod):
        for name, amount in _resources(container).items():
            usage[name] = usage.get(name, 0) + amount
    for container in pod.get("initContainers") or ():
        for name, amount in _resources(container).items():
            usage[name] = max(usage.get(name, amount), amount)
    return usage | _resources(pod)


def _resources(owner: Manifest) -> dict[str, Decimal]:
    """Return the requests and limits of a container or a pod's `spec`. A missing request defaults to the limit."""
    resources = owner.get("resources") or {}
    limits = resources.get("limits") or {}
    parts = {"limits": limits, "requests": limits | (resources.get("requests") or {})}
    return {f"{part}.{name}": parse_quantity(text) for part, amounts in parts.items() for name, text in amounts.items()}
