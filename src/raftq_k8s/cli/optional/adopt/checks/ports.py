"""Checks for Services, probes and hooks that need a port of the program. In the standby pod, nothing listens there.

A manifest need not declare the ports of its containers. A port that no container declares is taken to belong to the
container that probes it. If none does, the port may be the program's.
"""

import re
from collections.abc import Iterator
from typing import Final

from raftq_k8s.cli.common.suggestions import selected
from raftq_k8s.cli.optional.adopt.checks.proposal import Concern, ProposedAdoption, refusal, warning
from raftq_k8s.cli.optional.adopt.checks.room import has_room_for_port
from raftq_k8s.cli.optional.adopt.follow import followed_by
from raftq_k8s.cli.optional.adopt.patches import Manifest
from raftq_k8s.cli.optional.adopt.probes import PROBES
from raftq_k8s.features.leader_services.definition import FOLLOW_ANNOTATION, SOURCE_LABEL
from raftq_k8s.kube.resources import ENDPOINT_SLICES, INGRESSES
from raftq_k8s.kube.rules.label_selectors import selects
from raftq_k8s.kube.rules.node_rules import has_ready_condition

_THIS_POD: Final = (None, "", "localhost", "127.0.0.1", "::1")


def check_services(proposal: ProposedAdoption) -> Iterator[Concern]:
    """Check that each Service for a port of the program has a leader Service."""
    for service in _services_of_pods(proposal):
        name = service["metadata"]["name"]
        leaders = _leaders_of(service, proposal)
        if not service["spec"].get("ports"):
            yield warning(f"The Service {name} has no ports, so its DNS name will also resolve to the standby pod.")
        elif not (ports := _program_targets(service, proposal)):
            outage = (
                "the program has stayed healthy for the time set by --trial, because no pod is ready before that"
                if has_room_for_port(proposal)
                else "a new pod is ready"
            )
            yield warning(
                f"The Service {name} will route to both pods, because none of its ports belongs to the container "
                f"{proposal.container['name']}. During the adoption, this Service will route to neither pod until "
                f"{outage}."
                + "".join(
                    f" The leader Service {each['metadata']['name']} will route only to the pod that runs the program."
                    for each in leaders
                    if _may_follow(each, proposal)
                )
            )
        elif leaders:
            yield warning(
                f"The Service {name} will also route to the standby pod, where the program does not run. Make sure "
                f"that its clients use {leaders[0]['metadata']['name']} instead.{_describe_ingresses(name, proposal)}"
            )
        else:
            is_unclear = proposal.other_containers and not _declared(proposal.container).keys() & {*ports}
            alternative = f". If the port {ports[0]} belongs to another container, declare it there instead"
            yield refusal(
                f"the Service {name} selects the Deployment's pods, so it would also route to the standby pod, where "
                "the program does not run. To fix this: (1) Create a leader Service, which routes to only one pod "
                f"({selected().raftq(f'services create {proposal.namespace}/{name} --apply')}). (2) Point your "
                f"clients at the leader Service. (3) Run raftq adopt again{alternative if is_unclear else ''}"
            )


def check_other_follows(proposal: ProposedAdoption) -> Iterator[Concern]:
    """Check the leader Services that follow something other than the singleton's election."""
    for service in _services_of_pods(proposal):
        for leader in _leaders_of(service, proposal):
            if _may_follow(leader, proposal):
                continue
            name = leader["metadata"]["name"]
            follow = followed_by(leader)
            if follow.startswith("election/") and _program_targets(service, proposal):
                yield refusal(
                    f"the leader Service {name} follows {follow}, so it would not route to the pod that runs this "
                    f"program: remove its annotation {FOLLOW_ANNOTATION} first"
                )
            else:
                yield warning(
                    f"The leader Service {name} will keep following {follow}, so raftq will not verify its route. To "
                    f"make it route to the pod that runs the program, set its annotation {FOLLOW_ANNOTATION} to "
                    f"election/{proposal.name}."
                )


def check_leader_services(proposal: ProposedAdoption) -> Iterator[Concern]:
    """Check that the agents route each leader Service that will follow the singleton's election."""
    routed = {each.service for each in proposal.found.routes if each.endpoints}
    remedy = f"leaderServices.enabled is true and leaderServices.namespaces includes {proposal.namespace}"
    for leader in find_leader_services(proposal):
        name = leader["metadata"]["name"]
        follow = followed_by(leader)
        if name in routed:
            continue
        if follow or ENDPOINT_SLICES.kind in proposal.found.unreadable or not any(map(_is_ready, proposal.own_pods)):
            # Without a ready pod, or before the election that it follows exists, a leader Service has no endpoint.
            yield warning(
                f"raftq cannot tell yet whether the agents manage the leader Service {name}. In the values of the "
                f"agents' Helm release, make sure that {remedy}."
            )
        else:
            yield refusal(
                f"the leader Service {name} has no endpoint, although the Deployment has a ready pod. In the values of "
                f"the agents' Helm release, make sure that {remedy}. For other causes, run "
                f"{selected().raftq('services')}"
            )


def check_probes_and_hooks(proposal: ProposedAdoption) -> Iterator[Concern]:
    """Check the probes of the other containers, and all `postStart` hooks. They also run in the standby pod."""
    program = proposal.container
    declared_by_others = {port for each in proposal.other_containers for port in _declared(each).values()}
    certain = set(_declared(program).values()) - declared_by_others
    possible = certain | (_probed(program) - declared_by_others)
    for container in [program, *proposal.other_containers]:
        actions = {} if container is program else {kind: container.get(kind) for kind in PROBES}
        actions["postStart hook"] = (container.get("lifecycle") or {}).get("postStart")
        for kind, action in actions.items():
            if not action or "sleep" in action:
                continue
            subject = f"{kind} of the container {container['name']}"
            port = _port_of(action, container)
            numbers = re.findall(r"\b\d{1,5}\b", " ".join((action.get("exec") or {}).get("command") or ()))
            if port in certain:
                yield refusal(
                    f"the {subject} connects to the program's port {port}, so it would keep failing in the standby "
                    f"pod: remove the {kind}, or make it independent of the program"
                )
            elif container is program or possible & {port, *map(int, numbers)}:
                yield warning(
                    f"The {subject} will also run in the standby pod. If it needs the program, it will keep failing "
                    "there, and that pod will not stay ready."
                )


def find_leader_services(proposal: ProposedAdoption) -> list[Manifest]:
    """Return the leader Services that must follow the singleton's election.

    The port of such a Service may belong to another container, such as a proxy in front of the program.
    """
    leaders = (leader for each in _services_of_pods(proposal) for leader in _leaders_of(each, proposal))
    return [each for each in leaders if _may_follow(each, proposal)]


def _may_follow(leader: Manifest, proposal: ProposedAdoption) -> bool:
    return followed_by(leader) in ("", f"election/{proposal.name}")


def _services_of_pods(proposal: ProposedAdoption) -> list[Manifest]:
    return [
        each
        for each in proposal.found.services
        if each["spec"].get("type") != "ExternalName"
        and each["spec"].get("selector")
        and selects({"matchLabels": each["spec"]["selector"]}, proposal.labels)
    ]


def _leaders_of(service: Manifest, proposal: ProposedAdoption) -> list[Manifest]:
    name = service["metadata"]["name"]
    return [
        each for each in proposal.found.services if (each["metadata"].get("labels") or {}).get(SOURCE_LABEL) == name
    ]


def _program_targets(service: Manifest, proposal: ProposedAdoption) -> list[int | str]:
    """Return the target ports of a Service that may belong to the program."""
    program = proposal.container
    others = proposal.other_containers

    def may_be_the_programs(port: int | str) -> bool:
        if port in _declared(program) or isinstance(port, str):  # a Service ignores pods that lack a named port
            return port in _declared(program)
        if any(port in _declared(each) for each in others):
            return False
        return port in _probed(program) or not any(port in _probed(each) for each in others)

    targets = [each.get("targetPort") or each["port"] for each in service["spec"].get("ports") or ()]
    return [each for each in targets if may_be_the_programs(each)]


def _declared(container: Manifest) -> dict[int | str, int]:
    """Return the numbers of a container's declared ports, both by number and by name."""
    return {
        key: each["containerPort"]
        for each in container.get("ports") or ()
        for key in (each["containerPort"], each.get("name"))
        if key
    }


def _probed(container: Manifest) -> set[int]:
    return {port for kind in PROBES if (port := _port_of(container.get(kind) or {}, container))}


def _port_of(action: Manifest, container: Manifest) -> int | None:
    """Return the port of its own pod to which a probe or hook of `container` connects, if any."""
    request = action.get("httpGet") or action.get("tcpSocket") or action.get("grpc")
    if not request or request.get("host") not in _THIS_POD:
        return None
    port = request["port"]
    return port if isinstance(port, int) else _declared(container).get(port)


def _is_ready(pod: Manifest) -> bool:
    return has_ready_condition(pod) and not pod["metadata"].get("deletionTimestamp")


def _describe_ingresses(service: str, proposal: ProposedAdoption) -> str:
    """Return a sentence about the Ingresses that use a Service, after a space. Return an empty string if none does."""
    if INGRESSES.kind in proposal.found.unreadable:
        return " Your account is not allowed to list Ingresses, so check those too."
    names = []
    for ingress in proposal.found.ingresses:
        paths = [path for rule in ingress["spec"].get("rules") or () for path in rule.get("http", {}).get("paths", ())]
        backends = [ingress["spec"].get("defaultBackend") or {}, *(path["backend"] for path in paths)]
        if any((each.get("service") or {}).get("name") == service for each in backends):
            names.append(ingress["metadata"]["name"])
    return "".join(f" The Ingress {name} still uses {service}." for name in names)
