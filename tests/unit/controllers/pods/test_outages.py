"""An agent gives the time without an endpoint as a lower bound unless it saw the last endpoint go."""

import pytest

from raftq_k8s.controllers.pods.outages import OutageTimer
from raftq_k8s.status.routing import Outage

UP, DOWN, UNKNOWN = ("raftq-0",), (), None


@pytest.mark.parametrize(
    ("seconds", "expected"),
    [
        ([UP, DOWN, DOWN], Outage(2, at_least=False)),
        ([DOWN, DOWN], Outage(2, at_least=True)),
        ([UP, DOWN, UNKNOWN, DOWN], Outage(1, at_least=True)),
        ([DOWN, UP, DOWN], Outage(1, at_least=False)),
        ([DOWN, UP], None),
        ([DOWN, UNKNOWN], None),
    ],
)
def test_current_outage(seconds, expected):
    timer = OutageTimer()
    for now, endpoints in enumerate(seconds):
        timer.observe(endpoints, now)
    assert timer.current(len(seconds)) == expected


def test_periods_leave_out_the_moment_in_which_the_label_moves():
    timer = OutageTimer()
    for now, endpoints in ((-5, UNKNOWN), (0, UP), (10, DOWN), (10.5, UP), (20, DOWN), (25, UP), (26, UP), (90, DOWN)):
        timer.observe(endpoints, now)
    assert timer.history(100) == (100, [(80, 75), (10, 0)], [])


def test_history_has_the_periods_without_the_kubernetes_api():
    timer = OutageTimer()
    for now, endpoints in ((0, UP), (10, UNKNOWN), (12, UNKNOWN), (30, DOWN), (40, UNKNOWN)):
        timer.observe(endpoints, now)
    assert timer.history(100) == (100, [(70, 60)], [(90, 70), (60, 0)])
