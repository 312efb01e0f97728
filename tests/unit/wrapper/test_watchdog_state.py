"""Tests of the decisions that the watchdog derives from its orders and the time."""

import pytest

from raftq_k8s.wrapper.watchdog_state import Order, WatchdogState

NOTHING = Order(0, 0.0, 500.0, {})


def order(start=1, terminate_at=100.0, kill_at=200.0):
    return Order(start, terminate_at, kill_at, {})


def running(*orders):
    watch = WatchdogState()
    watch.apply_order(order())
    assert watch.next_action(0.0) == "start"
    watch.started()
    for each in orders:
        watch.apply_order(each)
    return watch


def test_no_action_without_an_order():
    assert WatchdogState().next_action(1e9) is None


@pytest.mark.parametrize(("now", "act"), [(99.0, None), (100.0, "terminate"), (199.0, "terminate"), (200.0, "kill")])
def test_command_is_terminated_and_killed_without_renewal(now, act):
    assert running().next_action(now) == act


def test_command_is_terminated_once_and_then_killed():
    watch = running()
    assert watch.next_action(100.0) == "terminate"
    watch.mark_terminated()
    assert watch.next_action(101.0) is None
    assert watch.next_action(200.0) == "kill"
    assert watch.next_action(300.0) == "kill"


def test_repeated_order_extends_the_deadlines():
    watch = running(order(terminate_at=1000.0, kill_at=2000.0), order(terminate_at=500.0, kill_at=600.0))
    assert watch.next_action(999.0) is None
    assert watch.next_action(1000.0) == "terminate"
    assert watch.next_action(2000.0) == "kill"


def test_deadlines_are_final_after_termination():
    watch = running()
    watch.mark_terminated()
    watch.apply_order(order(terminate_at=1000.0, kill_at=2000.0))
    assert watch.next_action(200.0) == "kill"


def test_stop_order_terminates_at_once_and_keeps_the_kill_deadline():
    watch = running(NOTHING)
    assert watch.next_action(1.0) == "terminate"
    watch.mark_terminated()
    assert watch.next_action(199.0) is None
    assert watch.next_action(200.0) == "kill"


def test_next_start_waits_for_the_end_of_the_previous():
    watch = running(order(2, 900.0, 1000.0))
    assert watch.next_action(1.0) == "terminate"
    watch.mark_terminated()
    assert watch.ended() == (1, True)
    assert watch.next_action(2.0) == "start"


def test_expired_order_starts_nothing():
    watch = WatchdogState()
    watch.apply_order(order())
    assert watch.next_action(100.0) is None


def test_late_order_starts_nothing_although_its_lease_lasts_for_years():
    watch = WatchdogState()
    watch.apply_order(Order(1, 1e12, 1e12, {}, start_by=100.0))
    assert watch.next_action(100.0) is None
    watch.apply_order(Order(1, 1e12, 1e12, {}, start_by=200.0))
    assert watch.next_action(100.0) == "start"


def test_ended_start_is_not_repeated():
    watch = running()
    assert watch.ended() == (1, False)
    watch.apply_order(order(terminate_at=1000.0, kill_at=2000.0))
    assert watch.next_action(2.0) is None
    watch.apply_order(order(2, terminate_at=1000.0, kill_at=2000.0))
    assert watch.next_action(2.0) == "start"


def test_lost_controller_terminates_the_command():
    watch = running()
    watch.lose_controller(0.0)
    assert watch.next_action(1.0) == "terminate"
    watch.mark_terminated()
    assert watch.next_action(200.0) == "kill"
    watch.ended()
    assert watch.next_action(201.0) is None


def test_command_has_its_usual_time_to_stop_without_a_controller():
    """With `--on-outage keep` the lease lasts for years, so it cannot serve as the deadline."""
    watch = WatchdogState()
    watch.apply_order(Order(1, 1e12, 1e12, {}, stop_timeout_ms=50.0))
    assert watch.next_action(0.0) == "start"
    watch.started()
    watch.lose_controller(100.0)
    assert watch.next_action(100.0) == "terminate"
    watch.mark_terminated()
    assert watch.next_action(149.0) is None
    assert watch.next_action(150.0) == "kill"


def test_processes_left_by_a_stopped_command_have_the_rest_of_its_time():
    watch = running(NOTHING)
    watch.mark_terminated()
    watch.command_exited(50.0)
    assert watch.next_action(50.0) == "terminate"
    watch.mark_terminated()
    assert watch.next_action(199.0) is None
    assert watch.next_action(200.0) == "kill"
    assert watch.ended() == (1, True)


def test_processes_left_by_a_command_that_ended_by_itself_have_three_seconds():
    watch = running(order(terminate_at=1e6, kill_at=1e6))
    watch.command_exited(0.0)
    watch.apply_order(order(terminate_at=1e7, kill_at=1e7))
    assert watch.next_action(99.0) is None  # helper processes get a moment to exit on their own
    assert watch.next_action(100.0) == "terminate"
    watch.mark_terminated()
    watch.apply_order(Order(0, 0.0, 1e7, {}, extends=True))
    assert watch.next_action(2999.0) is None
    assert watch.next_action(3000.0) == "kill"
    assert watch.ended() == (1, False)


def test_processes_left_by_a_command_do_not_outlast_the_lease():
    watch = running()
    watch.command_exited(190.0)
    assert watch.next_action(200.0) == "kill"


@pytest.mark.parametrize(("now", "nap"), [(0.0, 100.0), (70.0, 30.0), (150.0, 5.0)])
def test_poll_timeout_ends_at_the_next_deadline(now, nap):
    assert running().poll_timeout_ms(now) == nap


def test_poll_timeout_is_short_because_it_stands_still_while_the_machine_sleeps():
    assert running(order(terminate_at=60_000.0, kill_at=90_000.0)).poll_timeout_ms(0.0) == 100.0
