"""The EndpointSlices of a leader Service: which write makes them lead to a pod, and when there is none.

Kubernetes routes a Service to the addresses in its EndpointSlices, one for each IP family. `next_writes` compares
them with what they should be. It keeps no state.

Rules:

 1. *Conditional writes.* If the slice was changed or replaced since the decision, nothing happens (`slice_writes`).
 2. *One address.* A write replaces all endpoints by that of one pod, or by none.
 3. *Newer terms stay.* A leader writes its term and cluster beside the address, and nothing over a higher term of its
    own cluster: that is how a deposed leader which does not know it yet does no harm. It does not step down because of
    it, since anybody with the right to write EndpointSlices could then end its term.
 4. *Other releases are left alone*, else two of them would replace each other's routes for ever.
 5. *The pod owns the slice.* If no agent acts, Kubernetes deletes the slice with the pod, and clients are refused. Else
    the next pod with the same address would get them.

Conditions are always `ready: true`, ports have the names of the leader Service, and no labels or hints are copied from
the source: kube-proxy would drop the address because of them.
"""

from collections.abc import Iterable, Mapping
from typing import Final

import msgspec

from raftq_k8s.kube.client import MANAGER_LABEL, Endpoint, EndpointConditions, EndpointPort, EndpointSlice, Uid
from raftq_k8s.kube.label_protocol import LeaderAnnotations
from raftq_k8s.kube.slice_writes import MANAGER, CreateSlice, SliceWrite, WriteSlice
from raftq_k8s.leader_services.candidates import Candidate
from raftq_k8s.leader_services.definition import InvalidService
from raftq_k8s.leader_services.reason import Reason

RELEASE_ANNOTATION: Final = "raftq.io/release"
REASON_ANNOTATION: Final = "raftq.io/reason"
SINCE_ANNOTATION: Final = "raftq.io/since"
SOURCE_ANNOTATION: Final = "raftq.io/source"
"""Service that listed the pod: its slices tell when the pod is gone, also if the definition has become invalid."""


class Author(msgspec.Struct, frozen=True):
    """The Raft leader that writes."""

    release: str
    """`NAMESPACE/NAME` of its StatefulSet."""
    annotations: LeaderAnnotations


class Route(msgspec.Struct, frozen=True):
    """Where a leader Service should lead."""

    candidate: Candidate | None
    """`None`: nowhere, because no pod works."""
    ports: tuple[EndpointPort, ...] = ()
    source: str = ""
    """Service that lists the pod."""

    def endpoints(self, address_type: str) -> tuple[Endpoint, ...]:
        to = self.candidate
        if to is None or address_type not in to.addresses:
            return ()
        return (Endpoint((to.addresses[address_type],), EndpointConditions(ready=True), to.node, to.pod, to.zone),)


class Change(msgspec.Struct, frozen=True):
    """Another pod leads from now on."""

    reason: Reason | None
    since: str
    """Time in RFC 3339."""


def next_writes(
    service: str,
    observed: Mapping[str, EndpointSlice],
    address_types: Iterable[str],
    route: Route,
    author: Author,
    change: Change | None = None,
) -> list[SliceWrite]:
    """Empty if the route is as it should be, or a newer leader has written it. `observed`: slices of the Service that
    agents wrote, by name. `change`: if another pod leads than before. Raises `InvalidService` for the route of another
    release."""
    annotations: dict[str, str | None] = {**author.annotations.encode(), RELEASE_ANNOTATION: author.release}
    if change is not None:
        annotations |= {REASON_ANNOTATION: change.reason, SINCE_ANNOTATION: change.since}
    if route.source:
        annotations[SOURCE_ANNOTATION] = route.source
    writes: list[SliceWrite] = []
    for address_type in address_types:
        name, endpoints = f"{service}-raftq-{address_type.lower()}", route.endpoints(address_type)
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
        if (found.endpoints or ()) != endpoints or (endpoints and written != (route.ports, route.source)):
            owners = tuple(each.target_ref for each in endpoints if each.target_ref is not None)
            writes.append(WriteSlice(found, endpoints, route.ports if endpoints else None, annotations, owners))
    return writes


def routed_pod(slices: Iterable[EndpointSlice]) -> Uid | None:
    """Pod to which the slices of a leader Service lead."""
    return min((pod.uid for each in slices for pod in each.pods), default=None)


def is_written_by(found: EndpointSlice, release: str) -> bool:
    meta = found.metadata
    return meta.labels.get(MANAGER_LABEL) == MANAGER and meta.annotations.get(RELEASE_ANNOTATION) == release


def write_order(slices: Iterable[EndpointSlice]) -> int:
    """Place of the last write among all writes to the API: its resource versions grow."""
    versions = (each.metadata.resource_version for each in slices if each.pods)
    return max((int(each) for each in versions if each.isdecimal()), default=0)


def check_release(found: EndpointSlice, own: str) -> None:
    """Rule 4. Raises `InvalidService`."""
    release = found.metadata.annotations.get(RELEASE_ANNOTATION, own)
    if release != own:
        name = found.metadata.name
        raise InvalidService(
            f"the agents of {release} write its route: remove this namespace from leaderServices.namespaces of one of "
            f"the two releases. If {release} does not exist any more, delete the EndpointSlice {name}"
        )


def check_term(found: EndpointSlice, leader: LeaderAnnotations) -> None:
    """For a leader that is sure to be the last one: a higher term was not written by an agent, and would stay for ever
    by rule 3. Raises `InvalidService`."""
    shown = LeaderAnnotations.of(found.metadata)
    if shown.cluster == leader.cluster and shown.win_over(leader):
        raise InvalidService(
            f"its EndpointSlice {found.metadata.name} shows term {shown.term}, but the agents are in term "
            f"{leader.term}: it was changed by hand, or the agents have lost their data. Delete it, and they write it "
            "again"
        )
