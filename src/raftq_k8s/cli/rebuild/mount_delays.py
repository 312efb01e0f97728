"""Explains why a temporary pod does not run yet."""

from contextlib import suppress
from typing import Final

from raftq_k8s.cli.kubeconfig.client import RemoteClient
from raftq_k8s.kube.errors import KubeForbidden
from raftq_k8s.kube.objects import Event, ObjectMeta, PersistentVolumeClaim, Pod
from raftq_k8s.kube.resources import EVENTS

_PASSING_EVENT: Final = "no relationship found between node"
"""A kubelet reports this, and tries again, if it asks for a new pod's PVC before the API server allows that."""
_VOLUME_FAILURES: Final = ("FailedMount", "FailedAttachVolume")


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
