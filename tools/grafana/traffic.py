"""The PromQL queries that tell whether traffic reaches a working leader, for one Helm release.

"Traffic" is that of a Service that selects the leader label. The sentences follow those of `raftq status`.
"""

from tools.grafana.panels import BAD, GOOD, NEUTRAL, WARNING
from tools.grafana.queries import (
    API_LOST,
    HAS_LEADER,
    LABELS,
    LEADER_ENDPOINTS,
    LEADER_TERM,
    NO_QUORUM,
    as_pod,
    first_of,
)

VERDICT_COLOURS = dict(enumerate((BAD, WARNING, NEUTRAL, GOOD)))
_DOWN, _IMPAIRED, _UNKNOWN, _OK = VERDICT_COLOURS

ENDPOINTS = f"min({LEADER_ENDPOINTS})"


def _say(value: int, sentence: str, condition: str) -> str:
    """Return a query that has `value`, and `sentence` in the label `text`, while `condition` has a result.

    `POD` in the sentence stands for the label `pod` of the result.
    """
    text = sentence.replace("POD", "$1")
    return f'group by (text) (label_replace({condition}, "text", "{text}", "pod", "(.*)")) * {value}'


def _without_leader(value: int, headline: str) -> str:
    cause = first_of(
        _say(value, f"{headline}: there is no quorum", NO_QUORUM),
        _say(value, f"{headline}: no leader is elected", "raftq_term"),
    )
    return f"({cause}) unless on () {HAS_LEADER}"


_REACHES, _REACHES_NONE = "Traffic reaches the leader POD", "Traffic reaches no leader"
_LEADER_AND = f"{LEADER_TERM} and on (pod)"
_UNHEALTHY_LEADER = f"{_LEADER_AND} raftq_application_healthy == 0"

_WITHOUT_ENDPOINT = first_of(
    _without_leader(_DOWN, _REACHES_NONE),
    _say(_DOWN, f"{_REACHES_NONE}: no pod is ready", 'count(raftq_pod_ready == 0) >= max(raftq_members{kind="voter"})'),
    _say(_DOWN, f"{_REACHES_NONE}: the leader's pod POD is not ready", f"{_LEADER_AND} raftq_pod_ready == 0"),
    _say(_DOWN, f"{_REACHES_NONE}: no ready pod has the leader label", "vector(1)"),
)
_WITH_ENDPOINT = first_of(
    _without_leader(_IMPAIRED, "Traffic is routed to a former leader"),
    _say(_IMPAIRED, "Traffic is not routed to the leader POD", f"{_LEADER_AND} {as_pod(LABELS, 'member')} == 0"),
    _say(_IMPAIRED, f"{_REACHES}, but its application is unhealthy", _UNHEALTHY_LEADER),
    _say(_IMPAIRED, f"{_REACHES}, but also another pod", f"{LEADER_TERM} and on () {ENDPOINTS} > 1"),
    _say(_IMPAIRED, f"{_REACHES}, but not by the direct route", f"{_LEADER_AND} raftq_direct_route_endpoints == 0"),
    _say(_OK, _REACHES, LEADER_TERM),
)
_OUTSIDE_KUBERNETES = first_of(
    _without_leader(_DOWN, _REACHES_NONE),
    _say(_IMPAIRED, "The leader is POD, but its application is unhealthy", _UNHEALTHY_LEADER),
    _say(_OK, "The leader is POD", LEADER_TERM),
)
_NO_READINESS = "Traffic is unknown: no agent reports the pods' readiness"
VERDICT = first_of(
    # Without the Kubernetes API, agents before 0.4.0 keep exporting the last number of endpoints that they knew.
    _say(_UNKNOWN, _NO_READINESS, f"count({API_LOST}) == count(raftq_term)"),
    f"({_WITHOUT_ENDPOINT}) and on () {ENDPOINTS} == 0",
    f"({_WITH_ENDPOINT}) and on () {ENDPOINTS} > 0",
    _say(_UNKNOWN, _NO_READINESS, "raftq_label_pending"),
    _OUTSIDE_KUBERNETES,
    _say(_UNKNOWN, "Traffic is unknown: Prometheus scrapes no agent", "vector(1)"),
)
"""Exactly one series, with a sentence in the label `text`, and a key of `VERDICT_COLOURS` as its value."""

_OUTAGE_BEGAN = first_of(
    f"max_over_time(timestamp({ENDPOINTS} > 0)[$__range:15s])", f"min_over_time(timestamp({ENDPOINTS})[$__range:15s])"
)
TIME_WITHOUT_ENDPOINT = first_of(f"({ENDPOINTS} > 0) * 0", f"time() - ({_OUTAGE_BEGAN}) and on () {ENDPOINTS}")
"""Seconds since there last was an endpoint. If the time range has none, they count from its first sample."""
