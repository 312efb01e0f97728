"""The verdict on the traffic follows from what the agents report, and claims no more than they know."""

import pytest
from msgspec.structs import replace

from raftq_k8s.api.cluster_view import Answer, LabelReport, StatusReport, summarize
from raftq_k8s.api.routing_health import HealthReport
from raftq_k8s.api.traffic import TrafficState, judge_traffic
from raftq_k8s.models.outage import Outage
from raftq_k8s.node.status import MemberStatus, RaftRole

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


SITUATIONS = {
    "healthy": (view(), TrafficState.OK),
    "unready follower": (view(unready=[B]), TrafficState.OK),
    "unready leader": (view((), unready=[A], outages={B: Outage(3, False)}), TrafficState.DOWN),
    "all unready": (view((), unready=NAMES, outages={B: Outage(45, True)}), TrafficState.DOWN),
    "no label": (view(()), TrafficState.DOWN),
    "election": (view((), leader=None, away=[A]), TrafficState.DOWN),
    "unhealthy application": (view(healthy=False), TrafficState.IMPAIRED),
    "two labels": (view((A, C)), TrafficState.IMPAIRED),
    "label lags": (view((C,)), TrafficState.IMPAIRED),
    "lost node": (view(leader=None, away=[A]), TrafficState.IMPAIRED),
    "held label": (view((B,), leader=None, away=[A, C], label=HELD), TrafficState.IMPAIRED),
    "holder is cut off": (view(None, leader=None, away=[A, C], label=HELD), TrafficState.UNKNOWN),
    "holder is fenced": (view((C,), leader=None, away=[A, C], label=HELD), TrafficState.UNKNOWN),
    "agent is cut off": (view(leader=None, away=[A, C]), TrafficState.UNKNOWN),
    "no Kubernetes API": (view(None), TrafficState.UNKNOWN),
    "outside": (view(None, label=None), TrafficState.UNLABELLED),
    "outside, unhealthy": (view(None, label=None, healthy=False), TrafficState.IMPAIRED),
    "outside, election": (view(None, label=None, leader=None), TrafficState.DOWN),
    "outside, cut off": (view(None, label=None, leader=None, away=[A, C]), TrafficState.UNKNOWN),
}


@pytest.mark.parametrize("name", SITUATIONS)
def test_state_follows_from_the_reports(name):
    seen, state = SITUATIONS[name]
    assert judge_traffic(seen).state is state


def test_sentences(snapshot):
    verdicts = {name: judge_traffic(seen) for name, (seen, _) in SITUATIONS.items()}
    snapshot("\n".join(f"{name:22} {each.sentence('{:g} s'.format)}" for name, each in verdicts.items()))


@pytest.mark.parametrize("name", ["healthy", "all unready", "unhealthy application", "held label"])
def test_older_agents_give_the_same_verdict_without_a_time(name):
    seen, _ = SITUATIONS[name]
    older = replace(seen, leader_endpoints=None, outage=None)
    assert judge_traffic(older) == replace(judge_traffic(seen), outage=None)


def test_restarted_agent_does_not_shorten_the_outage():
    outages = {A: Outage(2, True), B: Outage(3, True), C: Outage(90, False)}
    assert judge_traffic(view((), outages=outages)).outage == Outage(90, False)


def test_old_report_does_not_lengthen_the_outage():
    outages = {B: Outage(1, False), C: Outage(90, False)}
    assert judge_traffic(view((), outages=outages, stale=[C])).outage == Outage(1, False)
