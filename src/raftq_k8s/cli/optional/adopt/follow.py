"""Makes leader Services follow a singleton's election, and reads to which pods they route."""

from collections.abc import Collection, Sequence

from raftq_k8s.cli.optional.adopt.patches import Manifest
from raftq_k8s.features.leader_services.definition import FOLLOW_ANNOTATION, SOURCE_LABEL
from raftq_k8s.kube.errors import KubeForbidden
from raftq_k8s.kube.resources import ENDPOINT_SLICES, of_services
from raftq_k8s.kube.verbs import KubeApi


def follow_patch(election: str | None) -> Manifest:
    """Return the patch that makes a leader Service follow `election`. With `None`, the Service follows nothing."""
    return {"metadata": {"annotations": {FOLLOW_ANNOTATION: election and f"election/{election}"}}}


def followed_by(service: Manifest) -> str:
    """Return what a leader Service follows, such as `election/jobs`, or an empty string."""
    return str((service["metadata"].get("annotations") or {}).get(FOLLOW_ANNOTATION, "")).strip()


def find_followers(services: Sequence[Manifest], election: str | None) -> tuple[str, ...]:
    """Return the names of the leader Services that follow `election`, or that follow nothing if it is `None`."""
    return tuple(
        each["metadata"]["name"]
        for each in services
        if SOURCE_LABEL in (each["metadata"].get("labels") or {})
        and followed_by(each) == (f"election/{election}" if election else "")
    )


async def read_routes(api: KubeApi, services: Collection[str]) -> dict[str, set[str]]:
    """Return the names of the pods to which each Service routes. Raises `KubeError`.

    The result is empty if the user may not list EndpointSlices.
    """
    try:
        slices = await api.list(ENDPOINT_SLICES, labels=of_services(*services)) if services else ()
    except KubeForbidden:
        return {}
    return {
        name: {
            endpoint.target_ref.name
            for each in slices
            if each.service == name
            for endpoint in each.endpoints or ()
            if endpoint.target_ref is not None and endpoint.conditions.ready is not False
        }
        for name in services
    }
