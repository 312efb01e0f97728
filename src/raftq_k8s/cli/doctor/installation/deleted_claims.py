"""Warns of PVCs that are being deleted while their members run. Kubernetes keeps a PVC only for as long as its pod."""

from collections.abc import Iterable, Iterator, Set

from raftq_k8s.cli.common.findings import Finding
from raftq_k8s.cli.common.installations import AGENT
from raftq_k8s.cli.common.suggestions import KubeContext
from raftq_k8s.cli.doctor.installation.issue import LOST_VOLUME_GUIDE, with_commands
from raftq_k8s.kube.objects import Pod


def check_deleted_claims(pods: Iterable[Pod], deleted: Set[str], place: KubeContext) -> Iterator[Finding]:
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
        advice = with_commands("save a snapshot first:", [place.raftq("snapshot save FILE")])
        then = f"If a member leads, then replace one pod at a time (see {LOST_VOLUME_GUIDE})"
        yield Finding.warning("volume", found, f"{advice}\n{then}")
