"""The routing problems in the view of the cluster."""

import pytest

from raftq_k8s.api.cluster_view import Answer, StatusReport, summarize
from raftq_k8s.controllers.handover.decision import StayReason
from raftq_k8s.node.status import MemberStatus, RaftRole
from raftq_k8s.status.verdict.facts import HealthReport

LEADER, FOLLOWER = "raftq-0", "raftq-1"
MEMBERS = [MemberStatus(name, "i", "voter", True, None, None, None, None, None) for name in (LEADER, FOLLOWER)]
HEALTHY = HealthReport(True, True, (LEADER,))


def view(leader, follower=HEALTHY, problems=None):
    answers = {
        name: Answer(0.0, StatusReport(name, role=role, term=1, leader=LEADER, health=health), MEMBERS, ())
        for name, role, health in ((LEADER, RaftRole.LEADER, leader), (FOLLOWER, RaftRole.FOLLOWER, follower))
    }
    return summarize(FOLLOWER, answers, problems or {}, 0.0, 0.0)


@pytest.mark.parametrize(
    ("health", "codes"),
    [
        (HEALTHY, []),
        (HealthReport(), []),  # outside of Kubernetes
        (HealthReport(False, None, ()), ["leader-pod-not-ready", "no-leader-endpoint"]),
        (HealthReport(True, False, (LEADER,)), ["leader-application-unhealthy"]),
        (HealthReport(True, None, ()), ["no-leader-endpoint"]),
    ],
)
def test_problems_come_from_the_report_of_the_leader(health, codes):
    assert [problem.code for problem in view(health).routing_problems] == codes


def test_unready_follower_is_shown_but_is_no_routing_problem():
    found = view(HEALTHY, HealthReport(False, False, (LEADER,)))
    assert [(each.pod_ready, each.application_healthy) for each in found.members] == [(True, True), (False, False)]
    assert found.routing_problems == ()


def test_old_report_of_a_leader_that_does_not_answer_is_not_used():
    found = view(HEALTHY, HealthReport(False, None, ()), {LEADER: "it does not respond"})
    assert found.members[0].pod_ready is None
    assert [problem.code for problem in found.routing_problems] == ["no-leader-endpoint"]


@pytest.mark.parametrize("reason", StayReason)
def test_problem_names_the_pod_and_why_the_leadership_stays(reason):
    problem = view(HealthReport(False, None, (), reason.value)).routing_problems[0]
    assert problem.handover_blocked == reason
    assert LEADER in problem.message
    assert reason.description in problem.message


def test_follower_reports_the_missing_endpoint_if_the_leader_has_lost_the_api():
    found = view(HealthReport(), HealthReport(True, None, ()))
    assert [problem.code for problem in found.routing_problems] == ["no-leader-endpoint"]
