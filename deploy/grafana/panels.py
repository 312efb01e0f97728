"""Builders for the Grafana panels, which give all dashboards the same appearance.

Queries are written without the label matchers that select a Helm release. `select` adds the matchers to every metric,
so that they cannot be forgotten, and rejects metrics that the agents do not export.
"""

import re
from collections.abc import Mapping, Sequence
from string import ascii_uppercase
from typing import Final, NamedTuple, TypeVar

from grafana_foundation_sdk.builders import common as common_builders
from grafana_foundation_sdk.builders.dashboard import FieldColor, ThresholdsConfig
from grafana_foundation_sdk.builders.prometheus import Dataquery
from grafana_foundation_sdk.builders.stat import Panel as Stat
from grafana_foundation_sdk.builders.statetimeline import Panel as StateTimeline
from grafana_foundation_sdk.builders.table import Panel as Table
from grafana_foundation_sdk.builders.timeseries import Panel as TimeSeries
from grafana_foundation_sdk.models import common, dashboard
from grafana_foundation_sdk.models.prometheus import PromQueryFormat

from raftq_k8s.agent.features import METRICS

SOURCE: Final = dashboard.DataSourceRef("prometheus", "$datasource")

GOOD, NEUTRAL, WARNING, BAD = "semi-dark-blue", "#8ba0bd", "semi-dark-orange", "semi-dark-red"
"""The status colours are blue, grey, orange and red, so that people with red-green colour blindness can read them."""

Queries = Mapping[str, str]
"""PromQL queries, keyed by their legend text. The text may refer to labels, as in `{{pod}}`."""

States = Mapping[int, tuple[str, str]]
"""The text and the colour that a panel shows for each value of a query."""

_LEGEND: Final = common_builders.VizLegendOptions().show_legend(True)
_SERIES: Final = {"ALERTS"}.union(*(metric.series for metric in METRICS.values()))
_NAME: Final = re.compile(r"\b(raftq_\w+|process_\w+|ALERTS)\b(\{?)")
_Panel = TypeVar("_Panel", Stat, StateTimeline, Table, TimeSeries)


def select(query: str, labels: str) -> str:
    """Add `labels`, such as `namespace="a"`, to each metric of a query. Raises `ValueError` for unknown metrics."""

    def selected(found: re.Match[str]) -> str:
        name, brace = found.groups()
        if name not in _SERIES:
            raise ValueError(f"{name} is not in raftq_k8s.agent.features.METRICS: {query}")
        return f"{name}{{{labels}{',' if brace else '}'}"

    return _NAME.sub(selected, query)


def graph(title: str, description: str, queries: Queries, unit: str = "short", *, stacked: bool = False) -> TimeSeries:
    """Build a graph that takes a third of a row. `unit` is Grafana's name of a unit, such as `s` or `bytes`."""
    panel = _panel(TimeSeries(), title, description, queries).span(8).height(7).unit(unit).min(0)
    panel.line_width(1).fill_opacity(60 if stacked else 5).show_points(common.VisibilityMode.AUTO)
    panel.stacking(
        common_builders.StackingConfig().mode(common.StackingMode.NORMAL if stacked else common.StackingMode.NONE)
    )
    return panel.legend(_LEGEND).tooltip(
        common_builders.VizTooltipOptions().mode(common.TooltipDisplayMode.MULTI).sort(common.SortOrder.DESCENDING)
    )


def percentiles(title: str, description: str, histogram: str) -> TimeSeries:
    """Build a graph of the median of all members and the 99th percentile of each member, in seconds."""
    rate = f"rate({histogram}_bucket[$__rate_interval])"
    # Without observations a quantile is NaN. The comparison drops it, so that Grafana shows the panel's `noValue` text.
    queries = {
        "p99 {{pod}}": f"histogram_quantile(0.99, sum by (le, pod) ({rate})) >= 0",
        "p50": f"histogram_quantile(0.5, sum by (le) ({rate})) >= 0",
    }
    return graph(title, description, queries, "s")


def number(title: str, description: str, queries: Queries, unit: str = "none", otherwise: str = "-") -> Stat:
    """Build a panel with the current value of each query. It shows `otherwise` if no query has a value."""
    panel = _panel(Stat(), title, description, queries, instant=True).span(4).height(4).unit(unit).no_value(otherwise)
    panel.reduce_options(common_builders.ReduceDataOptions().calcs(["lastNotNull"]))
    text = common.BigValueTextMode.VALUE_AND_NAME if len(queries) > 1 else common.BigValueTextMode.VALUE
    return coloured(panel.graph_mode(common.BigValueGraphMode.NONE).text_mode(text), {None: "text"})


def coloured(panel: Stat, colours: Mapping[float | None, str]) -> Stat:
    """Set the panel's colour thresholds. Each key of `colours` is a lower bound, and `None` gives the base colour."""
    steps = [dashboard.Threshold(value, colour) for value, colour in colours.items()]
    return panel.thresholds(ThresholdsConfig().mode(dashboard.ThresholdsMode.ABSOLUTE).steps(steps))


def timeline(title: str, description: str, queries: Queries, states: States) -> StateTimeline:
    """Build a panel with a coloured band for each series."""
    panel = _panel(StateTimeline(), title, description, queries).span(24).height(8).mappings([_value_map(states)])
    panel.color_scheme(FieldColor().mode(dashboard.FieldColorModeId.FIXED).fixed_color("text"))
    panel.legend(_LEGEND)
    return panel.merge_values(True).row_height(0.85).line_width(0).fill_opacity(85)


class Column(NamedTuple):
    """A column of a table. It shows either a label of the queries' results, or the value of a query."""

    title: str
    label: str = ""
    query: str = ""
    states: States | None = None


def table(title: str, description: str, columns: Sequence[Column]) -> Table:
    """Build a table in which results with the same labels share a row. It is sorted by the first column."""
    queries = {column.title: column.query for column in columns if column.query}
    panel = _panel(Table(), title, description, queries, instant=True).span(24).height(10).show_header(True).decimals(0)
    # Grafana's Prometheus data source adds the query's letter to the field name only if there are several queries.
    values = iter([f"Value #{letter}" for letter in ascii_uppercase] if len(queries) > 1 else ["Value"])
    titles = {column.label or next(values): column.title for column in columns}
    order = {name: index for index, name in enumerate(titles)}
    transformations: dict[str, object] = {
        "merge": {},
        "organize": {"indexByName": order, "renameByName": titles, "excludeByName": {"Time": True}},
        "sortBy": {"sort": [{"field": columns[0].title}]},
    }
    for name, options in transformations.items():
        panel.with_transformation(dashboard.DataTransformerConfig(name, options=options))
    for column in columns:
        settings: dict[str, object] = {"noValue": "-"}  # otherwise empty cells repeat the text of an empty table
        if column.states:
            settings |= {"mappings": [_value_map(column.states)], "custom.cellOptions": {"type": "color-text"}}
        panel.override_by_name(column.title, [dashboard.DynamicConfigValue(*each) for each in settings.items()])
    return panel.color_scheme(FieldColor().mode(dashboard.FieldColorModeId.FIXED).fixed_color("text"))


def _value_map(states: States) -> dashboard.ValueMap:
    return dashboard.ValueMap(
        {
            str(value): dashboard.ValueMappingResult(text=name, color=colour, index=index)
            for index, (value, (name, colour)) in enumerate(states.items())
        }
    )


def _panel(panel: _Panel, title: str, description: str, queries: Queries, *, instant: bool = False) -> _Panel:
    for ref_id, (legend, query) in zip(ascii_uppercase, queries.items(), strict=False):
        target = Dataquery().ref_id(ref_id).expr(query).legend_format(legend)
        if isinstance(panel, Table):
            target.format(PromQueryFormat.TABLE)
        panel.with_target(target.instant() if instant else target.range())
    return panel.title(title).description(description).datasource(SOURCE)


class EventTimes(dashboard.AnnotationQuery):
    """An annotation that marks events on every panel. Its query returns their times in milliseconds since the epoch."""

    def __init__(self, name: str, query: str, text: str, colour: str) -> None:
        super().__init__(name, SOURCE, icon_color=colour, expr=query)
        self.text = text

    def to_json(self) -> dict[str, object]:
        return super().to_json() | {
            "titleFormat": self.name,
            "textFormat": self.text,
            "useValueForTime": True,
            "step": "15s",
        }
