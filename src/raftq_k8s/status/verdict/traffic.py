"""Decides whether traffic reaches a working leader. The first of these rules that applies gives the verdict:

1. *No Ready pod has the leader label.* That empties some Services, but not one with `publishNotReadyAddresses` or the
   direct route. The verdict therefore names the fault, and says that traffic reaches no leader only if there is none.
2. *A Service reaches no leader.* The agents know this only of the direct route. `raftq doctor` reads all Services.
3. *The proxy in the leader's pod knows no leader,* for example because it cannot verify the agents' certificate.
4. *Traffic reaches another pod, or an unhealthy application,* or the agents cannot tell where it goes.
5. *A routed port has no listener.* The port may be optional, so this leaves the traffic unknown.

If the peers form several clusters, the verdict names them instead of any other cause, and is at best `IMPAIRED`.
"""

from collections.abc import Callable, Sequence
from copy import replace
from enum import StrEnum

import msgspec

from raftq_k8s.status.routing import Outage
from raftq_k8s.status.verdict.facts import ClusterView, Installation, Route
from raftq_k8s.status.verdict.problems import (
    APPLICATION_UNHEALTHY,
    CLUSTER_REPLACED,
    PROXY_WITHOUT_LEADER,
    describe_clusters,
    describe_silent_ports,
    find_direct_route_fault,
    find_route_fault,
)


class TrafficState(StrEnum):
    OK = "ok"
    """Traffic reaches the leader, and only the leader."""
    IMPAIRED = "impaired"
    """Traffic reaches a pod that is not the leader, an unhealthy application, or possibly another cluster."""
    DOWN = "down"
    """No Ready pod has the leader label, or traffic reaches no leader on at least one route."""
    UNKNOWN = "unknown"
    """The agents cannot tell, for example because they cannot read the pods."""
    UNLABELLED = "unlabelled"
    """There is a leader, and raftq labels no pods, as outside of Kubernetes. Nothing is known to be wrong."""


class TrafficVerdict(msgspec.Struct, frozen=True):
    state: TrafficState
    headline: str
    """For example, `Traffic reaches the leader web-0` or `Traffic reaches no leader`."""
    cause: str | None = None
    """What is wrong or unknown, as a clause such as `no pod is ready`."""
    outage: Outage | None = None
    """For how long the state has been `DOWN`. `None` in other states, and if the agents do not report it."""

    def sentence(self, format_seconds: Callable[[float], str]) -> str:
        """Return the whole verdict without a full stop, as in `Traffic reaches no leader for 45 s: no pod is ready`."""
        text = self.headline
        if self.outage is not None:
            text += f" for {'at least ' if self.outage.at_least else ''}{format_seconds(self.outage.duration_s)}"
        return self._with_cause(text)

    def sentence_without_time(self) -> str:
        """Return the verdict in words that stay the same while the situation lasts."""
        return self._with_cause(self.headline)

    def _with_cause(self, text: str) -> str:
        return text if self.cause is None else f"{text}: {self.cause}"


REACHES_NO_LEADER = "Traffic reaches no leader"
NO_READY_LEADER = "No ready pod has the leader label"
IS_UNKNOWN = "Traffic is unknown"
_UNREAD = Installation()


def judge_traffic(view: ClusterView | None, installation: Installation = _UNREAD) -> TrafficVerdict:
    """Return whether traffic reaches a working leader, and if not, why. `view` is `None` if no agent has responded."""
    if view is not None and view.has_problem(CLUSTER_REPLACED) and not view.other_clusters:
        return TrafficVerdict(TrafficState.DOWN, "This cluster serves no data", "a recovery has replaced it")
    verdict = _judge_one_cluster(view, installation)
    if view is None or (clusters := describe_clusters(view)) is None:
        return verdict
    # Without labels, or with a label on any Ready pod, the traffic may well reach the other cluster's leader.
    if verdict.state is TrafficState.DOWN and view.leader_endpoints == ():
        return replace(verdict, cause=f"separate clusters exist, {clusters}")
    state = TrafficState.DOWN if verdict.state is TrafficState.DOWN else TrafficState.IMPAIRED
    return TrafficVerdict(state, "Separate clusters exist", clusters)


def moving_traffic(view: ClusterView) -> TrafficVerdict:
    """Return the verdict that replaces an outage while the routes are still moving to a new leader."""
    return TrafficVerdict(TrafficState.UNKNOWN, f"Traffic is moving to the leader {view.leader}")


def _judge_one_cluster(view: ClusterView | None, installation: Installation) -> TrafficVerdict:
    routes = installation.routes or ()
    if installation.has_lost_agent and installation.routes is not None and not routes:
        return TrafficVerdict(TrafficState.DOWN, REACHES_NO_LEADER, "an update has removed the leader Services")
    verdict = _judge_pods(view, routes)
    if verdict.state is TrafficState.UNKNOWN and installation.has_no_ready_pod:
        if any(each.targets for each in routes):
            return TrafficVerdict(TrafficState.DOWN, "No pod with an agent is ready")
        return TrafficVerdict(TrafficState.DOWN, REACHES_NO_LEADER, "no pod with an agent is ready")
    if verdict.state is TrafficState.DOWN:
        return verdict
    if (outage := _judge_routes(view, routes)) is not None:
        return outage
    if view is not None and view.has_problem(PROXY_WITHOUT_LEADER):
        cause = f"the proxy in {view.leader} cannot follow the agents"
        return TrafficVerdict(TrafficState.DOWN, f"{REACHES_NO_LEADER} through the proxy", cause)
    if view is None or verdict.state is not TrafficState.OK:
        return verdict
    if astray := [each for each in routes if set(each.targets) != {view.leader}]:
        others = ", ".join(sorted({pod for each in astray for pod in each.targets if pod != view.leader}))
        headline = f"Traffic of {_name([each.service for each in astray])} is routed to {others}"
        return TrafficVerdict(TrafficState.IMPAIRED, headline, f"the leader is {view.leader}")
    if (silence := describe_silent_ports(view.ports)) is not None:
        return TrafficVerdict(TrafficState.UNKNOWN, f"Traffic is routed to the leader {view.leader}, but {silence}")
    return verdict


def _judge_routes(view: ClusterView | None, routes: Sequence[Route]) -> TrafficVerdict | None:
    """Return the outage of the Services that reach no leader, or `None` if there are no such Services."""
    leader = None if view is None else view.leader
    found = [find_route_fault(each, leader) for each in routes]
    if view is not None and not any(each.is_direct for each in routes):
        found.append(find_direct_route_fault(view.direct_route, leader))
    if not (faults := [each for each in found if each is not None]):
        return None
    cause = ", and ".join(f"{'it' if len(faults) == 1 else each.service} {each.cause}" for each in faults)
    headline = f"{REACHES_NO_LEADER} through {_name([each.service for each in faults])}"
    return TrafficVerdict(TrafficState.DOWN, headline, cause)


def _name(services: Sequence[str]) -> str:
    return f"the Service{'s' if len(services) > 1 else ''} {', '.join(services)}"


def _judge_pods(view: ClusterView | None, routes: Sequence[Route]) -> TrafficVerdict:
    """Return the verdict on the pods and their labels. If the agents cannot see those, the routes stand in for them."""
    if view is None:
        return TrafficVerdict(TrafficState.UNKNOWN, IS_UNKNOWN, "no agent has reported the state of a cluster")
    endpoints = _find_endpoints(view)
    if endpoints is None and view.label is not None:
        endpoints = sorted({*each.targets for each in routes}) or None
    if endpoints is None:
        return _judge_without_endpoints(view)
    if not endpoints:
        return _judge_outage(view)
    others = ", ".join(name for name in endpoints if name != view.leader)
    if view.leader is None:
        may_miss_leader = may_be_cut_off(view) or view.cluster is None
        if may_miss_leader and view.label_holder not in endpoints:
            return TrafficVerdict(TrafficState.UNKNOWN, f"Traffic may be routed to {others}", _explain_no_leader(view))
        away = {member.name for member in view.members if member.role == "away"}
        verb = "is routed to" if away.issuperset(endpoints) else "reaches"  # the pod of a lost node stays Ready
        headline = f"Traffic {verb} the former leader {others}"
        return TrafficVerdict(TrafficState.IMPAIRED, headline, _explain_no_leader(view))
    if view.leader not in endpoints:
        cause = f"the leader label has not moved to {view.leader}"
        return TrafficVerdict(TrafficState.IMPAIRED, f"Traffic is routed to {others}, not to the leader", cause)
    reaches = f"Traffic reaches the leader {view.leader}"
    if view.has_problem(APPLICATION_UNHEALTHY):
        return TrafficVerdict(TrafficState.IMPAIRED, f"{reaches}, but its application is unhealthy")
    if others:
        return TrafficVerdict(TrafficState.IMPAIRED, f"{reaches}, but also {others}", "several pods have the label")
    return TrafficVerdict(TrafficState.OK, reaches)


def may_be_cut_off(view: ClusterView) -> bool:
    """Return whether the responding agent knows no leader, and more than half of the voters are unreachable for it."""
    away = {each.name for each in view.members if each.kind == "voter" and each.role == "away"}
    unreachable = away.difference(view.absence_reasons)
    return view.version is not None and view.leader is None and 2 * len(unreachable) > view.voters


def _find_endpoints(view: ClusterView) -> Sequence[str] | None:
    """Return the Ready pods with the leader label, or `None` if they are unknown."""
    if view.leader_endpoints is not None:
        return view.leader_endpoints
    # A holder that cannot read its own pod would not notice that a successor has taken its label.
    labelled = (each for each in view.members if each.label == "leader" or each.name == view.label_holder)
    return [each.name for each in labelled if each.pod_ready] or None


def _judge_without_endpoints(view: ClusterView) -> TrafficVerdict:
    if view.label is not None:
        leader = "no leader is known" if view.leader is None else f"the leader is {view.leader}"
        if view.label_holder is not None:
            leader = f"the former leader {view.label_holder} may still have the label"
        return TrafficVerdict(TrafficState.UNKNOWN, IS_UNKNOWN, f"{leader}, and the pods' readiness is unknown")
    if view.leader is None:
        if may_be_cut_off(view):
            return TrafficVerdict(TrafficState.UNKNOWN, "No leader is known", _explain_no_leader(view))
        # The agent counts from its own start if it has not seen a leader since.
        outage = Outage(view.leaderless_s, at_least=True) if view.leaderless_s else None
        return TrafficVerdict(TrafficState.DOWN, REACHES_NO_LEADER, _explain_no_leader(view), outage)
    if view.has_problem(APPLICATION_UNHEALTHY):
        return TrafficVerdict(TrafficState.IMPAIRED, f"The leader is {view.leader}, but its application is unhealthy")
    return TrafficVerdict(TrafficState.UNLABELLED, f"The leader is {view.leader}")


def _judge_outage(view: ClusterView) -> TrafficVerdict:
    """Return the verdict while no Ready pod has the leader label (rule 1)."""
    unready = {member.name for member in view.members if member.pod_ready is False}
    cause = "no pod is ready" if len(unready) == len(view.members) > 0 and view.tolerates >= 0 else None
    if view.leader is None:
        may_miss_unready_leader = bool(unready) and may_be_cut_off(view)
        headline = NO_READY_LEADER if may_miss_unready_leader else REACHES_NO_LEADER
        return TrafficVerdict(TrafficState.DOWN, headline, cause or _explain_no_leader(view), view.outage)
    if view.leader in unready:
        return TrafficVerdict(TrafficState.DOWN, f"The leader {view.leader} is not ready", cause, view.outage)
    if view.has_problem(APPLICATION_UNHEALTHY):
        cause = f"the application on {view.leader} is unhealthy"
    return TrafficVerdict(TrafficState.DOWN, NO_READY_LEADER, cause, view.outage)


def _explain_no_leader(view: ClusterView) -> str:
    if view.cluster is None:
        return f"{view.asked} does not belong to a cluster yet"
    if may_be_cut_off(view):
        return f"{view.asked} reaches no quorum"
    return "there is no quorum" if view.tolerates < 0 else "no leader is elected"
