"""Reports running pods whose ServiceAccount or PVC has been deleted. They stay Ready, and traffic reaches the leader.

A deleted ServiceAccount is a fault even if it was created again, but that shows only in the next failover. Kubernetes
keeps a deleted PVC only for as long as its pod.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence, Set
from typing import Any, Final, NamedTuple

from raftq_k8s.cli.common.findings import Finding
from raftq_k8s.cli.common.installations import AGENT
from raftq_k8s.cli.common.suggestions import selected
from raftq_k8s.cli.doctor.installation.issue import LOST_VOLUME_GUIDE, with_commands
from raftq_k8s.kube.objects import ObjectMeta, Pod
from raftq_k8s.kube.resources import Resource
from raftq_k8s.util.timestamp import rfc3339

ACCOUNTS: Final = Resource("v1", "ServiceAccount", "serviceaccounts", ObjectMeta)
_RENEWAL_S: Final = 3600
"""Seconds within which the kubelet replaces a pod's token."""


class DeletedAccount(NamedTuple):
    name: str
    is_recreated: bool


def find_deleted_accounts(
    accounts: Iterable[ObjectMeta], pods: Iterable[Mapping[str, Any]], now_s: float
) -> dict[DeletedAccount, list[str]]:
    """Return the names of the pods whose token may belong to a deleted ServiceAccount. `now_s` is the Unix time."""
    created_at = {each.name: each.creation_timestamp or "" for each in accounts}
    deleted: dict[DeletedAccount, list[str]] = {}
    for pod in pods:
        account = pod.get("spec", {}).get("serviceAccountName")
        metadata = pod["metadata"]
        if not account or metadata.get("deletionTimestamp"):
            continue
        token_issued_after = max(rfc3339(now_s - _RENEWAL_S), metadata.get("creationTimestamp") or "")
        is_recreated = created_at.get(account, "") > token_issued_after
        if is_recreated or account not in created_at:
            deleted.setdefault(DeletedAccount(account, is_recreated), []).append(metadata["name"])
    return deleted


def check_accounts(deleted: Mapping[DeletedAccount, Sequence[str]]) -> Iterator[Finding]:
    """Yield an error for each ServiceAccount that `find_deleted_accounts` has returned."""
    replace = "delete these pods one at a time, the leader's pod last"
    for (account, is_recreated), pods in deleted.items():
        if is_recreated:
            cause = "was deleted and created again. Until a pod's token is renewed, which can take an hour,"
            advice = f"to get new tokens now, {replace}"
        else:
            cause = "no longer exists, so"
            create = with_commands(
                "if the StatefulSet still uses this ServiceAccount, create it again:",
                [selected().kubectl(f"create serviceaccount {account}")],
            )
            advice = f"{create}\nThe old tokens stay invalid, so then {replace}."
        found = (
            f"{', '.join(pods)}: the ServiceAccount {account} {cause} the Kubernetes API rejects the agent, and "
            "traffic cannot follow a failover"
        )
        yield Finding.error("account", found, advice)


def check_deleted_claims(pods: Iterable[Pod], deleted: Set[str]) -> Iterator[Finding]:
    """Report the PVCs among `deleted` that the running agents in `pods` have mounted."""
    claims = sorted(
        claim
        for pod in pods
        if pod.container(AGENT).state.running and not pod.metadata.deletion_timestamp
        for container in (*pod.spec.containers, *pod.spec.init_containers)
        if container.name == AGENT
        for claim in deleted & {f"{mount.name}-{pod.metadata.name}" for mount in container.volume_mounts}
    )
    if claims:
        found = f"{', '.join(claims)}: the PVC is being deleted, so its data is lost as soon as its pod is replaced"
        advice = with_commands("save a snapshot first:", [selected().raftq("snapshot save FILE")])
        then = f"If a member leads, then replace one pod at a time (see {LOST_VOLUME_GUIDE})"
        yield Finding.warning("volume", found, f"{advice}\n{then}")
