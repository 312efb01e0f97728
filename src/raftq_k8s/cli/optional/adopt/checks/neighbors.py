"""Checks of other objects that act on the Deployment or share its labels: pods, autoscalers and disruption budgets."""

import re
from collections.abc import Iterator
from typing import Final

from raftq_k8s.cli.optional.adopt.checks.proposal import Concern, ProposedAdoption, owner_of, refusal, warning
from raftq_k8s.cli.optional.adopt.field_managers import find_scaler
from raftq_k8s.cli.optional.adopt.patches import Manifest
from raftq_k8s.cli.optional.wrapper_options import words_of
from raftq_k8s.kube.resources import AUTOSCALERS, NETWORK_POLICIES, QUOTAS, SERVICES
from raftq_k8s.kube.rules.disruption_budgets import evictable
from raftq_k8s.kube.rules.label_selectors import selects

_IF_UNREADABLE: Final = {
    SERVICES.kind: "no Service would route to the standby pod",
    AUTOSCALERS.kind: "no autoscaler would restart the Deployment during the change",
    NETWORK_POLICIES.kind: "no NetworkPolicy blocks the connection to the agents",
    QUOTAS.kind: "the ResourceQuotas leave room for three pods",
}
"""What the user has to check if a list that matters for every Deployment cannot be read."""


def check_foreign_pods(proposal: ProposedAdoption) -> Iterator[Concern]:
    """Check for pods that match the Deployment's selector, but have another owner.

    For example, an Argo Rollout with `workloadRef` runs the Deployment's template in ReplicaSets of its own, possibly
    in an earlier revision. In contrast, the selectors of unrelated workloads often overlap, which is harmless.
    """
    program = proposal.container
    concerns = {}
    for pod in proposal.found.pods:
        name = pod["metadata"]["name"]
        labels = pod["metadata"].get("labels") or {}
        if proposal.owns(pod) or not selects(proposal.original["spec"]["selector"], labels):
            continue
        replica_set = proposal.replica_set_of(pod)
        owner = (replica_set and owner_of(replica_set)) or owner_of(pod)
        title = f"{owner['kind']} {owner['name']}" if owner else f"pod {name}"
        subject = f"pod {name} of the {title}" if owner else title
        similar = [each for each in pod["spec"]["containers"] if _image_name(each) == _image_name(program)]
        is_same = any(words_of(each) == words_of(program) for each in similar)
        if owner.get("kind") != "Deployment" and (is_same or (similar and replica_set)):
            concerns[title] = refusal(
                f"the {subject} has the Deployment's labels and image, so the program could keep running there without "
                f"raftq run: stop the {title} first, or add raftq run to its manifest by hand instead"
            )
        elif owner.get("kind") != "Deployment" or is_same:
            text = f"The {subject} also has the Deployment's labels. Make sure that it does not run the same program."
            concerns.setdefault(title, warning(text))
    yield from concerns.values()


def check_autoscalers(proposal: ProposedAdoption) -> Iterator[Concern]:
    autoscalers = proposal.found.own_autoscalers
    if find_scaler(autoscalers) is not None:  # the steps for KEDA set the minimum in the ScaledObject
        return
    # Raising the minimum before the adoption would start a second instance of the program.
    advice = "which leaves no standby. Wait until the adoption is complete, and then set the autoscaler's minReplicas"
    for each in autoscalers:
        name = each["metadata"]["name"]
        spec = each["spec"]
        if spec["maxReplicas"] < 2:
            yield warning(f"The autoscaler {name} allows only one pod, {advice} and maxReplicas to 2.")
        elif (spec.get("minReplicas") or 1) < 2:
            yield warning(f"The autoscaler {name} may scale down to one pod, {advice} to 2.")


def check_disruption_budgets(proposal: ProposedAdoption) -> Iterator[Concern]:
    for each in proposal.found.budgets:
        selector = each["spec"].get("selector")
        if selector is not None and selects(selector, proposal.labels) and evictable(each["spec"], pods=2) < 1:
            yield warning(
                f"The PodDisruptionBudget {each['metadata']['name']} may allow neither of the two pods to be "
                "evicted, so kubectl drain could hang. Unless it also covers other pods, change it to "
                "maxUnavailable: 1."
            )


def check_unreadable_lists(proposal: ProposedAdoption) -> Iterator[Concern]:
    if unchecked := [text for kind, text in _IF_UNREADABLE.items() if kind in proposal.found.unreadable]:
        yield warning(
            "Your account is not allowed to list all objects that affect the adoption. Make sure that "
            f"{', and that '.join(unchecked)}."
        )


def _image_name(container: Manifest) -> str:
    """Return the last part of an image's name. Rollouts change the tag, and admission may change the registry."""
    return re.split("[:@]", container.get("image", "").rpartition("/")[2])[0]
