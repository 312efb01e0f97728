"""The first line of `raftq doctor`: whether traffic reaches a working leader.

The agents judge the leader label by their pods alone. `raftq doctor` has also read the Services' EndpointSlices, so a
Service that does not route to the leader overrules the agents' verdict.
"""

from collections.abc import Sequence

from msgspec.structs import replace

from raftq_k8s.api.cluster_view import ClusterView
from raftq_k8s.api.traffic import (
    IS_UNKNOWN,
    REACHES_NO_LEADER,
    TrafficState,
    TrafficVerdict,
    add_direct_route,
    judge_label,
)
from raftq_k8s.cli.doctor.endpoints import ServiceEndpoints
from raftq_k8s.cli.doctor.release import lost_agent
from raftq_k8s.cli.doctor.release.diagnosis import Diagnosis


def judge(
    view: ClusterView | None, services: Sequence[ServiceEndpoints] | None, release: Diagnosis | None
) -> TrafficVerdict:
    """Return the verdict from everything that could be read. Each argument is `None` if it could not."""
    has_lost_agent = release is not None and any(each.check == lost_agent.CHECK for each in release.findings)
    if has_lost_agent and services is not None and not services:
        return TrafficVerdict(TrafficState.DOWN, REACHES_NO_LEADER, "an update has removed the leader Services")
    verdict = None if view is None else judge_services(view, services or ())
    if verdict is not None and verdict.state is not TrafficState.UNKNOWN:
        return verdict
    of_pods = judge_without_cluster(release)
    if of_pods.state is TrafficState.DOWN:
        return of_pods
    return verdict or _judge_empty(services or ()) or of_pods


def judge_without_cluster(release: Diagnosis | None) -> TrafficVerdict:
    """Return the verdict if no agent has reported the state of a cluster. `release` is `None` without a kubeconfig."""
    if release is not None and release.is_down:
        return TrafficVerdict(TrafficState.DOWN, REACHES_NO_LEADER, "no pod with an agent is ready")
    return TrafficVerdict(TrafficState.UNKNOWN, IS_UNKNOWN, "no agent has reported the state of a cluster")


def judge_services(view: ClusterView, services: Sequence[ServiceEndpoints]) -> TrafficVerdict:
    """Return whether traffic reaches a working leader through all `services`. The list is empty if it is unknown."""
    verdict = _judge_listed(view, services)
    return verdict if any(each.is_direct for each in services) else add_direct_route(verdict, view)


def _judge_listed(view: ClusterView, services: Sequence[ServiceEndpoints]) -> TrafficVerdict:
    verdict = judge_label(view)
    if verdict.state is TrafficState.UNKNOWN and (routed := {pod for each in services for pod in each.targets}):
        verdict = judge_label(replace(view, leader_endpoints=tuple(sorted(routed))))
    if verdict.state is TrafficState.DOWN:
        return _narrow_outage(verdict, view, services)
    if view.leader is None:  # only a leader writes the direct route, so its state adds nothing
        services = [each for each in services if not each.is_direct]
    if (outage := _judge_empty(services)) is not None:
        return outage
    if portless := [each for each in services if each.unresolved_ports]:
        is_only_direct = all(each.is_direct for each in portless)
        cause = "a port has no endpoint" if is_only_direct else "the pod does not declare the targetPort"
        return TrafficVerdict(TrafficState.DOWN, f"{REACHES_NO_LEADER} through {_name(portless)}", cause)
    astray = [each for each in services if each.targets != {view.leader}]
    if direct := [each for each in astray if each.is_direct]:
        cause = f"it routes to {_name_other_pods(direct, view)}"
        return TrafficVerdict(TrafficState.DOWN, f"{REACHES_NO_LEADER} through {_name(direct)}", cause)
    if verdict.state is TrafficState.OK and astray:
        headline = f"Traffic of {_name(astray)} is routed to {_name_other_pods(astray, view)}"
        return TrafficVerdict(TrafficState.IMPAIRED, headline, f"the leader is {view.leader}")
    return verdict


def _judge_empty(services: Sequence[ServiceEndpoints]) -> TrafficVerdict | None:
    """Return the outage of the Services without an endpoint, or `None` if there are no such Services."""
    if not (empty := [each for each in services if not each.targets]):
        return None
    cause = f"{'it has' if len(empty) == 1 else 'they have'} no endpoint"
    return TrafficVerdict(TrafficState.DOWN, f"{REACHES_NO_LEADER} through {_name(empty)}", cause)


def _narrow_outage(verdict: TrafficVerdict, view: ClusterView, services: Sequence[ServiceEndpoints]) -> TrafficVerdict:
    """Limit an outage of the leader label to the Services that it affects.

    The direct route needs no label, and a Service with `publishNotReadyAddresses` needs no Ready pod.
    """
    affected = [each for each in services if view.leader not in each.targets]
    if len(affected) == len(services):
        return verdict
    if affected:
        return replace(verdict, headline=f"{verdict.headline} through {_name(affected)}")
    return TrafficVerdict(TrafficState.IMPAIRED, f"Traffic is routed to the leader {view.leader}", verdict.cause)


def _name_other_pods(services: Sequence[ServiceEndpoints], view: ClusterView) -> str:
    return ", ".join(sorted({pod for each in services for pod in each.targets if pod != view.leader}))


def _name(services: Sequence[ServiceEndpoints]) -> str:
    return f"the Service{'s' if len(services) > 1 else ''} {', '.join(each.name for each in services)}"
