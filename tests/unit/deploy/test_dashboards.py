import json
from itertools import combinations
from typing import Any

import pytest
from grafana_foundation_sdk.cog.encoder import JSONEncoder
from grafana_foundation_sdk.cog.plugins import register_default_plugins
from grafana_foundation_sdk.models.dashboard import Dashboard

from raftq_k8s.node.status import TransferCause
from tests.support.deploy.dashboard_files import queries
from tests.support.deploy.rendered_chart import CHART
from tools.grafana.dashboards import DASHBOARDS

LINKS = CHART.parents[1] / "grafana"


def read(name: str) -> dict[str, Any]:
    """Read a dashboard through its symbolic link in deploy/grafana, which is the file that users import."""
    content: dict[str, Any] = json.loads((LINKS / f"{name}.json").read_text())
    return content


@pytest.mark.parametrize("name", DASHBOARDS)
def test_the_schema_of_grafana_knows_every_field(name: str) -> None:
    register_default_plugins()
    parsed = json.loads(JSONEncoder().encode(Dashboard.from_json(read(name))))
    assert parsed["panels"] == read(name)["panels"]
    assert parsed["templating"] == read(name)["templating"]


@pytest.mark.parametrize("name", DASHBOARDS)
def test_panels_do_not_overlap(name: str) -> None:
    places = [panel["gridPos"] for panel in read(name)["panels"]]
    assert all(place["x"] + place["w"] <= 24 for place in places)
    assert [pair for pair in combinations(places, 2) if _overlap(*pair)] == []


@pytest.mark.parametrize("name", DASHBOARDS)
def test_each_variable_has_its_name_as_id(name: str) -> None:
    """Grafana 10 stores variables under their ID."""
    variables = read(name)["templating"]["list"]
    assert [each["id"] for each in variables] == [each["name"] for each in variables]


@pytest.mark.parametrize("name", DASHBOARDS)
def test_dashboard_opens_with_the_default_data_source(name: str) -> None:
    """Unless both the text and the value are `default`, Grafana takes the first data source by name."""
    [source] = [each for each in read(name)["templating"]["list"] if each["type"] == "datasource"]
    assert source.get("current", {}).items() >= {"text": "default", "value": "default"}.items()


@pytest.mark.parametrize("name", DASHBOARDS)
def test_no_query_matches_metric_names_by_a_regular_expression(name: str) -> None:
    """Google's managed Prometheus rejects such a query."""
    assert "__name__=~" not in json.dumps(read(name))


@pytest.mark.parametrize("name", DASHBOARDS)
def test_no_query_exceeds_4000_bytes_with_the_longest_names(name: str) -> None:
    """A longer query is too hard to read. VictoriaMetrics rejects a query of more than 16,384 bytes."""
    longest_namespace, longest_helm_release = "n" * 63, "r" * 53
    filled = (
        each.replace("$namespace", longest_namespace).replace("$cluster", longest_helm_release)
        for each in queries(name)
    )
    assert max(len(each.encode()) for each in filled) <= 4_000


@pytest.mark.parametrize("name", DASHBOARDS)
def test_no_query_has_a_power(name: str) -> None:
    """In VictoriaMetrics, `x ^ 0` is 1 even where `x` has no value."""
    assert [each for each in queries(name) if "^" in each] == []


def test_links_of_fleet_keep_the_data_source_and_time_but_not_all_namespaces() -> None:
    fleet = read("fleet")
    assert [each["includeVars"] for each in fleet["links"]] == [False]
    assert "${datasource:queryparam}&${__url_time_range}" in json.dumps(fleet["panels"])


def test_overview_has_a_text_for_each_cause_of_a_handover() -> None:
    overview = json.dumps(read("overview"))
    assert [cause for cause in TransferCause if f'"{cause}": {{"text"' not in overview] == []


def _overlap(a: dict[str, int], b: dict[str, int]) -> bool:
    return all(a[at] < b[at] + b[size] and b[at] < a[at] + a[size] for at, size in (("x", "w"), ("y", "h")))


@pytest.mark.parametrize("name", DASHBOARDS)
def test_the_chart_has_the_file_behind_the_link(name: str) -> None:
    """The chart must contain the real file, because Helm does not follow symbolic links out of a chart."""
    file = CHART / "dashboards" / f"{name}.json"
    assert not file.is_symlink()
    assert (LINKS / f"{name}.json").resolve() == file.resolve()
