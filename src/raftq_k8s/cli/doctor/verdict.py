"""The first line of `raftq doctor`: whether traffic reaches a working leader.

The agents judge the traffic by their pods alone. `raftq doctor` has also read the Services' EndpointSlices, so a
Service that does not route to the leader overrules the agents' verdict.
"""

from collections.abc import Sequence

from msgspec.structs import replace

from raftq_k8s.api.cluster_view import ClusterView
from raftq_k8s.api.traffic import IS_UNKNOWN, REACHES_NO_LEADER, TrafficState, TrafficVerdict, judge_traffic
from raftq_k8s.cli.doctor.endpoints import ServiceEndpoints
from raftq_k8s.cli.doctor.release.diagnosis import Diagnosis


def judge_without_cluster(release: Diagnosis | None) -> TrafficVerdict:
    """Return the verdict if no agent has reported the state of a cluster. `release` is `None` without a kubeconfig."""
    if release is not None and release.is_down:
        return TrafficVerdict(TrafficState.DOWN, REACHES_NO_LEADER, "no pod with an agent is ready")
    return TrafficVerdict(TrafficState.UNKNOWN, IS_UNKNOWN, "no agent has reported the state of a cluster")


def judge_services(view: ClusterView, services: Sequence[ServiceEndpoints]) -> TrafficVerdict:
    """Return whether traffic reaches a working leader through all `services`. The list is empty if it is unknown."""
    verdict = judge_traffic(view)
    if verdict.state is TrafficState.UNKNOWN and (routed := {pod for each in services for pod in each.targets}):
        verdict = judge_traffic(replace(view, leader_endpoints=tuple(sorted(routed))))
    if verdict.state is TrafficState.DOWN:
        return _narrow_outage(verdict, view, services)
    if view.leader is None:  # only a leader writes the direct route, so its state adds nothing
        services = [each for each in services if not each.is_direct]
    if empty := [each for each in services if not each.targets]:
        cause = f"{'it has' if len(empty) == 1 else 'they have'} no endpoint"
        return TrafficVerdict(TrafficState.DOWN, f"{REACHES_NO_LEADER} through {_name(empty)}", cause)
    if portless := [each for each in services if each.unresolved_ports]:
        is_only_direct = all(each.is_direct for each in portless)
        cause = "a port has no endpoint" if is_only_direct else "the pod does not declare the targetPort"
        return TrafficVerdict(TrafficState.DOWN, f"{REACHES_NO_LEADER} through {_name(portless)}", cause)
    if verdict.state is TrafficState.OK and (astray := [each for each in services if each.targets != {view.leader}]):
        others = ", ".join(sorted({pod for each in astray for pod in each.targets if pod != view.leader}))
        headline = f"Traffic of {_name(astray)} is routed to {others}"
        return TrafficVerdict(TrafficState.IMPAIRED, headline, f"the leader is {view.leader}")
    return verdict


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


def _name(services: Sequence[ServiceEndpoints]) -> str:
    return f"the Service{'s' if len(services) > 1 else ''} {', '.join(each.name for each in services)}"
