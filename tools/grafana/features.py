"""The collapsed rows of the Overview dashboard, one for each feature that not every installation uses."""

from grafana_foundation_sdk.builders.statetimeline import Panel as StateTimeline

from raftq_k8s.status.document_size import EMPTY_BYTES, NEARLY_FULL
from tools.grafana.internals import commit_latency
from tools.grafana.panels import (
    BAD,
    GOOD,
    WARNING,
    Column,
    Panels,
    Section,
    States,
    coloured,
    events,
    graph,
    increments,
    number,
    table,
    timeline,
)
from tools.grafana.selection import any_age, joined


def feature_rows() -> list[Section]:
    rows = {
        "Replicated data": _replicated_data(),
        "Proxy": _proxy(),
        "Singletons": _singletons(),
        "Leader Services": _leader_services(),
        "Lease releases": _lease_releases(),
    }
    return [Section(title, panels, collapsed=True) for title, panels in rows.items()]


def _proxy() -> Panels:
    unused = "The proxy is not in use, or is not scraped"
    return [
        graph(
            "New connections",
            "Client connections per second that each proxy accepted.",
            {"{{pod}}": "sum by (pod) (rate(raftq_proxy_connections_accepted_total[$__rate_interval]))"},
            "cps",
        ).no_value(unused),
        graph(
            "Open connections",
            "The client connections of each proxy, including those that wait for a leader.",
            {"{{pod}}": "sum by (pod) (raftq_proxy_connections)"},
        )
        .decimals(0)
        .no_value(unused),
        events(
            "Interrupted connections",
            "Connections that never reached a leader, by reason, and connections that a leader change closed.",
            {
                "dropped: {{reason}}": increments("raftq_proxy_failures_total", "reason"),
                "closed by a leader change": increments("raftq_proxy_leader_change_closes_total"),
            },
        ),
        _proxies_over_time(),
    ]


def _proxies_over_time() -> StateTimeline:
    """Build a timeline with at most six bands, because each of 200 nodes may have a proxy."""
    state = "(1 + min by (pod) (up == 0) or 2 * min by (pod) (raftq_proxy_leader_known))"
    faulty_steps = f"count_over_time(({any_age(state)} < 2)[$__range:$__interval] @ end())"
    worst = f'label_replace(min({state}), "pod", "Worst of all", "", "")'
    return timeline(
        "Proxies over time",
        "Whether the proxies had a leader to forward to. The first band shows the worst state of any proxy. Up to five "
        "further bands show the proxies that were in a bad state for the longest time.",
        {"{{pod}}": f"{worst} or ({state} and topk(5, {faulty_steps}))"},
        {2: ("forwarding", GOOD), 1: ("down or not scraped", WARNING), 0: ("no leader", BAD)},
        present=any_age(state),
    ).height(7)


def _over_time(title: str, description: str, state: str, label: str, states: States) -> StateTimeline:
    """Build a timeline of a state that only the Raft leader reports. The bands continue while there is no leader."""
    known = f"group by ({label}) (last_over_time(({state})[$__range:$__interval]))"
    query = f"{state} or ({known} * 3 unless on () raftq_leaderless_seconds == 0)"
    states = {**states, 3: ("no Raft leader", BAD)}
    return timeline(title, description, {f"{{{{{label}}}}}": query}, states, present=state)


def _with_active_pod(state: str, info: str, label: str) -> str:
    """Add the label `active_pod` of the metric `info` to the series of `state` that have an active pod.

    During a failover, two agents can report different pods. Without `topk`, that would make the query fail.
    """
    active = f"topk by ({label}) (1, {info})"
    return f"{state} * on ({label}) group_left (active_pod) {active} or on ({label}) {state}"


def _singletons() -> Panels:
    state = f"max by (election) (raftq_election_held * (1 + ({joined('raftq_election_waiting')} > bool 0)))"
    states = {2: ("running with standby", GOOD), 1: ("no standby", WARNING), 0: ("not running", BAD)}
    unused = "No singletons are in use, or the agents have no leader"
    refusals = "sum by (limit, limited_namespace) (rate(raftq_limit_refusals_total[$__rate_interval]))"
    columns = [
        Column("Singleton", label="election"),
        Column("Active pod", label="active_pod"),
        Column("State", 165, query=_with_active_pod(state, "raftq_election_active_info", "election"), states=states),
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
        events(
            "Singleton starts",
            "How often each singleton was started, including failovers to another pod, and how often it failed.",
            {
                "{{election}}": increments("raftq_election_starts_total", "election"),
                "{{election}} failed": increments("raftq_election_failures_total", "election"),
            },
        )
        .no_value("No singleton started in this time range")
        .span(12),
        _over_time(
            "Singletons over time",
            "Whether each singleton was running, and whether it had a standby.",
            state,
            "election",
            states,
        ),
        graph(
            "Refusals by limits",
            "Requests per second that the agents refused because a namespace or a client had reached a limit.",
            {"{{limit}} {{limited_namespace}}": refusals},
            "reqps",
        )
        .no_value("No limit refused a request in this time range")
        .span(24),
    ]


def _leader_services() -> Panels:
    has_standby = joined("raftq_leader_service_spares > bool 0")
    state = f"max by (leader_service) (raftq_leader_service_led * (1 + ({has_standby})))"
    states = {2: ("healthy with standby", GOOD), 1: ("no standby", WARNING), 0: ("no healthy pod", BAD)}
    unused = "No leader Services are in use, or the agents have no leader"
    current = _with_active_pod(state, "raftq_leader_service_active_info", "leader_service")
    columns = [
        Column("Leader Service", label="leader_service"),
        Column("Routes to", label="active_pod"),
        Column("State", 165, query=current, states=states),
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
        events(
            "Leader Service changes",
            "How often each leader Service switched to another pod, by reason.",
            {
                "{{leader_service}}: {{reason}}": increments(
                    "raftq_leader_service_changes_total", "leader_service, reason"
                )
            },
        )
        .no_value("No leader Service switched pods in this time range")
        .span(12),
        _over_time(
            "Leader Services over time",
            "Whether each leader Service routed to a healthy pod, and whether it had a standby.",
            state,
            "leader_service",
            states,
        ),
    ]


def _replicated_data() -> Panels:
    requests = 'raftq_http_requests_total{route=~"/v1/(data|transactions|sessions|upload).*"}'
    return [
        *_document_size(),
        commit_latency().span(12),
        graph(
            "Requests to the agents' data API",
            "Requests per second that read or write the replicated data, by status code. Probes, status polls and "
            "your application's own traffic are not included.",
            {"{{code}}": f"sum by (code) (rate({requests}[$__rate_interval])) > 0"},
            "reqps",
            stacked=True,
        )
        .no_value("No client read or wrote data in this time range")
        .span(12),
    ]


def _document_size() -> Panels:
    unused = "Nothing is stored"
    size = f"raftq_document_bytes > {EMPTY_BYTES}"
    used = number(
        "Document limit used",
        "The size of the replicated document as a share of its limit. Writes beyond the limit fail with status 507.",
        {"used": f"100 * max(({size}) / {joined('raftq_document_limit_bytes')})"},
        "percent",
        otherwise="-",
    )
    return [
        coloured(used, {0: GOOD, round(100 * NEARLY_FULL): WARNING}).decimals(1).height(7),
        graph("Document size", "The size of the replicated document's JSON.", {"size": f"max({size})"}, "bytes")
        .no_value(unused)
        .span(7),
        graph("Keys", "The number of keys in the replicated document.", {"keys": "max(raftq_document_keys > 0)"})
        .no_value(unused)
        .span(7),
        graph(
            "Expired keys",
            "Keys per second that the leader deleted because of a rule in expireKeys.",
            {"deleted": "sum(rate(raftq_expired_keys_total[$__rate_interval])) > 0"},
            "cps",
        )
        .no_value("No key expired in this time range")
        .span(6),
    ]


def _lease_releases() -> Panels:
    return [
        events(
            "Lease releases",
            "Kubernetes Leases that the agents released after their holder crashed, and Leases that expired instead.",
            {
                "{{lease}}: released": increments("raftq_leases_released_total", "lease"),
                "{{lease}}: expired, {{reason}}": increments("raftq_leases_ran_out_total", "lease, reason"),
            },
        )
        .no_value("The chart value releaseLeases is not set, or no Lease was released or expired in this time range")
        .span(24)
    ]
