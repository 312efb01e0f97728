"""Tests of the rules by which a wrapper chooses an agent, and accepts or rejects its cluster."""

import pytest

from raftq_k8s.run.agent_choice import AgentChoice, AgentFailure

SERVER = ("raftq", 7480)
MEMBERS = [(f"10.0.0.{number}", 7480) for number in range(3)]
LATER = 5000.0


def respond(choice, cluster, now=0.0, *, is_success=True, is_resolved=True):
    """Let an agent of `cluster` respond at the chosen address, and return whether its response is accepted."""
    choice.begin_request(now, is_resolved=is_resolved)
    if is_accepted := choice.accepts(cluster):
        choice.learn(now, cluster, MEMBERS, is_success=is_success)
    else:
        choice.reject(cluster)
    if not (is_accepted and is_success):
        choice.fail(now, AgentFailure.DECLINED if is_accepted else AgentFailure.NO_AGENT)
    return is_accepted


def at_member(cluster="a"):
    """Return a wrapper that has heard from `cluster` at time 0, and has then turned to the first member."""
    choice = AgentChoice([SERVER])
    respond(choice, cluster)
    choice.fail(0.0, AgentFailure.NO_AGENT)
    assert choice.address == MEMBERS[0]
    return choice


@pytest.mark.parametrize(("own", "other", "now"), [("a", "b", 0.0), ("a", None, LATER), (None, "b", LATER)])
def test_other_cluster_at_a_members_address_is_rejected(own, other, now):
    choice = at_member(own)
    assert choice.begin_request(now) == own
    assert not respond(choice, other, now)
    assert (choice.cluster, choice.address) == (own, SERVER)


@pytest.mark.parametrize("cluster", ["a", None])
def test_own_cluster_is_accepted_at_a_members_address_for_ever(cluster):
    assert respond(at_member(cluster), cluster, 1e9)


def test_address_of_another_cluster_is_forgotten():
    choice = at_member()
    respond(choice, "b")
    assert MEMBERS[0] not in choice.members


def test_address_of_an_agent_that_names_no_cluster_is_kept():
    """The agent may still be starting."""
    choice = at_member()
    respond(choice, None, LATER)
    assert MEMBERS[0] in choice.members


def test_recovered_cluster_at_the_same_addresses_is_accepted_through_server():
    choice = at_member()
    assert not respond(choice, "recovered", LATER)
    assert choice.begin_request(LATER) is None
    assert respond(choice, "recovered", LATER, is_success=False)
    assert choice.address in MEMBERS
    assert respond(choice, "recovered", 1e9)


@pytest.mark.parametrize(("before", "after"), [("a", None), (None, "a")], ids=["rollback", "upgrade"])
def test_member_of_another_version_is_accepted_just_after_it_was_listed(before, after):
    choice = at_member(before)
    assert respond(choice, after, 1500.0)
    assert choice.cluster == after


def test_leader_that_an_old_server_lists_may_belong_to_a_new_cluster():
    choice = AgentChoice([SERVER])
    respond(choice, "a")
    respond(choice, None, LATER, is_success=False)
    assert choice.begin_request(LATER) is None
    assert respond(choice, "recovered", LATER)


def test_error_without_an_id_does_not_end_the_protection():
    choice = AgentChoice([SERVER])
    respond(choice, "a")
    respond(choice, None, is_success=False)
    assert not respond(choice, None, LATER)


def test_doubtful_response_does_not_prolong_the_trust_in_listed_members():
    choice = at_member()
    assert respond(choice, None, 1500.0, is_success=False)
    assert not respond(choice, None, 3000.0)


def test_renewals_at_a_members_address_do_not_prolong_the_trust_in_listed_members():
    """Agents keep listing a dead member's address, which an agent of version 0.2.0 may have inherited long ago."""
    choice = at_member()
    assert respond(choice, "a", LATER, is_success=False)
    assert choice.address == MEMBERS[1]
    assert not respond(choice, None, LATER)


def test_address_that_only_a_member_has_listed_must_name_the_cluster():
    choice, other = at_member(), ("10.1.0.1", 7480)
    choice.begin_request(0.0)
    choice.learn(0.0, None, [other], is_success=False)
    choice.fail(0.0, AgentFailure.DECLINED, other)
    assert choice.address == other
    assert not respond(choice, None)


def test_members_introduce_the_first_id_without_server():
    choice = at_member(None)
    assert respond(choice, None, LATER, is_success=False)
    assert respond(choice, "a", LATER)


@pytest.mark.parametrize("behind_server", ["a", None])
@pytest.mark.parametrize("leader", MEMBERS[1:])
def test_leader_of_version_0_2_0_is_reached_through_server_in_the_next_round(behind_server, leader):
    choice, now, rounds = at_member(), LATER, 0
    while True:
        cluster = {leader: None, SERVER: behind_server}.get(choice.address, "a")
        choice.begin_request(now)
        if not choice.accepts(cluster):
            choice.reject(cluster)
            choice.fail(now, AgentFailure.NO_AGENT)
        elif choice.address == leader:
            break
        else:
            choice.learn(now, cluster, sorted(MEMBERS, key=lambda each: each != leader), is_success=False)
            choice.fail(now, AgentFailure.DECLINED, leader)
        if choice.begins_round:
            now, rounds = now + 1000.0, rounds + 1  # the longest pause between rounds
        assert rounds <= 1


def test_outdated_address_of_server_introduces_no_cluster():
    choice = AgentChoice([SERVER])
    respond(choice, "a")
    assert not respond(choice, "b", is_resolved=False)


def returns(choice, cluster_at, seconds):
    """Ask once a second, and return the seconds at which the wrapper goes back to `--server`."""
    found, cluster = [], choice.cluster
    for second in range(1, seconds):
        if choice.return_to_server(1000.0 * second):
            assert choice.address == SERVER
            found.append(second)
            cluster = cluster_at(second)
        assert respond(choice, cluster, 1000.0 * second)
    return found


def test_server_is_asked_again_whenever_the_time_has_doubled():
    choice = AgentChoice([SERVER])
    respond(choice, "a")
    assert returns(choice, lambda second: "a", 400) == [10, 20, 40, 80, 160, 320]


@pytest.mark.parametrize("wrong_s", [5, 60, 81, 600])
def test_wrapper_leaves_a_cluster_that_server_led_to_by_mistake(wrong_s):
    choice = AgentChoice([SERVER])
    respond(choice, "b")
    returns(choice, lambda second: "b" if second <= wrong_s else "a", 2 * wrong_s + 1)
    assert choice.cluster == "a"


def test_failed_return_to_server_is_repeated_with_the_next_given_address():
    choice = AgentChoice([SERVER, second := ("other-name", 7480)])
    respond(choice, "a")
    assert choice.return_to_server(100_000.0)
    choice.fail(100_000.0, AgentFailure.NO_AGENT)
    assert respond(choice, "a", 100_000.0)
    assert choice.return_to_server(110_000.0)
    assert choice.address == second


def test_hint_at_an_agent_that_has_just_timed_out_is_skipped_until_the_others_have_failed():
    choice = at_member()
    choice.fail(0.0, AgentFailure.TIMEOUT)
    respond(choice, "a")
    asked = []
    for _ in range(3):
        choice.fail(0.0, AgentFailure.DECLINED, leader=MEMBERS[0])
        asked.append(choice.address)
    assert asked == [MEMBERS[1], MEMBERS[2], MEMBERS[0]]


def test_server_follows_each_member_that_cannot_be_reached():
    choice, asked = at_member(), []
    for _ in range(5):
        choice.fail(0.0, AgentFailure.NO_AGENT)
        asked.append(choice.address)
    assert asked == [SERVER, MEMBERS[1], SERVER, MEMBERS[2], SERVER]
    assert choice.begins_round
