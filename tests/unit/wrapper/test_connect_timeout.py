"""Tests of when a wrapper waits longer than usual for a connection."""

import pytest

from raftq_k8s.wrapper.agent_choice import AgentFailure
from raftq_k8s.wrapper.connect_timeout import ConnectTimeout


def after_round(*failures, has_failed=True):
    timeout = ConnectTimeout(250.0)
    for each in failures:
        timeout.failed(each)
    timeout.end_round(has_failed=has_failed)
    return timeout


def test_round_that_has_timed_out_extends_only_requests_that_are_not_urgent():
    timeout = after_round(AgentFailure.TIMEOUT, AgentFailure.NO_AGENT)
    assert [timeout.milliseconds(urgent=each) for each in (False, True)] == [1000.0, 250.0]


@pytest.mark.parametrize(
    ("failures", "has_failed"),
    [
        ([AgentFailure.NO_AGENT], True),
        ([AgentFailure.TIMEOUT, AgentFailure.DECLINED], True),
        ([AgentFailure.TIMEOUT], False),
    ],
)
def test_round_with_a_response_or_without_a_timeout_extends_nothing(failures, has_failed):
    assert after_round(*failures, has_failed=has_failed).milliseconds(urgent=False) == 250.0


def test_timeout_follows_a_slow_network_until_it_is_fast_again():
    timeout, found = after_round(AgentFailure.TIMEOUT), []
    for took_ms in (900.0, 300.0, 10.0, 240.0):
        timeout.connected(timeout.milliseconds(urgent=False), took_ms)
        timeout.end_round(has_failed=False)
        found.append(timeout.milliseconds(urgent=True))
    assert found == [1000.0, 600.0, 250.0, 250.0]
