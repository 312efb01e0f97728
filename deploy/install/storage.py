"""Checks that the pods can get volumes: from existing claims, from a StorageClass, or from static volumes."""

from collections.abc import Iterator, Sequence
from functools import cache
from typing import NamedTuple

from deploy.commands import Refused, warn
from deploy.install.cluster import Context, Object

_DEFAULT_MARKS = ("storageclass.kubernetes.io/is-default-class", "storageclass.beta.kubernetes.io/is-default-class")
_MINIKUBE = "k8s.io/minikube-hostpath"


class _Problem(NamedTuple):
    message: str
    is_certain: bool


def check_storage(
    context: Context, namespace: str, objects: Sequence[Object], nodes: Sequence[Object], *, is_first: bool
) -> None:
    """Raise `Refused` if a first installation cannot get its volumes, and warn in doubt. Raises `Unanswered`."""

    @cache
    def all_of(kind: str) -> list[Object]:
        """Return the objects that the chart creates, followed by those in the cluster."""
        return [*(each for each in objects if each["kind"] == kind), *context.get(kind, "--namespace", namespace)]

    problems = set()
    for statefulset in (each for each in objects if each["kind"] == "StatefulSet"):
        for name, claim in _unbound_claims(statefulset, all_of("PersistentVolumeClaim")):
            wanted = _class_of(claim)
            if wanted is None:
                wanted = _default_class(all_of("StorageClass"))
            problem = _provisioning_problem(wanted, all_of("StorageClass"), statefulset["spec"], nodes)
            if problem and not any(_may_bind(each, wanted, namespace, name) for each in all_of("PersistentVolume")):
                problems.add(problem)
    for problem in sorted(problems):
        if problem.is_certain and is_first:
            raise Refused(problem.message)
        warn(problem.message)


def _unbound_claims(statefulset: Object, claims: Sequence[Object]) -> Iterator[tuple[str, Object]]:
    """Yield the name of each claim that needs a volume, with the claim or, if it does not exist, its template."""
    spec, existing = statefulset["spec"], {each["metadata"]["name"]: each for each in claims}
    first = spec.get("ordinals", {}).get("start", 0)
    for template in spec.get("volumeClaimTemplates") or ():
        for ordinal in range(first, first + spec.get("replicas", 1)):
            name = f"{template['metadata']['name']}-{statefulset['metadata']['name']}-{ordinal}"
            claim = existing.get(name, template)
            if not claim["spec"].get("volumeName"):
                yield name, claim


def _provisioning_problem(
    name: str | None, classes: Sequence[Object], spec: Object, nodes: Sequence[Object]
) -> _Problem | None:
    """Return why the StorageClass `name` creates no usable volumes for the StatefulSet with this `spec`."""
    provisioners = {each["metadata"]["name"]: each["provisioner"] for each in classes}
    if name == "" or provisioners.get(name) == "kubernetes.io/no-provisioner":
        return _Problem("no PersistentVolume is available, so the pods will wait until you create some", False)
    if name not in provisioners:
        missing = "no default StorageClass" if name is None else f"no StorageClass {name}"
        choose = f'choose one of {", ".join(provisioners)} with ARGS="--set persistence.storageClass=NAME"'
        remedy = choose if provisioners else "install a storage provisioner, or create a PersistentVolume for each pod"
        return _Problem(f"the cluster has {missing}, and no PersistentVolume for the pods: {remedy}", True)
    if provisioners[name] == _MINIKUBE and len(nodes) > 1:
        return _Problem(
            f"the volumes of minikube's StorageClass {name} are writable only on the first node: run `minikube addons "
            'enable storage-provisioner-rancher`, and add ARGS="--set persistence.storageClass=local-path"',
            not _may_suit_minikube(spec, nodes),
        )
    return None


def _may_suit_minikube(spec: Object, nodes: Sequence[Object]) -> bool:
    """Return whether the pods might all run on the first node, or could write to a directory that belongs to root."""
    pod = spec["template"]["spec"]
    return (
        spec.get("replicas", 1) == 1
        or sum(not node["spec"].get("taints") for node in nodes) < 2
        or any(pod.get(field) for field in ("nodeSelector", "initContainers"))
        or any((pod.get("affinity") or {}).get(kind) for kind in ("nodeAffinity", "podAffinity"))
        or any((each.get("securityContext") or {}).get("runAsUser") == 0 for each in (pod, *pod["containers"]))
    )


def _may_bind(volume: Object, storage_class: str | None, namespace: str, claim: str) -> bool:
    if reserved := volume["spec"].get("claimRef"):
        is_released = volume.get("status", {}).get("phase") == "Released"
        return not is_released and (reserved.get("namespace"), reserved.get("name")) == (namespace, claim)
    return (_class_of(volume) or "") == (storage_class or "")


def _default_class(classes: Sequence[Object]) -> str | None:
    """Return the name of the default StorageClass. If there are several, Kubernetes uses the newest."""
    marked = [each["metadata"] for each in classes if "true" in map(_annotations(each).get, _DEFAULT_MARKS)]
    # A StorageClass without a timestamp is about to be created by the chart.
    return max(marked, key=lambda each: each.get("creationTimestamp") or "9999")["name"] if marked else None


def _class_of(item: Object) -> str | None:
    """Return the StorageClass of a claim or volume. The deprecated annotation takes precedence over the field."""
    return _annotations(item).get("volume.beta.kubernetes.io/storage-class", item["spec"].get("storageClassName"))


def _annotations(item: Object) -> dict[str, str]:
    return item["metadata"].get("annotations") or {}
