"""Finds a user's StatefulSet from which an update has removed the agent, such as an upgrade without the post-renderer.

Such a StatefulSet no longer has any of raftq's labels, and other software uses the label `role=leader` too. Two traces
show that it had the agent: a Service that still selects `raftq.io/sidecar`, and the StatefulSet's earlier
ControllerRevisions, to which Kubernetes has copied the labels of the pod template. A finished removal is no problem, so
something must also remain: an empty Service, or the agents' Secret, which Helm keeps.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from raftq_k8s.cli.common.findings import Finding
from raftq_k8s.cli.common.installations import SIDECAR_LABEL
from raftq_k8s.controllers.pod_model import LEADER
from raftq_k8s.kube.objects import EndpointSlice, ObjectMeta, Service
from raftq_k8s.kube.resources import Resource

CHECK = "sidecar"
REVISIONS: Final = Resource("apps/v1", "ControllerRevision", "controllerrevisions", ObjectMeta)


class LostAgent(NamedTuple):
    """A StatefulSet that had the agent as a sidecar, and no longer has it."""

    statefulset: str
    empty_services: Sequence[str]
    """The Services that have no endpoint, because they select a label that the StatefulSet's pods lost with it."""


def find_former_labels(revisions: Iterable[ObjectMeta], services: Iterable[Service]) -> dict[str, Mapping[str, str]]:
    """Return the known labels of pods that have or had the agent as a sidecar, by the name of their StatefulSet."""
    found: dict[str, Mapping[str, str]] = {}
    for service in services:
        if name := (service.spec.selector or {}).get(SIDECAR_LABEL):
            found[name] = {SIDECAR_LABEL: name}
    for revision in revisions:
        if name := revision.labels.get(SIDECAR_LABEL):
            found[name] = {**found.get(name, {}), **revision.labels}
    return found


def find_empty_services(
    labels: Mapping[str, str], services: Iterable[Service], slices: Iterable[EndpointSlice]
) -> Iterator[str]:
    """Yield the Services without an endpoint that selected the agents' pods, which had `labels`, or their leader."""
    served = {each.service for each in slices if each.endpoints}
    for service in services:
        selector = service.spec.selector or {}
        others = [value for key, value in selector.items() if labels.get(key) != value]
        is_affected = selector.get(SIDECAR_LABEL) == labels[SIDECAR_LABEL] or others == [LEADER]
        if is_affected and service.metadata.name not in served:
            yield service.metadata.name


def describe_lost_agent(lost: LostAgent) -> Finding:
    found = f"an update has removed the agent from the StatefulSet {lost.statefulset}, so raftq labels no leader there"
    advice = (
        "if Helm manages the StatefulSet, repeat the upgrade with the --post-renderer that runs raftq sidecar, because "
        "Helm does not remember that option. Otherwise, apply the manifests through raftq sidecar or the Kustomize "
        "component again (docs/own-statefulset.md)"
    )
    if lost.empty_services:
        found += f". These Services have no endpoint: {', '.join(lost.empty_services)}"
        advice += ". If you removed the agent on purpose, delete these Services or change their selectors"
    else:
        advice += ". If you removed the agent on purpose, delete the agents' Secret as that guide describes"
    return Finding.error(CHECK, found, advice)
