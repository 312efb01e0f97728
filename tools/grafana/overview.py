"""The Overview dashboard. Its first three rows fit a laptop's screen, and say what is wrong with one Helm release."""

from grafana_foundation_sdk.builders.common import VizTextDisplayOptions
from grafana_foundation_sdk.builders.stat import Panel as Stat
from grafana_foundation_sdk.builders.statetimeline import Panel as StateTimeline
from grafana_foundation_sdk.builders.table import Panel as Table
from grafana_foundation_sdk.models import common, dashboard

from raftq_k8s.node.status import TransferCause
from tools.grafana.features import feature_rows
from tools.grafana.panels import (
    BAD,
    GOOD,
    WARNING,
    Column,
    Panels,
    Section,
    States,
    coloured,
    graph,
    names,
    number,
    table,
    timeline,
    value_map,
)
from tools.grafana.queries import (
    BUILDS,
    LEADER_ENDPOINTS,
    LEADER_TERM,
    ON_LEADER,
    POD_ROLES,
    ROLES,
    STATE,
    STATES,
    VOTERS,
    as_pod,
    first_of,
    leader_changes,
    with_label,
)
from tools.grafana.selection import RULES_INSTALLED

_RUNBOOK = "/alerting/list?search=${__field.labels.alertname}"
"""Grafana's page of an alert rule, which names the runbook. The chart replaces this with `runbookUrl`, if set."""

_REASONS: States = {
    "first": ("agents started", "text"),
    "transfer": ("handover", "text"),
    "connection-lost": ("leader crashed or disconnected", WARNING),
    "silent": ("leader stopped responding", WARNING),
    "quorum-lost": ("leader lost the quorum", WARNING),
    "deposed": ("leader saw a higher term", WARNING),
    TransferCause.REQUESTED: ("handover: requested", "text"),
    TransferCause.SHUTDOWN: ("handover: pod shut down", "text"),
    TransferCause.PREFERENCE: ("handover: preferred leader", "text"),
    TransferCause.POD_NOT_READY: ("handover: pod not ready", WARNING),
    TransferCause.POD_NOT_SELECTED: ("handover: pod labels changed", WARNING),
    TransferCause.APPLICATION_UNHEALTHY: ("handover: health check failed", WARNING),
    TransferCause.DISK_FULL: ("handover: disk full", WARNING),
    TransferCause.API_UNREACHABLE: ("handover: no Kubernetes API", WARNING),
}
_RED_AT_ZERO = {0: BAD, 1: GOOD}
_ENDPOINTS = f"min({LEADER_ENDPOINTS})"
_LABELS = (
    "raftq_member_labelled and on (pod) topk(1, 2 * raftq_term + raftq_is_leader and on (pod) raftq_member_labelled)"
)
"""The labels as the best-informed agent sees them. Mixing scrapes from before and after a failover would show two."""


def overview() -> list[Section]:
    first_screen = [*_summary(), _pods(), _alerts(), _latest_changes(), _roles()]
    return [Section("", [*first_screen, *_figures(), *_traffic()]), *feature_rows()]


def _summary() -> Panels:
    leader = first_of(
        f"max by (pod) ({LEADER_TERM})",
        with_label("count(raftq_term) * 0", "pod", "no leader"),
        with_label("vector(-1)", "pod", "no metrics"),
    )
    labelled = f"max by (pod) ({as_pod(_LABELS, 'member')}) == 1"
    label = first_of(
        f"{labelled} and on (pod) {LEADER_TERM} or ({labelled}) * 0",
        with_label("count(raftq_member_labelled) * 0", "pod", "no pod"),
        with_label("vector(-1)", "pod", "unknown"),
    )
    has_leader = "min(raftq_leaderless_seconds) == 0"
    # The agents' own count comes last, because it starts again whenever an agent restarts.
    leaderless = first_of(
        has_leader, f"time() - max_over_time(timestamp({has_leader})[$__range:15s])", "max(raftq_leaderless_seconds)"
    )
    return [
        number(
            "State",
            "The most serious problem of the Helm release. An agent is down if Prometheus cannot scrape it. To find "
            "the cause, open the runbook of an alert, or run `raftq --namespace NAMESPACE doctor`.",
            {"state": STATE},
            otherwise="no metrics",
        )
        .mappings([value_map(STATES)])
        .color_mode(common.BigValueColorMode.BACKGROUND_SOLID)
        .span(5),
        coloured(names("Leader", "The pod that is the Raft leader.", {"{{pod}}": leader}), _RED_AT_ZERO).span(5),
        number(
            "Term",
            "The highest Raft term. It increases with each election.",
            {"term": "max(raftq_term)"},
            otherwise="-",
        ).span(2),
        coloured(
            names(
                "Pod with role=leader",
                "The pods with the leader label. A pod is red if it is not the Raft leader. The label is unknown if no "
                "agent reaches the Kubernetes API.",
                {"{{pod}}": label},
            ),
            _RED_AT_ZERO,
        ).span(5),
        coloured(
            number(
                "Leader endpoints",
                "The number of Ready pods with the leader label. At 0, Services that select the label cannot route.",
                {"endpoints": _ENDPOINTS},
            ),
            _RED_AT_ZERO | {2: BAD},
        ),
        coloured(
            number(
                "No leader for",
                "The time since Prometheus last saw an agent that knew a leader.",
                {"time": leaderless},
                "s",
            ),
            {0: BAD},
        )
        .mappings([value_map({0: ("0 s", GOOD)})])
        .decimals(0)
        .span(3),
    ]


def _pods() -> Table:
    started = "max by (pod) (process_start_time_seconds)"
    uptime = f"max by (pod, version) ({BUILDS}) * on (pod) group_left () (time() - {started})"
    restarts = f"changes({started}[1h:15s]) and on (pod) ({POD_ROLES})"
    columns = [
        Column("Pod", label="pod"),
        Column("Role", 90, query=POD_ROLES, states={**ROLES, 1: ("follower", "text")}),
        Column(
            "Readiness", 95, query="min by (pod) (raftq_pod_ready)", states={1: ("ready", GOOD), 0: ("not ready", BAD)}
        ),
        Column(
            "Health check",
            110,
            query="min by (pod) (raftq_application_healthy)",
            states={1: ("passing", GOOD), 0: ("failing", BAD)},
        ),
        Column("Term", 60, query="max by (pod) (raftq_term)"),
        Column("Restarts (1 h)", 115, query=restarts, colours={3: WARNING}),
        Column("Uptime", 85, query=uptime, unit="s"),
        Column("Version", 80, label="version"),
    ]
    description = (
        "The Raft role of each pod, its readiness in Kubernetes, and the result of `applicationHealthCheck` if that is "
        "set. A member is down if Prometheus cannot scrape it. The restarts, uptime and version are those of the "
        "agent, and a replaced pod counts as a restart."
    )
    return table("Pods", description, columns).no_value("No metrics: Prometheus scrapes no agent").span(16).height(6)


def _alerts() -> Stat:
    ranked = (
        'ALERTS{alertstate="firing",severity="critical"} * 3 or ALERTS{alertstate="firing",severity="warning"} * 2'
        " or ALERTS"
    )
    active = f'label_join(max by (alertname, alertstate) ({ranked}), "text", " is ", "alertname", "alertstate")'
    query = first_of(
        active,
        with_label(f"count({RULES_INSTALLED}) * 0 and count(raftq_term)", "text", "No alerts are firing"),
        with_label(f"group({RULES_INSTALLED})", "text", "The alerts have no metrics"),
        with_label("vector(1)", "text", "Alerts are not installed"),
    )
    description = (
        "Critical alerts are red, warnings are orange, and other or pending alerts are grey. Click an alert to find "
        "its runbook. If the alerts are not installed, set the chart values `monitoring.prometheusRule.enabled` and "
        "`monitoring.prometheusRule.labels`."
    )
    link = dashboard.DynamicConfigValue("links", [{"title": "Runbook", "url": _RUNBOOK, "targetBlank": True}])
    panel = names("Alerts", description, {"{{text}}": f"sort_desc({query})"}).override_by_regexp("/^Raftq.*/", [link])
    panel.color_mode(common.BigValueColorMode.BACKGROUND_SOLID).text(VizTextDisplayOptions().value_size(18))
    return coloured(panel, {0: "transparent", 1: "rgba(110, 123, 143, 0.25)", 2: WARNING, 3: BAD}).span(8).height(6)


def _latest_changes() -> Table:
    # Only the previous leader knows the cause of a handover, and an agent that has just started knows no reason.
    reports = (
        "topk by (term) (1, min by (term, leader, reason)"
        f" (last_over_time(raftq_leader_change_timestamp_seconds{{{reason}}}[$__range])))"
        for reason in (f'reason=~"{"|".join(TransferCause)}"', 'reason!="first"', 'reason="first"')
    )
    columns = [
        Column("Age", 80, query=f"time() - ({first_of(*reports, on='term')})", unit="s"),
        Column("Term", 60, label="term"),
        Column("New leader", label="leader"),
        Column("Reason", 235, label="reason", states=_REASONS),
    ]
    description = (
        "When and why the leader changed, newest first. The cause of a handover appears once Prometheus has scraped "
        "the previous leader."
    )
    return table("Latest leader changes", description, columns).no_value("unknown").span(11).height(6)


def _roles() -> StateTimeline:
    description = (
        "The Raft role of each pod. A member is down if Prometheus cannot scrape it. The band of a member stops when "
        "the member is removed from the cluster."
    )
    return timeline("Roles over time", description, {"{{pod}}": POD_ROLES}, ROLES).span(13)


def _figures() -> Panels:
    up = number("Agents up", "The number of agents that Prometheus scrapes.", {"up": "count(raftq_term) or vector(0)"})
    down = number(
        "Members down",
        "The number of members that Prometheus cannot scrape.",
        {"down": f"sum(({POD_ROLES}) == bool 0)"},
    )
    tolerance = number(
        "Failure tolerance",
        "The number of additional voters that can fail without loss of the quorum. Only a leader reports it.",
        {"failures": "min(raftq_tolerable_failures)"},
    )
    return [
        number("Voters", "The number of members that vote.", {"voters": VOTERS}),
        coloured(up, {0: BAD, 1: "text"}),
        coloured(down, {0: GOOD, 1: BAD}),
        coloured(tolerance, {0: WARNING, 1: GOOD}),
        number(
            "Leader changes",
            "The number of leader changes in the time range, including re-elections of the same pod. Changes in quick "
            "succession can count as one: a leader may be missed unless it leads for one scrape interval plus 15 "
            "seconds.",
            {"changes": leader_changes("$__range")},
        ),
        number(
            "Last failover took",
            "How long the cluster had no leader before the current one. This is unknown if the leader's agent has not "
            "seen an earlier leader since it started.",
            {"duration": f"max(raftq_failover_duration_seconds {ON_LEADER})"},
            "s",
        ),
    ]


def _traffic() -> Panels:
    counts = {
        "Raft leaders": f"count({LEADER_TERM}) or count(raftq_term) * 0",
        "labelled pods": f"sum(max by (member) ({_LABELS})) or max(raftq_labelled_leaders)",
        "leader endpoints": _ENDPOINTS,
    }
    return [
        timeline(
            "Leader routing",
            "Whether there was a Raft leader, a pod with the leader label, and a Ready pod with that label. There "
            "should be one of each, except briefly during a failover.",
            {name: f"clamp_max({query}, 2) or vector(-1)" for name, query in counts.items()},
            {1: ("one", GOOD), 0: ("none", BAD), 2: ("several", WARNING)},
        ).span(12),
        graph(
            "Requests to the agents",
            "Requests per second to the agents' HTTP API, by status code. Your application's traffic is not included.",
            {"{{code}}": "sum by (code) (rate(raftq_http_requests_total[$__rate_interval]))"},
            "reqps",
            stacked=True,
        )
        .span(12)
        .height(6),
    ]
