"""The Fleet dashboard: all Helm releases, with the broken ones first."""

from grafana_foundation_sdk.models import dashboard

from tools.grafana.panels import BAD, NEUTRAL, WARNING, Column, Section, table, timeline
from tools.grafana.queries import (
    BUILDS,
    BY_RELEASE,
    LEADER_ENDPOINTS,
    LEADER_TERM,
    RELEASES,
    STATE,
    STATES,
    first_of,
    leader_changes,
    with_label,
)
from tools.grafana.selection import RELEASE, RULES_INSTALLED

_TO_OVERVIEW = {
    "title": "Overview of this Helm release",
    "url": "/d/raftq-overview?var-namespace=${__data.fields.Namespace}&var-cluster=${__value.text}"
    "&${datasource:queryparam}&${__url_time_range}",
}


def fleet() -> list[Section]:
    # Grafana omits the column of a label that no result has, so a release without a leader gets placeholders.
    unknown, dash = f"-{RELEASES}", {-1: ("-", NEUTRAL)}
    term = first_of(
        f"{LEADER_TERM} * on (namespace, pod) group_left (version) topk by (namespace, pod) (1, {BUILDS})",
        LEADER_TERM,
        with_label(with_label(unknown, "pod", "-"), "version", "-"),
        on=f"namespace, {RELEASE}",
    )
    tolerance = f"min {BY_RELEASE} (raftq_tolerable_failures) or {unknown}"
    alerts = (
        f'count {BY_RELEASE} (ALERTS{{alertname=~"Raftq.+",alertstate="firing"}})'
        f" or group {BY_RELEASE} ({RULES_INSTALLED}) * 0 or {unknown}"
    )
    columns = [
        Column("State", 150, query=STATE, states=STATES),
        Column("Namespace", label="namespace"),
        Column("Release", label=RELEASE),
        Column("Leader", 215, label="pod"),
        Column("Alerts", 75, query=alerts, states={-1: ("no rules", NEUTRAL)}, colours={1: WARNING}),
        Column("Endpoints", 90, query=f"{LEADER_ENDPOINTS} or {unknown}", states=dash | {0: ("0", BAD)}),
        Column("Agents up", 90, query=f"count {BY_RELEASE} (raftq_term) or {RELEASES} * 0", states={0: ("0", BAD)}),
        Column("Tolerance", 90, query=tolerance, states=dash | {0: ("0", WARNING)}),
        Column("Changes", 80, query=f"{leader_changes('1d')} and {RELEASES}"),
        Column("Term", 60, query=term, states=dash),
        Column("Version", 75, label="version"),
    ]
    releases = table(
        "Releases",
        "The state of each Helm release, worst first, with its firing alerts, leader endpoints, failure tolerance and "
        "leader changes in 24 hours. The version is that of the leader.",
        columns,
    ).override_by_name("Release", [dashboard.DynamicConfigValue("links", [_TO_OVERVIEW])])
    history = timeline(
        "Releases over time",
        "The most serious problem of each Helm release. An agent is down if Prometheus cannot scrape it.",
        {"{{namespace}}/{{" + RELEASE + "}}": STATE},
        STATES,
    )
    return [Section("", [releases.no_value("No metrics: Prometheus scrapes no agent"), history.height(8)])]
