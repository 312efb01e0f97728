"""Finds the StatefulSet that gets the agent, with its Services and NetworkPolicies, and removes an earlier sidecar."""

from collections.abc import Iterator, Sequence
from typing import Any, Final

from raftq_k8s.cli.common.installations import AGENT, SIDECAR_LABEL
from raftq_k8s.cli.sidecar.documents import Manifest
from raftq_k8s.controllers import object_names
from raftq_k8s.kube.rules.network_policies import Direction, PodPeer, PolicyPort, Restriction

MIN_REPLICAS: Final = 3
WARNING: Final = "Warning: "
_MAX_REPLICAS: Final = 10_000
"""Bounds the pods that the agents' Role lists, whatever number the input has."""
_LEADER_SERVICE: Final = "a leader Service (docs/optional/leader-services.md)"
_CONTAINERS: Final = (AGENT, object_names.PROXY_CONTAINER, "raftq-volume")
_VOLUMES: Final = ("raftq-kubernetes-api", "raftq-auth", "raftq-credentials")
POLICY_API: Final = "networking.k8s.io/v1"


class Unsuitable(Exception):
    """The agent cannot be added safely. The message gives the cause and the remedy."""


def ensure(parent: Manifest, key: str, empty: Any) -> Any:
    """Return a field of a manifest, after setting it to `empty` if it is missing. Charts often leave a field null."""
    if parent.get(key) is None:
        parent[key] = empty
    return parent[key]


def name_of(manifest: Manifest) -> str:
    return str((manifest.get("metadata") or {}).get("name", ""))


def is_statefulset(manifest: Manifest) -> bool:
    return (manifest["kind"], manifest.get("apiVersion")) == ("StatefulSet", "apps/v1")


def sidecar_of(manifest: Manifest) -> str | None:
    """Return the name of the StatefulSet to whose sidecar an object belongs."""
    labels: dict[str, str] = (manifest.get("metadata") or {}).get("labels") or {}
    return labels.get(SIDECAR_LABEL)


class Workload:
    """A StatefulSet among other manifests, which are changed in place, and the notes on those changes."""

    def __init__(self, manifests: list[Manifest], name: str | None) -> None:
        self.manifests = manifests
        self.statefulset = _choose(manifests, name)
        self.name = name_of(self.statefulset)
        self.own_name = f"{self.name}-raftq"
        """The name of the agents' account, and of most other objects that the sidecar adds."""
        self.namespace: str | None = self.statefulset["metadata"].get("namespace")
        self.spec: Manifest = self.statefulset["spec"]
        self.pod: Manifest = self.spec["template"]["spec"]
        self.labels: dict[str, str] = self.spec["template"]["metadata"]["labels"]
        self.most_replicas = min(_replicas(self.statefulset, manifests, "maxReplicas"), _MAX_REPLICAS)
        self.notes: list[str] = []
        self.warnings: list[str] = []
        """The notes that ask the user to do or to check something."""
        others = [name_of(each) for each in manifests if is_statefulset(each) and each is not self.statefulset]
        if others and name is None:
            self.warn(
                f"The command passed over {', '.join(others)}, because only {self.name} has {MIN_REPLICAS} or more "
                "replicas. Confirm or change this choice with --statefulset."
            )

    def warn(self, text: str) -> None:
        self.warnings.append(WARNING + text)

    def neighbours(self, kind: str) -> Iterator[Manifest]:
        """Yield the manifests of this kind that may be in the StatefulSet's namespace."""
        return (each for each in self.manifests if each["kind"] == kind and self._is_beside(each))

    def find(self, kind: str, name: str) -> Manifest | None:
        return next((each for each in self.neighbours(kind) if name_of(each) == name), None)

    def _is_beside(self, manifest: Manifest) -> bool:
        namespace = (manifest.get("metadata") or {}).get("namespace")
        return not namespace or not self.namespace or namespace == self.namespace

    def containers(self) -> list[Manifest]:
        """Return the containers that keep running, including native sidecars."""
        native = (each for each in self.pod.get("initContainers") or () if each.get("restartPolicy") == "Always")
        return [*self.pod["containers"], *native]

    def declared_ports(self) -> list[Manifest]:
        return [port for each in self.containers() for port in each.get("ports") or ()]

    def new(self, api_version: str, kind: str, name: str, **fields: Any) -> Manifest:
        """Return a new object for the sidecar. Raise `Unsuitable` if the manifests already have one of that name."""
        if self.find(kind, name):
            raise Unsuitable(f"the agents need a {kind} named {name}, but your manifests have one; rename yours")
        metadata = {"name": name, "namespace": self.namespace, "labels": {SIDECAR_LABEL: self.name}}
        return {"apiVersion": api_version, "kind": kind, "metadata": {k: v for k, v in metadata.items() if v}, **fields}

    def remove_sidecar(self) -> Manifest | None:
        """Remove what the filter or the Kustomize component has added, and return the previous agent's container.

        Changes to the application's own fields, such as a `preStop` hook, remain. The filter makes none of them twice.
        """
        agent: Manifest | None = next((each for each in self.pod["containers"] if each["name"] == AGENT), None)
        if agent is None or self.labels.get(SIDECAR_LABEL) != self.name:
            return None
        secrets = [each["secret"]["secretName"] for each in self.pod["volumes"] if each["name"] == "raftq-auth"]
        for field, ours in (("containers", _CONTAINERS), ("initContainers", _CONTAINERS), ("volumes", _VOLUMES)):
            self.pod[field] = [each for each in self.pod.get(field) or () if each["name"] not in ours]
        names = {self.own_name, *secrets, object_names.bootstrap_record(self.name), object_names.bridge(self.name)}
        names |= {object_names.leader_service(self.name), object_names.direct_leader_service(self.name)}
        labelled = [each for each in self.manifests if sidecar_of(each) == self.name and self._is_beside(each)]
        self.manifests[:] = [each for each in self.manifests if not (name_of(each) in names and each in labelled)]
        return agent


def _choose(manifests: list[Manifest], name: str | None) -> Manifest:
    found = [each for each in manifests if is_statefulset(each)]
    names = ", ".join(map(name_of, found))
    if not found:
        raise Unsuitable(
            "the input has no StatefulSet; if a chart can create one, turn that on, and if an operator or a Deployment "
            f"creates the pods, use {_LEADER_SERVICE}"
        )
    chosen = [each for each in found if name in (None, name_of(each))]
    if not chosen:
        raise Unsuitable(f"the input has no StatefulSet named {name}; give --statefulset one of: {names}")
    large = [each for each in chosen if _replicas(each, manifests) >= MIN_REPLICAS]
    if len(chosen) > 1 and len(large) != 1:
        raise Unsuitable(f"the input has several StatefulSets ({names}); choose one with --statefulset")
    [statefulset] = large or chosen
    for owner in (statefulset.get("metadata") or {}).get("ownerReferences") or ():
        if owner.get("controller"):
            raise Unsuitable(
                f"the {owner['kind']} {owner['name']} controls the StatefulSet {name_of(statefulset)}, so its operator "
                f"would remove the agent again; use {_LEADER_SERVICE}, which leaves the pods unchanged"
            )
    if 0 < (replicas := _replicas(statefulset, manifests)) < MIN_REPLICAS:
        raise Unsuitable(
            f"the StatefulSet {name_of(statefulset)} has replicas: {replicas}, but a failover needs at least "
            f"{MIN_REPLICAS}; raise the number if the application allows it and its pods would not share a "
            "ReadWriteOnce PVC, or see docs/optional/choose-an-approach.md"
        )
    return statefulset


def _replicas(statefulset: Manifest, manifests: list[Manifest], bound: str = "minReplicas") -> int:
    """Return the StatefulSet's replicas, or this bound of its autoscaler if it has one."""
    target = {"kind": "StatefulSet", "name": name_of(statefulset)}.items()
    scalers = (each["spec"] for each in manifests if each["kind"] == "HorizontalPodAutoscaler")
    scaled = (each.get(bound) for each in scalers if target <= each["scaleTargetRef"].items())
    replicas = next(scaled, statefulset["spec"].get("replicas"))
    return 1 if replicas is None else int(replicas)


def services_of(workload: Workload) -> list[Manifest]:
    """Return the Services that select all of the StatefulSet's pods."""
    selectors = ((each, selector_of(each)) for each in workload.neighbours("Service"))
    return [each for each, selector in selectors if selector and selector.items() <= workload.labels.items()]


def selector_of(service: Manifest) -> dict[str, str]:
    return service["spec"].get("selector") or {}


def is_headless(service: Manifest) -> bool:
    return bool(service["spec"].get("clusterIP") == "None")


def target_of(port: Manifest, declared: Sequence[Manifest]) -> PolicyPort | None:
    """Return the pod's port to which a Service's port leads, or `None` if no container has the port that it names."""
    target, protocol = port.get("targetPort") or port["port"], port.get("protocol") or "TCP"
    for each in declared:
        if target in (each.get("name"), each["containerPort"]) and (each.get("protocol") or "TCP") == protocol:
            return PolicyPort(each["containerPort"], each.get("name") or "", protocol)
    return PolicyPort(target, "", protocol) if isinstance(target, int) else None


def restriction_of(workload: Workload, direction: Direction) -> Restriction:
    """Return the policies that restrict the pods. A wrong answer would block clients, so a doubt is an error."""
    found = [each for each in workload.neighbours("NetworkPolicy") if each.get("apiVersion") == POLICY_API]
    pod = PodPeer(labels=workload.labels)
    known = {None, workload.namespace, *(each["metadata"].get("namespace") for each in services_of(workload))}
    doubtful = [each for each in found if each["metadata"].get("namespace") not in known]
    if names := Restriction(map(_with_policy_types, doubtful), pod, direction).names:
        raise Unsuitable(
            f"the NetworkPolicy {names[0]} names a namespace and the StatefulSet does not, so it may or may not "
            "restrict the pods; set the StatefulSet's namespace"
        )
    return Restriction(map(_with_policy_types, found), pod, direction)


def _with_policy_types(policy: Manifest) -> Manifest:
    """Return a copy of a NetworkPolicy with the default that Kubernetes gives its `policyTypes`."""
    spec = policy.get("spec") or {}
    types = spec.get("policyTypes") or (["Ingress", "Egress"] if spec.get("egress") else ["Ingress"])
    return policy | {"spec": spec | {"policyTypes": types}}
