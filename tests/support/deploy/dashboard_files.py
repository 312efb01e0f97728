"""The generated Grafana dashboards, read from their JSON files."""

import json
import time
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from tests.support.deploy.prometheus_server import RELEASE, SCRAPE_INTERVAL, PrometheusServer
from tests.support.paths import REPOSITORY

DASHBOARDS = {path.stem: json.loads(path.read_text()) for path in sorted(REPOSITORY.glob("deploy/grafana/*.json"))}
PLACEHOLDER = "-"
"""The legend of the query that fills an empty timeline."""


def panels(dashboard: str) -> Iterator[dict[str, Any]]:
    """Yield all panels except rows, including those inside collapsed rows."""
    for each in DASHBOARDS[dashboard]["panels"]:
        yield from each["panels"] if each["type"] == "row" else [each]


def queries(dashboard: str) -> Iterator[str]:
    """Yield the queries of all panels, annotations and variables."""
    content = DASHBOARDS[dashboard]
    yield from (each["expr"] for shown_in in panels(dashboard) for each in shown_in["targets"])
    yield from (each["expr"] for each in content["annotations"]["list"])
    variables = (each for each in content["templating"]["list"] if each["type"] == "query")
    yield from (each["query"].removeprefix("query_result") for each in variables)


def panel(title: str, dashboard: str = "overview") -> dict[str, Any]:
    [found] = [each for each in panels(dashboard) if each["title"] == title]
    return found


def target(shown_in: Mapping[str, Any], legend: str | None = None) -> dict[str, Any]:
    """Return a panel's only query, or the query with this legend. In a table, the legend is the column's title."""
    queries = {each["legendFormat"]: each for each in shown_in["targets"]}
    [found] = [queries[legend]] if legend else [each for name, each in queries.items() if name != PLACEHOLDER]
    return dict(found)


def state_names(shown_in: Mapping[str, Any], column: str | None = None) -> dict[int, str]:
    """Return the text that a timeline, or a column of a table, shows for each value."""
    config = shown_in["fieldConfig"]
    overrides = (each["properties"] for each in config["overrides"] if each["matcher"]["options"] == column)
    settings = config["defaults"] | {each["id"]: each["value"] for properties in overrides for each in properties}
    [mapping] = settings["mappings"]
    return {int(value): shown["text"] for value, shown in mapping["options"].items()}


def with_variables(query: str, *, time_range: str, interval: str, rate_interval: str) -> str:
    """Replace the variables as Grafana does. It leaves unknown ones, such as the `$1` of `label_replace`."""
    periods = {"__range": time_range, "__interval": interval, "__rate_interval": rate_interval}
    for name, value in (RELEASE | periods).items():
        query = query.replace(f"${name}", value)
    assert "$" not in query.replace("$1", "")
    return query


def filled_in(text: str, server: PrometheusServer) -> str:
    """Replace the variables, and shorten the steps of subqueries to the scrape interval of this test."""
    period = f"{time.time() - server.started + 1:.0f}s"
    text = text.replace("[1d:", "[$__range:").replace("[1h:", "[$__range:").replace(":15s]", f":{SCRAPE_INTERVAL}]")
    return with_variables(text, time_range=period, interval=SCRAPE_INTERVAL, rate_interval="5s")


def tile_text(tile: Mapping[str, Any], result: Sequence[Mapping[str, Any]]) -> str:
    """Return the text that a stat panel shows for the result of its query, without a unit."""
    defaults = tile["fieldConfig"]["defaults"]
    if tile["options"]["textMode"] == "name":
        texts = [each["metric"][target(tile)["legendFormat"].strip("{}")] for each in result]
    else:
        mapped = {str(value): text for value, text in state_names(tile).items()} if "mappings" in defaults else {}
        texts = [mapped.get(each["value"][1], each["value"][1]) for each in result]
    return ", ".join(texts) or str(defaults["noValue"])
