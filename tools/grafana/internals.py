"""The Internals dashboard: the latencies and resource use of one Helm release."""

from grafana_foundation_sdk.builders.timeseries import Panel as TimeSeries

from tools.grafana.panels import GOOD, WARNING, Panels, Section, events, graph, increments, percentiles, timeline
from tools.grafana.queries import LAST_ELECTION

_NEW_TERMS = (
    "count(group by (term) (last_over_time(raftq_leader_change_timestamp_seconds[$__interval]))"
    " unless on (term) last_over_time(raftq_leader_change_timestamp_seconds[1h] offset $__interval))"
)
"""The elections that were won in each step. The winner's own counter is lost if it exits before its next scrape."""


def commit_latency() -> TimeSeries:
    description = "The time to commit and apply a write, including the agents' own writes, such as a singleton's start."
    panel = percentiles("Commit latency", description, "raftq_commit_seconds")
    return panel.no_value("No client wrote data in this time range")


def _controllers() -> Panels:
    def by_controller(series: str) -> str:
        return f"sum by (controller) (rate({series}[$__rate_interval]))"

    duration = "raftq_reconcile_duration_seconds"
    # The mean of an idle controller is NaN, or infinite during a long reconciliation. The comparison drops it.
    mean = f"{by_controller(f'{duration}_sum')} / ({by_controller(f'{duration}_count')} > 0)"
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


def _other_causes() -> Panels:
    conditions = {"paused": "raftq_paused", "volume full": "raftq_volume_full", "label pending": "raftq_label_pending"}
    return [
        timeline(
            "Conditions",
            "Whether the cluster was paused, any volume was full, or any agent had yet to update the role labels.",
            {name: f"max({metric}) or vector(-1)" for name, metric in conditions.items()},
            {0: ("no", GOOD), 1: ("yes", WARNING)},
        ),
        graph(
            "Certificate expiry",
            "The time until the first TLS certificate or CA expires.",
            {
                "members": "min(raftq_certificate_expiry_timestamp_seconds) - time()",
                "HTTP API": "min(raftq_http_certificate_expiry_timestamp_seconds) - time()",
            },
            "s",
        ).no_value("No agent reported a certificate"),
        events(
            "Hook failures",
            "Calls to application hooks that failed.",
            {"{{hook}}": increments('raftq_application_hooks_total{outcome="failed"}', "hook")},
        ),
        events(
            "Event loop stalls",
            "How often an agent was blocked for more than 25% of the minimum election timeout.",
            {"{{pod}}": increments("raftq_event_loop_stalls_total", "pod")},
        ),
    ]


def internals() -> list[Section]:
    rows: dict[str, Panels] = {
        "Writes": [
            commit_latency(),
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
            ).decimals(0),
            graph(
                "Discovered peers",
                "The number of peers that each agent has discovered, by source.",
                {"{{pod}} {{source}}": "max by (pod, source) (raftq_discovery_peers)"},
            ).decimals(0),
        ],
        "Elections": [
            events(
                "Elections",
                "Raft elections that the members won or lost. Elections that time out are not counted.",
                {"won": _NEW_TERMS, "{{outcome}}": increments('raftq_elections_total{outcome!="won"}', "outcome")},
            ),
            graph(
                "Time without a Raft leader",
                "The duration of the last election, and how long each member has currently been without a leader.",
                {"last election": LAST_ELECTION, "current, {{pod}}": "max by (pod) (raftq_leaderless_seconds)"},
                "s",
            ),
            graph("Term", "The Raft term of each member.", {"{{pod}}": "max by (pod) (raftq_term)"}).decimals(0),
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
            ).no_value("No agent reported a snapshot or a backup"),
        ],
        "Kubernetes": [
            percentiles(
                "Label latency",
                "The time from when a new leader starts to serve until its pod has the leader label.",
                "raftq_label_lag_seconds",
            ),
            events(
                "Label writes",
                "Attempts to write the role label to the Kubernetes API, by outcome.",
                {"{{outcome}}": increments("raftq_label_writes_total", "outcome")},
            ),
            graph(
                "Kubernetes API requests",
                "Requests per second, by method and status code. The code `none` means that there was no response.",
                {"{{method}} {{code}}": "sum by (method, code) (rate(raftq_api_requests_total[$__rate_interval]))"},
                "reqps",
            ),
        ],
        "Other causes of alerts": _other_causes(),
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
