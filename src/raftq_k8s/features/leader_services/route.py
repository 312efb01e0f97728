"""Computes the writes that make the EndpointSlices of a leader Service route to a pod.

Kubernetes routes a Service to the addresses in its EndpointSlices, and the agents keep one slice for each IP family.
`next_writes` compares the slices with the desired route. The function keeps no state.

Rules:

 1. *Conditional writes.* A write has no effect if the slice was changed or replaced after the decision (see
    `slice_writes`).
 2. *One address.* A write replaces all endpoints with the endpoint of one pod, or with an empty list.
 3. *Higher terms are never overwritten.* The Raft leader writes its term and cluster ID along with the address, and
    never overwrites a higher term of its own cluster. This makes a leader harmless if it does not yet know that it was
    deposed. The leader does not step down when it finds a higher term, because anyone with the permission to write
    EndpointSlices could then depose it.
 4. *The slices of other Helm releases are left alone.* Otherwise, two installations of raftq would overwrite each
    other's routes forever.
 5. *The pod owns the slice.* Even if no agent acts, Kubernetes deletes the slice together with the pod, and clients are
    refused. Otherwise, the next pod with the same address would receive their connections.

The endpoint always has the condition `ready: true`, the ports have the names that the leader Service uses, and no
labels or topology hints are copied from the source Service. Otherwise, kube-proxy could ignore the address.
"""

from collections.abc import Iterable, Mapping
from typing import Final

import msgspec

from raftq_k8s.controllers.pod_model import LeaderAnnotations
from raftq_k8s.features.leader_services.candidates import CandidatePod
from raftq_k8s.features.leader_services.definition import InvalidService
from raftq_k8s.features.leader_services.reason import Reason
from raftq_k8s.kube.objects import Endpoint, EndpointConditions, EndpointPort, EndpointSlice, Uid
from raftq_k8s.kube.slice_writes import CreateSlice, SliceWrite, WriteSlice, has_labels, is_managed_by_agents

RELEASE_ANNOTATION: Final = "raftq.io/release"
REASON_ANNOTATION: Final = "raftq.io/reason"
SINCE_ANNOTATION: Final = "raftq.io/since"
SOURCE_ANNOTATION: Final = "raftq.io/source"
"""The EndpointSlice annotation that holds the name of the source Service, from which the active pod was chosen.

It lets the agents notice that the pod is gone, even if the definition of the leader Service has become invalid.
"""


class Author(msgspec.Struct, frozen=True):
    """Identifies the Raft leader that writes a leader Service's EndpointSlices."""

    release: str
    """`NAMESPACE/NAME` of the agents' StatefulSet."""
    annotations: LeaderAnnotations


class DesiredRoute(msgspec.Struct, frozen=True):
    candidate: CandidatePod | None
    """The pod to route to, or `None` if the leader Service should have no endpoint."""
    ports: tuple[EndpointPort, ...] = ()
    source: str = ""
    """The name of the Service that the pod was chosen from."""

    def endpoints(self, address_type: str) -> tuple[Endpoint, ...]:
        to = self.candidate
        if to is None or address_type not in to.addresses:
            return ()
        return (Endpoint((to.addresses[address_type],), EndpointConditions(ready=True), to.node, to.pod, to.zone),)


class RouteChange(msgspec.Struct, frozen=True):
    """Why and when the active pod changed. Both are stored in annotations of the EndpointSlices."""

    reason: Reason | None
    since: str
    """The time of the change, in RFC 3339 format."""


def next_writes(
    service: str,
    observed: Mapping[str, EndpointSlice],
    address_types: Iterable[str],
    route: DesiredRoute,
    author: Author,
    change: RouteChange | None = None,
) -> list[SliceWrite]:
    """Return the writes that bring a leader Service's EndpointSlices in line with `route`.

    The list is empty if the slices are already correct or a newer Raft leader has written them. `observed` contains the
    Service's slices that agents wrote, by name. Pass `change` if the active pod changes. Raises `InvalidService` if
    another Helm release manages the slices.
    """
    annotations: dict[str, str | None] = {**author.annotations.encode(), RELEASE_ANNOTATION: author.release}
    if change is not None:
        annotations |= {REASON_ANNOTATION: change.reason, SINCE_ANNOTATION: change.since}
    if route.source:
        annotations[SOURCE_ANNOTATION] = route.source
    writes: list[SliceWrite] = []
    for address_type in address_types:
        name = f"{service}-raftq-{address_type.lower()}"
        endpoints = route.endpoints(address_type)
        found = observed.get(name)
        if found is None:
            if endpoints:
                writes.append(CreateSlice(name, service, address_type))
            continue
        check_release(found, author.release)
        shown = LeaderAnnotations.of(found.metadata)
        if shown.cluster == author.annotations.cluster and shown.win_over(author.annotations):
            continue
        written = (found.ports or (), found.metadata.annotations.get(SOURCE_ANNOTATION, ""))
        is_outdated = written != (route.ports, route.source) or not has_labels(found, service)
        if (found.endpoints or ()) != endpoints or (endpoints and is_outdated):
            owners = tuple(each.target_ref for each in endpoints if each.target_ref is not None)
            writes.append(
                WriteSlice(found, endpoints, route.ports if endpoints else None, annotations, owners, service)
            )
    return writes


def routed_pod(slices: Iterable[EndpointSlice]) -> Uid | None:
    """Return the pod that the EndpointSlices of a leader Service route to, or `None` if they are empty."""
    return min((pod.uid for each in slices for pod in each.pods), default=None)


def is_written_by(found: EndpointSlice, release: str) -> bool:
    return is_managed_by_agents(found) and found.metadata.annotations.get(RELEASE_ANNOTATION) == release


def write_order(slices: Iterable[EndpointSlice]) -> int:
    """Return the highest resourceVersion among the EndpointSlices that route to a pod. Return 0 if there are none.

    The result shows which of several leader Services was updated last.
    """
    versions = (each.metadata.resource_version for each in slices if each.pods)
    return max((int(each) for each in versions if each.isdecimal()), default=0)


def check_release(found: EndpointSlice, own: str) -> None:
    """Raise `InvalidService` if another raftq installation manages the EndpointSlice.

    This implements rule 4.
    """
    release = found.metadata.annotations.get(RELEASE_ANNOTATION, own)
    if release != own:
        name = found.metadata.name
        raise InvalidService(
            f"another raftq installation, {release}, manages this leader Service: let only one Helm release manage "
            "this namespace (chart values leaderServices.enabled and leaderServices.namespaces). If "
            f"{release} no longer exists or no longer manages this namespace, delete the EndpointSlice {name}"
        )


def check_term(found: EndpointSlice, leader: LeaderAnnotations) -> None:
    """Raise `InvalidService` if the EndpointSlice's term annotation is higher than the leader's Raft term.

    Annotations that another raftq cluster wrote are ignored.

    Call this only on a leader that is certain to be the latest one. A higher term then cannot come from a newer leader,
    and by rule 3 it would block updates of the slice permanently.
    """
    shown = LeaderAnnotations.of(found.metadata)
    if shown.cluster == leader.cluster and shown.win_over(leader):
        raise InvalidService(
            f"cannot update the EndpointSlice {found.metadata.name}, because its Raft term ({shown.term}) is higher "
            f"than the agents' term ({leader.term}). The EndpointSlice may have been edited manually, or the agents' "
            "volumes may have been restored to an earlier state. Delete the EndpointSlice, and the agents will "
            "recreate it"
        )
