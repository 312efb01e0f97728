"""Decides whether traffic reaches a working leader. `raftq status`, `raftq doctor` and the web UI begin with this.

Traffic takes two routes. A Service that selects the leader label sends it to the Ready pods with that label, and the
agents judge this route by what they see of the pods. They cannot see a mistake in such a Service, such as a wrong
selector or port. The leader writes the direct route itself, and reports its state. The worse route decides.

The Overview dashboard shows the same verdict (see `verdict_metrics.py`).
"""

from collections.abc import Callable, Sequence
from enum import StrEnum

import msgspec
from msgspec.structs import replace

from raftq_k8s.api.cluster_view import ClusterView
from raftq_k8s.api.routing_health import APPLICATION_UNHEALTHY, NO_ENDPOINT, POD_NOT_READY, find_direct_route_fault
from raftq_k8s.models.outage import Outage


class TrafficState(StrEnum):
    OK = "ok"
    """Traffic reaches the leader, and only the leader."""
    IMPAIRED = "impaired"
    """Traffic reaches a pod that is not the leader, or a leader whose application fails its health check."""
    DOWN = "down"
    """Traffic reaches no leader, on at least one route."""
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
IS_UNKNOWN = "Traffic is unknown"


def judge_traffic(view: ClusterView) -> TrafficVerdict:
    """Return whether traffic reaches a working leader, and if not, since when and why."""
    return add_direct_route(judge_label(view), view)


def add_direct_route(by_label: TrafficVerdict, view: ClusterView) -> TrafficVerdict:
    """Combine the verdict on the Services that select the leader label with the leader's report on the direct route."""
    if view.direct_route is None:
        return by_label
    fault = find_direct_route_fault(view.direct_route)
    if by_label.state is not TrafficState.DOWN:
        if fault is None:
            return by_label
        headline = f"{REACHES_NO_LEADER} through the Service {fault.service}"
        return TrafficVerdict(TrafficState.DOWN, headline, fault.cause)
    is_leader_broken = view.has_problem(POD_NOT_READY) or view.has_problem(APPLICATION_UNHEALTHY)
    if fault is None and not is_leader_broken:
        return replace(by_label, headline=f"{by_label.headline} except by the direct route")
    return by_label


def judge_label(view: ClusterView) -> TrafficVerdict:
    """Return the verdict on the Services that select the leader label."""
    endpoints = _find_endpoints(view)
    if endpoints is None:
        return _judge_without_endpoints(view)
    if not endpoints:
        return TrafficVerdict(TrafficState.DOWN, REACHES_NO_LEADER, _explain_outage(view), view.outage)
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
    away = sum(each.kind == "voter" and each.role == "away" for each in view.members)
    return view.version is not None and view.leader is None and 2 * away > view.voters


def _find_endpoints(view: ClusterView) -> Sequence[str] | None:
    """Return the Ready pods with the leader label, or `None` if they are unknown."""
    if view.leader_endpoints is not None:
        return view.leader_endpoints
    # Agents before 0.5.0 do not list the endpoints here.
    if view.has_problem(NO_ENDPOINT):
        return ()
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


def _explain_outage(view: ClusterView) -> str:
    if view.members and all(member.pod_ready is False for member in view.members) and view.tolerates >= 0:
        return "no pod is ready"
    if view.leader is None:
        return _explain_no_leader(view)
    if view.has_problem(POD_NOT_READY):
        return f"the leader's pod {view.leader} is not ready"
    if view.has_problem(APPLICATION_UNHEALTHY):
        return f"the application on {view.leader} is unhealthy"
    return "no ready pod has the leader label"


def _explain_no_leader(view: ClusterView) -> str:
    if view.cluster is None:
        return f"{view.asked} does not belong to a cluster yet"
    if may_be_cut_off(view):
        return f"{view.asked} reaches no quorum"
    return "there is no quorum" if view.tolerates < 0 else "no leader is elected"
