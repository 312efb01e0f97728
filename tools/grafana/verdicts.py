"""The PromQL queries of the panels Traffic and State.

The agents export both verdicts (see `raftq_k8s/status/verdict/condition.py`). These queries choose the best-informed
agent, and add what no agent can report: missing agents and firing alerts.
"""

from raftq_k8s.status.verdict.condition import TRAFFIC_VALUES, Condition
from raftq_k8s.status.verdict.traffic import REACHES_NO_LEADER, TrafficState
from tools.grafana.panels import BAD, GOOD, NEUTRAL, WARNING, States
from tools.grafana.queries import AGENT_RANK, BEST_AGENT, SEEN, first_of, per_release, with_label
from tools.grafana.selection import RELEASE, RULES_INSTALLED, any_release, joined, with_release

# -------------------------------------------------------------------------------------------------------------- Traffic

TRAFFIC_COLOURS = {
    TRAFFIC_VALUES[TrafficState.DOWN]: BAD,
    TRAFFIC_VALUES[TrafficState.IMPAIRED]: WARNING,
    TRAFFIC_VALUES[TrafficState.UNKNOWN]: NEUTRAL,
    TRAFFIC_VALUES[TrafficState.OK]: GOOD,
}


def _say(state: TrafficState, sentence: str, condition: str) -> str:
    """Return a query that is like `raftq_traffic_state` while `condition` has a result."""
    return with_label(f"({condition}) * 0 + {TRAFFIC_VALUES[state]}", "text", sentence)


# The series of an earlier text may lack a staleness marker.
_AGENT_TRAFFIC = joined("raftq_traffic_state and topk without (text) (1, timestamp(raftq_traffic_state))")
TRAFFIC = first_of(
    f"max by (text) (({_AGENT_TRAFFIC})\nand ignoring (text) {BEST_AGENT})",
    _say(TrafficState.DOWN, f"{REACHES_NO_LEADER}, or Prometheus can no longer scrape any agent", f"group({SEEN})"),
    _say(TrafficState.UNKNOWN, "Traffic is unknown: Prometheus scrapes no agent", "vector(1)"),
)
"""Exactly one series, with a sentence in the label `text`, and a key of `TRAFFIC_COLOURS` as its value."""

# ---------------------------------------------------------------------------------------------------------------- State

_ALL_DOWN = 0
_NO_METRICS = Condition.DIRECT_PORT_MISSING + 1
_CRITICAL_ALERT = _NO_METRICS + 1
_LEADER_NOT_SCRAPED = _CRITICAL_ALERT + 1

STATES: States = {
    _ALL_DOWN: ("all agents down", BAD),
    Condition.QUORUM_LOST: ("quorum lost", BAD),
    Condition.NO_LEADER: ("no leader", BAD),
    Condition.NO_LEADER_ENDPOINT: ("no Ready leader", BAD),
    Condition.PROXY_WITHOUT_LEADER: ("proxy has no leader", BAD),
    Condition.DIRECT_ROUTE_BROKEN: ("direct route broken", BAD),
    Condition.DIRECT_PORT_MISSING: ("direct port missing", BAD),
    _NO_METRICS: ("no metrics", WARNING),
    _CRITICAL_ALERT: ("critical alert", BAD),
    _LEADER_NOT_SCRAPED: ("leader not scraped", WARNING),
    Condition.LABEL_MISPLACED: ("label misplaced", WARNING),
    Condition.NO_KUBERNETES_API: ("no Kubernetes API", WARNING),
    Condition.DISK_STALLED: ("disk stalled", WARNING),
    Condition.NO_FAILURE_TOLERANCE: ("no failure tolerance", WARNING),
    Condition.MEMBER_DOWN: ("member down", WARNING),
    Condition.LEADER_UNHEALTHY: ("leader unhealthy", WARNING),
    Condition.HEALTHY: ("healthy", GOOD),
}


def _state(value: int, condition: str) -> str:
    return f"({condition}) * 0 + {value}"


_BY_CLUSTER = "by (namespace, cluster, raftq_cluster)"
_UNSCRAPED_LEADERS = joined(
    'raftq_leader_info unless on (namespace, leader) label_replace(raftq_term, "leader", "$1", "pod", "(.+)")'
)
_AGENT_STATES = f"{joined('raftq_condition')} or {_state(_LEADER_NOT_SCRAPED, _UNSCRAPED_LEADERS)}"
_VOTERS = joined('raftq_members{kind="voter"}')
_PROBLEMS = "\nor ".join(
    [
        f"({_AGENT_STATES})\nand ignoring (leader) topk {_BY_CLUSTER} (1, {AGENT_RANK})",
        # An agent that has lost the Kubernetes API or its disk is rarely the best-informed one.
        with_label(f"raftq_condition >= {Condition.NO_KUBERNETES_API} <= {Condition.DISK_STALLED}", "source", "any"),
        _state(Condition.MEMBER_DOWN, f"count {_BY_CLUSTER} (raftq_term) < max {_BY_CLUSTER} ({_VOTERS})"),
        _state(_CRITICAL_ALERT, 'ALERTS{alertname=~"Raftq.+",alertstate="firing",severity="critical"}'),
    ]
)
STATE = first_of(
    f"{per_release('min', _PROBLEMS)}\nand on (namespace, {RELEASE}) {with_release(joined('raftq_term'))}",
    per_release("min", f"{_state(_ALL_DOWN, SEEN)} or {_state(_NO_METRICS, RULES_INSTALLED)}"),
    on=f"namespace, {RELEASE}",
)
"""The most serious problem of each Helm release, as a key of `STATES`. Lower values are worse."""
RELEASE_STATE = f"({any_release(STATE)})\nand on ({RELEASE}) {with_label('vector(1)', RELEASE, '$cluster')}"
"""The same for the chosen Helm release. Filtering the result is much shorter than filtering each metric."""
