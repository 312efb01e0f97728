"""Tests of the individual decisions of `ApplicationLease`."""

import math
from copy import replace

import pytest

from raftq_k8s.features.application.application_lease import (
    AcquireLease,
    ApplicationLease,
    ApplicationView,
    LeaseTimings,
    ReleaseLease,
    StartApplication,
    StopApplication,
    TransferLeadership,
    Wait,
)
from raftq_k8s.features.lease import LONGEST_LEASE
from raftq_k8s.state.machine import ApplicationHolder

WINDOW = 1000.0
STOP = 10_000.0
ME = "raftq-0@pod-a"
OTHER = ApplicationHolder(3, "raftq-1@pod-b", 10_000)


def raft(now=0.0, term=5, holder=None, **changes):
    """Return the view of a leader in term 5 that has just heard from a quorum."""
    plain = ApplicationView(
        now, term, leader="raftq-0", leads=True, quorum_until=now + 900.0, applied=True, holder=holder
    )
    return replace(plain, **changes)


def following(now=0.0, term=6, holder=None):
    return ApplicationView(
        now, term, leader="raftq-1", leads=False, quorum_until=-math.inf, applied=True, holder=holder
    )


def mine(term=5):
    return ApplicationHolder(term, ME, 10_000)


def lease(**times):
    made = ApplicationLease(ME, LeaseTimings(WINDOW, STOP, **times))
    made.stopped()
    return made


def running(**times):
    made = lease(**times)
    made.next_action(raft())
    made.starting(raft(holder=mine()))
    made.promoted(5)
    return made


def test_new_process_first_stops_a_previous_application():
    fresh = ApplicationLease(ME, LeaseTimings(WINDOW, STOP))
    assert fresh.next_action(following()) == StopApplication(by=STOP)
    assert fresh.next_action(raft()) == StopApplication(by=STOP)
    fresh.stopped()
    assert fresh.next_action(following()) == Wait()


def test_lease_is_acquired_before_the_start():
    one = lease()
    assert one.next_action(raft()) == AcquireLease(5)
    assert one.next_action(raft(holder=mine())) == StartApplication(5)


def test_lease_is_not_acquired_before_all_is_applied():
    assert lease().next_action(raft(applied=False)) == Wait(0.0)


def test_leader_waits_for_the_previous_holder_since_its_election():
    one = lease()
    assert one.next_action(raft(100.0, holder=OTHER)) == Wait(10_100.0)
    assert one.next_action(raft(10_099.0, holder=OTHER)) == Wait(10_100.0)
    assert one.next_action(raft(10_100.0, holder=OTHER)) == AcquireLease(5)


def test_released_lease_ends_the_wait():
    one = lease()
    one.next_action(raft(0.0, holder=OTHER))
    assert one.next_action(raft(50.0, holder=None)) == AcquireLease(5)


def test_wait_begins_again_with_each_election():
    one = lease()
    one.next_action(raft(0.0, holder=OTHER))
    one.next_action(following(5000.0, holder=OTHER))
    assert one.next_action(raft(9000.0, term=7, holder=OTHER)) == Wait(19_000.0)


def test_wait_is_the_promise_of_the_holder():
    assert lease().next_action(raft(holder=ApplicationHolder(3, OTHER.holder, 25_000))) == Wait(25_000.0)
    # A holder in `fenced` mode.
    assert lease().next_action(raft(holder=ApplicationHolder(3, OTHER.holder, 0))) == AcquireLease(5)


@pytest.mark.parametrize(
    ("first_term", "latest_start", "holder", "awaited"),
    [
        (1, 0, None, 0.0),
        (1004, 3, None, LONGEST_LEASE),
        (1004, 3, OTHER, LONGEST_LEASE),
        (1004, 3, ApplicationHolder(3, "raftq-1@pod-b", 90_000), 90_000.0),
        (1004, 1004, None, 0.0),
    ],
)
def test_continued_cluster_waits_for_a_forgotten_holder(first_term, latest_start, holder, awaited):
    one = lease()
    view = raft(term=1005, holder=holder, first_term=first_term, latest_start=latest_start)
    expected = Wait(awaited) if awaited else AcquireLease(1005)
    assert one.next_action(view) == expected
    assert one.next_action(replace(view, now=awaited)) == AcquireLease(1005)


def test_continued_cluster_waits_for_the_stop_timeout_if_it_is_longer():
    one = ApplicationLease(ME, LeaseTimings(WINDOW, 90_000.0))
    one.stopped()
    assert one.next_action(raft(term=1005, first_term=1004)) == Wait(90_000.0)


def test_fenced_application_waits_for_no_forgotten_holder():
    assert lease(fenced=True).next_action(raft(term=1005, first_term=1004)) == AcquireLease(1005)


def test_next_instance_in_one_place_releases_the_lease():
    fresh = ApplicationLease(ME, LeaseTimings(WINDOW, STOP))
    assert isinstance(fresh.next_action(following(holder=mine())), StopApplication)
    fresh.stopped()
    assert fresh.next_action(following(holder=mine())) == ReleaseLease(5)
    with_program = ApplicationHolder(5, f'{ME}#{{"key":"k"}}', 10_000)
    assert fresh.next_action(following(holder=with_program)) == ReleaseLease(5)


def test_fenced_application_promises_no_time():
    assert (LeaseTimings(WINDOW, STOP, fenced=True).stops_within_ms, LeaseTimings(WINDOW, 9999.5).stops_within_ms) == (
        0,
        10_000,
    )


def test_deposed_holder_stops_in_time_and_releases_the_lease():
    one = running()
    assert one.lease.kill_at == -100.0 + 9000.0  # nobody was elected before the last round was sent
    assert one.next_action(following(500.0, holder=mine())) == StopApplication(by=8900.0)
    assert one.promoted_in() is None
    one.stopped()
    assert one.lease is None
    assert one.next_action(following(700.0, holder=mine())) == ReleaseLease(5)
    assert one.next_action(following(800.0, holder=None)) == Wait()


def test_leader_without_quorum_stops_its_application():
    assert isinstance(running().next_action(raft(900.0, leads=False)), StopApplication)


def test_lease_is_extended_and_never_shortened():
    one = running()
    one.next_action(raft(1000.0, quorum_until=1800.0))
    assert one.lease.kill_at == 800.0 + 9000.0
    one.next_action(raft(1001.0, quorum_until=1700.0))
    assert one.lease.kill_at == 800.0 + 9000.0
    assert one.lease.terminate_at == 800.0 + 4500.0


def test_lease_of_a_single_voter_counts_from_now():
    one = running()
    one.next_action(raft(1000.0, quorum_until=math.inf))
    assert one.lease.kill_at == 1000.0 + 9000.0


def test_application_restarts_with_a_new_term():
    one = running()
    assert one.next_action(raft(100.0, term=7, holder=mine())) == StopApplication(by=8900.0)  # it was not renewed
    one.stopped()
    assert one.next_action(raft(200.0, term=7, holder=mine())) == ReleaseLease(5)
    assert one.next_action(raft(300.0, term=7)) == AcquireLease(7)


def test_same_member_in_another_place_is_another_holder():
    one = lease()
    elsewhere = ApplicationHolder(3, "raftq-0@pod-z", 10_000)
    assert one.next_action(following(holder=elsewhere)) == Wait()
    assert one.next_action(raft(holder=elsewhere)) == Wait(10_000.0)


def test_nothing_starts_after_a_release_of_unknown_outcome():
    one = running()
    one.suspended = True
    assert isinstance(one.next_action(raft(10.0, holder=mine())), StopApplication)
    one.stopped()
    assert one.next_action(raft(20.0, holder=mine())) == ReleaseLease(5)
    one.release_unknown(5)
    one.suspended = False
    assert one.next_action(raft(30.0, holder=mine())) == ReleaseLease(5)
    assert one.next_action(raft(40.0)) == TransferLeadership(5)
    assert one.next_action(raft(50.0, term=8)) == AcquireLease(8)


def test_suspended_application_stops_and_releases_the_lease():
    one = running()
    one.suspended = True
    assert isinstance(one.next_action(raft(10.0, holder=mine())), StopApplication)
    assert not one.is_released(raft(10.0, holder=mine()))
    assert not one.is_released(raft(10.0))
    one.stopped()
    assert one.next_action(raft(20.0, holder=mine())) == ReleaseLease(5)
    assert not one.is_released(raft(20.0, holder=mine()))
    assert one.next_action(raft(30.0)) == Wait()
    assert one.is_released(raft(30.0))


def test_application_whose_controller_ended_may_run_and_is_stopped_first():
    one = running()
    one.interrupted()
    assert one.promoted_in() is None
    assert isinstance(one.next_action(raft(10.0, holder=mine())), StopApplication)
    one.stopped()
    one.interrupted()
    assert one.next_action(raft(20.0, holder=mine())) == StartApplication(5)


def test_unhealthy_application_causes_a_transfer():
    one = running(unhealthy_after=3000.0)
    one.report_health(False, 100.0)
    one.report_health(False, 2000.0)
    assert one.next_action(raft(200.0, holder=mine())) == Wait(3100.0)
    assert isinstance(one.next_action(raft(3100.0, holder=mine())), StopApplication)
    one.stopped()
    assert one.next_action(raft(3200.0, holder=mine())) == ReleaseLease(5)
    assert one.next_action(raft(3300.0)) == TransferLeadership(5)


def test_application_that_recovers_in_time_stays():
    one = running(unhealthy_after=3000.0)
    one.report_health(False, 100.0)
    one.report_health(True, 3000.0)
    assert one.next_action(raft(9000.0, holder=mine())) == Wait()
    assert one.healthy


def test_failed_start_is_stopped_and_causes_a_transfer():
    one = running()
    one.start_failed(5)
    assert isinstance(one.next_action(raft(10.0, holder=mine())), StopApplication)
    one.stopped()
    assert one.next_action(raft(20.0, holder=mine())) == ReleaseLease(5)
    assert one.next_action(raft(30.0)) == TransferLeadership(5)


def test_application_is_tried_here_again_in_a_new_term():
    one = running()
    one.start_failed(5)
    assert isinstance(one.next_action(raft(10.0, holder=mine())), StopApplication)
    one.stopped()
    assert one.next_action(raft(20.0, term=7)) == AcquireLease(7)


def test_start_is_repeated_with_growing_delays_if_nobody_takes_over():
    one = running()
    pauses = []
    now = 0.0
    for _ in range(4):
        one.start_failed(5)
        assert isinstance(one.next_action(raft(now, holder=mine())), StopApplication)
        one.stopped()
        assert one.next_action(raft(now, holder=mine())) == ReleaseLease(5)
        assert one.next_action(raft(now)) == TransferLeadership(5)
        one.transfer_ended(now)
        match one.next_action(raft(now)):
            case Wait(until):
                pauses.append(until - now)
                now = until
        assert one.next_action(raft(now)) == AcquireLease(5)
        assert one.next_action(raft(now, holder=mine())) == StartApplication(5)
        one.starting(raft(now, holder=mine()))
    assert pauses == [1000.0, 2000.0, 4000.0, 8000.0]


def test_start_is_delayed_after_a_transfer_if_leadership_returns():
    one = running()
    one.start_failed(5)
    assert isinstance(one.next_action(raft(10.0, holder=mine())), StopApplication)
    one.stopped()
    assert one.next_action(raft(20.0)) == TransferLeadership(5)
    one.transfer_ended(30.0)
    assert one.next_action(following(40.0, term=7)) == Wait()
    assert one.next_action(raft(50.0, term=8)) == Wait(1030.0)
    assert one.next_action(raft(1030.0, term=8)) == AcquireLease(8)


def test_failed_stop_is_repeated_and_causes_a_transfer():
    one = running()
    assert isinstance(one.next_action(following(10.0, holder=mine())), StopApplication)
    one.stop_failed(20.0)
    assert one.next_action(following(30.0, holder=mine())) == Wait(1020.0)
    assert one.next_action(raft(1020.0, term=8, holder=mine())) == StopApplication(by=8900.0)
    one.stop_failed(1030.0)
    assert one.next_action(raft(1040.0, term=8, holder=mine())) == TransferLeadership(8)
    one.transfer_ended(1050.0)
    assert one.next_action(raft(1060.0, term=8, holder=mine())) == Wait(3030.0)
    assert one.next_action(raft(9000.0, term=8, holder=mine())) == StopApplication(
        by=19_000.0
    )  # the lease has expired, but the application must still be stopped


def follower_in_back_off():
    """Return the lease of a follower whose application has not responded to any call. The next one is due at 31 s."""
    made = ApplicationLease(ME, LeaseTimings(WINDOW, STOP))
    for now in (0.0, 1000.0, 3000.0, 7000.0, 15_000.0):
        assert isinstance(made.next_action(following(now, term=4)), StopApplication)
        made.stop_failed(now)
    assert made.next_action(following(16_000.0, term=4)) == Wait(31_000.0)
    return made


def test_new_leader_does_not_wait_out_its_back_off_as_a_follower():
    one = follower_in_back_off()
    assert isinstance(one.next_action(raft(17_000.0)), StopApplication)
    one.stopped()
    assert one.next_action(raft(17_000.0)) == AcquireLease(5)
    assert one.next_action(raft(17_000.0, holder=mine())) == StartApplication(5)


def test_new_leader_retries_every_second_and_transfers_only_after_its_back_off():
    one = follower_in_back_off()
    for now, following_call in [(28_500.0, 29_500.0), (29_500.0, 30_500.0), (30_500.0, 31_000.0)]:
        assert isinstance(one.next_action(raft(now)), StopApplication)
        one.stop_failed(now)
        assert one.next_action(raft(now)) == Wait(following_call)
    assert isinstance(one.next_action(raft(31_000.0)), StopApplication)
    one.stop_failed(31_000.0)
    assert one.next_action(raft(31_000.0)) == TransferLeadership(5)


def test_election_does_not_shorten_the_back_off_after_a_transfer():
    one = follower_in_back_off()
    one.next_action(raft(31_000.0))
    one.stop_failed(31_000.0)
    one.transfer_ended(31_000.0)
    assert one.next_action(raft(32_000.0, term=8)) == Wait(61_000.0)


def test_failed_stop_causes_a_transfer_again_once_an_early_retry_has_succeeded():
    one = follower_in_back_off()
    one.next_action(raft(17_000.0))
    one.stopped()
    one.starting(raft(17_000.0, holder=mine()))
    one.interrupted()
    one.stop_failed(18_000.0)
    assert one.next_action(raft(18_000.0, holder=mine())) == TransferLeadership(5)


@pytest.mark.parametrize("late", ["promoted", "start_failed"])
def test_report_of_an_earlier_term_is_ignored(late):
    one = running()
    getattr(one, late)(4)
    assert one.promoted_in() == 5
    assert one.next_action(raft(10.0, holder=mine())) == Wait()
