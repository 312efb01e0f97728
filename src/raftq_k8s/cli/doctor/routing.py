"""Checks whether traffic reaches a healthy application on the leader, and whether another pod could take over.

The same outage can show up in the agents' reports, in the EndpointSlices and in the status of the pods. This module
combines these sources so that the outage is reported only once.
"""

from collections.abc import Iterator, Sequence
from copy import replace

from raftq_k8s.cli.common.findings import Finding
from raftq_k8s.cli.common.suggestions import selected
from raftq_k8s.cli.doctor.endpoints import ServiceEndpoints, check_endpoints
from raftq_k8s.cli.doctor.installation.issue import PodFinding, with_commands
from raftq_k8s.controllers.handover.decision import StayReason
from raftq_k8s.controllers.object_names import PROXY_CONTAINER
from raftq_k8s.controllers.routing.bridge_rules import MAX_SERVICES
from raftq_k8s.status.verdict import problems
from raftq_k8s.status.verdict.facts import ClusterView

_GUIDE = "docs/route-to-leader.md"


def is_superseded(known: PodFinding, cluster: ClusterView) -> bool:
    """Return whether `check_routing` reports the same unready pods as the earlier finding `known`."""
    unready = {each.name for each in cluster.members if each.pod_ready is False and each.role != "away"}
    if cluster.leader is not None and not cluster.has_problem(problems.POD_NOT_READY):
        unready.discard(cluster.leader)
    return bool(known.unready_container) and unready.issuperset(known.pods)


def check_routing(
    cluster: ClusterView, services: Sequence[ServiceEndpoints] | None, known: Sequence[PodFinding] = ()
) -> Iterator[Finding]:
    """Check that traffic reaches the leader, and that other pods could take over. Yield the findings.

    `services` is `None` if the EndpointSlices were not read. `known` contains earlier findings about pods that are not
    ready. The caller prints those findings itself, unless `is_superseded` is true for them.
    """
    if cluster.has_problem(problems.CLUSTER_REPLACED):  # it has given up its routes, so they are not at fault
        if not cluster.other_clusters:  # otherwise the check `clusters` gives the same advice
            reasons = (each.waiting_for for each in cluster.members if each.name == cluster.leader)
            advice = next(reasons, None) or cluster.waiting_for or "see docs/recovery.md#two-clusters-exist"
            yield Finding.error("routing", " ".join(each.message for each in cluster.routing_problems), advice)
        return
    elsewhere = {problems.SEVERAL_CLUSTERS}  # the check `clusters` reports this
    if any(each.is_direct for each in services or ()):  # `check_endpoints` reports the direct route in more detail
        elsewhere.add(problems.DIRECT_ROUTE)
    others = (each for each in cluster.routing_problems if each.code not in elsewhere)
    cluster = replace(cluster, routing_problems=tuple(others))
    diagnosed = {pod for each in known if not is_superseded(each, cluster) for pod in each.pods}
    serving = cluster.leader or cluster.label_holder
    # The checks `leader` and `label` report these causes, which include an application that is still starting.
    has_no_label = serving is None or (cluster.label is not None and cluster.label.labelled_leaders == 0)
    reported = cluster.routing_problems
    if any(each.code != problems.NO_ENDPOINT or not has_no_label for each in reported):
        found = " ".join(each.message for each in reported)
        empty = [each.name for each in services or () if not each.targets and each.mismatch is None]
        if empty and cluster.has_problem(problems.NO_ENDPOINT):
            found += f" These Services have no endpoint: {', '.join(empty)}."
        yield Finding.error("routing", found, _advise(cluster, known, is_diagnosed=cluster.leader in diagnosed))
    if services is not None:
        is_explained = has_no_label or cluster.has_problem(problems.NO_ENDPOINT) or cluster.leader in diagnosed
        # The check `clusters` explains a route to another cluster, which neither a selector nor a permission causes.
        own = [each for each in services if set(each.targets).isdisjoint(cluster.other_clusters)]
        if own or not services:
            yield from check_endpoints(own, serving, is_outage_explained=is_explained)
        yield from _check_gaps(cluster, services)
    yield from _check_ports(cluster)
    yield from _check_bridge_rejection(cluster)
    yield from _check_standbys(cluster, known, diagnosed)


def _check_ports(cluster: ClusterView) -> Iterator[Finding]:
    if cluster.ports is None:
        return
    if not cluster.ports.is_available:
        found = (
            f"the kernel of {cluster.leader}'s node does not let the agent check the application's ports, so only the "
            "readiness probe reveals a crash, and a port without a listener is not reported"
        )
        yield Finding.skipped("ports", found)
    if (silence := problems.describe_silent_ports(cluster.ports)) is not None:
        advice = "make the application listen on this port at all addresses (0.0.0.0, or :: if the pod has an IPv6 "
        advice += "address), or correct the port in leaderPorts or in your Service. Ignore this warning if "
        advice += "a service mesh forwards to localhost" if cluster.ports.on_localhost else "the port is optional"
        yield Finding.warning("ports", f"the leader {cluster.leader} is ready, but {silence}", advice)


def _check_bridge_rejection(cluster: ClusterView) -> Iterator[Finding]:
    if cluster.label and cluster.label.bridge_rejection:
        found = (
            "the Kubernetes API rejected the leader's write to the bridge, so Services that select the leader label "
            f"may refuse connections when the leader changes: {cluster.label.bridge_rejection}"
        )
        advice = (
            "if the message names a raftq admission policy, that policy is outdated. A cluster administrator must "
            "apply deploy/manifests/admission.yaml of the agents' version with kubectl. This warning stays until the "
            "leader changes, so check the result with a transfer:"
        )
        yield Finding.warning("bridge", found, with_commands(advice, [selected().raftq("transfer")]))


def _check_gaps(cluster: ClusterView, services: Sequence[ServiceEndpoints]) -> Iterator[Finding]:
    """Warn about the routes that will fail requests when the leader changes."""
    if cluster.label and cluster.label.bridge and (names := [each.name for each in services if each.is_beyond_pool]):
        found = (
            f"the bridge's {MAX_SERVICES} slices do not cover all Services that select the label, so the newest "
            f"Services may refuse connections when the leader changes: {', '.join(names)}"
        )
        yield Finding.warning("bridge", found, "delete unused Services, or combine several into one with several ports")
    direct = next((each.name for each in services if each.is_direct), "(Helm value directRoute.enabled)")
    for service in services:
        for ingress in service.ingresses:
            found = (
                f"{ingress} will fail requests in rollouts, because its backend {service.name} selects the leader label"
            )
            advice = f"use the direct route {direct} as the backend; see docs/expose.md#use-an-ingress-or-gateway"
            yield Finding.warning("ingress", found, advice)


def _advise(cluster: ClusterView, known: Sequence[PodFinding], *, is_diagnosed: bool) -> str:
    """Return advice for the first routing problem that the agents report. The agents list root causes first."""
    leader = cluster.leader or "POD"
    problem = cluster.routing_problems[0]
    handover = _advise_handover(cluster, problem.handover_blocked, known)
    match problem.code:
        case problems.POD_NOT_READY:
            if is_diagnosed:
                return "\n".join([f"fix the problem with {leader} that another finding reports", *handover])
            return "\n".join([with_commands("find out why the pod is not ready:", _inspect(leader, known)), *handover])
        case problems.APPLICATION_UNHEALTHY:
            advice = (
                f"check the application's log in {leader}, and that the application listens on its ports; if you use "
                "applicationHealthCheck, a failing check causes a handover after applicationHealthCheckToleranceSeconds"
            )
            return "\n".join([advice, *handover])
        case problems.NO_ENDPOINT:
            advice = f"if this persists, check that {leader} is ready and has the leader label (see {_GUIDE})"
            return with_commands(advice, [selected().kubectl("get pods --show-labels")])
        case problems.DIRECT_ROUTE:
            advice = (
                "if the Service was deleted, restore it with a Helm upgrade. Otherwise, the leader's log shows why it "
                "cannot repair the route (see docs/runbooks/RaftqDirectRouteEmpty.md):"
            )
            return with_commands(advice, [selected().kubectl(f"logs {leader} --container agent")])
        case problems.PROXY_WITHOUT_LEADER:
            advice = (
                "the proxy's log shows the cause, such as a certificate that it cannot verify or a rejected token (see "
                "docs/runbooks/RaftqProxyDroppingClients.md):"
            )
            return with_commands(advice, [selected().kubectl(f"logs {leader} --container {PROXY_CONTAINER}")])
        case _:  # a problem code from a newer version of raftq
            return f"see {_GUIDE}"


def _advise_handover(cluster: ClusterView, blocked: str | None, known: Sequence[PodFinding]) -> Iterator[str]:
    unready = {pod for each in known for pod in each.pods}
    for each in cluster.members:
        if each.role == "follower" and not each.is_unhealthy and each.name not in unready:
            yield with_commands("to move the traffic now, run:", [selected().raftq(f"transfer {each.name}")])
            break
    if blocked == StayReason.PAUSED:
        yield with_commands("to let the leader hand over automatically, end the pause:", [selected().raftq("resume")])
    elif blocked == StayReason.DISABLED:
        yield "to let the leader hand over automatically, set the Helm value followPodReadiness to true"


def _inspect(pod: str, known: Sequence[PodFinding]) -> Iterator[str]:
    yield selected().kubectl(f"describe pod {pod}")
    container = next((each.unready_container for each in known if pod in each.pods and each.unready_container), None)
    if container is not None:
        yield selected().kubectl(f"logs {pod} --container {container}")


def _check_standbys(cluster: ClusterView, known: Sequence[PodFinding], diagnosed: set[str]) -> Iterator[Finding]:
    """Warn about followers whose pod is not ready or whose application is unhealthy.

    Such a follower could not serve traffic after a failover. Unreachable followers and the pods in `diagnosed` are
    skipped.
    """
    followers = [each for each in cluster.members if each.name != cluster.leader and each.role != "away"]
    broken = [each for each in followers if each.is_unhealthy]
    reported = [each for each in broken if each.name not in diagnosed]
    if not reported:
        return
    states = [f"{each.name} is {'not ready' if each.pod_ready is False else 'unhealthy'}" for each in reported]
    standbys = [each.name for each in followers if each.kind == "voter" and each not in broken]
    remaining = f"healthy standbys: {', '.join(standbys) or 'none'}"
    advice = "find and fix the cause in these pods, so that they can serve traffic after a failover"
    if any(each.application_healthy is False for each in reported):
        advice += "; also check that the application listens on its ports, and passes its health check if it has one"
    commands = [line for each in reported if each.pod_ready is False for line in _inspect(each.name, known)]
    yield Finding.warning("standby", f"{', '.join(states)}; {remaining}", with_commands(advice, commands))
