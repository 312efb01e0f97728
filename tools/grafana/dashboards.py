"""Assembles the Grafana dashboards. `make docs` writes them as JSON to the chart's `dashboards` folder.

- Overview: the traffic, the leader, the pods and the optional features of one Helm release.
- Internals: latencies and resource use of one Helm release.
- Fleet: a summary of all Helm releases.
"""

from collections.abc import Iterator

from grafana_foundation_sdk.builders.dashboard import Dashboard, DashboardLink, DatasourceVariable, QueryVariable, Row
from grafana_foundation_sdk.cog.builder import Builder
from grafana_foundation_sdk.cog.encoder import JSONEncoder
from grafana_foundation_sdk.models import dashboard
from grafana_foundation_sdk.models.prometheus import Dataquery

from tools.grafana.fleet import fleet
from tools.grafana.internals import internals
from tools.grafana.overview import overview
from tools.grafana.panels import SOURCE, WARNING, EventTimes
from tools.grafana.queries import ON_LEADER, RELEASES
from tools.grafana.selection import RELEASE, Scope, select

_RELEASE = Scope('namespace="$namespace"', "$cluster")
_FLEET = Scope('namespace=~"$namespace"')
_ELECTED_AT = (
    "max by (namespace, pod)"
    f" ((raftq_leader_change_timestamp_seconds or raftq_last_failover_timestamp_seconds) {ON_LEADER})"
)

DASHBOARDS = {"overview": (overview, _RELEASE), "internals": (internals, _RELEASE), "fleet": (fleet, _FLEET)}
"""For each dashboard, the function that builds its panels and the Helm releases that it covers."""


def dashboard_json(name: str) -> str:
    return JSONEncoder(indent=2, ensure_ascii=False).encode(build_dashboard(name)) + "\n"


def build_dashboard(name: str) -> dashboard.Dashboard:
    sections, scope = DASHBOARDS[name]
    builder = Dashboard(f"raftq / {name.capitalize()}").uid(f"raftq-{name}").tags(["raftq"])
    builder.time("now-6h", "now").refresh("30s").tooltip(dashboard.DashboardCursorSync.CROSSHAIR)
    others = DashboardLink("raftq").type(dashboard.DashboardLinkType.DASHBOARDS).tags(["raftq"])
    # The namespace of Fleet can be "All", which would match nothing on the other dashboards.
    builder.link(others.as_dropdown(True).include_vars(scope == _RELEASE).keep_time(True))
    builder.variables(_variables(one_release=scope == _RELEASE))
    for title, panels, collapsed in sections():
        if collapsed:  # Grafana expects the panels of a collapsed row inside it, and those of an open row after it
            row = Row(title).collapsed(True)
            for panel in panels:
                row.with_panel(panel)
            builder.with_row(row)
            continue
        if title:
            builder.with_row(Row(title))
        for panel in panels:
            builder.with_panel(panel)
    built = builder.build()
    changes = f"({_ELECTED_AT}) * 1000"
    built.annotations = dashboard.AnnotationContainer(
        [EventTimes("Leader change", select(changes, scope, is_range=True), "{{pod}} leads", WARNING)]
    )
    for position, built_panel in enumerate(_rows_and_panels(built), start=1):
        built_panel.id_val = position  # Grafana uses the ID in links to the panel
        if isinstance(built_panel, dashboard.Panel):
            for query in built_panel.targets or ():
                assert isinstance(query, Dataquery)
                query.expr = select(query.expr, scope, is_range=not query.instant)
    return built


def _rows_and_panels(built: dashboard.Dashboard) -> Iterator[dashboard.Panel | dashboard.RowPanel]:
    for each in built.panels or ():
        yield each
        if isinstance(each, dashboard.RowPanel):
            yield from each.panels


def _variables(*, one_release: bool) -> list[Builder[dashboard.VariableModel]]:
    source = DatasourceVariable("datasource").id("datasource").label("Data source").type("prometheus")
    source.current(dashboard.VariableOption(True, "default", "default"))  # otherwise Grafana takes the first by name
    namespace = _variable("namespace", "Namespace", "namespace", Scope('namespace!=""'))
    if not one_release:
        everything = dashboard.VariableOption(True, "All", "$__all")
        return [source, namespace.multi(True).include_all(True).all_value(".*").current(everything)]
    cluster = _variable("cluster", "Helm release", RELEASE, Scope(_RELEASE.namespaces))
    return [source, namespace, cluster]


def _variable(name: str, title: str, label: str, scope: Scope) -> QueryVariable:
    """Build a variable with the values of `label` of all Helm releases, including those that have only rules.

    `label_values` could cover two metrics only with `__name__=~`, which Google's managed Prometheus rejects.
    """
    query = f"query_result(group by ({label}) ({select(RELEASES, scope)}))"
    variable = QueryVariable(name).id(name).label(title).datasource(SOURCE).query(query).regex(f'/{label}="([^"]+)"/')
    variable.refresh(dashboard.VariableRefresh.ON_TIME_RANGE_CHANGED)
    return variable.sort(dashboard.VariableSort.ALPHABETICAL_ASC)
