"""Tests how the Lease soak test detects that a Kubernetes Lease was released too early."""

import uuid

from tests.soak.lease_history import Change, Lease, changes, wrong_releases
from tests.support.cluster.program_reports import Run
from tests.support.cluster.route_history import Changed, Listed

FIRST, SECOND = (f"jobs-a_{uuid.UUID(int=number)}" for number in (1, 2))


def test_empty_holder_is_a_release_and_another_one_is_not():
    holders = enumerate([FIRST, FIRST, "", SECOND, FIRST])
    history = [Listed(0, (Lease("other", "other-a"),)), *(Changed(at, Lease("jobs", each)) for at, each in holders)]
    assert list(changes(history)) == [Change(FIRST, 2, is_release=True), Change(SECOND, 4, is_release=False)]


def test_release_after_the_last_word_of_the_holder_is_right():
    runs = {Run("jobs-a", 1, 1, 0.0): 9.0, Run("jobs-a", 1, 2, 9.5): 20.0}
    assert wrong_releases([Change(FIRST, 10.0, is_release=True)], runs) == {}


def test_release_before_it_is_wrong():
    (problem,) = wrong_releases([Change(FIRST, 10.0, is_release=True)], {Run("jobs-a", 1, 1, 0.0): 11.5}).values()
    assert problem == f"{FIRST} lived for 1.50 s after the release of its Lease"


def test_next_process_with_the_same_identity_counts():
    runs = {Run("jobs-a", 1, 0, 9.5): 20.0, Run("jobs-a", 1, 0, 0.0): 9.0}
    assert wrong_releases([Change("jobs-a", 10.0, is_release=True)], runs)


def test_release_of_a_holder_that_was_never_heard_is_not_taken_for_right():
    assert wrong_releases([Change(FIRST, 10.0, is_release=True)], {})


def test_living_holder_may_lose_a_lease_that_has_run_out():
    assert wrong_releases([Change(FIRST, 10.0, is_release=False)], {Run("jobs-a", 1, 1, 0.0): 11.5}) == {}
