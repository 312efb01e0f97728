"""Tests how the benchmarks of the proxy and of the routes turn recorded requests into figures."""

import pytest

from benchmarks.shared.connection_outcomes import (
    Death,
    Departure,
    LeaderChange,
    Request,
    Visit,
    evaluate,
    evaluate_route,
)

TO_B = [LeaderChange(10, "b")]
FROM_A = [Departure(10, "a")]
DEATH = Death(killed_at=8, refused_at=8.1)


def test_move_ends_with_the_first_answer_of_the_new_leader() -> None:
    kept = [Request(10, 11, "a"), Request(11, 12, None, True), Request(12, 13, "b"), Request(13, 14, "b")]
    outcome = evaluate([], kept, TO_B)
    assert (outcome.moved_s, outcome.stayed, outcome.reconnects) == (3, False, 1)


def test_connection_that_stays_on_the_former_leader_has_no_time() -> None:
    outcome = evaluate([], [Request(8, 9, "a"), Request(11, 12, "a")], TO_B)
    assert (outcome.moved_s, outcome.stayed) == (None, True)


def test_slowest_move_of_a_rollout_counts() -> None:
    kept = [Request(10, 11, "b"), Request(20, 21, "b"), Request(23, 24, "a")]
    assert evaluate([], kept, [*TO_B, LeaderChange(20, "a")]).moved_s == 4


@pytest.mark.parametrize(
    ("at", "pod", "stale_s"), [(9, "a", 0), (12, "a", 2), (21, "a", 11), (21, "b", 1), (21, "c", 0)]
)
def test_answer_is_stale_from_the_election_that_deposed_its_pod(at: float, pod: str, stale_s: float) -> None:
    assert evaluate([Visit(Request(at - 1, at, pod))], [], [*TO_B, LeaderChange(20, "c")]).stale_s == stale_s


def test_failures_in_front_of_the_pods_are_counted_separately() -> None:
    requests = [Request(1, 2, "a"), Request(1, 2, None, was_connected=False), Request(1, 2, None, was_cut=True)]
    outcome = evaluate([Visit(each) for each in requests], [], TO_B)
    assert (outcome.opened, outcome.failed, outcome.unconnected) == (3, 2, 1)


def test_connection_that_the_dying_application_accepted_counts_as_open() -> None:
    visit = Visit(Request(8, 8.1, None, was_cut=True), retry=Request(8.1, 12, "b"))
    outcome = evaluate([visit], [Request(8, 11, "b")], TO_B, DEATH)
    assert (outcome.failed, outcome.accepted, outcome.moved_s) == (0, 1, 2)


@pytest.mark.parametrize(
    ("first", "death"),
    [
        pytest.param(Request(8, 8.1, None, was_connected=False), DEATH, id="refused"),
        pytest.param(Request(7, 7.1, None, True), DEATH, id="cut before the kill"),
        pytest.param(Request(8.2, 8.3, None, True), DEATH, id="opened after the death"),
        pytest.param(Request(8, 11, None, True), DEATH, id="given up by the proxy"),
        pytest.param(Request(8, 8.1, None, True), None, id="no crash"),
    ],
)
def test_other_connections_fail_even_if_a_retry_succeeds(first: Request, death: Death | None) -> None:
    outcome = evaluate([Visit(first, retry=Request(11, 12, "b"))], [], TO_B, death)
    assert (outcome.failed, outcome.accepted) == (1, 0)


def answers(*seen: tuple[float, str | None]) -> list[Request]:
    return [Request(at, at, pod) for at, pod in seen]


def test_former_leader_counts_until_its_last_answer_even_after_the_successor_has_answered() -> None:
    outcome = evaluate_route(answers((10, "a"), (11, "b"), (13, "a"), (14, "b")), 10, FROM_A)
    assert (outcome.successor_s, outcome.former_s, outcome.failed) == (1, 3, {})


def test_former_leader_that_never_answers_after_the_event_has_the_time_zero() -> None:
    assert evaluate_route(answers((9, "a"), (11, None), (12, "b")), 10, FROM_A).former_s == 0


def test_route_that_stays_on_the_leader_has_no_times() -> None:
    outcome = evaluate_route(answers((9, "a"), (11, None), (12, "a")), 10, FROM_A)
    assert (outcome.successor_s, outcome.former_s) == (None, None)


def test_pod_that_leads_again_in_a_rollout_is_no_former_leader() -> None:
    requests = answers((11, "a"), (12, "b"), (22, "b"), (23, "a"), (30, "a"))
    outcome = evaluate_route(requests, 5, [*FROM_A, Departure(20, "b")])
    assert (outcome.successor_s, outcome.former_s) == (3, 2)


def test_time_between_two_outages_does_not_count_as_failing() -> None:
    outcome = evaluate_route(answers((11, None), (12, None), (13, "b"), (20, None), (21, "b")), 10, FROM_A)
    assert (outcome.first_failure_s, outcome.failing_s) == (1, 3)


def test_failed_requests_are_counted_by_how_they_ended() -> None:
    requests = [
        Request(11, 11, None, status=404),
        Request(12, 12, None, status=404),
        Request(13, 13, None, was_connected=False),
        Request(14, 14, None, was_cut=True),
        Request(15, 20, None),
        Request(16, 16, "b", status=200),
    ]
    assert evaluate_route(requests, 10, FROM_A).failed == {
        "status 404": 2,
        "not connected": 1,
        "cut": 1,
        "no response": 1,
    }
