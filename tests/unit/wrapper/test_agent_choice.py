"""Tests of the rules by which a wrapper chooses an agent, and accepts or rejects its cluster."""

import pytest

from raftq_k8s.wrapper.agent_choice import AgentChoice, AgentFailure

SERVER = ("raftq", 7480)
MEMBERS = [(f"10.0.0.{number}", 7480) for number in range(3)]
LATER = 5000.0


def respond(choice, cluster, now=0.0, *, is_success=True, is_resolved=True):
    """Let an agent of `cluster` respond at the chosen address, and return whether its response is accepted."""
    choice.begin_request(is_resolved=is_resolved)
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


@pytest.mark.parametrize(("own", "other"), [("a", "b"), ("a", None), (None, "b")])
def test_other_cluster_is_rejected_even_at_an_address_that_server_has_just_listed(own, other):
    choice = at_member(own)
    assert choice.begin_request() == own
    assert not respond(choice, other)
    assert (choice.cluster, choice.address) == (own, SERVER)


def test_own_cluster_is_accepted_at_a_members_address_for_ever():
    assert respond(at_member("a"), "a", 1e9)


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
    assert choice.begin_request() is None
    assert respond(choice, "recovered", LATER, is_success=False)
    assert choice.address in MEMBERS
    assert respond(choice, "recovered", 1e9)


@pytest.mark.parametrize("is_success", [False, True])
def test_response_of_server_without_an_id_does_not_end_the_protection(is_success):
    choice = AgentChoice([SERVER])
    respond(choice, "a")
    assert respond(choice, None, is_success=is_success)
    choice.address = MEMBERS[0]
    assert choice.begin_request() == "a"
    assert not respond(choice, None)


def test_server_that_was_still_starting_introduces_the_cluster_later():
    """An agent that belongs to no cluster yet names no ID, and lists no members."""
    choice = AgentChoice([SERVER])
    choice.begin_request()
    choice.learn(0.0, None, [], is_success=False)
    choice.fail(0.0, AgentFailure.DECLINED)
    assert choice.address == SERVER
    assert respond(choice, "a")
    assert returns(choice, lambda second: "a", 30) == [10, 20]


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
