"""Builds and creates the temporary pod that mounts a member's volume while its agent is stopped.

The pod takes its member's name, so that the StatefulSet cannot start that agent, even if something scales it up. It
never becomes Ready, and neither the StatefulSet nor a Service or a budget of raftq selects it.

The pod may be the first to use a PVC, and so decide on which node the volume is created. So it obeys the members' rules
of placement.
"""

from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import Final

from raftq_k8s.cli.common.installations import NAME_LABEL, member_labels
from raftq_k8s.cli.kubeconfig.client import RemoteClient
from raftq_k8s.cli.rebuild.installation import Installation, Manifest
from raftq_k8s.cli.rebuild.note import TEMPORARY_LABEL
from raftq_k8s.kube.errors import KubeForbidden, KubeRejected
from raftq_k8s.kube.objects import Event, ObjectMeta, PersistentVolumeClaim, Pod
from raftq_k8s.kube.resources import EVENTS, PODS
from raftq_k8s.kube.rules.label_selectors import requirements_of, selects

CONTAINER: Final = "volume"

_POD_FIELDS: Final = (
    "hostUsers",
    "imagePullSecrets",
    "nodeSelector",
    "priorityClassName",
    "runtimeClassName",
    "schedulerName",
    "serviceAccountName",
    "tolerations",
)
_CONTAINER_FIELDS: Final = ("image", "imagePullPolicy", "resources", "securityContext")
_REQUIRED: Final = "requiredDuringSchedulingIgnoredDuringExecution"
_PREFERRED: Final = "preferredDuringSchedulingIgnoredDuringExecution"
_YEAR_S: Final = 365 * 86400
_NO_ISTIO: Final = {"sidecar.istio.io/inject": "false"}
_NO_LINKERD: Final = {"linkerd.io/inject": "disabled"}
_PASSING_EVENT: Final = "no relationship found between node"
"""A kubelet reports this, and tries again, if it asks for a new pod's PVC before the API server allows that."""
_VOLUME_FAILURES: Final = ("FailedMount", "FailedAttachVolume")


def temporary_pod(
    installation: Installation,
    member: str,
    *,
    is_member: bool = True,
    is_bound: bool = False,
    bound_claims: Iterable[str] = (),
) -> Manifest:
    """Return the pod for the volume of `member`. `vary_pod` adds what the namespace's policies need.

    `is_member` is false for a volume that a scale-down has left. Its pod ignores where the other pods are.
    `is_bound` is true if the volume has its place already. A spread could then only keep the pod away from it.
    `bound_claims` are the application's PVCs. They are not mounted, but keep the pod on a node that can mount them.
    """
    template = installation.pod_spec
    mount = installation.data_mount
    container = {name: installation.agent[name] for name in _CONTAINER_FIELDS if name in installation.agent} | {
        "name": CONTAINER,
        "command": ["python3", "-c", "import signal; signal.signal(signal.SIGTERM, lambda *_: None); signal.pause()"],
        "readinessProbe": {"tcpSocket": {"port": 1}, "initialDelaySeconds": _YEAR_S},
        "volumeMounts": [mount],
    }
    if "subPathExpr" in mount:
        variables = installation.agent.get("env", ())
        container["env"] = [each for each in variables if f"$({each['name']})" in mount["subPathExpr"]]
    claims = {mount["name"]: installation.claim_of(member)}
    claims |= {f"unmounted-{number}": name for number, name in enumerate(bound_claims)}
    spec = {name: template[name] for name in _POD_FIELDS if name in template} | {
        "automountServiceAccountToken": False,
        "enableServiceLinks": False,
        "terminationGracePeriodSeconds": 1,
        # By default, Kubernetes would apply fsGroup to every file on the volume, including the application's.
        "securityContext": template.get("securityContext", {}) | {"fsGroupChangePolicy": "OnRootMismatch"},
        "affinity": _affinity(installation) if is_member else _node_affinity(installation),
        "topologySpreadConstraints": _spread(installation) if is_member and not is_bound else [],
        "containers": [container],
        "volumes": [{"name": name, "persistentVolumeClaim": {"claimName": claim}} for name, claim in claims.items()],
    }
    # The owner is not the controller. The reference only makes Kubernetes delete the pod with the StatefulSet.
    owner = {"apiVersion": "apps/v1", "kind": "StatefulSet", "name": installation.name}
    metadata = {
        "name": member,
        "labels": {TEMPORARY_LABEL: installation.name},
        "ownerReferences": [owner | {"uid": installation.metadata["uid"]}],
    }
    return {"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec}


def vary_pod(pod: Manifest, installation: Installation) -> Iterator[Manifest]:
    """Yield the variants of the pod, in the order in which to offer them to admission.

    A mesh's proxy may be unable to start in this pod, and would then hold back its container. The members' labels are
    the last resort, because the user's own Services, policies and tools may react to them. Each variant that lacks the
    members' spread is followed by one with it, so every pod is admitted if that of a new volume is.
    """
    metadata = pod["metadata"]
    spread = pod["spec"] | {"topologySpreadConstraints": _spread(installation)}
    for inherited in ({}, *_inherit_labels(installation)):
        labels = inherited | metadata["labels"]
        for marks in ({"labels": labels | _NO_ISTIO, "annotations": _NO_LINKERD}, {"labels": labels}):
            yield pod | {"metadata": metadata | marks}
            if spread != pod["spec"]:
                yield pod | {"metadata": metadata | marks, "spec": spread}


def _inherit_labels(installation: Installation) -> Iterator[dict[str, str]]:
    """Yield the members' labels, each time with another value for one label that would make the pod a member."""
    labels = {key: value for key, value in installation.pod_labels.items() if not key.startswith("raftq.io/")}
    selectors = installation.spec["selector"], {"matchLabels": member_labels(installation.release)}
    keys = labels.keys() & {each["key"] for each in requirements_of(installation.spec["selector"])}
    for key in sorted(keys, key=lambda each: (each != NAME_LABEL, each)):
        changed = labels | {key: "raftq-temporary"}
        if not any(selects(each, changed) for each in selectors):
            yield changed


def _node_affinity(installation: Installation) -> Manifest:
    return {name: rules for name, rules in installation.pod_spec.get("affinity", {}).items() if name == "nodeAffinity"}


def _spread(installation: Installation) -> list[Manifest]:
    return [_redirect(each, installation) for each in installation.pod_spec.get("topologySpreadConstraints", ())]


def _affinity(installation: Installation) -> Manifest:
    affinity = _node_affinity(installation)
    for kind in ("podAffinity", "podAntiAffinity"):
        rules = installation.pod_spec.get("affinity", {}).get(kind, {})
        required = [_redirect(each, installation) for each in rules.get(_REQUIRED, ())]
        if kind == "podAntiAffinity":  # a rule that selects the members may select other pods too
            required += [each for each in rules.get(_REQUIRED, ()) if each not in required]
        preferred = [
            each | {"podAffinityTerm": _redirect(each["podAffinityTerm"], installation)}
            for each in rules.get(_PREFERRED, ())
        ]
        if required or preferred:
            affinity[kind] = {_REQUIRED: required, _PREFERRED: preferred}
    return affinity


def _redirect(rule: Manifest, installation: Installation) -> Manifest:
    """Return a rule of placement that selects the temporary pods, if `rule` selects the members' pods."""
    if "labelSelector" not in rule or not selects(rule["labelSelector"], installation.pod_labels):
        return rule
    kept = {name: value for name, value in rule.items() if name not in ("matchLabelKeys", "mismatchLabelKeys")}
    return kept | {"labelSelector": {"matchLabels": {TEMPORARY_LABEL: installation.name}}}


async def create_pod(api: RemoteClient, installation: Installation, pod: Manifest, *, dry_run: bool = False) -> None:
    """Create the first variant of `pod` that the policies admit. Raises `KubeError`, or `KubeRejected` if none is."""
    refusals: list[KubeRejected] = []
    for variant in vary_pod(pod, installation):
        try:
            await api.create(PODS.raw, variant, dry_run=dry_run)
        except KubeRejected as error:
            if exceeds_quota(error):  # Kubernetes checks quotas after the policies, so they have admitted this variant
                raise
            refusals.append(error)
        else:
            return
    raise refusals[-1]


def exceeds_quota(error: KubeRejected) -> bool:
    return "exceeded quota" in str(error)  # Kubernetes gives this error no reason of its own


async def explain_delay(api: RemoteClient, pod: Pod, claim: PersistentVolumeClaim) -> str:
    """Return why `pod` has not started with the member's PVC `claim`. Raises `KubeError`."""
    name = claim.metadata.name
    phase = claim.status.phase or "Pending"
    if phase != "Bound" and (event := await _latest_warning(api, claim.metadata)) is not None:
        return f"no pod can use the PVC {name} yet: {event.message}"
    if phase == "Lost":
        return f"the PVC {name} has lost its volume"
    if not pod.spec.node_name:
        scheduled = pod.condition("PodScheduled")
        reason = f": {scheduled.message}" if scheduled is not None and scheduled.message else ""
        return f"no node has taken the temporary pod for the {phase} PVC {name}{reason}"
    if (event := await _latest_warning(api, pod.metadata)) is None or event.reason == "FailedScheduling":
        return "its temporary pod is starting"
    if event.reason in _VOLUME_FAILURES:
        return f"no pod can use the PVC {name} yet: {event.message}"
    return f"its temporary pod does not start: {event.message}"


async def _latest_warning(api: RemoteClient, subject: ObjectMeta) -> Event | None:
    with suppress(KubeForbidden):
        events = await api.list(EVENTS, fields=f"type=Warning,involvedObject.uid={subject.uid}")
        warnings = [each for each in events if _PASSING_EVENT not in each.message]
        return max(warnings, key=lambda each: each.last_seen_at, default=None)
    return None
