"""Pods that do not get to a node: the StatefulSet cannot create them, they have no volume, or no node fits.

Three parts of Kubernetes say why, each in a place of its own:

- the API server rejects a pod or its claim, and the StatefulSet's controller writes that into an event: `create Pod
  raftq-0 in StatefulSet raftq failed error: pods "raftq-0" is forbidden: …`;
- the PersistentVolume controller and the storage drivers write events of the claim. Facts of the claim itself count
  first: events disappear after an hour;
- the scheduler writes into the pod's condition PodScheduled, with a reason for each node: `0/3 nodes are available: 1
  Insufficient cpu, 2 node(s) had untolerated taint(s). preemption: …`.
"""

import re
from collections.abc import Sequence

from raftq_k8s.cli.stuck_release.objects import Claim, Event, Pod, StorageClass
from raftq_k8s.cli.stuck_release.trouble import WAITS, Trouble, quote

_REJECTED = re.compile(
    r'^(?:failed to create PVC \S+: )?(?:pods|persistentvolumeclaims) "[^"]*" is forbidden: ', re.IGNORECASE
)


def check_creation(events: Sequence[Event]) -> Trouble:
    """Why pods are missing. `events`: of the StatefulSet, the latest first."""
    message = next((each.message for each in events if each.reason == "FailedCreate"), None)
    if message is None:
        return Trouble("pods", "not created yet, and no event says why", "wait, or see kubectl describe statefulset")
    answer = _REJECTED.sub("", quote(message.partition("failed error: ")[2] or message))
    if quota := re.search(r"exceeded quota: (\S+), requested: (\S+), used: (\S+), limited: (\S+)", answer):
        name, requested, used, limit = quota.groups()
        found = f"the quota {name} of the namespace is exceeded (limit {limit}, used {used}, requested {requested})"
        if "requests.storage" in requested:
            advice = f"raise the quota {name}, or lower persistence.size"
            return Trouble("volume", found, advice, ("persistence.size=SIZE",))
        return Trouble("pods", found, f"raise the quota {name}, or delete what others do not need")
    if quota := re.search(r"failed quota: (\S+): must specify (.+)", answer):
        found = f"the quota {quota[1]} of the namespace demands a value that the pod lacks: {quota[2]}"
        if "limits.cpu" in quota[2]:
            advice = "set resources.limits.cpu, and generously: a leader that is throttled is replaced"
            return Trouble("pods", found, advice, ("resources.limits.cpu=1",))
        return Trouble("pods", found, "set it in resources")
    if violated := re.search(r'violates PodSecurity "([^"]+)": (.+)', answer):
        found = f"the namespace enforces the Pod Security Standard {violated[1]}: {violated[2]}"
        return Trouble("pods", found, "the chart's defaults satisfy it: correct your values and your own containers")
    if account := re.search(r'service ?account "?(?:\S+/)?([^\s":]+).* not found', answer):
        found = f"the ServiceAccount {account[1]} does not exist"
        advice = f"create it (kubectl create serviceaccount {account[1]}), or let the chart do it"
        return Trouble("pods", found, advice, ("serviceAccount.create=true",))
    if webhook := re.search(r'failed calling webhook "([^"]+)"', answer):
        found = f"the admission webhook {webhook[1]} does not answer: {answer}"
        return Trouble("pods", found, "start its pods, or ask who runs it")
    if "denied the request" in answer or "denied request" in answer:
        return Trouble("pods", f"a policy of the cluster rejects it: {answer}", "change that by values of the chart")
    return Trouble("pods", f"Kubernetes rejects it: {answer}", "solve that: the StatefulSet tries again by itself")


def check_claim(claim: Claim, events: Sequence[Event], classes: Sequence[StorageClass] | None) -> Trouble | None:
    """Return why a claim has no volume. `events` are the claim's, the latest first. `classes` is `None` if unknown."""
    trouble = _check_binding(claim, events, classes)
    if trouble is None or not trouble.values or claim.metadata.labels.get("raftq.io/volume") != "application":
        return trouble
    advice = (
        "correct storageClassName in extraVolumeClaimTemplates in your values FILE, then replace the StatefulSet and "
        "the unbound claims; this stops no pod, and the pending pods then start by themselves:"
    )
    return Trouble(trouble.check, trouble.found, advice, replaces_claim=True)


def _check_binding(claim: Claim, events: Sequence[Event], classes: Sequence[StorageClass] | None) -> Trouble | None:
    if claim.status.phase == "Bound":
        return None
    if claim.status.phase == "Lost":
        return Trouble("volume", "its volume does not exist any more", "see docs/failures.md, One volume is lost")
    wanted = claim.spec.storage_class_name
    event = next(iter(events), None)
    message = "" if event is None else event.message
    if wanted == "":
        advice = "create a PersistentVolume without storageClassName for each claim, or name a class"
        return Trouble("volume", "no volume is free, and the claim asks for no StorageClass", advice, _choose(classes))
    if wanted is None:
        if classes is not None and any(each.is_default for each in classes):
            return None  # the controller writes it into the claim within seconds
        return Trouble("volume", "the cluster has no default StorageClass", _advise(classes), _choose(classes))
    is_unknown = classes is not None and all(each.metadata.name != wanted for each in classes)
    if is_unknown or re.search(r"storageclass\S* \S+ not found", message):
        return Trouble("volume", f"there is no StorageClass {wanted}", _advise(classes), _choose(classes))
    if event is None or event.reason == "WaitForFirstConsumer":
        return None  # the scheduler has to choose a node first, or says why it cannot
    if provisioner := re.search(r"external provisioner ['\"]([^'\"]+)", message):
        found = f"the storage driver {provisioner[1]} has not created the volume yet"
        return Trouble("volume", found, "wait; if it stays so, check that the pods of this driver run")
    if event.type == "Warning":
        found = f"StorageClass {wanted} creates no volume: {quote(message)}"
        return Trouble("volume", found, "solve that in the storage, or choose another class", _choose(classes))
    return None


def _names(classes: Sequence[StorageClass] | None) -> list[str]:
    return [each.metadata.name for each in classes or ()]


def _advise(classes: Sequence[StorageClass] | None) -> str:
    if classes is not None and not classes:
        return "install a storage driver with a StorageClass: the cluster has none"
    choice = f" to {' or '.join(_names(classes))}" if classes else " to a class that `kubectl get storageclass` lists"
    return f"set persistence.storageClass{choice}"


def _choose(classes: Sequence[StorageClass] | None) -> tuple[str, ...]:
    if classes is not None and not classes:
        return ()
    names = _names(classes)
    return (f"persistence.storageClass={names[0] if len(names) == 1 else 'CLASS'}",)


_CURES = (
    (r"Insufficient (?:cpu|memory)", "free these resources, add nodes, or lower resources.requests"),
    (r"Too many pods|were unschedulable", "add nodes, or allow pods on those that there are (kubectl uncordon)"),
    (r"pod (?:anti-)?affinity", "allow several pods on a node in the value affinity, add nodes, or lower replicaCount"),
    (r"topology spread", "set whenUnsatisfiable: ScheduleAnyway in topologySpreadConstraints, or add nodes"),
    (r"node affinity/selector", "correct nodeSelector and affinity, or label the nodes"),
    (
        r"volume node affinity|PersistentVolume's node affinity|persistent volumes to bind|enough free storage",
        "no node that fits can have its volume: add a node in the volume's zone, or a volume where there are nodes",
    ),
    (r"taint", "add tolerations for these taints, or nodes without them"),
)
"""Advice, by what is in a reason. Nearly every cluster has tainted nodes for its control plane, so taints come last."""


def check_scheduling(pod: Pod) -> Trouble | None:
    scheduled = pod.condition("PodScheduled")
    if scheduled is None or scheduled.status == "True":
        return None
    if scheduled.reason == "SchedulingGated":
        return Trouble("node", "a scheduling gate holds it back", "see who has set it: kubectl describe pod")
    if re.search(r"persistentvolumeclaim|binding volumes", scheduled.message, re.IGNORECASE):
        return Trouble(WAITS, "it waits for its volume", "see why it has none: kubectl describe pvc")
    reasons = _reasons(scheduled.message)
    advice = next((cure for pattern, cure in _CURES if re.search(pattern, reasons)), "see kubectl describe pod")
    return Trouble("node", f"no node can run it: {reasons}", advice)


def _reasons(message: str) -> str:
    """Each once and without the number of nodes, so that pods with the same trouble say the same."""
    of_nodes = re.sub(r"^\d+/\d+ nodes are available: ", "", message)
    of_nodes = re.split(r"[.,]? (?:preemption: |no new claims to deallocate)", of_nodes, maxsplit=1)[0].rstrip(". ")
    return quote(", ".join(sorted({re.sub(r"^\d+ ", "", each) for each in re.split(r", (?=\d+ )", of_nodes)})))
