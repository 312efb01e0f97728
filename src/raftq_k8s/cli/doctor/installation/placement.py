"""Diagnoses pods that never reach a node: they cannot be created, have no volume, or cannot be scheduled.

Kubernetes reports each of these causes in a different place:

- If the API server rejects a pod or its PVC, the StatefulSet controller records an Event: `create Pod raftq-0 in
  StatefulSet raftq failed error: pods "raftq-0" is forbidden: …`.

- The PersistentVolume controller and the storage drivers record Events on the PVC. The PVC's own fields take
  precedence, because Events expire after an hour.

- The scheduler sets the pod's PodScheduled condition, with a reason for each node: `0/3 nodes are available: 1
  Insufficient cpu, 2 node(s) had untolerated taint(s). preemption: …`.
"""

import re
from collections.abc import Sequence

from raftq_k8s.cli.common.installations import AGENT
from raftq_k8s.cli.common.suggestions import ANY_CLUSTER
from raftq_k8s.cli.doctor.installation.issue import LOST_VOLUME_GUIDE, WAITS, Issue, quote
from raftq_k8s.kube.objects import Event, PersistentVolumeClaim, Pod, StorageClass, TemplateSpec

_REJECTED = re.compile(
    r'^(?:failed to create PVC \S+: )?(?:pods|persistentvolumeclaims) "[^"]*" is forbidden: ', re.IGNORECASE
)
_OUT_OF_RANGE = re.compile(r"(?:usage|ratio) per (?:Container|Pod) is|must be less than or equal to \S+ limit")
"""Matches the refusals that a LimitRange causes."""
_NO_VOLUME = r"persistent volumes to bind|enough free storage"
_TIED_VOLUME = r"volume node affinity|PersistentVolume's node affinity|nodeinfo not found|\[VolumeBinding\]"
"""Matches how the versions of the scheduler say that a pod's volume restricts it to certain nodes."""
_SET_RESOURCES = (
    "correct the resources of the containers. For those that raftq sidecar adds, use its option --resources, as in "
    "--resources limits.cpu=1,limits.memory=256Mi"
)
_LEAVE_TO_OPENSHIFT = (
    "let OpenShift assign the user, the group and the seccomp profile: run raftq sidecar with --run-as openshift"
)
_MEET_CONSTRAINT = (
    "correct the securityContext of your pod and your containers, or let the pod's ServiceAccount use a security "
    "context constraint that admits them"
)
_KEEP_CLAIM = (
    "this PVC waits for existing data, such as a snapshot or a retained volume, so do not delete it. Find out why it "
    f"is not bound: {ANY_CLUSTER.kubectl('describe pvc POD')}"
)


def check_creation(events: Sequence[Event], template: TemplateSpec) -> Issue:
    """Return why a StatefulSet has not created its pods. `events` are the StatefulSet's Events, newest first."""
    message = next((each.message for each in events if each.reason == "FailedCreate"), None)
    if message is None:
        return Issue(
            "pods",
            "found neither the pod nor an Event that explains its absence",
            f"wait a moment, or inspect the StatefulSet: {ANY_CLUSTER.kubectl('describe statefulset')}",
        )
    answer = _REJECTED.sub("", quote(message.partition("failed error: ")[2] or message))
    if quota := re.search(r"exceeded quota: (\S+), requested: (\S+), used: (\S+), limited: (\S+)", answer):
        name, requested, used, limit = quota.groups()
        found = (
            f"the pod cannot be created, because the ResourceQuota {name} would be exceeded (limit {limit}, used "
            f"{used}, requested {requested})"
        )
        if "requests.storage" in requested:
            advice = f"raise the ResourceQuota {name}, or lower the Helm value persistence.size"
            return Issue("volume", found, advice, ("persistence.size=SIZE",))
        return Issue("pods", found, f"raise the ResourceQuota {name}, or delete unused workloads in the namespace")
    if quota := re.search(r"failed quota: (\S+): must specify (.+)", answer):
        found = (
            f"the ResourceQuota {quota[1]} requires a resource request or limit that the pod does not set: {quota[2]}"
        )
        if "limits.cpu" in quota[2]:
            advice = (
                "give each container a CPU limit. Make the agent's limit (Helm value resources.limits.cpu) generous, "
                "because a leader whose CPU is throttled can lose leadership"
            )
            return Issue("pods", found, advice, ("resources.limits.cpu=1",))
        advice = "add the missing request or limit to the container's resources in your Helm values"
        return Issue("pods", found, advice, sidecar_advice=_SET_RESOURCES)
    if violated := re.search(r'violates PodSecurity "([^"]+)": (.+)', answer):
        found = f"the pod violates the namespace's Pod Security Standard {violated[1]}: {violated[2]}"
        return Issue(
            "pods",
            found,
            "the chart's defaults meet this standard, so correct the security settings in your Helm values. Also "
            "check any container that an admission webhook injects",
        )
    if account := re.search(r'service ?account "?(?:\S+/)?([^\s":]+).* not found', answer):
        found = f"the ServiceAccount {account[1]} does not exist"
        create = ANY_CLUSTER.kubectl(f"create serviceaccount {account[1]}")
        advice = f"create the ServiceAccount ({create}), or let the chart create it"
        return Issue("pods", found, advice, ("serviceAccount.create=true",))
    if webhook := re.search(r'failed calling webhook "([^"]+)"', answer):
        found = f"the call to the admission webhook {webhook[1]} failed: {answer}"
        return Issue("pods", found, "check that the webhook's pods are running, or contact its administrator")
    if "denied the request" in answer or "denied request" in answer:
        return Issue(
            "pods",
            f"an admission policy rejected the pod: {answer}",
            "change your Helm values so that the pod complies with the policy",
        )
    issue = Issue(
        "pods",
        f"Kubernetes refused to create the pod: {answer}",
        "fix that error; the StatefulSet controller retries automatically",
    )
    if "security context constraint" in answer:
        agent = next((each.security_context for each in template.containers if each.name == AGENT), None)
        has_option = agent is not None and "seccompProfile" not in agent  # only --run-as openshift omits it
        return issue._replace(sidecar_advice=_MEET_CONSTRAINT if has_option else _LEAVE_TO_OPENSHIFT)
    return issue._replace(sidecar_advice=_SET_RESOURCES) if _OUT_OF_RANGE.search(answer) else issue


def check_claim(
    claim: PersistentVolumeClaim, events: Sequence[Event], classes: Sequence[StorageClass] | None
) -> Issue | None:
    """Return why a PVC has no volume. Return `None` if the PVC is bound, or if no problem is known.

    `events` are the PVC's Events, newest first. `classes` is `None` if the StorageClasses could not be read.
    """
    trouble = _check_binding(claim, events, classes)
    if trouble is not None and trouble.values and claim.spec.wants_existing_data:
        return _keep_claim(trouble)
    if trouble is None or claim.metadata.labels.get("raftq.io/volume") != "application":
        return trouble
    if claim.status.phase == "Lost":  # the steps in docs/recovery.md would delete the agent's PVC
        return trouble._replace(advice="this PVC belongs to your application, so restore its volume or replace the PVC")
    if not trouble.values:
        return trouble
    advice = (
        "fix the problem in your storage system, or change storageClassName under extraVolumeClaimTemplates in your "
        "values file. After such a change, recreate the StatefulSet and the unbound PVCs with the steps below. "
        "Running pods restart only if the upgrade also changes their template"
    )
    return Issue(trouble.check, trouble.found, advice, replaces_claim=True)


def _check_binding(
    claim: PersistentVolumeClaim, events: Sequence[Event], classes: Sequence[StorageClass] | None
) -> Issue | None:
    if claim.status.phase == "Bound":
        return None
    if claim.status.phase == "Lost":
        return Issue("volume", "the PVC's PersistentVolume no longer exists", f"see {LOST_VOLUME_GUIDE}")
    wanted = claim.spec.storage_class_name
    event = next(iter(events), None)
    message = "" if event is None else event.message
    if wanted == "":
        advice = "create a PersistentVolume without storageClassName for each PVC, or specify a StorageClass"
        return Issue(
            "volume",
            "the PVC requests no StorageClass, and no matching PersistentVolume is available",
            advice,
            _choose(classes),
        )
    if wanted is None:
        if classes is not None and any(each.is_default for each in classes):
            return None  # Kubernetes assigns the default StorageClass to the PVC within seconds
        return Issue("volume", "the Kubernetes cluster has no default StorageClass", _advise(classes), _choose(classes))
    is_unknown = classes is not None and all(each.metadata.name != wanted for each in classes)
    if is_unknown or re.search(r"storageclass\S* \S+ not found", message):
        return Issue("volume", f"there is no StorageClass {wanted}", _advise(classes), _choose(classes))
    if event is None or event.reason == "WaitForFirstConsumer":
        return None  # the scheduler must choose a node first, and reports the reason if it cannot
    if provisioner := re.search(r"external provisioner ['\"]([^'\"]+)", message):
        found = f"the storage driver {provisioner[1]} has not created the volume yet"
        return Issue(
            "volume", found, "wait a moment; if the problem persists, check that the storage driver's pods are running"
        )
    if event.type == "Warning":
        found = f"the StorageClass {wanted} cannot provision a volume: {quote(message)}"
        return Issue(
            "volume", found, "fix that error in your storage system, or choose another StorageClass", _choose(classes)
        )
    return None


def check_volume_supply(pod: Pod, claims: Sequence[PersistentVolumeClaim], *, is_sidecar: bool) -> dict[str, Issue]:
    """Return an issue for each unbound PVC of a pod for which the scheduler finds no volumes, by the PVC's name.

    The scheduler binds all PVCs of a pod or none, and does not say which one it cannot satisfy.
    """
    scheduled = pod.condition("PodScheduled")
    if scheduled is None or not re.search(_NO_VOLUME, scheduled.message):
        return {}
    suffix = f"-{pod.metadata.name}"
    pending = {each.metadata.name: each.spec for each in claims if each.status.phase == "Pending"}
    unbound = {name: spec for name, spec in pending.items() if name.endswith(suffix)}
    requests = "; ".join(
        f"{name.removesuffix(suffix)} requests {spec.resources.requests.get('storage')} "
        f"({', '.join(spec.access_modes)}) of the StorageClass {spec.storage_class_name}"
        for name, spec in unbound.items()
    )
    issue = Issue(
        "volume",
        f"the PVC cannot be bound: {_reasons(scheduled.message)}. The volume {requests}",
        "provide such volumes in a zone that has nodes, or correct the request under persistence or "
        "extraVolumeClaimTemplates in your values file. Only such a correction needs the steps below",
        replaces_claim=not is_sidecar,
        sidecar_advice="provide such volumes in a zone that has nodes, or correct your volumeClaimTemplates",
    )
    return {name: _keep_claim(issue) if spec.wants_existing_data else issue for name, spec in unbound.items()}


def _keep_claim(issue: Issue) -> Issue:
    """Return `issue` without the steps that would replace its PVC with an empty one."""
    return Issue(issue.check, issue.found, _KEEP_CLAIM, sidecar_advice=_KEEP_CLAIM)


def _advise(classes: Sequence[StorageClass] | None) -> str:
    if classes is None:
        choice = f"a class that `{ANY_CLUSTER.kubectl('get storageclass')}` lists"
    elif classes:
        choice = " or ".join(each.metadata.name for each in classes)
    else:
        return "the Kubernetes cluster has no StorageClass at all, so install a storage driver that provides one"
    return f"set the Helm value persistence.storageClass to {choice}"


def _choose(classes: Sequence[StorageClass] | None) -> tuple[str, ...]:
    if classes is not None and not classes:
        return ()
    name = classes[0].metadata.name if classes and len(classes) == 1 else "CLASS"
    return (f'persistence.storageClass="{name}"',)


_CURES = (
    (
        r"Insufficient (?:cpu|memory)",
        "free up CPU or memory on the nodes, add nodes, or lower the pod's requests (the Helm value "
        "resources.requests, and any requests in extraContainers)",
    ),
    (
        r"Too many pods|were unschedulable",
        f"add nodes, or uncordon those with the status SchedulingDisabled: {ANY_CLUSTER.kubectl('get nodes')}",
    ),
    (
        r"pod (?:anti-)?affinity",
        "add nodes, relax the rules in the Helm value affinity, or lower replicaCount (see docs/operations.md#scale)",
    ),
    (r"topology spread", "set whenUnsatisfiable: ScheduleAnyway in topologySpreadConstraints, or add nodes"),
    (
        r"node affinity/selector",
        "correct the Helm values nodeSelector and affinity, or add the required labels to the nodes",
    ),
    (_TIED_VOLUME, "bring back the node that has the volume, or add a node in the volume's zone"),
    (
        _NO_VOLUME,
        "no eligible node can get a volume for the pod. Add a node in the volume's zone. Alternatively, provide a "
        "volume or more storage in a zone that has nodes, or request a smaller size",
    ),
    (r"taint", "add tolerations for these taints, or add nodes that do not have them"),
)
"""Advice for unschedulable pods, as pairs of a regular expression for the scheduler's message and a remedy.

The first match wins. Taints come last, because most clusters have tainted control plane nodes that are not the cause.
"""


def check_node(pod: Pod) -> Issue | None:
    """Return an issue if a pod is not ready because its node has stopped reporting to Kubernetes.

    Kubernetes then changes only the condition `Ready`, so the containers still look ready. A kubelet would also give a
    reason, such as `ReadinessGatesNotReady`. The Event `NodeNotReady` is of less use, because it expires after an hour.
    """
    ready = pod.condition("Ready")
    if ready is None or ready.status == "True" or ready.reason not in ("", "NodeNotReady"):
        return None
    if pod.unready_containers or not pod.status.container_statuses:
        return None
    return Issue(
        "node",
        f"the pod's node {pod.spec.node_name} is not ready or cannot be reached",
        f"check the node ({ANY_CLUSTER.kubectl(f'describe node {pod.spec.node_name}')}); the pod recovers when the "
        f"node does. If the node is lost permanently, see {LOST_VOLUME_GUIDE}",
    )


def check_scheduling(pod: Pod) -> Issue | None:
    scheduled = pod.condition("PodScheduled")
    if scheduled is None or scheduled.status == "True":
        return None
    if scheduled.reason == "SchedulingGated":
        return Issue(
            "node",
            "a scheduling gate prevents the pod from being scheduled",
            f"find out which controller added the gate: {ANY_CLUSTER.kubectl('get pod POD --output yaml')}",
        )
    if re.search(r"persistentvolumeclaim|binding volumes", scheduled.message, re.IGNORECASE):
        return Issue(
            WAITS,
            "the pod is waiting for its volume",
            f"check that its PVC exists, is bound, and is not used by another pod: "
            f"{ANY_CLUSTER.kubectl('describe pvc')}",
        )
    reasons = _reasons(scheduled.message)
    advice = next(
        (cure for pattern, cure in _CURES if re.search(pattern, reasons)),
        f"inspect the pod's Events: {ANY_CLUSTER.kubectl('describe pod POD')}",
    )
    if re.search(_TIED_VOLUME, reasons):  # any other reason may concern only nodes that cannot mount the volume
        advice = f"if the pod's volume was lost with its node, see {LOST_VOLUME_GUIDE}. Otherwise, {advice}"
    return Issue("node", f"the pod cannot be scheduled on any node: {reasons}", advice)


def _reasons(message: str) -> str:
    """Extract reasons such as "Insufficient cpu" from a scheduler message. The node counts are removed.

    Pods with the same problem then get the same text, and can be reported together.
    """
    of_nodes = re.sub(r"^\d+/\d+ nodes are available: ", "", message)
    of_nodes = re.split(r"[.,]? (?:preemption: |no new claims to deallocate)", of_nodes, maxsplit=1)[0].rstrip(". ")
    return quote(", ".join(sorted({re.sub(r"^\d+ ", "", each) for each in re.split(r", (?=\d+ )", of_nodes)})))
