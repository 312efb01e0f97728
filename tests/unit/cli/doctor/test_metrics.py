import pytest

from raftq_k8s.cli.doctor.metrics import read_values

METRICS = """\
# HELP failures_total Failures
# TYPE failures_total counter
failures_total{port="80",reason="limit"} 7
failures_total{port="80",reason="unreachable"} 2
failures_total{reason="limit",port="443"} 1e+03
failures_total_created 5
"""


def test_series_are_selected_by_their_whole_name_and_their_labels():
    assert list(read_values(METRICS, "failures_total")) == [7, 2, 1000]
    assert list(read_values(METRICS, "failures_total", reason="limit")) == [7, 1000]
    assert list(read_values(METRICS, "failures")) == []


@pytest.mark.parametrize(
    "line", ["<html>", '{"title": "Unauthorized"}', "# TYPE up", "up", "up is down", "up NaN", "up +Inf", 'up{a="b" 1']
)
def test_line_without_a_finite_value_is_skipped(line):
    assert list(read_values(f"up 1\n{line}\nup 2\n", "up")) == [1, 2]


def test_response_that_is_cut_off_keeps_its_complete_lines():
    for end in range(METRICS.index(" 7\n") + 2, len(METRICS)):
        assert 7 in list(read_values(METRICS[:end], "failures_total"))


def test_integer_beyond_the_range_of_floats_is_skipped():
    assert list(read_values(f"up {10**400}", "up")) == []
