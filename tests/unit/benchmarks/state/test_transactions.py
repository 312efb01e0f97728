"""Tests that the benchmark `transactions` reports a rate only for writes that were applied."""

import pytest

from benchmarks.shared.load import MeasuredLoad
from benchmarks.state.transactions import check_applied
from raftq_k8s.cli.bench import LoadFailed


@pytest.mark.parametrize(("rate", "revisions", "keys"), [(500, 500, 500), (3000, 3016, 1000)])
def test_round_whose_writes_are_stored_counts(rate: int, revisions: int, keys: int) -> None:
    check_applied("etcd", MeasuredLoad("wrk", rate, 1.0, 2.0, 0), revisions, keys)


@pytest.mark.parametrize(
    ("rate", "failed", "revisions", "keys"),
    [
        pytest.param(3000, 1, 3000, 1000, id="a request fails"),
        pytest.param(3000, 0, 2000, 1000, id="the guard stops holding"),
        pytest.param(3000, 0, 3000, 999, id="a key keeps its old value"),
        pytest.param(0, 0, 0, 0, id="no response"),
    ],
)
def test_round_with_missing_writes_fails_the_run(rate: int, failed: int, revisions: int, keys: int) -> None:
    with pytest.raises(LoadFailed):
        check_applied("etcd", MeasuredLoad("wrk", rate, 1.0, 2.0, failed), revisions, keys)
