"""Reports pods whose ServiceAccount has been deleted.

Such pods stay Ready, and traffic still reaches the leader. The fault shows only in the next failover.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, Final

from raftq_k8s.cli.common.findings import Finding
from raftq_k8s.cli.common.suggestions import KubeContext
from raftq_k8s.cli.doctor.release.issue import with_commands
from raftq_k8s.kube.objects import ObjectMeta
from raftq_k8s.kube.resources import Resource

ACCOUNTS: Final = Resource("v1", "ServiceAccount", "serviceaccounts", ObjectMeta)


def find_deleted_accounts(accounts: Iterable[ObjectMeta], pods: Iterable[Mapping[str, Any]]) -> dict[str, list[str]]:
    """Return the names of the pods whose ServiceAccount is not among `accounts`, by the name of that account."""
    existing = {each.name for each in accounts}
    deleted: dict[str, list[str]] = {}
    for pod in pods:
        account = pod.get("spec", {}).get("serviceAccountName")
        if account and account not in existing and not pod["metadata"].get("deletionTimestamp"):
            deleted.setdefault(account, []).append(pod["metadata"]["name"])
    return deleted


def check_accounts(deleted: Mapping[str, Sequence[str]], place: KubeContext) -> Iterator[Finding]:
    """Yield an error for each ServiceAccount that `find_deleted_accounts` has returned."""
    for account, pods in deleted.items():
        found = (
            f"{', '.join(pods)}: the ServiceAccount {account} no longer exists, so the Kubernetes API rejects the "
            "agent, and traffic cannot follow a failover"
        )
        create = with_commands(
            "if the StatefulSet still uses this ServiceAccount, create it again:",
            [place.kubectl(f"create serviceaccount {account}")],
        )
        replace = "The old tokens stay invalid, so then delete these pods one at a time, the leader's pod last."
        yield Finding.error("account", found, f"{create}\n{replace}")
