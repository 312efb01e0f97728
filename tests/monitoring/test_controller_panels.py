"""Tests of the dashboard panels that show the controllers. promtool evaluates their queries on synthetic series."""

from pathlib import Path

import pytest

from tests.support.deploy.dashboard_files import panel, target, with_variables
from tests.support.deploy.promtool import check_query
from tests.support.prerequisites import PROMETHEUS

pytestmark = PROMETHEUS.mark


def controller(pod: str, name: str, *, count: int = 0, errors: int = 0, seconds: int = 0) -> dict[str, str]:
    """Return the series of a controller whose counters grow by the given amounts each second."""
    rates = {
        "raftq_reconciles_total": count,
        "raftq_reconcile_errors_total": errors,
        "raftq_reconcile_duration_seconds_count": count,
        "raftq_reconcile_duration_seconds_sum": seconds,
    }
    return {f'{metric}{{pod="{pod}",controller="{name}"}}': f"0+{15 * rate}x40" for metric, rate in rates.items()}


SERIES = (
    controller("raftq-0", "members", count=6, errors=2, seconds=1)
    | controller("raftq-1", "members", count=2, errors=1, seconds=1)
    | controller("raftq-0", "bootstrap", seconds=1)
)


@pytest.mark.parametrize(
    ("title", "shown"),
    [
        ("Reconciliations", {"members": 8, "bootstrap": 0}),
        ("Reconciliation errors", {"members": 3, "bootstrap": 0}),
        ("Reconciliation duration", {"members": 0.25}),  # an idle controller has no mean
    ],
)
def test_panel_combines_all_agents_by_controller(tmp_path: Path, title: str, shown: dict[str, float]) -> None:
    query = target(panel(title, "internals"))["expr"]
    filled = with_variables(query, time_range="10m", interval="15s", rate_interval="1m")
    check_query(tmp_path, SERIES, filled, "10m", {f'controller="{name}"': value for name, value in shown.items()})
