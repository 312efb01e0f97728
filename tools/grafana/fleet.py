"""The Fleet dashboard: all Helm releases, with the broken ones first."""

from grafana_foundation_sdk.models import dashboard

from tools.grafana.panels import BAD, NEUTRAL, WARNING, Column, Section, table, timeline
from tools.grafana.queries import (
    AGENT_RANK,
    BUILDS,
    BY_RELEASE,
    LEADER_TERMS,
    RELEASES,
    STALLED_DISKS,
    UNLESS_MOVING,
    failure_tolerance,
    first_of,
    leader_changes,
    per_release,
    with_label,
)
from tools.grafana.selection import RELEASE, RULES_INSTALLED, joined, with_release
from tools.grafana.verdicts import STATE, STATES

_TO_OVERVIEW = {
    "title": "Overview of this Helm release",
    "url": "/d/raftq-overview?var-namespace=${__data.fields.Namespace}&var-cluster=${__value.text}"
    "&${datasource:queryparam}&${__url_time_range}",
}


def fleet() -> list[Section]:
    # Grafana omits the column of a label that no result has, so a release without a leader gets placeholders.
    unknown, dash = f"-{RELEASES}", {-1: ("-", NEUTRAL)}
    leader_term = f"topk {BY_RELEASE} (1, max by (namespace, {RELEASE}, pod) ({with_release(LEADER_TERMS)}))"
    term = first_of(
        f"{leader_term} * on (namespace, pod) group_left (version) topk by (namespace, pod) (1, {BUILDS})",
        leader_term,
        with_label(with_label(unknown, "pod", "-"), "version", "-"),
        on=f"namespace, {RELEASE}",
    )
    tolerance = failure_tolerance(per_release("min", "raftq_tolerable_failures"), per_release("count", STALLED_DISKS))
    firing = per_release("count", 'ALERTS{alertname=~"Raftq.+",alertstate="firing"}')
    alerts = f"{firing} or {per_release('group', RULES_INSTALLED)} * 0 or {unknown}"
    best_agents = f"topk {BY_RELEASE} (1, {with_release(f'{AGENT_RANK} {UNLESS_MOVING}')})"
    of_best = per_release("min", f"{joined('raftq_leader_endpoints')} and ignoring ({RELEASE}) {best_agents}")
    endpoints = f"{of_best} or {per_release('min', 'raftq_leader_endpoints')} or {unknown}"
    agents = f"{per_release('count', 'raftq_term')} or {RELEASES} * 0"
    columns = [
        Column("State", 150, query=STATE, states=STATES),
        Column("Namespace", label="namespace"),
        Column("Release", label=RELEASE),
        Column("Leader", 215, label="pod"),
        Column("Alerts", 75, query=alerts, states={-1: ("no rules", NEUTRAL)}, colours={1: WARNING}),
        Column("Ready leaders", 115, query=endpoints, states=dash | {0: ("0", BAD)}),
        Column("Agents up", 90, query=agents, states={0: ("0", BAD)}),
        Column("Tolerance", 90, query=f"{tolerance} or {unknown}", states=dash | {0: ("0", WARNING)}),
        Column("Changes", 80, query=f"{leader_changes('1d')} and {RELEASES}"),
        Column("Term", 60, query=term, states=dash),
        Column("Version", 75, label="version"),
    ]
    releases = table(
        "Releases",
        "The state of each Helm release, worst first, with its firing alerts, Ready pods with the leader label, "
        "failure tolerance and leader changes in 24 hours. The version is that of the leader.",
        columns,
    ).override_by_name("Release", [dashboard.DynamicConfigValue("links", [_TO_OVERVIEW])])
    history = timeline(
        "Releases over time",
        "The most serious problem of each Helm release. An agent is down if Prometheus cannot scrape it.",
        {"{{namespace}}/{{" + RELEASE + "}}": STATE},
        STATES,
        present=f"raftq_term or {RULES_INSTALLED}",
    )
    return [Section("", [releases.no_value("No metrics: Prometheus scrapes no agent"), history.height(8)])]
