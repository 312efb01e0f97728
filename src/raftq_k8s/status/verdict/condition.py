"""The verdict as the values of two metrics, so that the dashboards need not repeat the rules in PromQL.

An agent judges by what it knows without asking the others. The dashboards show the verdict of the best-informed agent,
which is normally the leader, and add only what no agent can report, such as its own absence.
"""

from enum import IntEnum
from typing import Final

from raftq_k8s.status.verdict.facts import MOVING_S, ClusterView
from raftq_k8s.status.verdict.problems import APPLICATION_UNHEALTHY, PROXY_WITHOUT_LEADER, find_direct_route_fault
from raftq_k8s.status.verdict.traffic import TrafficState, TrafficVerdict, judge_traffic, moving_traffic

TRAFFIC_VALUES: Final = {
    TrafficState.DOWN: 0,
    TrafficState.IMPAIRED: 1,
    TrafficState.UNKNOWN: 2,
    TrafficState.OK: 3,
    TrafficState.UNLABELLED: 3,
}
"""The values of `raftq_traffic_state`."""


class Condition(IntEnum):
    """The values of `raftq_condition`, worst first. They are public, and the gaps leave room for further conditions."""

    QUORUM_LOST = 10
    NO_LEADER = 20
    NO_LEADER_ENDPOINT = 30
    PROXY_WITHOUT_LEADER = 35
    DIRECT_ROUTE_BROKEN = 40
    DIRECT_PORT_MISSING = 50
    LABEL_MISPLACED = 55
    NO_KUBERNETES_API = 60
    DISK_STALLED = 65
    NO_FAILURE_TOLERANCE = 70
    MEMBER_DOWN = 80
    LEADER_UNHEALTHY = 90
    HEALTHY = 100


def judge_scrape(view: ClusterView) -> TrafficVerdict:
    """Return the verdict for `raftq_traffic_state`, which shows no outage while the routes are moving."""
    traffic = judge_traffic(view)
    if traffic.state in (TrafficState.DOWN, TrafficState.IMPAIRED) and _is_moving(view):
        return moving_traffic(view)
    return traffic


def find_condition(view: ClusterView, *, has_lost_api: bool) -> Condition:
    """Return the most serious problem that the agent sees. Only the leader judges the members."""
    if view.leader is None:
        has_lost_quorum = view.cluster is not None and view.tolerates < 0
        return Condition.QUORUM_LOST if has_lost_quorum else Condition.NO_LEADER
    if not _is_moving(view):
        if view.leader_endpoints == ():
            return Condition.NO_LEADER_ENDPOINT
        if view.has_problem(PROXY_WITHOUT_LEADER):
            return Condition.PROXY_WITHOUT_LEADER
        if (fault := find_direct_route_fault(view.direct_route, view.leader)) is not None:
            return Condition.DIRECT_PORT_MISSING if fault.is_partial else Condition.DIRECT_ROUTE_BROKEN
        if view.leader_endpoints not in (None, (view.leader,)):
            return Condition.LABEL_MISPLACED
    if has_lost_api:
        return Condition.NO_KUBERNETES_API
    if view.stalled_disks:
        return Condition.DISK_STALLED
    if view.asked != view.leader:
        return Condition.HEALTHY
    if view.tolerates <= 0:
        return Condition.NO_FAILURE_TOLERANCE
    if any(each.kind == "voter" and each.role == "away" for each in view.members):
        return Condition.MEMBER_DOWN
    return Condition.LEADER_UNHEALTHY if view.has_problem(APPLICATION_UNHEALTHY) else Condition.HEALTHY


def _is_moving(view: ClusterView) -> bool:
    """Return whether the routes may still be moving. A scrape would show that as an outage for a whole interval."""
    return view.label is not None and view.leader_for_s is not None and view.leader_for_s < MOVING_S
