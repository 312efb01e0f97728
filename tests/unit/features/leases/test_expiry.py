from copy import replace
from datetime import timedelta

import pytest

from raftq_k8s.features.leases.expiry import HolderHistory
from raftq_k8s.features.leases.proof import Refusal
from raftq_k8s.kube.objects import LeaseSpec
from raftq_k8s.kube.rules.termination import Unproven, UnprovenReason
from tests.support.kube.recorded_pod import NOON


def spec(holder, acquired, renewed=None):
    """Return the spec of a Lease of 15 s. Times are seconds after noon."""
    times = (NOON + timedelta(seconds=each) for each in (acquired, renewed or acquired))
    return LeaseSpec(holder, *times, lease_duration_seconds=15)


def history(*reasons):
    """Return the history of a holder that last renewed the Lease 100 s after noon."""
    found = HolderHistory(spec("a", 0, 100))
    for reason in reasons:
        found.note_refusal(Unproven(reason, ""))
    return found


@pytest.mark.parametrize("later", [UnprovenReason.RUNS, Refusal.NO_POD, Refusal.DOUBTFUL_TIMES])
@pytest.mark.parametrize(
    "reason", [UnprovenReason.UNSEEN_END, Refusal.KEPT_IDENTITY, Refusal.DOUBTFUL_TIMES, Refusal.HELD_BRIEFLY]
)
def test_first_refusal_about_an_exit_remains_the_reason(reason, later):
    assert history(UnprovenReason.RUNS, reason, later).refusal.reason is reason


def test_last_refusal_is_the_reason_if_no_exit_was_recorded():
    assert history(UnprovenReason.RUNS, Refusal.NO_POD).refusal.reason is Refusal.NO_POD


def test_exit_is_not_the_reason_if_the_holder_renewed_the_lease_afterwards():
    found = history(Refusal.KEPT_IDENTITY, UnprovenReason.RUNS)
    found.note_spec(spec("a", 0, 102))
    assert found.refusal.reason is UnprovenReason.RUNS


@pytest.mark.parametrize("seen", [spec("a", 0, 98), spec("a", 0, 100), spec("b", 116)], ids=["late", "same", "next"])
def test_spec_that_is_not_a_renewal_changes_nothing(seen):
    found = history(Refusal.HELD_BRIEFLY, UnprovenReason.RUNS)
    found.note_spec(seen)
    assert found.refusal.reason is Refusal.HELD_BRIEFLY
    assert not found.expired_before(spec("b", 110))
    assert found.expired_before(spec("b", 116))


@pytest.mark.parametrize(
    ("acquired", "expired"),
    [(100.1, False), (107, False), (99, False), (115, True), (113, True)],
    ids=["handover", "slow handover", "handover with clock skew", "expiry", "expiry with clock skew"],
)
def test_lease_has_expired_if_about_its_duration_has_passed(acquired, expired):
    assert history().expired_before(spec("b", acquired)) is expired


def test_free_lease_has_not_expired():
    assert not history().expired_before(spec("", 200))


@pytest.mark.parametrize("acquire_time", [None, NOON], ids=["missing", "unchanged"])
def test_new_holder_without_its_own_acquire_time_counts_as_an_expiry(acquire_time):
    assert history().expired_before(replace(spec("b", 116), acquire_time=acquire_time))
