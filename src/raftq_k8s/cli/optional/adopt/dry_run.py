"""Asks the Kubernetes API whether it would accept a change, before `raftq adopt` makes it.

A dry run of the Deployment is not enough. Pod Security, quotas and many policies apply only when a pod is created, and
leave running pods alone. A program that runs today may therefore be unable to start again.
"""

from collections.abc import Awaitable, Sequence
from typing import Final

from raftq_k8s.cli.common.suggestions import selected
from raftq_k8s.cli.optional.adopt.follow import follow_patch
from raftq_k8s.cli.optional.adopt.injection import election_of
from raftq_k8s.cli.optional.adopt.patches import Manifest, merge
from raftq_k8s.cli.optional.adopt.plan import CannotAdopt
from raftq_k8s.cli.optional.adopt.recreate import RecreateRollout
from raftq_k8s.features.leader_services.definition import FOLLOW_ANNOTATION
from raftq_k8s.kube.errors import KubeConflict, KubeError, KubeNotFound, KubeRejected
from raftq_k8s.kube.resources import DEPLOYMENTS, ENDPOINT_SLICES, PODS, REPLICA_SETS, SERVICES

_QUOTA_IS_FULL: Final = "exceeded quota: "
"""Text that identifies a denial by a full ResourceQuota, for which the Kubernetes API has no reason code.

The quota is the last admission check, so the pod has passed all others.
"""


async def check_recreate(
    rollout: RecreateRollout, target: Manifest, annotated: Sequence[str] = (), verified: Sequence[str] = ()
) -> list[str]:
    """Check that the Deployment can be stopped and changed to the manifest `target`. Return warnings for the user.

    `annotated` are the leader Services whose annotation will change, and `verified` are those that must get an
    endpoint. Nothing is changed. Raises `CannotAdopt` if a request is denied, and `KubeError` if one fails.
    """
    api = rollout.api
    name = target["metadata"]["name"]
    if not await api.is_allowed("delete", REPLICA_SETS):
        raise CannotAdopt(f"your account needs the permission to delete ReplicaSets in the namespace {api.namespace}")
    await _check_deployment(rollout, merge(rollout.current, {"spec": {"replicas": 0}}))
    await _check_deployment(rollout, target)
    election = name if election_of(target["spec"]["template"]) else None
    notes = []
    for service in annotated:
        denial = await _find_denial(api.patch(SERVICES.raw, service, follow_patch(election), dry_run=True))
        if denial is not None and election is not None:
            raise CannotAdopt(f"Kubernetes would refuse to annotate the leader Service {service}: {denial}")
        if denial is not None:  # the user must always be able to undo an adoption
            notes.append(
                f"Kubernetes would refuse to change the leader Service {service}: {denial}. That Service will keep "
                "waiting for raftq run to select a pod, so it will have no endpoint until you remove its annotation "
                f"{FOLLOW_ANNOTATION}."
            )
    notes += await _check_pod(rollout, target, is_rolling=False)
    if verified and not await api.is_allowed("list", ENDPOINT_SLICES):
        notes.append(
            f"Your account is not allowed to list EndpointSlices, so raftq cannot verify that {', '.join(verified)} "
            f"will route to the program. Check that afterwards with {selected().raftq('services')}."
        )
    return notes


async def check_update(rollout: RecreateRollout, target: Manifest) -> list[str]:
    """Check an ordinary rollout of the manifest `target` in the same way as `check_recreate`."""
    await _check_deployment(rollout, target)
    return await _check_pod(rollout, target, is_rolling=True)


async def check_advice(rollout: RecreateRollout, target: Manifest) -> list[str]:
    """Return notes on whether Kubernetes would admit the pods of the manifest `target`, which another tool deploys."""
    try:
        return await _check_pod(rollout, target, is_rolling=False)
    except CannotAdopt as error:
        return [f"Fix this first. {error}."]
    except KubeError as error:
        return [f"raftq could not check with a dry run that Kubernetes admits the new pods: {error}"]


async def _check_deployment(rollout: RecreateRollout, target: Manifest) -> None:
    # Without a resourceVersion, a change of the Deployment's status cannot cause a conflict that hides a denial.
    manifest = merge(target, {"metadata": {"resourceVersion": None}})
    request = rollout.api.replace(DEPLOYMENTS, target["metadata"]["name"], manifest, dry_run=True)
    if (denial := await _find_denial(request)) is not None:
        raise CannotAdopt(f"Kubernetes would refuse the change of the Deployment: {denial}")


async def _check_pod(rollout: RecreateRollout, target: Manifest, *, is_rolling: bool) -> list[str]:
    if not (replicas := target["spec"].get("replicas", 1)):
        return []
    if not await rollout.api.is_allowed("create", PODS):
        return [
            "Your account is not allowed to create pods, so raftq could not check with a dry run that Kubernetes "
            "admits the new pods. A policy or a quota may still refuse them."
        ]
    pod = _pod_of(target, await rollout.replica_sets())
    if (denial := await _find_denial(rollout.api.create(PODS.raw, pod, dry_run=True))) is None:
        return []
    if _QUOTA_IS_FULL not in denial or len(await rollout.pods()) < replicas:
        raise CannotAdopt(
            f"Kubernetes would refuse the new pods: {denial}. Change the Deployment, or the policy or quota that this "
            "message names, and run the command again"
        )
    # The new pods replace at least as many old pods, whose share of the quota they get.
    note = (
        "The namespace's quota has no room for an additional pod. Unless the Deployment's strategy allows an old pod "
        "to stop first (maxUnavailable: 1), the rollout cannot start, and the update will be undone."
    )
    return [note] if is_rolling else []


def _pod_of(deployment: Manifest, replica_sets: Sequence[Manifest]) -> Manifest:
    """Return a pod as a ReplicaSet of the Deployment would create it.

    Policies may forbid pods without an owner, and webhooks may look the owner up, so an existing ReplicaSet is named.
    """
    template = deployment["spec"]["template"]
    metadata = {field: value for field, value in template["metadata"].items() if field in ("labels", "annotations")}
    metadata["generateName"] = f"{deployment['metadata']['name']}-"
    metadata["ownerReferences"] = [
        {"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": owner["name"], "uid": owner["uid"], "controller": True}
        for owner in (each["metadata"] for each in replica_sets[:1])
    ]
    return {"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": template["spec"]}


async def _find_denial(request: Awaitable[object]) -> str | None:
    """Send a dry run, and return the message with which Kubernetes denies it, or `None` if it is not denied.

    A webhook may deny with any status, and 400 is the default. A conflict says nothing about the change, and does not
    count as a denial. Raises `KubeError` if the request fails temporarily or the credentials are rejected.
    """
    try:
        await request
    except KubeConflict:
        return None
    except KubeError as error:
        if error.is_refusal and isinstance(error, KubeRejected | KubeNotFound):
            return str(error)
        raise
    return None
