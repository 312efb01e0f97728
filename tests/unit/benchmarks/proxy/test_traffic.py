"""Tests how the comparison with HAProxy turns its samples into verdicts, and the packets of its own clients."""

import pytest

from benchmarks.proxy.harness import ROUTES
from benchmarks.proxy.traffic.brokers import MOSQUITTO, REDIS
from benchmarks.proxy.traffic.results import (
    Situation,
    TrafficResults,
    catch_up_row,
    format_tables,
    rate_row,
    slow_reader_row,
)

SITUATION = Situation("traffic", rtt_ms=50, idle_connections=2000)


def by_route(direct, haproxy, raftq):
    return dict(zip(ROUTES, (direct, haproxy, raftq), strict=True))


@pytest.mark.parametrize(("rounds", "share", "meets_goal"), [([1, 85, 900], 0.85, True), ([1, 84, 900], 0.84, False)])
def test_median_rate_is_compared_with_that_of_haproxy(rounds, share, meets_goal):
    row = rate_row(SITUATION, by_route([500, 500, 500], [100, 20, 110], rounds))
    assert (row.share_of_haproxy, row.meets_goal) == (share, meets_goal)


@pytest.mark.parametrize(
    ("proxied", "extra_s", "meets_goal"),
    [([0.1, 1.5], 0.5, True), ([0.1, 1.6], 0.6, False), ([0.1, None], None, False)],
)
def test_slowest_subscriber_is_compared_with_the_slowest_direct_one(proxied, extra_s, meets_goal):
    row = catch_up_row(SITUATION, by_route([1.0, 0.2], [9.0, 9.0], proxied))
    assert (row.extra_s, row.meets_goal) == (extra_s, meets_goal)


@pytest.mark.parametrize(
    ("proxied", "meets_goal"),
    [([(10, False), (20, True)], True), ([(10, False), (20, False)], False), ([(10, True), (10, True)], False)],
)
def test_slow_readers_need_the_rate_of_haproxy_and_as_many_complete_files_as_directly(proxied, meets_goal):
    readers = by_route([(10, False), (20, True)], [(10, False), (20, False)], proxied)
    assert slow_reader_row(SITUATION, readers).meets_goal == meets_goal


def test_table_marks_only_the_rows_that_miss_a_goal():
    rates = [rate_row(SITUATION, by_route([1], [1], [1]))]
    catch_ups = [catch_up_row(SITUATION, by_route([1], [1], [None]))]
    lines = format_tables(TrafficResults(rates, catch_ups)).splitlines()
    assert [each.endswith("MISSED") for each in lines if each.startswith(SITUATION.traffic)] == [False, True]


@pytest.mark.parametrize(("length", "encoded"), [(127, b"\x7f"), (128, b"\x80\x01"), (16_384, b"\x80\x80\x01")])
def test_mqtt_packet_has_a_length_of_variable_size(length, encoded):
    payload = bytes(length - 3)
    assert MOSQUITTO.publication(b"t", payload) == b"\x30" + encoded + b"\x00\x01t" + payload


def test_redis_delivers_a_message_as_an_array_of_three_strings():
    assert REDIS.delivery(b"t", b"hi") == b"*3\r\n$7\r\nmessage\r\n$1\r\nt\r\n$2\r\nhi\r\n"
