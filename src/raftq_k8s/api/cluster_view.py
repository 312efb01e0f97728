"""The cluster view: which member leads, the state of every member, and how many more failures are tolerated.

A client can often reach only one agent (`kubectl port-forward`), so that agent queries the others over HTTP, at the
addresses that it knows from Raft. `GET /v1/cluster`, the web UI and the CLI all show this view.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from typing import Final, NamedTuple

import msgspec
from msgspec.structs import replace

from raftq_k8s.api.member_client import REQUEST_ERRORS, Credentials, MemberClient, MemberTls, describe_failure
from raftq_k8s.api.routing_health import HealthReport, RoutingProblem, find_routing_problems
from raftq_k8s.models.direct_route import DirectRouteReport
from raftq_k8s.models.outage import Outage
from raftq_k8s.node.status import Failover, MemberStatus, NodeStatus, RaftRole, merge_failovers
from raftq_k8s.raft.quorum import tolerable_failures
from raftq_k8s.raft.types import ClusterId, MemberId, Milliseconds
from raftq_k8s.util.control_loop import loop_time

# --------------------------------------------------------------------------------------------------- what members tell


class LabelReport(msgspec.Struct, frozen=True):
    pending: bool = False
    """Whether the labels may not yet show the current leader."""
    labelled_leaders: int | None = None
    """Number of pods with the leader label, normally 1. After the member starts or changes its role, this is `None`
    until the member has read the pods.
    """
    leaders: tuple[str, ...] | None = None
    """Names of the pods with the leader label. `None` if the member runs the first 0.1.0 release."""
    held: bool = False
    """Whether the member no longer leads, but keeps the leader label until there is a successor."""
    bridge: bool = False
    """Whether the bridge is on, with which a new leader keeps the Services that select the label from being empty."""
    bridge_rejection: str | None = None
    """Why the Kubernetes API has rejected a write to the bridge since this member was elected. Normally `None`."""


class DurationReport(msgspec.Struct, frozen=True):
    count: int = 0
    """Number of operations since the member started."""
    total_s: float = 0.0
    """Total duration of those operations, in seconds."""


class StatusReport(NodeStatus, frozen=True):
    """A member's response to `/v1/status`. Fields that an older raftq version does not send keep their defaults."""

    version: str | None = None
    """raftq version that the member runs, such as `0.7.0`."""
    commit: str | None = None
    """Git commit from which the member's raftq version was built."""
    node: str | None = None
    """Kubernetes node on which the member's pod runs."""
    address: str | None = None
    """IP address of the member's pod. Outside of Kubernetes, the member's host in the setting `peers`."""
    paused: str | None = None
    """Reason given when automatic membership changes and transfers were paused. `None` if they are not paused."""
    label: LabelReport | None = None
    """State of the leader label, or `None` if pods are not labelled."""
    health: HealthReport = HealthReport()
    """Readiness of the member's pod, and health of its application."""
    durations: dict[str, DurationReport] = msgspec.field(default_factory=dict)
    """Count and total seconds of two kinds of operation since the member started. `persist` covers its disk writes.
    `commit` covers its client and internal writes, from submission until they are applied.
    """
    stalled_s_ago: float | None = None
    """Seconds since the agent's event loop last stalled for more than 25% of the minimum election timeout. `None` if it
    has not stalled since the agent started.
    """


class _MemberReport(MemberStatus, frozen=True, kw_only=True):
    last_seen_ms: Milliseconds | None = None
    """Milliseconds since the leader last heard from the member. The first 0.1.0 release does not send this field."""


class _MemberReports(msgspec.Struct, frozen=True):
    members: tuple[_MemberReport, ...]


class _FailoverReports(msgspec.Struct, frozen=True):
    failovers: tuple[Failover, ...]


class Answer(NamedTuple):
    """What one member reported about itself and the other members."""

    at: float
    """When the member's response arrived, in seconds on the event loop's clock."""
    status: StatusReport
    members: Sequence[MemberStatus]
    """Status of all members, as seen by the member that was queried.

    It is filled in only in the reports of the leader and of this agent itself.
    """
    failovers: Sequence[Failover]

    def without_claim(self) -> "Answer":
        """Return this report without the claim that the member's pod gets the traffic although no leader is known.

        A former leader that is cut off does not see that a successor has taken its label. It believes its copy of the
        pods for some seconds, until it notices that it has lost the Kubernetes API too.
        """
        status = self.status
        if status.leader is not None or status.label is None:
            return self
        health = status.health
        if status.member in (health.leader_endpoints or ()):
            health = replace(health, pod_ready=None, leader_endpoints=None)
        return self._replace(status=replace(status, label=replace(status.label, held=False), health=health))


# --------------------------------------------------------------------------------------------------------- the picture


class MemberView(msgspec.Struct, frozen=True):
    """The state of one member in `/v1/cluster`.

    Fields that come from the member itself, such as `version`, are empty until it has responded.
    """

    name: MemberId
    """Name of the member."""
    role: str
    """Role of the member: `leader`, `follower`, `learner`, `candidate` or `away`. `away` means that the leader has no
    connection to the member. If the leader is unavailable, the connections of the responding agent are used instead.
    """
    kind: str
    """Kind of membership: `voter` or `learner`."""
    lag: int | None
    """Number of log entries that the member has not confirmed to the leader. `None` for the leader itself, and if the
    leader is unavailable.
    """
    last_seen_ms: Milliseconds | None
    """Milliseconds since the member last responded to the leader. `None` for the leader itself, and if the leader is
    unavailable.
    """
    rtt_ms: Milliseconds | None
    """Round-trip time of the latest acknowledged heartbeat, in milliseconds. `None` for the leader itself, and if the
    leader is unavailable.
    """
    log_entries: int | None
    """Number of entries in the member's log."""
    label: str | None
    """Role label of the member's pod: `leader` or `follower`. The value is `pending` while the label is being updated.
    It is `None` if pods are not labelled, or if the member has not responded.
    """
    compacted: float | None
    """Fraction of the member's Raft log that has been removed by compaction, from 0 to 1."""
    version: str | None
    """raftq version that the member runs."""
    commit: str | None
    """Git commit from which the member's raftq version was built."""
    node: str | None
    """Kubernetes node on which the member's pod runs."""
    address: str | None
    """Host at which other members reach this member."""
    http_address: str | None
    """HTTP address of the member, `host:port`. `None` if it is unknown."""
    slow_sync_ms: Milliseconds
    """Duration in milliseconds of the member's most recent slow disk write. A write counts as slow if it could delay a
    Raft election. A single slow write is ignored unless it takes a second. The value returns to 0 after a minute
    without a slow write.
    """
    volume_full: bool
    """Whether the member's disk counts as full."""
    term: int | None
    """Current Raft term of the member."""
    waiting_for: str | None
    """Why the member does not take part in a cluster or its Raft elections, or `None` if it does."""
    other_clusters: dict[MemberId, ClusterId]
    """Peers that belong to another cluster, each with the ID of that cluster."""
    durations: dict[str, DurationReport]
    """Count and total seconds of two kinds of operation since the member started. `persist` covers its disk writes.
    `commit` covers its client and internal writes, from submission until they are applied.
    """
    problem: str | None
    """Why the member's HTTP API could not be queried, or `None` if the last query succeeded. If this is set, fields
    such as `version` and `term` may be stale or empty.
    """
    answered_s_ago: float | None
    """Seconds since the member last responded."""
    pod_ready: bool | None = None
    """Whether Kubernetes reports the member's pod as Ready. `None` outside of Kubernetes, or if it is unknown."""
    application_healthy: bool | None = None
    """Whether the member's application counts as healthy, as in `health.application_healthy` of `/v1/status`. `None`
    if it is unknown, as it normally is without the setting `application_health_check`.
    """

    @property
    def is_unhealthy(self) -> bool:
        """Whether the member's pod is not Ready or its application is unhealthy. It is false if both are unknown."""
        return self.pod_ready is False or self.application_healthy is False


class ClusterView(msgspec.Struct, frozen=True):
    at: float
    """Unix time at which this response was built, on the responding member's clock."""
    asked: MemberId
    """Member that served the request and queried the other members."""
    version: str | None
    """raftq version of the member that served the request."""
    commit: str | None
    """Git commit from which the responding member's raftq version was built, or `None` if it is unknown."""
    cluster: ClusterId | None
    """ID of the responding member's cluster. `None` before bootstrap."""
    waiting_for: str | None
    """Why the responding member does not take part in a cluster or its Raft elections, or `None` if it does."""
    term: int
    """Highest Raft term among the members that responded."""
    leader: MemberId | None
    """Name of the leader in `term`, or `None` if no leader is known."""
    leader_for_s: float | None
    """Seconds since the current leader was elected, or `None` if that is unknown."""
    leaderless_s: float
    """Seconds for which the responding member has been without a leader. The value is 0 if `leader` is set."""
    voters: int
    """Number of voting members."""
    tolerates: int
    """Number of additional voters that can fail while the cluster keeps its quorum. The value is -1 if too few voters
    are connected for a quorum. If the leader is unavailable, the connections of the responding member are counted, so
    the other members may still have a quorum.
    """
    paused: str | None
    """Reason given when automatic membership changes and transfers were paused. `None` if they are not paused."""
    label: LabelReport | None
    """State of the leader label, as seen by the leader. If the leader is unavailable, this is the state that the
    responding member sees. `None` if pods are not labelled.
    """
    members: tuple[MemberView, ...]
    """State of each member."""
    last_failover: Failover | None
    """The most recent change from one leader to the next. `failovers` may have a later election, whose previous leader
    no agent knows because all agents have restarted.
    """
    failovers: tuple[Failover, ...]
    """The most recent leader changes, oldest first."""
    routing_problems: tuple[RoutingProblem, ...] = ()
    """Reasons why traffic does not reach a healthy application on the leader."""
    label_holder: MemberId | None = None
    """While there is no leader, the former leader whose pod keeps the leader label and the traffic."""
    leader_endpoints: tuple[str, ...] | None = None
    """Names of the Ready pods with the leader label. `None` outside of Kubernetes, or if no agent can read the pods."""
    outage: Outage | None = None
    """For how long `leader_endpoints` has been empty, according to the agent that has observed that for longest."""
    direct_route: DirectRouteReport | None = None
    """What the leader last saw of the direct route. `None` without a leader or a direct route, or if it is unknown."""

    @property
    def last_election(self) -> Failover | None:
        """`last_failover`, unless there has been a later election."""
        last = self.last_failover
        return None if last is None or any(each.term > last.term for each in self.failovers) else last

    def has_problem(self, code: str) -> bool:
        """Return whether `routing_problems` has a problem of this kind."""
        return any(problem.code == code for problem in self.routing_problems)


MOVING_S: Final = 5.0
"""Seconds after a leader change in which the routes may still be moving to the new leader."""
_FRESH_S: Final = 2.0
"""Maximum age, in seconds, of a report whose outage counts. An older report may be about an outage that has ended."""


def summarize(
    asked: MemberId, answers: Mapping[MemberId, Answer], problems: Mapping[MemberId, str], now: float, now_s: float
) -> ClusterView:
    """Combine the status responses of all members into one `ClusterView`.

    `answers` holds the latest report of each member, and must include that of `asked`. `problems` holds the error for
    each member whose latest query failed. `now` is the event loop time, and `now_s` is in seconds since the epoch.
    """
    own = answers[asked]
    current = {name: answer for name, answer in answers.items() if name not in problems}
    newest = max((answer.status for answer in current.values()), key=lambda status: (status.term, status.leader or ""))
    leader = newest.leader
    # Prefer the leader's report, because the leader has the most accurate information about the other members.
    leading = current.get(leader) if leader is not None else None
    best = leading if leading is not None and leading.status.role is RaftRole.LEADER else own
    label = best.status.label if leader in (None, best.status.member) else _label_seen_by_follower(best.status)
    labelled = (leader,) if label is None or label.leaders is None else label.leaders
    failovers = merge_failovers({name: answer.failovers for name, answer in answers.items()})
    led_since = next((each.at for each in failovers if (each.to, each.term) == (leader, newest.term)), None)
    leader_for_s = None if led_since is None else max(0.0, now_s - led_since)
    voters = [member.connected for member in best.members if member.kind == "voter"]
    holders = (name for name, answer in current.items() if answer.status.label and answer.status.label.held)
    leader_health = best.status.health if best.status.member == leader else HealthReport()
    if _is_replacing_predecessor(leader_health.direct_route, leader_for_s):
        leader_health = replace(leader_health, direct_route=None)
    views = (answer.status.health.leader_endpoints for answer in (best, *current.values()))
    endpoints = next((view for view in views if view is not None), None)  # the leader may have lost the Kubernetes API
    return ClusterView(
        at=now_s,
        asked=asked,
        version=own.status.version,
        commit=own.status.commit,
        cluster=own.status.cluster,
        waiting_for=own.status.waiting_for,
        term=newest.term,
        leader=leader,
        leader_for_s=leader_for_s,
        leaderless_s=0.0 if leader else own.status.leaderless_ms / 1000,
        voters=len(voters),
        tolerates=max(-1, tolerable_failures(voters)),
        paused=own.status.paused,
        label=label,
        members=tuple(
            _summarize_member(
                member, leader, member.name in labelled, answers.get(member.name), problems.get(member.name), now
            )
            for member in best.members
        ),
        last_failover=next((each for each in reversed(failovers) if each.from_ is not None), None),
        failovers=failovers,
        routing_problems=tuple(find_routing_problems(leader, leader_health, endpoints)),
        label_holder=None if leader else next(holders, None),
        leader_endpoints=endpoints,
        outage=_longest_outage(current.values(), now) if endpoints == () else None,
        direct_route=leader_health.direct_route,
    )


def _is_replacing_predecessor(route: DirectRouteReport | None, leader_for_s: float | None) -> bool:
    """Return whether a new leader has found another pod in the direct route, as it does after every leader change."""
    return route is not None and bool(route.other_pods) and leader_for_s is not None and leader_for_s < MOVING_S


def _label_seen_by_follower(status: StatusReport) -> LabelReport | None:
    """Return a follower's report on the label, corrected by the Ready pods that have the label according to its watch.

    A follower rarely lists the pods, so its last list may be from before the label has moved, or from in between.
    """
    labelled = status.health.leader_endpoints
    if status.label is None or not labelled:
        return status.label
    return replace(status.label, labelled_leaders=len(labelled), leaders=labelled)


def _longest_outage(answers: Iterable[Answer], now: float) -> Outage | None:
    outages = (each.status.health.outage for each in answers if now - each.at <= _FRESH_S)
    return max(filter(None, outages), key=lambda outage: outage.duration_s, default=None)


def _summarize_member(
    member: MemberStatus,
    leader: MemberId | None,
    is_labelled: bool,
    answer: Answer | None,
    problem: str | None,
    now: float,
) -> MemberView:
    status = answer.status if answer else StatusReport(member.name)
    if member.name == leader:
        role = "leader"
    elif not member.connected:
        role = "away"
    elif status.role is RaftRole.CANDIDATE:
        role = "candidate"
    else:
        role = "learner" if member.kind == "learner" else "follower"
    health = status.health if problem is None else HealthReport()
    label = None
    if status.label is not None:
        label = "pending" if status.label.pending else "leader" if is_labelled else "follower"
    return MemberView(
        name=member.name,
        role=role,
        kind=member.kind,
        lag=member.lag,
        last_seen_ms=member.last_seen_ms,
        rtt_ms=member.rtt_ms,
        log_entries=status.last_index - status.base_index if answer else None,
        label=label,
        compacted=status.base_index / status.last_index if status.last_index else None,
        version=status.version,
        commit=status.commit,
        node=status.node,
        address=status.address,
        http_address=member.http_address,
        slow_sync_ms=status.slow_sync_ms,
        volume_full=member.volume_full or status.volume_full,
        term=status.term or None,
        waiting_for=status.waiting_for,
        other_clusters=status.other_clusters,
        durations=status.durations,
        problem=problem,
        answered_s_ago=round(now - answer.at, 1) if answer else None,
        pod_ready=health.pod_ready,
        application_healthy=health.application_healthy,
    )


# ---------------------------------------------------------------------------------------------------------- collecting


class Collector:
    """Queries the other members over HTTP, and builds a `ClusterView` from their responses and this agent's status.

    Use it as an async context manager. It remembers each member's last report between calls of `collect`.
    """

    def __init__(
        self, own_answer: Callable[[], Answer], confirm_label: Callable[[], Awaitable[bool]], tls: MemberTls | None
    ) -> None:
        """Create a collector. `own_answer` returns this agent's own status. See `AgentParts.confirm_label`."""
        self._own_answer = own_answer
        self._confirm_label = confirm_label
        self._members = MemberClient(tls)
        self._answers: dict[MemberId, Answer] = {}
        self._problems: dict[MemberId, str] = {}
        self._requests: dict[MemberId, asyncio.Task[None]] = {}

    async def __aenter__(self) -> "Collector":
        await self._members.__aenter__()
        return self

    async def __aexit__(self, *_: object) -> None:
        for request in self._requests.values():
            request.cancel()
        await self._members.__aexit__()

    async def collect(self, wait_s: float, credentials: Credentials | None) -> ClusterView:
        """Query the other members for up to `wait_s`, and return the cluster view.

        For a member that does not respond in time, the view uses its previous report.
        """
        own = self._own_answer()
        members = {member.name: member for member in own.members}
        for name in self._answers.keys() - members.keys():  # removed from the cluster
            del self._answers[name]
        for name, member in members.items():
            if name != own.status.member and name not in self._requests:
                self._requests[name] = asyncio.create_task(
                    self._ask(member, own.status.cluster, credentials), name=f"status of {name}"
                )
        wait_until = loop_time() + wait_s
        is_label_confirmed = await self._confirm_label()
        if self._requests:
            await asyncio.wait(self._requests.values(), timeout=max(0.0, wait_until - loop_time()))
        own = self._own_answer()
        self._answers[own.status.member] = own if is_label_confirmed else own.without_claim()
        silent = {name: "the member has not responded yet" for name in self._requests if name not in self._answers}
        return summarize(own.status.member, self._answers, silent | self._problems, loop_time(), time.time())

    async def _ask(self, member: MemberStatus, cluster: ClusterId | None, credentials: Credentials | None) -> None:
        name, before = member.name, self._answers.get(member.name)
        try:
            if member.http_address is None:
                raise ValueError("the member's HTTP address is unknown")
            address, get = member.http_address, self._members.get_json
            status = await get(address, "/v1/status", StatusReport, credentials)
            if status.member not in (name, ""):  # a member reports an empty name until it has started
                raise ValueError(f"another member, {status.member}, responded at this member's address")
            if status.cluster not in (cluster, None):
                raise ValueError(f"the member belongs to another cluster, {status.cluster}")
            members: Sequence[MemberStatus] = ()
            if status.role is RaftRole.LEADER:
                members = (await get(address, "/v1/members", _MemberReports, credentials)).members
            failovers: Sequence[Failover] = before.failovers if before else ()
            if before is None or (before.status.leader_changes, before.status.leader) != (
                status.leader_changes,
                status.leader,
            ):
                failovers = (await get(address, "/v1/history", _FailoverReports, credentials)).failovers
        except REQUEST_ERRORS as error:
            self._problems[name] = describe_failure(error)
        else:
            self._answers[name] = Answer(loop_time(), status, members, failovers)
            self._problems.pop(name, None)
        finally:
            self._requests.pop(name, None)
