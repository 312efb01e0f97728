"""Tests of the requests that a wrapper sends to the agents, and the orders that it sends to its watchdog."""

import pytest

from raftq_k8s.wrapper.election_client import KEEPS_MS, CandidateState

PLACE = {"container": "uid-a/main", "pod": "orders-a", "namespace": ""}
LEASE = 10_000


def wrapper(lease_ms=LEASE):
    return CandidateState(PLACE, "key", lease_ms, stop_timeout_ms=30_000.0, began_at=0.0)


def joined(token=None, previous=None):
    return {"token": token, "previous": previous, "namespace": "shop"}


def ask(made, answer, now=0.0):
    """Answer the wrapper's next request immediately with `answer`, and return the request."""
    request = made.next_request(now)
    made.answered(request, answer, now)
    return request


def running(now=0.0, lease_ms=LEASE):
    made = wrapper(lease_ms)
    ask(made, joined(token=7), now)
    ask(made, {"lease_ms": 0.9 * lease_ms, "stop": False}, now)
    return made


def test_grant_gives_no_time():
    made = wrapper()
    ask(made, joined(token=7))
    assert made.order() is None
    request = ask(made, {"lease_ms": 9000.0, "stop": False}, now=50.0)
    assert (request.action, request.body["hold_ms"]) == ("renew", 0.0)
    order = made.order()
    assert (order["start"], order["kill_at"]) == (1, 9050.0)
    assert order["environment"] == {"RAFTQ_ROLE": "leader", "RAFTQ_TERM": "7"}


def test_program_gets_the_variables_of_its_image():
    made = CandidateState(PLACE, "key", LEASE, 30_000.0, 0.0, {"LD_PRELOAD": "/a.so", "RAFTQ_TERM": "0"})
    ask(made, joined(token=7))
    ask(made, {"lease_ms": 9000.0, "stop": False})
    assert made.order()["environment"] == {"LD_PRELOAD": "/a.so", "RAFTQ_ROLE": "leader", "RAFTQ_TERM": "7"}


def test_candidate_that_waits_says_what_is_wrong_with_its_election(snapshot):
    made = wrapper()
    ask(made, {**joined(), "problem": "pods of 2 workloads are candidates"})
    assert "pods of 2 workloads are candidates" in made.doing
    ask(made, joined())
    assert "workloads" not in made.doing
    snapshot(made.doing)


def test_namespace_of_the_token_counts():
    made = running()
    assert made.next_request(0.0).body["namespace"] == "shop"


def test_program_is_asked_to_stop_before_its_lease_ends():
    order = running().order()
    assert 0.5 * LEASE < order["terminate_at"] < order["kill_at"] - 0.25 * LEASE


def test_late_renewal_is_answered_at_once():
    made = running()
    assert made.next_request(1000.0).body["hold_ms"] == 1000.0
    assert made.next_request(3000.0).body["hold_ms"] == 0.0


def test_earlier_start_is_reported_before_the_next_one():
    made = wrapper()
    assert ask(made, joined(previous=5)).action == "join"
    report = ask(made, {})
    assert (report.action, report.body) == ("stopped", {"token": 5, **PLACE, "namespace": "shop"})
    assert made.next_request(0.0).action == "join"


def test_each_start_has_a_key_of_its_own():
    """Otherwise a late report would stop a later start that was granted with the same fencing token."""
    made = running()
    made.ended()
    reported = ask(made, {}).body["key"]
    assert made.next_request(0.0).action == "join"
    assert made.next_request(0.0).body["key"] != reported


def test_end_of_the_program_is_reported_with_its_key():
    made = running()
    assert made.ends_start({"start": 1, "running": False, "exit": 0, "asked": False})
    made.ended()
    assert not made.is_released
    assert ask(made, {}).body == {"token": 7, "key": "key-0", "namespace": "shop"}
    assert made.is_released


def test_key_that_the_log_may_name_is_known_from_the_grant_to_the_report():
    made = wrapper()
    ask(made, joined(previous=5))
    assert made.unreported_key is None
    ask(made, {})
    ask(made, joined(token=7))
    assert made.unreported_key == "key-0"
    ask(made, {"lease_ms": 9000.0, "stop": False})
    made.ended()
    assert made.unreported_key == "key-0"
    ask(made, {})
    assert made.unreported_key is None


def test_program_that_stops_is_renewed_for_a_while():
    made = running()
    made.end(1000.0)
    assert made.order() == {"start": 0, "stop": 1, "kill_at": 9000.0, "extends": True}
    ask(made, {"lease_ms": 9000.0, "stop": False}, now=2000.0)
    assert made.order()["kill_at"] == 11_000.0
    assert made.next_request(27_999.0).action == "renew"
    ask(made, {"lease_ms": 9000.0, "stop": False}, now=27_000.0)
    assert made.order()["kill_at"] == 28_000.0  # the kubelet kills at 31,000, and the exit must be reported before then
    assert made.next_request(28_000.0) is None


def test_lost_program_has_one_second_to_stop():
    made = running()
    made.answered(made.next_request(1000.0), {"lease_ms": None, "stop": False}, 1000.0, 1500.0)
    assert made.order()["kill_at"] == 2500.0
    assert made.next_request(1500.0) is None


def test_log_tells_a_lost_lease_from_a_move(snapshot):
    made = running()
    ask(made, {"lease_ms": 9000.0, "stop": True}, now=1000.0)
    snapshot(made.doing)
    ask(made, {"lease_ms": None, "stop": False}, now=2000.0)
    snapshot(made.doing)


def test_lost_program_that_stops_already_has_one_second_left():
    made = running()
    ask(made, {"lease_ms": 9000.0, "stop": True}, now=1000.0)
    ask(made, {"lease_ms": None, "stop": False}, now=2000.0)
    assert made.order() == {"start": 0, "stop": 1, "kill_at": 3000.0, "extends": True}


@pytest.mark.parametrize("has_run", [True, False])
def test_end_of_a_lost_start_is_reported(has_run):
    """The lost start may become the current one again if the next start is not committed."""
    made = running() if has_run else wrapper()
    if not has_run:
        ask(made, joined(token=7))
    ask(made, {"lease_ms": None, "stop": False})
    if has_run:
        made.ended()
    assert ask(made, {}).body["token"] == 7
    assert made.next_request(0.0).action == "join"


def test_moved_program_stops_and_waits_again():
    made = running()
    ask(made, {"lease_ms": 9000.0, "stop": True}, now=1000.0)
    assert made.order()["start"] == 0
    assert made.ends_start({"start": 0, "stop": 1})
    made.ended()
    assert [ask(made, {}).action, made.next_request(0.0).action] == ["stopped", "join"]


def test_late_answer_to_an_order_to_stop_ends_no_later_start():
    made = running()
    ask(made, {"lease_ms": 9000.0, "stop": True})
    assert made.ends_start({"start": 1, "running": False, "exit": 0, "asked": True})
    made.ended()
    for answer in ({}, joined(token=8), {"lease_ms": 9000.0, "stop": False}):
        ask(made, answer)
    assert made.order()["start"] == 2
    assert not made.ends_start({"start": 0, "stop": 1})


def test_start_that_is_to_be_moved_does_not_begin():
    made = wrapper()
    ask(made, joined(token=7))
    ask(made, {"lease_ms": 9000.0, "stop": True})
    assert made.order() is None
    assert made.next_request(0.0).action == "stopped"


def test_wrapper_that_ends_joins_no_more():
    made = wrapper()
    made.end(0.0)
    assert made.next_request(0.0) is None
    assert made.is_released


def test_program_that_keeps_running_outlasts_every_outage():
    made = running(lease_ms=KEEPS_MS)
    assert made.order()["terminate_at"] > 10**11  # three years
    assert made.order()["stop_timeout_ms"] == 30_000.0
    assert made.order()["start_by"] == 5000.0


def test_program_that_keeps_running_is_renewed_as_often_as_others():
    waiting = wrapper(KEEPS_MS).next_request(0.0)
    assert (waiting.body["stops_within_ms"], waiting.body["hold_ms"]) == (KEEPS_MS, 5000.0)
    renewal = running(lease_ms=KEEPS_MS).next_request(10**9)
    assert (renewal.body["hold_ms"], renewal.timeout_ms) == (1000.0, 2000.0)


def test_program_that_keeps_running_stops_when_it_is_to():
    made = running(lease_ms=KEEPS_MS)
    ask(made, {"lease_ms": 0.9 * KEEPS_MS, "stop": True}, now=1000.0)
    assert made.order() == {"start": 0, "stop": 1, "kill_at": 31_000.0, "extends": True}
