"""Creates the first variant of a temporary pod that the namespace's policies admit."""

from raftq_k8s.cli.kubeconfig.client import RemoteClient
from raftq_k8s.cli.rebuild.installation import Installation, Manifest
from raftq_k8s.cli.rebuild.temporary_pod import vary_pod
from raftq_k8s.kube.errors import KubeRejected
from raftq_k8s.kube.resources import PODS


async def create_pod(api: RemoteClient, installation: Installation, pod: Manifest, *, dry_run: bool = False) -> None:
    """Create the result of `temporary_pod`. Raises `KubeError`, which is `KubeRejected` if nothing is admitted."""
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
