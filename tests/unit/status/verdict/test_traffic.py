"""The verdict on the traffic follows from what the agents report, and claims no more than they know.

`tests/monitoring/test_verdicts.py` has the table of situations.
"""

from copy import replace

import pytest

from raftq_k8s.api.cluster_view import Answer, StatusReport, summarize
from raftq_k8s.node.status import MemberStatus, RaftRole
from raftq_k8s.status.routing import Outage
from raftq_k8s.status.verdict.condition import Condition, find_condition, judge_scrape
from raftq_k8s.status.verdict.facts import MOVING_S, HealthReport, LabelReport
from raftq_k8s.status.verdict.traffic import NO_READY_LEADER, TrafficState, judge_traffic
from tests.support.cli.cluster_views import cluster

NAMES = A, B, C = "web-0", "web-1", "web-2"
LABELLED = LabelReport(leaders=(A,))
HELD = LabelReport(leaders=(B,), held=True)


def view(endpoints=(A,), *, leader=A, unready=(), away=(), healthy=None, label=LABELLED, outages=None, stale=()):
    """Return the view of `B`. `outages` maps members to what they report, and the reports of `stale` are old."""
    members = [MemberStatus(name, "i", "voter", name not in away, None, None, None, None, None) for name in NAMES]

    def answer(name):
        ready = None if endpoints is None else name not in unready
        health = HealthReport(ready, healthy, endpoints, outage=(outages or {}).get(name))
        role = RaftRole.LEADER if name == leader else RaftRole.FOLLOWER
        status = StatusReport(name, "c", role=role, leader=leader, version="1", label=label, health=health)
        return Answer(-5.0 if name in stale else 0.0, replace(status, leaderless_ms=4000.0), members, ())

    return summarize(B, {name: answer(name) for name in NAMES if name not in away}, {}, 0.0, 0.0)


@pytest.mark.parametrize(
    "seen",
    [
        pytest.param(view(None, leader=None, away=[A, C], label=HELD), id="holder without the API"),
        pytest.param(view((C,), leader=None, away=[A, C], label=HELD), id="holder is fenced"),
        pytest.param(view(leader=None, away=[A, C]), id="follower"),
        pytest.param(view(None, label=None, leader=None, away=[A, C]), id="outside Kubernetes"),
        pytest.param(replace(view(leader=None), cluster=None), id="agent with an empty volume"),
    ],
)
def test_agent_that_may_be_cut_off_claims_nothing(seen, snapshot):
    assert judge_traffic(seen).state is TrafficState.UNKNOWN
    snapshot(judge_traffic(seen).sentence_without_time())


def test_unready_agent_that_may_be_cut_off_does_not_deny_the_traffic():
    """With a wrong readiness probe, the others may have an unready leader that answers."""
    assert judge_traffic(view((), leader=None, unready=NAMES, away=[A, C])).headline == NO_READY_LEADER


@pytest.mark.parametrize(("problem", "state"), [(None, TrafficState.DOWN), ("timeout", TrafficState.UNKNOWN)])
def test_voter_that_responds_but_cannot_vote_is_not_part_of_an_unseen_quorum(problem, state):
    stopped = {"role": "away", "waiting_for": "its volume is full", "problem": problem}
    seen = cluster(by_member={1: stopped, 2: {"role": "away"}}, leader=None, tolerates=-1)
    assert judge_traffic(seen).state is state


def test_restarted_agent_does_not_shorten_the_outage():
    outages = {A: Outage(2, True), B: Outage(3, True), C: Outage(90, False)}
    assert judge_traffic(view((), outages=outages)).outage == Outage(90, False)


def test_old_report_does_not_lengthen_the_outage():
    outages = {B: Outage(1, False), C: Outage(90, False)}
    assert judge_traffic(view((), outages=outages, stale=[C])).outage == Outage(1, False)


@pytest.mark.parametrize(
    ("leader_for_s", "state", "condition"),
    [
        (MOVING_S - 1, TrafficState.UNKNOWN, Condition.HEALTHY),
        (MOVING_S, TrafficState.DOWN, Condition.NO_LEADER_ENDPOINT),
    ],
)
def test_metrics_show_no_outage_while_the_routes_move(leader_for_s, state, condition):
    seen = replace(view(()), leader_for_s=leader_for_s)
    assert (judge_scrape(seen).state, find_condition(seen, has_lost_api=False)) == (state, condition)
