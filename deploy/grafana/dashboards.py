"""Definitions of the Grafana dashboards. `make docs` writes them as JSON to the chart's `dashboards` folder.

- Overview: the leader, the pods and the optional features of one Helm release.
- Internals: latencies and resource use of one Helm release.
- Fleet: a summary of all Helm releases.
"""

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from grafana_foundation_sdk.builders.dashboard import Dashboard, DashboardLink, DatasourceVariable, QueryVariable, Row
from grafana_foundation_sdk.builders.timeseries import Panel as TimeSeries
from grafana_foundation_sdk.cog.builder import Builder
from grafana_foundation_sdk.cog.encoder import JSONEncoder
from grafana_foundation_sdk.models import common, dashboard
from grafana_foundation_sdk.models.prometheus import Dataquery

from deploy.grafana.panels import (
    BAD,
    GOOD,
    NEUTRAL,
    SOURCE,
    WARNING,
    Column,
    EventTimes,
    States,
    coloured,
    graph,
    number,
    percentiles,
    select,
    table,
    timeline,
)

_RELEASE = 'namespace="$namespace",cluster="$cluster"'
_FLEET = 'namespace=~"$namespace"'
_ON_LEADER = "and on (namespace, pod) raftq_is_leader == 1"
_LAST_FAILOVER = f"raftq_last_failover_timestamp_seconds {_ON_LEADER}"
_LEADER_ENDPOINTS = f"min(raftq_leader_endpoints {_ON_LEADER}) or min(raftq_leader_endpoints)"
_SEEN = "last_over_time(raftq_term[$__range])"
"""Query with a series for each agent that was scraped in the time range, even if the agent is down now."""

_LAST_LISTED = "max_over_time(max by (member) (timestamp(raftq_member_info))[$__range:$__interval])"
_MEMBERS = (
    f"max by (member) (raftq_member_info {_ON_LEADER})"
    " or on () max by (member) (raftq_member_info)"
    f" or on () {_LAST_LISTED} == scalar(max({_LAST_LISTED}))"
)
"""Query for the list of members. It uses the leader's list, or else any agent's, or else the list scraped last."""
_POD_ROLES = (
    'max by (pod) (raftq_role{role="leader"} * 3 or raftq_role{role="candidate"} * 2 or raftq_role{role="follower"})'
    f' or max by (pod) (label_replace({_MEMBERS}, "pod", "$1", "member", "(.+)")) * 0'
)
_ROLES: States = {3: ("leader", GOOD), 2: ("candidate", WARNING), 1: ("follower", NEUTRAL), 0: ("down", BAD)}


class Section(NamedTuple):
    """A row of a dashboard. Without a title, it has no heading."""

    title: str
    panels: Sequence[Builder[dashboard.Panel]]
    collapsed: bool = False


def overview() -> list[Section]:
    return [
        Section("", [*_summary(), *_pods_and_alerts(), *_history()]),
        Section("Singletons", _singletons(), collapsed=True),
        Section("Leader Services", _leader_services(), collapsed=True),
        Section("Lease releases", _lease_releases(), collapsed=True),
        Section("Replicated data", [_commit_latency().span(24)], collapsed=True),
    ]


def _leader_changes(period: str) -> str:
    """Return a query that counts the changes of the leader's term.

    `raftq_leader_changes_total` would lose changes in each rollout, because a replaced pod starts a new series.
    """
    return f"changes(max by (namespace, cluster) (raftq_term {_ON_LEADER})[{period}:15s])"


def _summary() -> list[Builder[dashboard.Panel]]:
    leader = (
        f'topk(1, max by (pod) (raftq_term {_ON_LEADER})) or on () label_replace(vector(0), "pod", "no leader", "", "")'
    )
    red_at_zero: dict[float | None, str] = {None: BAD, 1: GOOD}
    return [
        coloured(
            number(
                "Leader",
                'The pod that is the Raft leader. "no leader" also appears if Prometheus cannot scrape the leader.',
                {"{{pod}}": leader},
            ),
            red_at_zero,
        ).text_mode(common.BigValueTextMode.NAME),
        number("Term", "The highest Raft term. It increases with each election.", {"term": "max(raftq_term)"}),
        number(
            "Leader changes",
            "The number of leader changes in the time range, including re-elections of the same pod. Changes in quick "
            "succession can count as one: a leader may be missed unless it leads for one scrape interval plus 15 "
            "seconds.",
            {"changes": _leader_changes("$__range")},
        ),
        coloured(
            number(
                "Leader endpoints",
                "The number of Ready pods with the leader label. At 0, Services that select the label cannot route.",
                {"endpoints": _LEADER_ENDPOINTS},
                otherwise="unknown",
            ),
            red_at_zero,
        ),
        coloured(
            number(
                "Failure tolerance",
                "The number of additional voters that can fail without loss of the quorum.",
                {"failures": "min(raftq_tolerable_failures)"},
                otherwise="no leader",
            ),
            red_at_zero,
        ),
        number(
            "Members",
            "The number of agents that Prometheus scrapes (up), and the number of members that vote.",
            {"up": "count(raftq_term)", "voters": 'max(raftq_members{kind="voter"})'},
        ),
    ]


def _pods_and_alerts() -> list[Builder[dashboard.Panel]]:
    columns = [
        Column("Pod", label="pod"),
        Column("Role", query=_POD_ROLES, states=_ROLES),
        Column("Readiness", query="min by (pod) (raftq_pod_ready)", states={1: ("ready", GOOD), 0: ("not ready", BAD)}),
        Column(
            "Health check",
            query="min by (pod) (raftq_application_healthy)",
            states={1: ("passing", GOOD), 0: ("failing", BAD)},
        ),
        Column("Term", query="max by (pod) (raftq_term)"),
    ]
    alerts = (
        'max by (alertname) (ALERTS{alertstate="firing",severity="critical"} * 3'
        ' or ALERTS{alertstate="firing",severity="warning"} * 2 or ALERTS{alertstate="firing"})'
        ' or on () label_replace(vector(0), "alertname", "No firing alerts", "", "")'
    )
    return [
        table(
            "Pods",
            "The Raft role of each pod, its readiness in Kubernetes, and the result of `applicationHealthCheck` if"
            " that is set. A member is down if Prometheus cannot scrape it.",
            columns,
        )
        .span(12)
        .height(8),
        coloured(
            number("Firing alerts", "Critical alerts are red, and warnings are orange.", {"{{alertname}}": alerts}),
            {None: GOOD, 1: NEUTRAL, 2: WARNING, 3: BAD},
        )
        .text_mode(common.BigValueTextMode.NAME)
        .color_mode(common.BigValueColorMode.BACKGROUND_SOLID)
        .orientation(common.VizOrientation.HORIZONTAL)
        .span(8)
        .height(8),
        number(
            "Last failover",
            "The time since the last leader change, and how long the cluster had no leader during that change.",
            {
                "time since": f"time() - max({_LAST_FAILOVER})",
                "duration": f"max(raftq_failover_duration_seconds {_ON_LEADER})",
            },
            unit="s",
            otherwise="none",
        ).height(8),
    ]


def _history() -> list[Builder[dashboard.Panel]]:
    return [
        timeline(
            "Roles over time",
            "The Raft role of each pod. A member is down if Prometheus cannot scrape it. The band of a member stops"
            " when the member is removed from the cluster.",
            {"{{pod}}": _POD_ROLES},
            _ROLES,
        ),
        graph(
            "Leader routing",
            "The number of Raft leaders, of pods with the leader label, and of Ready pods with that label. All three"
            " should be 1, except briefly during a failover.",
            {
                "Raft leaders": "sum(raftq_is_leader)",
                "labelled pods": "max(raftq_labelled_leaders)",
                "leader endpoints": _LEADER_ENDPOINTS,
            },
        ).span(12),
        graph(
            "HTTP requests",
            "Requests per second to the agents' HTTP API, by status code.",
            {"{{code}}": "sum by (code) (rate(raftq_http_requests_total[$__rate_interval]))"},
            "reqps",
            stacked=True,
        ).span(12),
    ]


def _with_active_pod(state: str, info: str, label: str) -> str:
    """Add the label `active_pod` of the metric `info` to the series of `state` that have an active pod.

    During a failover, two agents can report different pods. Without `topk`, that would make the query fail.
    """
    active = f"topk by ({label}) (1, {info})"
    return f"{state} * on ({label}) group_left (active_pod) {active} or on ({label}) {state}"


def _singletons() -> list[Builder[dashboard.Panel]]:
    state = "max by (election) (raftq_election_held * (1 + (raftq_election_waiting > bool 0)))"
    states = {2: ("running with standby", GOOD), 1: ("no standby", WARNING), 0: ("not running", BAD)}
    unused = "No singletons are in use, or the agents have no leader"
    refusals = "sum by (limit, limited_namespace) (rate(raftq_limit_refusals_total[$__rate_interval]))"
    columns = [
        Column("Singleton", label="election"),
        Column("Active pod", label="active_pod"),
        Column("State", query=_with_active_pod(state, "raftq_election_active_info", "election"), states=states),
    ]
    return [
        table(
            "Singletons",
            "The pod that runs each singleton, and whether a standby can take over. With Client.lead, the standby may "
            "be another worker in the same pod. A singleton with --on-outage keep also shows as not running if it has "
            "lost contact with the agents.",
            columns,
        )
        .no_value(unused)
        .span(12)
        .height(7),
        graph(
            "Singleton starts",
            "How often each singleton was started, including failovers to another pod.",
            {"{{election}}": "sum by (election) (increase(raftq_election_starts_total[$__rate_interval])) > 0"},
        )
        .no_value("No singleton started in this time range")
        .span(12),
        timeline(
            "Singletons over time",
            "Whether each singleton was running, and whether it had a standby.",
            {"{{election}}": state},
            states,
        ).no_value(unused),
        graph(
            "Refusals by limits",
            "Requests per second that the agents refused because a namespace or a client had reached a limit.",
            {"{{limit}} {{limited_namespace}}": refusals},
            "reqps",
        )
        .no_value("No limit refused a request in this time range")
        .span(24),
    ]


def _leader_services() -> list[Builder[dashboard.Panel]]:
    state = "max by (leader_service) (raftq_leader_service_led * (1 + (raftq_leader_service_spares > bool 0)))"
    states = {2: ("healthy with standby", GOOD), 1: ("no standby", WARNING), 0: ("no healthy pod", BAD)}
    unused = "No leader Services are in use, or the agents have no leader"
    current = _with_active_pod(state, "raftq_leader_service_active_info", "leader_service")
    columns = [
        Column("Leader Service", label="leader_service"),
        Column("Routes to", label="active_pod"),
        Column("State", query=current, states=states),
    ]
    return [
        table(
            "Leader Services",
            "The pod to which each leader Service routes, and whether a standby can take over.",
            columns,
        )
        .no_value(unused)
        .span(12)
        .height(7),
        graph(
            "Leader Service changes",
            "How often each leader Service switched to another pod, by reason.",
            {
                "{{leader_service}}: {{reason}}": "sum by (leader_service, reason)"
                " (increase(raftq_leader_service_changes_total[$__rate_interval])) > 0"
            },
        )
        .no_value("No leader Service switched pods in this time range")
        .span(12),
        timeline(
            "Leader Services over time",
            "Whether each leader Service routed to a healthy pod, and whether it had a standby.",
            {"{{leader_service}}": state},
            states,
        ).no_value(unused),
    ]


def _lease_releases() -> list[Builder[dashboard.Panel]]:
    return [
        graph(
            "Lease releases",
            "Kubernetes Leases that the agents released after their holder crashed, and Leases that expired instead.",
            {
                "{{lease}}: released": "sum by (lease) (increase(raftq_leases_released_total[$__rate_interval])) > 0",
                "{{lease}}: expired, {{reason}}": "sum by (lease, reason)"
                " (increase(raftq_leases_ran_out_total[$__rate_interval])) > 0",
            },
        )
        .no_value("The chart value releaseLeases is not set, or no Lease was released or expired in this time range")
        .span(24)
    ]


def _commit_latency() -> TimeSeries:
    description = "The time to commit and apply a write, including the agents' own writes, such as a singleton's start."
    panel = percentiles("Commit latency", description, "raftq_commit_seconds")
    return panel.no_value("No client wrote data in this time range")


def _controllers() -> list[Builder[dashboard.Panel]]:
    def by_controller(series: str) -> str:
        return f"sum by (controller) (rate({series}[$__rate_interval]))"

    duration = "raftq_reconcile_duration_seconds"
    # The mean of an idle controller is NaN. The comparison drops it.
    mean = f"{by_controller(f'{duration}_sum')} / {by_controller(f'{duration}_count')} >= 0"
    return [
        graph(
            "Reconciliations",
            "Reconciliations per second of all agents, by controller.",
            {"{{controller}}": by_controller("raftq_reconciles_total")},
            "ops",
        ),
        graph(
            "Reconciliation errors",
            "Failed reconciliations per second, by controller. Write conflicts do not count as failures.",
            {"{{controller}}": by_controller("raftq_reconcile_errors_total")},
            "ops",
        ),
        graph(
            "Reconciliation duration",
            "The mean duration of a reconciliation, by controller.",
            {"{{controller}}": mean},
            "s",
        ).no_value("No controller reconciled in this time range"),
    ]


def internals() -> list[Section]:
    rows: dict[str, list[Builder[dashboard.Panel]]] = {
        "Writes": [
            _commit_latency(),
            percentiles("Disk latency", "The duration of a write to the volume.", "raftq_persist_seconds"),
            graph(
                "Writes",
                "Writes per second, by outcome. This includes the agents' own writes, such as a singleton's start.",
                {"{{outcome}}": "sum by (outcome) (rate(raftq_proposals_total[$__rate_interval]))"},
                "wps",
                stacked=True,
            ),
        ],
        "Replication": [
            graph(
                "Heartbeat round-trip time",
                "The time that each member takes to answer the leader's heartbeat.",
                {"{{peer}}": "max by (peer) (raftq_heartbeat_rtt_seconds)"},
                "s",
            ),
            graph(
                "Replication lag",
                "The number of log entries by which each member is behind the leader.",
                {"{{peer}}": "max by (peer) (raftq_peer_lag_entries)"},
            ),
            graph(
                "Discovered peers",
                "The number of peers that each agent has discovered, by source.",
                {"{{pod}} {{source}}": "max by (pod, source) (raftq_discovery_peers)"},
            ),
        ],
        "Elections": [
            graph(
                "Elections",
                "Raft elections that the members won or lost. Elections that time out are not counted.",
                {"{{outcome}}": "sum by (outcome) (increase(raftq_elections_total[$__rate_interval]))"},
            ),
            graph(
                "Time without a leader",
                "The duration of the last failover, and how long each member has currently been without a leader.",
                {
                    "last failover": f"max(raftq_failover_duration_seconds {_ON_LEADER})",
                    "current, {{pod}}": "max by (pod) (raftq_leaderless_seconds)",
                },
                "s",
            ),
            graph("Term", "The Raft term of each member.", {"{{pod}}": "max by (pod) (raftq_term)"}),
        ],
        "Log and volume": [
            graph(
                "Volume usage",
                "The most space that any member uses: in total, for the log, and for the snapshot.",
                {"{{kind}}": 'max by (kind) (raftq_volume_bytes{kind!="free"})'},
                "bytes",
            ),
            graph(
                "Free space",
                "The free space on each volume.",
                {"{{pod}}": 'max by (pod) (raftq_volume_bytes{kind="free"})'},
                "bytes",
            ),
            graph(
                "Snapshot and backup age",
                "The time since each member's last snapshot, and since the last backup. An agent forgets both "
                "times when it restarts.",
                {
                    "snapshot {{pod}}": "max by (pod) (raftq_snapshot_age_seconds)",
                    "backup": "min(raftq_backup_age_seconds)",
                },
                "s",
            ),
        ],
        "Kubernetes": [
            percentiles(
                "Label latency",
                "The time from when a new leader starts to serve until its pod has the leader label.",
                "raftq_label_lag_seconds",
            ),
            graph(
                "Label writes",
                "Attempts to write the role label to the Kubernetes API, by outcome.",
                {"{{outcome}}": "sum by (outcome) (increase(raftq_label_writes_total[$__rate_interval]))"},
            ),
            graph(
                "Kubernetes API requests",
                "Requests per second, by method and status code. The code `none` means that there was no response.",
                {"{{method}} {{code}}": "sum by (method, code) (rate(raftq_api_requests_total[$__rate_interval]))"},
                "reqps",
            ),
        ],
        "Controllers": _controllers(),
        "Processes": [
            percentiles(
                "Event loop lag",
                "How late the agents' timers fire. The lag rises when an agent is blocked or short of CPU time.",
                "raftq_event_loop_lag_seconds",
            ),
            graph(
                "CPU",
                "The CPU usage of each agent. 100% is one core.",
                {"{{pod}}": "sum by (pod) (rate(process_cpu_seconds_total[$__rate_interval]))"},
                "percentunit",
            ),
            graph(
                "Memory",
                "The resident memory of each agent.",
                {"{{pod}}": "max by (pod) (process_resident_memory_bytes)"},
                "bytes",
            ),
        ],
    }
    return [Section(title, panels) for title, panels in rows.items()]


def fleet() -> list[Section]:
    by_release = "by (namespace, cluster)"
    tolerance = f"min {by_release} (raftq_tolerable_failures)"
    endpoints = (
        f"(min {by_release} (raftq_leader_endpoints {_ON_LEADER})"
        f" or min {by_release} (raftq_leader_endpoints and on (namespace, cluster) raftq_is_leader == 1))"
    )
    seen = f"max {by_release} ({_SEEN}) * 0"
    columns = [
        Column("Namespace", label="namespace"),
        Column("Release", label="cluster"),
        Column("Leader", label="pod"),
        Column("Term", query=f"max by (namespace, cluster, pod) (raftq_term {_ON_LEADER})"),
        Column("Leader endpoints", query=endpoints, states={0: ("0", BAD)}),
        Column("Failure tolerance", query=tolerance),
        Column("Leader changes (24 h)", query=_leader_changes("1d")),
        Column("Members", query="count by (namespace, cluster, version) (raftq_build_info)"),
        Column("Version", label="version"),
        Column("Firing alerts", query=f'count {by_release} (ALERTS{{alertstate="firing"}}) or {seen}'),
    ]
    to_overview = {
        "title": "Overview of this Helm release",
        "url": "/d/raftq-overview?var-namespace=${__data.fields.Namespace}&var-cluster=${__value.text}",
    }
    panels: list[Builder[dashboard.Panel]] = [
        table(
            "Releases",
            "The leader and the health of each Helm release. A release has one row for each raftq version that its"
            " members run, so it has two rows during an upgrade.",
            columns,
        ).override_by_name("Release", [dashboard.DynamicConfigValue("links", [to_overview])]),
        timeline(
            "Releases over time",
            "Whether each Helm release had a leader, a Ready pod with the leader label, and failure tolerance. A"
            " leader that Prometheus cannot scrape counts as no leader.",
            {"{{namespace}}/{{cluster}}": f"({endpoints} == 0) + 1 or ({tolerance} > bool 0) + 2 or {seen}"},
            {
                3: ("healthy", GOOD),
                2: ("no failure tolerance", WARNING),
                1: ("no leader endpoint", "light-red"),
                0: ("no leader", BAD),
            },
        ),
    ]
    return [Section("", panels)]


DASHBOARDS = {"overview": (overview, _RELEASE), "internals": (internals, _RELEASE), "fleet": (fleet, _FLEET)}
"""For each dashboard, the function that builds its panels and the label matchers that select the Helm releases."""


def dashboard_json(name: str) -> str:
    return JSONEncoder(indent=2, ensure_ascii=False).encode(build_dashboard(name)) + "\n"


def build_dashboard(name: str) -> dashboard.Dashboard:
    sections, labels = DASHBOARDS[name]
    builder = Dashboard(f"raftq / {name.capitalize()}").uid(f"raftq-{name}").tags(["raftq"])
    builder.time("now-6h", "now").refresh("30s").tooltip(dashboard.DashboardCursorSync.CROSSHAIR)
    others = DashboardLink("raftq").type(dashboard.DashboardLinkType.DASHBOARDS).tags(["raftq"])
    builder.link(others.as_dropdown(True).include_vars(True).keep_time(True))
    builder.variables(_variables(one_release=labels == _RELEASE))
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
    failovers = f"({_LAST_FAILOVER}) * 1000"
    built.annotations = dashboard.AnnotationContainer(
        [EventTimes("Failover", select(failovers, labels), "{{pod}} leads", WARNING)]
    )
    for position, built_panel in enumerate(_rows_and_panels(built), start=1):
        built_panel.id_val = position  # Grafana uses the ID in links to the panel
        if isinstance(built_panel, dashboard.Panel):
            for query in built_panel.targets or ():
                assert isinstance(query, Dataquery)
                query.expr = select(query.expr, labels)
    return built


def _rows_and_panels(built: dashboard.Dashboard) -> Iterator[dashboard.Panel | dashboard.RowPanel]:
    for each in built.panels or ():
        yield each
        if isinstance(each, dashboard.RowPanel):
            yield from each.panels


def _variables(*, one_release: bool) -> list[Builder[dashboard.VariableModel]]:
    source = DatasourceVariable("datasource").label("Data source").type("prometheus")
    namespace = _variable("namespace", "Namespace", "label_values(raftq_term, namespace)")
    if not one_release:
        everything = dashboard.VariableOption(True, "All", "$__all")
        return [source, namespace.multi(True).include_all(True).all_value(".*").current(everything)]
    cluster = _variable("cluster", "Helm release", 'label_values(raftq_term{namespace="$namespace"}, cluster)')
    return [source, namespace, cluster]


def _variable(name: str, label: str, query: str) -> QueryVariable:
    variable = QueryVariable(name).label(label).datasource(SOURCE).query(query)
    variable.refresh(dashboard.VariableRefresh.ON_TIME_RANGE_CHANGED)
    return variable.sort(dashboard.VariableSort.ALPHABETICAL_ASC)
