"""The rules by which the proxy chooses a leader from the reports of several agents."""

import math
from itertools import permutations

import pytest

from raftq_k8s.proxy.leader_choice import FORGET_TERM_S, LeaderChoice, ListedMember

LOCAL, A, B, C = "http://local", "a:1", "b:1", "c:1"


@pytest.fixture
def choice():
    choice = LeaderChoice([LOCAL], max_age_s=3)
    choice.members_reported(LOCAL, [ListedMember(each[0], each) for each in (A, B, C)])
    choice.leader_reported(LOCAL, A, term=5, now=0)
    return choice


@pytest.mark.parametrize("reports", list(permutations([(LOCAL, A, 5), (B, B, 6), (C, None, 7)])))
def test_leader_with_the_highest_term_wins_in_any_order(choice, reports):
    for report in reports:
        choice.leader_reported(*report, now=1)
    assert (choice.leader, choice.is_confirmed(1)) == (B, True)


def test_confirmation_of_a_silent_agent_expires(choice):
    assert (choice.is_confirmed(2.9), choice.is_confirmed(3), choice.leader) == (True, False, A)


def test_leader_is_confirmed_until_the_last_agent_withdraws(choice):
    choice.leader_reported(B, A, 5, now=0)
    choice.agent_lost(LOCAL, now=1)
    assert choice.is_confirmed(1)
    choice.leader_reported(B, None, 5, now=1)
    assert not choice.is_confirmed(1)


def test_lower_term_wins_only_long_after_the_last_confirmation(choice):
    choice.agent_lost(LOCAL, now=2)
    choice.leader_reported(B, B, 1, now=1.9 + FORGET_TERM_S)
    assert choice.leader == A
    choice.leader_reported(B, B, 1, now=2 + FORGET_TERM_S)
    assert choice.leader == B


def test_single_announcement_of_a_recreated_cluster_wins_when_the_old_term_expires():
    choice = LeaderChoice([LOCAL], max_age_s=math.inf)
    choice.leader_reported(LOCAL, A, 5, now=0)
    choice.agent_lost(LOCAL, now=10)
    choice.leader_reported(LOCAL, B, 1, now=11)
    choice.reconsider(9.9 + FORGET_TERM_S)
    assert choice.leader == A
    choice.reconsider(10 + FORGET_TERM_S)
    assert choice.leader == B


@pytest.mark.parametrize("correct", [lambda it: it.agent_lost(C, now=2), lambda it: it.leader_reported(C, None, 6, 2)])
def test_outdated_report_of_a_lower_term_never_wins(choice, correct):
    choice.leader_reported(C, B, 4, now=1)
    correct(choice)
    choice.reconsider(10 * FORGET_TERM_S)
    assert choice.leader == A


def test_holder_is_confirmed_for_as_long_as_it_reports_its_label(choice):
    choice.leader_reported(LOCAL, None, 7, now=1)
    choice.holder_reported(A, A, 5, now=60)
    assert (choice.leader, choice.is_confirmed(62), choice.is_confirmed(63)) == (A, True, False)


def test_holder_never_replaces_a_higher_term(choice):
    choice.leader_reported(B, B, 6, now=1)
    choice.agent_lost(B, now=1)
    choice.holder_reported(A, A, 5, now=1 + 10 * FORGET_TERM_S)
    assert (choice.leader, choice.is_confirmed(1 + 10 * FORGET_TERM_S)) == (B, False)


def test_report_about_a_former_leader_does_not_confirm_its_successor(choice):
    choice.leader_reported(B, B, 6, now=1)
    choice.agent_lost(B, now=1)
    assert not choice.is_confirmed(1)


def test_agent_of_another_cluster_at_a_members_address_is_ignored(choice):
    choice.members_reported(B, [ListedMember("b", "other:1", "10.0.0.9")])
    choice.leader_reported(B, "other:1", 99, now=1)
    assert (choice.leader, choice.members["b"], choice.pod_ip(B)) == (A, B, None)


def test_members_survive_a_restart_of_the_agent_but_not_their_removal(choice):
    choice.members_reported(LOCAL, [])
    choice.members_reported(LOCAL, [ListedMember("a", A), ListedMember("b"), ListedMember("d")])
    assert choice.members == {"a": A, "b": B}


def test_members_own_address_takes_precedence_until_its_agent_is_lost(choice):
    choice.members_reported(C, [ListedMember("b", B, "fd00::2")])
    choice.members_reported(B, [ListedMember("b", B, "10.0.0.2")])
    assert choice.pod_ip(B) == "10.0.0.2"
    choice.agent_lost(B, now=1)
    assert choice.pod_ip(B) == "fd00::2"
