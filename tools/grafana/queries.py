"""The PromQL queries about leadership and health that several panels share.

Each agent reports only what it has observed, and any agent may be down. Most queries therefore list their sources from
the best to the worst. None of them derives a healthy value from a missing series.
"""

from raftq_k8s.status.history import CUT_OFF_MS
from raftq_k8s.status.node import DISK_STALLED_S
from raftq_k8s.status.verdict.facts import MOVING_S
from tools.grafana.panels import BAD, GOOD, NEUTRAL, WARNING, States
from tools.grafana.selection import RELEASE, RULES_INSTALLED, any_age, joined, with_release

BY_RELEASE = f"by (namespace, {RELEASE})"
ON_LEADER = f"and on (namespace, pod, instance) {joined('raftq_is_leader == 1')}"


def first_of(*queries: str, on: str = "") -> str:
    """Return a query for the first of `queries` that has a result, separately for each value of the labels `on`.

    VictoriaMetrics fills the gaps of a query's series with the values of the later queries, whatever their labels are.
    A query whose labels differ from those of later ones must therefore end with an aggregation, not with a comparison.
    """
    return f"\nor on ({on}) ".join(f"({query})" for query in queries)


def per_release(aggregation: str, query: str) -> str:
    """Aggregate the result of `query` for each Helm release, for example with `max`."""
    return f"{aggregation} {BY_RELEASE} ({with_release(query)})"


def with_label(query: str, label: str, text: str) -> str:
    return f'label_replace({query}, "{label}", "{text}", "", "")'


def as_pod(query: str, label: str) -> str:
    """Replace the label `pod`, which names the reporting agent, with the pod that `label` names."""
    return f'label_replace({query}, "pod", "$1", "{label}", "(.+)")'


def leader_changes(period: str) -> str:
    """Return a query that counts the changes of the leader's term.

    `raftq_leader_changes_total` would lose changes in each rollout, because a replaced pod starts a new series.

    Without a staleness marker, Prometheus returns a former leader's last sample for 5 minutes. The query takes the
    highest term of that period, so that a failed scrape of the new leader does not bring the former term back. A
    reinstallation lowers the term, so the changes in its first 5 minutes count as at most one.
    """
    term = per_release("max", f"{any_age('raftq_term')} and {joined('raftq_is_leader == 1')}")
    # Without `and`, `max_over_time` would keep the former leader's term for another 5 minutes.
    return f"changes((max_over_time({term}[5m:15s]) and {term})[{period}:15s])"


KNOWN_LEADERS = joined(
    "(raftq_leader_info unless timestamp(raftq_leader_info) < ignoring (leader) group_left () timestamp(raftq_term))"
)
"""The leaders that the agents named in their latest scrape. A former leader's series may lack a staleness marker."""
LEADER_TERMS = as_pod(f"{KNOWN_LEADERS} * ignoring (leader) group_left () raftq_term", "leader")
"""The term of each agent that knows a leader, with that leader in the label `pod`."""
LEADER_TERM = f"topk(1, max by (pod) ({LEADER_TERMS}))"
"""The leader's term, with the leader in the label `pod`. Followers know it even if the leader is not scraped."""

AGENT_RANK = "8 * raftq_term + " + joined(
    "4 * (raftq_leaderless_seconds == bool 0) + (raftq_leader_endpoints * 0 + 2 or raftq_term * 0) + raftq_is_leader"
)
"""How well each agent is informed. The term counts most, then whether the agent knows a leader, whether it sees the
pods, and whether it leads. Mixing the reports of several agents would mix scrapes from before and after a failover.
"""
BEST_AGENT = f"topk(1, {AGENT_RANK})"

_CHANGED_AT = "raftq_last_failover_timestamp_seconds"
UNLESS_MOVING = joined(f"unless abs(timestamp({_CHANGED_AT}) - {_CHANGED_AT}) < {MOVING_S:g}")
"""Omits the scrapes from the first seconds after a leader change (see `MOVING_S`)."""
_TOOK = "raftq_failover_duration_seconds"
_ELECTED_AT = f"scalar(max(raftq_leader_change_timestamp_seconds {ON_LEADER}))"
_WITNESSES = f"abs({_CHANGED_AT} - {_ELECTED_AT}) < {CUT_OFF_MS / 1000:g} unless {joined('raftq_is_leader == 1')}"
_OTHERS_SAW = f"max({joined(_TOOK)} and ({_WITNESSES}))"
LAST_ELECTION = first_of(
    f"max(({_TOOK} {ON_LEADER}) unless {joined(_TOOK)} > scalar({_OTHERS_SAW}) + {CUT_OFF_MS / 1000:g})", _OTHERS_SAW
)
"""The duration of the last election according to its winner. If the winner did not see the outage begin, the members
that learned of the election in time are believed, as in `status/history.py`.
"""
SETTLED_BEST_AGENT = f"{BEST_AGENT} {UNLESS_MOVING}"
ENDPOINTS = "({})".format(
    first_of(
        f"min({joined('raftq_leader_endpoints')} and topk(1, {AGENT_RANK} {UNLESS_MOVING}))",
        "min(raftq_leader_endpoints)",
    )
)
LABELS = f"{joined('raftq_member_labelled')} and ignoring (member) ({SETTLED_BEST_AGENT})"
BUILDS = f"{joined('raftq_build_info')} and ignoring (version) raftq_term"
"""The version of each pod."""

_LAST_LISTED = "max_over_time(max by (member) (timestamp(raftq_member_info))[$__range:$__interval])"
_MEMBERS = first_of(f"raftq_member_info {ON_LEADER}", f"{_LAST_LISTED} == scalar(max({_LAST_LISTED}))")
"""The members according to the leader, or else according to the latest scrape of any agent."""
_ZERO_FOR_MEMBERS = f"group by (pod) ({as_pod(_MEMBERS, 'member')}) * 0"
MEMBERS_UP = f"group by (pod) (raftq_term) or {_ZERO_FOR_MEMBERS}"
"""1 for each agent that is scraped, and 0 for each other member."""

_AGENT_ROLES = joined(
    'max without (role) (raftq_role{role="candidate"} == 1) * 2 or (raftq_pod_ready == 0) + 3 or raftq_term * 0 + 1'
)
POD_ROLES = f"sum by (pod) (({_AGENT_ROLES}) and raftq_term or {LEADER_TERM} * 0 + 10 or {_ZERO_FOR_MEMBERS})"
"""The role of each member, as a key of `ROLES`: what its own agent reports, plus 10 for the leader.

The pods are scraped at different times. After a leader change, their own reports would show two leaders or none for up
to one scrape interval, so only the leader of the highest term counts.
"""
ROLES: States = {
    13: ("leader, not ready", BAD),
    12: ("leader", GOOD),  # scraped just before it won
    11: ("leader", GOOD),
    10: ("leader, not scraped", WARNING),
    3: ("follower", NEUTRAL),  # not ready
    2: ("candidate", WARNING),
    1: ("follower", NEUTRAL),
    0: ("down", BAD),
}

STALLED_DISKS = f"raftq_slow_sync_seconds >= {DISK_STALLED_S:g}"
"""The agents whose disks have stalled. The metric can keep its value for a minute after the disk has returned."""


def failure_tolerance(connected: str, stalled: str) -> str:
    """Subtract the count of `STALLED_DISKS` from `raftq_tolerable_failures`, which counts only connections.

    The result is too low if a stalled member is a learner, or is also disconnected.
    """
    return f"clamp_min({connected} - {stalled}, 0) or {connected}"


SEEN = "last_over_time(raftq_term[$__range])"
"""The agents that were scraped in the time range."""
RELEASES = per_release("group", f"{SEEN} or {RULES_INSTALLED}")
"""1 for each Helm release that has alert rules, or that was scraped in the time range."""
