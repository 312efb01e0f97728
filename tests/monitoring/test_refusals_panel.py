"""Tests of the dashboard panel that shows refusals by limits. promtool evaluates its query on synthetic series."""

from pathlib import Path

import pytest

from tests.support.deploy.dashboard_files import panel, target, with_variables
from tests.support.deploy.promtool import check_query
from tests.support.prerequisites import PROMETHEUS

pytestmark = PROMETHEUS.mark

LABELS = 'limit="namespace_join_limit",limited_namespace="shop"'
REFUSALS = {f'raftq_limit_refusals_total{{pod="{pod}",{LABELS}}}': "0+15x40" for pod in "01"}


@pytest.mark.parametrize(("series", "shown"), [(REFUSALS, {LABELS: 2}), ({}, {})])
def test_panel_sums_the_refusals_of_all_agents(tmp_path: Path, series: dict[str, str], shown: dict[str, int]) -> None:
    query = target(panel("Refusals by limits"))["expr"]
    filled = with_variables(query, time_range="10m", interval="15s", rate_interval="1m")
    check_query(tmp_path, series, filled, "10m", shown)
