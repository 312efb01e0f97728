"""When a closed port shows that the application has crashed, and what the leader then does."""

import asyncio
import errno
import logging

import pytest

from raftq_k8s.config.settings import AgentConfig
from raftq_k8s.controllers.handover import listener_watch
from raftq_k8s.controllers.handover.decision import HandOver, KeepLeadership, LeaderHealth, decide_handover
from raftq_k8s.controllers.handover.health_history import ROLE_CHANGE_S
from raftq_k8s.controllers.handover.listener_watch import ListenerWatch
from raftq_k8s.controllers.handover.listeners import (
    FOLLOWER_INTERVAL_S,
    FORGET_AFTER_S,
    NEW_LEADER_S,
    ListenerHistory,
    Listeners,
)
from raftq_k8s.controllers.handover.peer_health import PeerHealth
from raftq_k8s.controllers.handover.transfer_target import READY, Peer, PodHealth
from raftq_k8s.status.routing import PortReport
from tests.support.waiting import until

PORT = 8080
PORTS = frozenset({PORT})
DEFAULT_S = AgentConfig().closed_port_tolerance_ms / 1000


class Member:
    """A member whose application has listened while it followed."""

    def __init__(self, tolerance_s=DEFAULT_S, *, pod_age_s=0.0, has_followed=True):
        self.now, self.pod_age_s = 0.0, pod_age_s
        self.history = ListenerHistory(self.now, tolerance_s)
        if has_followed:
            self.check(True, leads=False)

    def check(self, is_open, *, after_s=0.0, leads=True):
        self.now += after_s
        self.history.observe(self.now, {PORT: is_open}, leads=leads, pod_age_s=self.pod_age_s)
        return self.history.listeners

    def settle(self):
        """Lead for so long that the tolerance of a new leader has ended."""
        self.check(True)
        self.check(True, after_s=NEW_LEADER_S)
        return self

    def loses_port(self, after_s, gap_s):
        """Lead, and check punctually until a gap has ended. Return whether the port was ever lost."""
        listeners, closes_at = self.check(True), self.now + after_s
        while self.now < closes_at + gap_s and not listeners.lost:
            at = self.now + self.history.next_check_s
            listeners = self.check(not closes_at <= at < closes_at + gap_s, after_s=self.history.next_check_s)
        return bool(listeners.lost)


PHASES_S = [1 + step / 1000 for step in range(0, 50, 7)]


@pytest.mark.parametrize("tolerance_s", [0.001, DEFAULT_S, 0.3, 5.0])
def test_gap_within_the_tolerance_is_ignored_whenever_it_begins(tolerance_s):
    assert not any(Member(tolerance_s).settle().loses_port(at, 0.99 * tolerance_s) for at in PHASES_S)


@pytest.mark.parametrize(("tolerance_s", "gap_s"), [(DEFAULT_S, 0.115), (0.3, 0.41), (5.0, 5.11)])
def test_longer_gap_is_a_loss_whenever_it_begins(tolerance_s, gap_s):
    assert all(Member(tolerance_s).settle().loses_port(at, gap_s) for at in PHASES_S)


def test_short_gaps_do_not_add_up():
    member = Member().settle()
    assert not any(member.loses_port(0.04, 0.9 * DEFAULT_S) for _ in range(20))


def test_stall_during_a_gap_is_no_evidence():
    member = Member().settle()
    member.check(False)
    assert not member.check(False, after_s=10.0).lost
    assert not member.check(True, after_s=0.01).lost


def test_slow_agent_still_finds_a_port_that_stays_closed():
    member = Member().settle()
    assert [bool(member.check(False, after_s=1.0).lost) for _ in range(5)] == [False] * 4 + [True]


def test_port_that_has_never_listened_is_not_lost():
    member = Member(has_followed=False)
    assert {member.check(False, after_s=0.05) for _ in range(100)} == {Listeners()}


def test_follower_loses_a_port_immediately_and_forgets_it_later():
    member = Member()
    assert member.check(False, leads=False).crashed_ports() == PORTS
    assert member.check(False, after_s=FORGET_AFTER_S - 1, leads=False).crashed_ports() == PORTS
    assert member.check(False, after_s=1, leads=False) == Listeners()


def test_new_leader_tolerates_a_restart_but_loses_a_port_that_stays_closed():
    assert not Member().loses_port(0.1, NEW_LEADER_S - 0.2)
    assert Member().loses_port(0.1, NEW_LEADER_S)


def test_port_that_was_lost_before_the_election_gets_no_wider_tolerance():
    member = Member()
    member.check(False, leads=False)
    assert [member.check(False, after_s=0.02).lost for _ in range(5)][-1] == PORTS


def test_leader_forgets_a_lost_port():
    member = Member().settle()
    assert member.loses_port(1, 1)
    assert member.check(False, after_s=FORGET_AFTER_S) == Listeners()


def test_leader_does_not_forget_a_port_while_it_tolerates_the_gap():
    assert Member(2 * FORGET_AFTER_S).loses_port(1, 3 * FORGET_AFTER_S)


def test_leader_remembers_a_lost_port_while_another_member_listens_on_it():
    member = Member().settle()
    assert member.loses_port(1, 1)
    for _ in range(10):
        member.history.remember(PORTS, member.now)
        assert member.check(False, after_s=FORGET_AFTER_S - 1).crashed_ports() == PORTS
    assert member.check(True) == Listeners(open=PORTS, as_follower=PORTS)


def test_port_that_has_listened_only_in_the_leader_counts_if_another_member_says_so():
    member = Member(has_followed=False).settle()
    assert member.loses_port(1, 1)
    assert member.history.listeners.crashed_ports() == set()
    assert member.history.listeners.crashed_ports(PORTS) == PORTS


def test_listener_of_a_recent_leader_does_not_make_the_port_count():
    member = Member(has_followed=False)
    member.check(True)
    member.check(True, after_s=500, leads=False)
    assert not member.check(True, after_s=ROLE_CHANGE_S, leads=False).as_follower
    assert member.check(True, after_s=1, leads=False).as_follower == PORTS


def test_restarted_agent_assumes_that_its_pod_has_just_led():
    member = Member(pod_age_s=1000.0)
    assert not member.history.listeners.as_follower
    assert member.check(True, after_s=ROLE_CHANGE_S + 1, leads=False).as_follower == PORTS


def test_only_a_leader_with_an_open_port_checks_often():
    member = Member()
    assert member.history.next_check_s == FOLLOWER_INTERVAL_S
    member.check(True)
    assert member.history.next_check_s < FOLLOWER_INTERVAL_S
    member.history.observe(1.0, {9090: False}, leads=True, pod_age_s=0.0)
    assert (member.history.listeners, member.history.next_check_s) == (Listeners(), FOLLOWER_INTERVAL_S)


LISTENING = Peer(name="raftq-2", open_ports=PORTS)


def decide(*peers, handovers=(), **leader):
    return decide_handover(LeaderHealth(**{"pod": READY, "closed_ports": PORTS, **leader}), peers, handovers)


@pytest.mark.parametrize(
    "other",
    [{}, {"open_ports": frozenset({9090})}, {"open_ports": PORTS, "pod": PodHealth(ready=False)}],
    ids=["no port reported", "another port", "not Ready"],
)
def test_successor_is_ready_and_listens_on_the_closed_port(other):
    peer = Peer(name="raftq-1", **other)
    assert decide(peer, LISTENING) == HandOver("raftq-2", "application-unhealthy")
    assert decide(peer) == KeepLeadership("no-successor")
    assert decide(peer, label_holder="raftq-1") == KeepLeadership("no-successor")


def test_any_closed_port_on_which_the_successor_listens_causes_the_handover():
    assert decide(LISTENING, closed_ports=PORTS | {80}) == HandOver("raftq-2", "application-unhealthy")


def test_unready_pod_with_a_closed_port_hands_over_to_a_member_that_reports_no_port():
    assert decide(Peer(name="raftq-1"), pod=PodHealth(ready=False)) == HandOver("raftq-1", "pod-not-ready")


def test_pause_and_back_off_apply_to_a_closed_port():
    assert decide(LISTENING, paused=True) == KeepLeadership("paused")
    assert decide(LISTENING, handovers=[5.0], leader_for_s=5.0) == KeepLeadership("back-off")


def test_closed_port_of_a_terminating_pod_is_left_to_the_shutdown():
    assert decide(LISTENING, pod=PodHealth(ready=True, terminating=True)) is None


def test_listeners_reach_the_leader_in_headers_that_are_absent_without_ports():
    health = PeerHealth(listeners=Listeners(frozenset({80, 443}), PORTS, frozenset({80, PORT})))
    assert PeerHealth.from_response(200, health.headers()) == health
    assert not any("Ports" in name for name in PeerHealth().headers())


@pytest.mark.parametrize(("code", "expected_attempts"), [(errno.EPROTONOSUPPORT, 1), (errno.EMFILE, 10)])
def test_socket_table_is_retried_only_after_a_temporary_error(monkeypatch, caplog, code, expected_attempts):
    attempts = []

    def refuse():
        attempts.append(code)
        raise OSError(code, "refused")

    monkeypatch.setattr(listener_watch, "SocketTable", refuse)
    watch = ListenerWatch([], DEFAULT_S, ports=lambda: PORTS, leads=lambda: True, pod_age_s=lambda: 0.0)
    for _ in range(10):
        watch.check()
    assert watch.listeners == Listeners()
    assert watch.report(1000.0) == PortReport(is_available=expected_attempts > 1)
    assert len(attempts) == expected_attempts
    assert [record.levelno for record in caplog.records] == [logging.WARNING]


async def test_port_that_has_never_listened_does_not_wake_the_task_of_an_idle_leader(monkeypatch):
    reads, checks = [], []
    watch = ListenerWatch([], DEFAULT_S, ports=set, leads=lambda: True, pod_age_s=lambda: checks.append(1) or 0.0)
    monkeypatch.setattr(watch, "_read", lambda: reads.append(1) or {PORT: True, 9090: False})
    task = asyncio.create_task(watch.run())
    try:
        await until(lambda: len(reads) > 3, "several reads of the socket table")
    finally:
        task.cancel()
    assert len(checks) == 1
