"""The Overview dashboard of one Helm release. Its first four rows fit a laptop's screen, and begin with the traffic."""

from grafana_foundation_sdk.builders.common import VizTextDisplayOptions
from grafana_foundation_sdk.builders.stat import Panel as Stat
from grafana_foundation_sdk.builders.statetimeline import Panel as StateTimeline
from grafana_foundation_sdk.builders.table import Panel as Table
from grafana_foundation_sdk.models import common, dashboard

from raftq_k8s.controllers.handover.decision import StayReason
from raftq_k8s.node.status import TransferCause
from raftq_k8s.status.change_reasons import CHANGE_REASONS
from raftq_k8s.status.node import DISK_STALLED_S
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
    names,
    number,
    table,
    timeline,
    value_map,
)
from tools.grafana.queries import (
    BUILDS,
    ENDPOINTS,
    KNOWN_LEADERS,
    LABELS,
    LAST_ELECTION,
    LEADER_TERM,
    MEMBERS_UP,
    POD_ROLES,
    ROLES,
    SETTLED_BEST_AGENT,
    STALLED_DISKS,
    as_pod,
    failure_tolerance,
    first_of,
    leader_changes,
    with_label,
)
from tools.grafana.selection import RULES_INSTALLED, joined
from tools.grafana.verdicts import RELEASE_STATE, STATES, TRAFFIC, TRAFFIC_COLOURS

_RUNBOOK = "/alerting/list?search=${__field.labels.alertname}"
"""Grafana's page of an alert rule, which names the runbook. The chart replaces this with `runbookUrl`, if set."""

_REASONS: States = {code: (each.text, WARNING if each.is_fault else "text") for code, each in CHANGE_REASONS.items()}
_RED_AT_ZERO = {0: BAD, 1: GOOD}


def overview() -> list[Section]:
    first_screen = [*_verdict(), *_leadership(), _pods(), _alerts(), _latest_changes(), _roles()]
    return [Section("", [*first_screen, *_members(), _routing()]), *feature_rows()]


def _verdict() -> Panels:
    traffic = names(
        "Traffic",
        "Whether the leader label and the direct route bring traffic to a working leader, in the words of "
        "`raftq status`. The agents cannot see a mistake in your own Service, such as a wrong selector or port.",
        {"{{text}}": TRAFFIC},
    )
    outage = number(
        "No Ready leader for",
        "The time since a Ready pod last had the leader label, at the latest scrape. If all agents have restarted "
        "since then, the outage has lasted longer than this.",
        {"time": first_of(f"({ENDPOINTS} > 0) * 0", "max(raftq_no_leader_endpoint_seconds)")},
        "s",
    )
    state = number(
        "State",
        "The most serious problem of the Helm release. An agent is down if Prometheus cannot scrape it. To find "
        "the cause, open the runbook of an alert, or run `raftq --namespace NAMESPACE doctor`.",
        {"state": RELEASE_STATE},
        otherwise="no metrics",
    )
    solid = common.BigValueColorMode.BACKGROUND_SOLID
    return [
        coloured(traffic, TRAFFIC_COLOURS).color_mode(solid).span(14),
        coloured(outage, {0: BAD}).mappings([value_map({0: ("0 s", GOOD)})]).decimals(0).span(5),
        state.mappings([value_map(STATES)]).color_mode(solid).span(5),
    ]


def _leadership() -> Panels:
    leader = first_of(
        LEADER_TERM,
        with_label("count(raftq_term) * 0", "pod", "no leader"),
        with_label("vector(-1)", "pod", "no metrics"),
    )
    return [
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
                "agent reaches the Kubernetes API, or if the latest scrape fell into a leader change.",
                {"{{pod}}": _labelled_pods()},
            ),
            _RED_AT_ZERO,
        ).span(5),
        coloured(
            number(
                "Ready leaders",
                "The number of Ready pods with the leader label. At 0, a Service that selects the label refuses "
                "connections, unless it has `publishNotReadyAddresses`, as `NAME-leader` does with `leaderPorts`.",
                {"endpoints": ENDPOINTS},
            ),
            _RED_AT_ZERO | {2: BAD},
        ),
        number(
            "Leader changes",
            "The number of leader changes in the time range, including re-elections of the same pod. Changes in quick "
            "succession can count as one: a leader may be missed unless it leads for one scrape interval plus 15 "
            "seconds.",
            {"changes": leader_changes("$__range")},
        ),
        number(
            "Last election took",
            "How long the cluster had no Raft leader before the current one. Clients can notice a longer "
            "interruption, because the label and the Services' endpoints must move too. The time is unknown if no "
            "agent saw the election.",
            {"duration": LAST_ELECTION},
            "s",
        ),
    ]


def _labelled_pods() -> str:
    """Return a query that is 1 for the leader's pod if it has the label, and 0 for other pods with the label."""
    leaders = f'label_replace({KNOWN_LEADERS}, "member", "$1", "leader", "(.+)")'
    labelled = joined("raftq_member_labelled == 1")
    no_pod = with_label(joined("max without (member) (raftq_member_labelled) == 0"), "member", "no pod")
    reports = f"({labelled} and ignoring (leader) {leaders}) or ({labelled}) * 0 or {no_pod}"
    best = f"({reports}) and ignoring (member) ({SETTLED_BEST_AGENT})"
    return first_of(f"max by (pod) ({as_pod(best, 'member')})", with_label("vector(-1)", "pod", "unknown"))


def _pods() -> Table:
    started = "max by (pod) (process_start_time_seconds)"
    uptime = f"max by (pod, version) ({BUILDS}) * on (pod) group_left () (time() - {started})"
    restarts = f"changes({started}[1h:15s]) and on (pod) ({MEMBERS_UP})"
    slow_sync = "max by (pod) (raftq_slow_sync_seconds)"
    disk = f"({slow_sync} > bool 0) + ({slow_sync} >= bool {DISK_STALLED_S:g})"
    # Readiness has a column of its own.
    roles = {**ROLES, 13: ROLES[11], **dict.fromkeys((3, 1), ("follower", "text"))}
    columns = [
        Column("Pod", label="pod"),
        Column("Role", 150, query=POD_ROLES, states=roles),
        Column(
            "Readiness", 95, query="min by (pod) (raftq_pod_ready)", states={1: ("ready", GOOD), 0: ("not ready", BAD)}
        ),
        Column(
            "Application",
            100,
            query="min by (pod) (raftq_application_healthy)",
            states={1: ("healthy", GOOD), 0: ("unhealthy", BAD)},
        ),
        Column("Disk", 65, query=disk, states={0: ("ok", GOOD), 1: ("slow", WARNING), 2: ("stalled", BAD)}),
        Column("Term", 55, query="max by (pod) (raftq_term)"),
        Column("Restarts (1 h)", 110, query=restarts, colours={3: WARNING}),
        Column("Uptime", 85, query=uptime, unit="s"),
        Column("Version", 70, label="version"),
    ]
    description = (
        "The Raft role of each pod, its readiness in Kubernetes, and the result of `applicationHealthCheck` if that is "
        "set. A member is down if Prometheus cannot scrape it. The restarts, uptime and version are those of the "
        "agent, and a replaced pod counts as a restart. A disk can stay slow or stalled here for a minute after it "
        "has recovered."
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
    # Only the previous leader knows the cause of a handover, and an agent that has just started or stood still
    # knows no reason. Among the others, the earliest report is the winner's.
    reports = (
        "bottomk by (term) (1, min by (term, leader, reason)"
        f" (last_over_time(raftq_leader_change_timestamp_seconds{{{reason}}}[$__range])))"
        for reason in (f'reason=~"{"|".join(TransferCause)}"', 'reason!~"first|unknown"', 'reason=~"first|unknown"')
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
        "The Raft role of each pod. A member is down if Prometheus cannot scrape it. The band of a member "
        "stops when the member is removed from the cluster."
    )
    return timeline("Roles over time", description, {"{{pod}}": POD_ROLES}, ROLES, present="raftq_term").span(13)


def _members() -> Panels:
    up = number("Agents up", "The number of agents that Prometheus scrapes.", {"up": "count(raftq_term) or vector(0)"})
    down = number(
        "Members down",
        "The number of members that Prometheus cannot scrape.",
        {"down": f"sum(({MEMBERS_UP}) == bool 0)"},
    )
    tolerance = number(
        "Failure tolerance",
        "The number of additional voters that can fail without loss of the quorum. Only a leader reports it. "
        "Each stalled disk counts as a failure.",
        {"failures": failure_tolerance("min(raftq_tolerable_failures)", f"count({STALLED_DISKS})")},
    )
    has_leader = "min(raftq_leaderless_seconds) == 0"
    # The agents' own count comes last, because it starts again whenever an agent restarts.
    seconds = first_of(
        has_leader, f"time() - max_over_time(timestamp({has_leader})[$__range:15s])", "max(raftq_leaderless_seconds)"
    )
    leaderless = number(
        "No Raft leader for",
        "The time since Prometheus last saw an agent that knew a Raft leader, or a dash while there is one.",
        {"time": seconds},
        "s",
    )
    return [
        number("Voters", "The number of members that vote.", {"voters": 'max(raftq_members{kind="voter"})'}),
        coloured(up, {0: BAD, 1: "text"}),
        coloured(down, {0: GOOD, 1: BAD}),
        coloured(tolerance, {0: WARNING, 1: GOOD}),
        coloured(leaderless, {0: BAD}).mappings([value_map({0: ("-", "text")})]).decimals(0),
        _blocked_handover(),
    ]


def _blocked_handover() -> Stat:
    reasons = "; ".join(f"`{each}` if {each.description}" for each in StayReason)
    query = first_of(
        "max by (reason) (raftq_handover_blocked == 1)",
        with_label("max(raftq_handover_blocked)", "reason", "no"),
        with_label("vector(-1)", "reason", "unknown"),
    )
    description = f"Why a leader that should hand over its leadership keeps it: {reasons}."
    return coloured(names("Handover blocked", description, {"{{reason}}": query}), {0: "text", 1: WARNING})


def _routing() -> StateTimeline:
    counts = {
        "Raft leaders": f"count({LEADER_TERM}) or count(raftq_term) * 0",
        "labelled pods": f"sum(max by (member) ({LABELS})) or max(raftq_labelled_leaders)",
        "Ready leaders": ENDPOINTS,
    }
    return timeline(
        "Leader routing",
        "Whether there was a Raft leader, a pod with the leader label, and a Ready pod with that label. There "
        "should be one of each, except briefly during a failover.",
        {name: f"clamp_max({query}, 2) or vector(-1)" for name, query in counts.items()},
        {1: ("one", GOOD), 0: ("none", BAD), 2: ("several", WARNING)},
    )
