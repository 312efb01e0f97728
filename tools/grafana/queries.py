"""The PromQL queries about leadership and health that several panels share.

Each agent reports only what it has observed, and any agent may be down. Most queries therefore list their sources from
the best to the worst. None of them derives a healthy value from a missing series.
"""

from tools.grafana.panels import BAD, GOOD, NEUTRAL, WARNING, States
from tools.grafana.selection import RELEASE, RULES_INSTALLED, any_age

BY_RELEASE = f"by (namespace, {RELEASE})"
ON_LEADER = "and on (namespace, pod, instance) raftq_is_leader == 1"


def first_of(*queries: str, on: str = "") -> str:
    """Return a query for the first of `queries` that has a result, separately for each value of the labels `on`."""
    return f" or on ({on}) ".join(f"({query})" for query in queries)


def with_label(query: str, label: str, text: str) -> str:
    return f'label_replace({query}, "{label}", "{text}", "", "")'


def as_pod(query: str, label: str) -> str:
    """Replace the label `pod`, which names the reporting agent, with the pod that `label` names."""
    return f'label_replace({query}, "pod", "$1", "{label}", "(.+)")'


def leader_changes(period: str) -> str:
    """Return a query that counts the changes of the leader's term.

    `raftq_leader_changes_total` would lose changes in each rollout, because a replaced pod starts a new series. The
    samples of a former leader do no harm here, because they have a lower term.
    """
    terms = f"{any_age('raftq_term')} and {any_age('raftq_is_leader')} == 1"
    return f"changes(max {BY_RELEASE} ({terms})[{period}:15s])"


_KNOWN_LEADERS = (
    "(raftq_leader_info unless timestamp(raftq_leader_info)"
    " < on (namespace, pod) group_left () max by (namespace, pod) (timestamp(raftq_term)))"
)
"""The leaders that the pods named in their latest scrape. A former leader's series may lack a staleness marker."""
_LEADER_OF_FOLLOWERS = as_pod(f"{_KNOWN_LEADERS} * ignoring (leader) group_left () raftq_term", "leader")
LEADER_TERM = (
    f"topk {BY_RELEASE} (1, max by (namespace, {RELEASE}, pod) (raftq_term {ON_LEADER} or {_LEADER_OF_FOLLOWERS}))"
)
"""The leader's term, with the leader in the label `pod`. Followers know it even if the leader is not scraped."""

_CHANGED_AT = "raftq_last_failover_timestamp_seconds"
_UNLESS_MOVING = f"unless on (namespace, pod, instance) abs(timestamp({_CHANGED_AT}) - {any_age(_CHANGED_AT)}) < 5"
"""Omits a scrape from the first seconds after a leader change. It can fall into the moment in which the label moves,
and would then show an outage for a whole scrape interval.
"""
LEADER_ENDPOINTS = " or ".join(
    f"min {BY_RELEASE} (raftq_leader_endpoints {reporters})"
    for reporters in (f"{ON_LEADER} {_UNLESS_MOVING}", _UNLESS_MOVING, "")
)
LABELS = (
    "raftq_member_labelled and on (pod) topk(1, 2 * raftq_term + raftq_is_leader and on (pod) raftq_member_labelled)"
    f" {_UNLESS_MOVING}"
)
"""The labels as the best-informed agent sees them. Mixing scrapes from before and after a failover would show two."""
BUILDS = "raftq_build_info and ignoring (version) raftq_term"
"""The version of each pod. The join drops a replaced pod that ran another version."""
VOTERS = f'max {BY_RELEASE} (raftq_members{{kind="voter"}})'

_LAST_LISTED = "max_over_time(max by (member) (timestamp(raftq_member_info))[$__range:$__interval])"
_MEMBERS = first_of(
    f"max by (member) (raftq_member_info {ON_LEADER})",
    "max by (member) (raftq_member_info)",
    f"{_LAST_LISTED} == scalar(max({_LAST_LISTED}))",
)
MEMBERS_UP = f"group by (pod) (raftq_term) or group by (pod) ({as_pod(_MEMBERS, 'member')}) * 0"
"""1 for each agent that is scraped, and 0 for each other member."""
POD_ROLES = (
    f"group by (pod) ({LEADER_TERM}) * 4 - on (pod) ({MEMBERS_UP})"
    f' or group by (pod) (raftq_role{{role="candidate"}} == 1) * 2 or {MEMBERS_UP}'
)
"""The role of each member, as a key of `ROLES`.

The pods are scraped at different times. After a leader change, their own reports would show two leaders or none for up
to one scrape interval, so only the leader of the highest term counts.
"""
ROLES: States = {
    3: ("leader", GOOD),
    4: ("leader, not scraped", WARNING),
    2: ("candidate", WARNING),
    1: ("follower", NEUTRAL),
    0: ("down", BAD),
}

_SEEN = "last_over_time(raftq_term[$__range])"
RELEASES = f"group {BY_RELEASE} ({_SEEN} or {RULES_INSTALLED})"
"""1 for each Helm release that has alert rules, or that was scraped in the time range."""

_UNLESS = f"unless on (namespace, {RELEASE})"
HAS_LEADER = f"(raftq_is_leader == 1 or {_KNOWN_LEADERS})"
_CONNECTED = f'(max {BY_RELEASE} (raftq_members{{kind="connected"}}) + 1)'
NO_QUORUM = f"2 * {_CONNECTED} <= {VOTERS}"
API_LOST = "timestamp(raftq_term) - raftq_api_last_success_timestamp_seconds > 60"
_CONDITIONS = (
    ("all agents down", BAD, f"{_SEEN} {_UNLESS} raftq_term"),
    ("quorum lost", BAD, f"{NO_QUORUM} {_UNLESS} {HAS_LEADER}"),
    ("no leader", BAD, f"raftq_term {_UNLESS} {HAS_LEADER}"),
    ("no leader endpoint", BAD, f"({LEADER_ENDPOINTS}) == 0"),
    ("no metrics", WARNING, f"{RULES_INSTALLED} {_UNLESS} raftq_term"),
    ("critical alert", BAD, 'ALERTS{alertname=~"Raftq.+",alertstate="firing",severity="critical"}'),
    ("leader not scraped", WARNING, f"{LEADER_TERM} unless on (namespace, pod) raftq_term"),
    ("no Kubernetes API", WARNING, API_LOST),
    ("no failure tolerance", WARNING, "raftq_tolerable_failures == 0"),
    ("member down", WARNING, f"count {BY_RELEASE} (raftq_term) < {VOTERS} or {_CONNECTED} < {VOTERS}"),
    ("leader unhealthy", WARNING, f"raftq_application_healthy == 0 {ON_LEADER}"),
    ("healthy", GOOD, HAS_LEADER),
)
STATE = " or ".join(f"group {BY_RELEASE} ({query}) * {rank}" for rank, (_, _, query) in enumerate(_CONDITIONS))
"""The first condition that holds for each Helm release. Lower values are worse."""
STATES: States = {rank: (name, colour) for rank, (name, colour, _) in enumerate(_CONDITIONS)}
