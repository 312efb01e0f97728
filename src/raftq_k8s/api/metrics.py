"""Prometheus metrics, read from the node at each scrape.

They are served as OpenMetrics to clients that request it, and otherwise in the Prometheus text format. `METRICS`
declares every metric that can be exported. The list in `docs/metrics.md` is generated from it, and the alerts and
dashboards are checked against it.
"""

import asyncio
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from math import inf
from pathlib import Path
from typing import Any, Literal, NamedTuple, get_args

from aiohttp import hdrs, web
from prometheus_client import CollectorRegistry, ProcessCollector
from prometheus_client.exposition import choose_encoder
from prometheus_client.metrics_core import (
    CounterMetricFamily,
    GaugeMetricFamily,
    HistogramMetricFamily,
    InfoMetricFamily,
    Metric,
)
from prometheus_client.registry import Collector

from raftq_k8s.api.auth import Access
from raftq_k8s.api.cluster import ClusterApi
from raftq_k8s.api.http import Route
from raftq_k8s.api.legacy_names import FRAME_KINDS, renamed
from raftq_k8s.api.parts import AgentParts
from raftq_k8s.api.routing_health import HealthReport
from raftq_k8s.control_loop import loop_time
from raftq_k8s.controllers.label.controller import LabelController
from raftq_k8s.controllers.services.controller import LeaderServices
from raftq_k8s.node import histograms
from raftq_k8s.node.raftq import Raftq
from raftq_k8s.node.status import Failover, MemberStatus, NodeStatus, RaftRole
from raftq_k8s.programs.application_controller import ApplicationController
from raftq_k8s.programs.election_controller import Elections
from raftq_k8s.programs.hooks import ApplicationCondition
from raftq_k8s.raft.quorum import tolerable_failures
from raftq_k8s.storage.disk_space import free_bytes, used_bytes

# --------------------------------------------------------------------------------------------------------- declarations


class MetricInfo(NamedTuple):
    name: str
    """Name of the metric as used in queries. The series of a histogram add `_bucket`, `_sum` or `_count`."""
    type: Literal["counter", "gauge", "histogram", "info"]
    help: str
    labels: tuple[str, ...] = ()

    @property
    def unit(self) -> str:
        """The OpenMetrics unit, taken from the suffix of the name. Empty for a metric without a unit."""
        last_word = self.name.removesuffix("_total").rpartition("_")[2]
        return last_word if last_word in ("seconds", "bytes") else ""

    @property
    def series(self) -> tuple[str, ...]:
        """The series names that a query can use for this metric."""
        suffixes = ("_bucket", "_sum", "_count") if self.type == "histogram" else ("",)
        return tuple(self.name + suffix for suffix in suffixes)


METRICS: Mapping[str, MetricInfo] = {
    metric.name: metric
    for metric in (
        # Leadership
        MetricInfo("raftq_is_leader", "gauge", "1 if this agent is the Raft leader, otherwise 0"),
        MetricInfo("raftq_role", "gauge", "1 for this agent's current Raft role, and 0 for the other roles", ("role",)),
        MetricInfo("raftq_term", "gauge", "Current Raft term of this agent"),
        MetricInfo(
            "raftq_leader_info", "info", "The leader known to this agent; absent if no leader is known", ("leader",)
        ),
        MetricInfo(
            "raftq_leaderless_seconds",
            "gauge",
            "Time without a known leader; 0 if a leader is known, and absent until the volume is open",
        ),
        MetricInfo("raftq_leader_changes_total", "counter", "Leader changes observed by this agent"),
        MetricInfo(
            "raftq_elections_total",
            "counter",
            "Raft elections started by this agent, by outcome: won, lost or pre-vote-lost",
            ("outcome",),
        ),
        MetricInfo("raftq_election_duration_seconds", "histogram", "Time without a leader during each leader change"),
        MetricInfo(
            "raftq_last_failover_timestamp_seconds",
            "gauge",
            "Unix time of the last leader change that this agent observed; absent before the first change",
        ),
        MetricInfo(
            "raftq_failover_duration_seconds", "gauge", "Time without a leader during the most recent leader change"
        ),
        # Members
        MetricInfo(
            "raftq_tolerable_failures",
            "gauge",
            "Number of additional voters that can fail without losing the quorum; reported only by the leader",
        ),
        MetricInfo(
            "raftq_members",
            "gauge",
            "Number of voters (kind=voter), and of other voters connected to this agent (kind=connected)",
            ("kind",),
        ),
        MetricInfo(
            "raftq_member_info",
            "info",
            "One series for each member known to this agent, even if it is unreachable",
            ("member",),
        ),
        MetricInfo(
            "raftq_peer_lag_entries",
            "gauge",
            "Number of log entries by which a member lags behind; reported only by the leader",
            ("peer",),
        ),
        MetricInfo(
            "raftq_heartbeat_rtt_seconds",
            "gauge",
            "Latest round-trip time to a connected member; reported only by the leader",
            ("peer",),
        ),
        MetricInfo("raftq_heartbeat_interval_seconds", "gauge", "Configured interval between the leader's heartbeats"),
        MetricInfo("raftq_minimum_election_timeout_seconds", "gauge", "Configured minimum Raft election timeout"),
        MetricInfo(
            "raftq_discovery_peers",
            "gauge",
            "Number of peers discovered, by source: the headless Service's DNS records (dns), the pod list "
            "(kubernetes) or the peers setting (static)",
            ("source",),
        ),
        MetricInfo(
            "raftq_paused",
            "gauge",
            "1 if automatic membership changes and leadership transfers are paused, otherwise 0",
        ),
        MetricInfo(
            "raftq_ignored_messages_total",
            "counter",
            "Raft messages from other members that this agent ignored, by reason",
            ("kind",),
        ),
        MetricInfo(
            "raftq_invalid_frames_total",
            "counter",
            "Number of invalid frames and rejected connections on the Raft port",
            ("kind",),
        ),
        MetricInfo(
            "raftq_bad_frames_total", "counter", "Deprecated: use raftq_invalid_frames_total instead", ("kind",)
        ),
        MetricInfo(
            "raftq_certificate_expiry_timestamp_seconds",
            "gauge",
            "Unix time at which this member's TLS certificate expires; absent if TLS between members is not configured",
        ),
        MetricInfo(
            "raftq_http_certificate_expiry_timestamp_seconds",
            "gauge",
            "Unix time at which the TLS certificate of the HTTP API expires; absent if the HTTP API has no TLS",
        ),
        # Log and volume
        MetricInfo("raftq_commit_index", "gauge", "Index of the last Raft log entry known to be committed"),
        MetricInfo("raftq_applied_index", "gauge", "Index of the last Raft log entry that this agent has applied"),
        MetricInfo("raftq_log_entries", "gauge", "Index of the last Raft log entry, whether or not it is committed"),
        MetricInfo("raftq_log_base_index", "gauge", "Index of the last Raft log entry removed by compaction"),
        MetricInfo("raftq_snapshot_index", "gauge", "Index of the last Raft log entry included in the snapshot"),
        MetricInfo(
            "raftq_snapshot_age_seconds",
            "gauge",
            "Time since this agent last wrote a Raft snapshot; absent if it has written none since it started",
        ),
        MetricInfo(
            "raftq_backup_age_seconds",
            "gauge",
            "Time since a complete backup was last downloaded from this agent; absent if none was downloaded since "
            "the agent started",
        ),
        MetricInfo(
            "raftq_volume_bytes",
            "gauge",
            "Disk space in bytes, by kind: all files in the data directory (used), the Raft log (log), the snapshot "
            "(snapshot), and free space on the file system (free)",
            ("kind",),
        ),
        MetricInfo(
            "raftq_volume_full", "gauge", "1 if the disk is full or has too little space for a snapshot, otherwise 0"
        ),
        MetricInfo("raftq_persist_seconds", "histogram", "Duration of each write to this agent's volume"),
        MetricInfo(
            "raftq_slow_sync_seconds",
            "gauge",
            "Duration of the last disk write that was slow enough to delay Raft elections; 0 if there was no such "
            "write in the last minute",
        ),
        # Clients
        MetricInfo("raftq_commit_seconds", "histogram", "Time to commit and apply a client write sent to this agent"),
        MetricInfo(
            "raftq_proposals_total",
            "counter",
            "Client writes sent to this agent, by outcome: applied, rejected or unknown",
            ("outcome",),
        ),
        MetricInfo(
            "raftq_http_requests_total",
            "counter",
            'HTTP requests by route, method and status code; unknown routes and methods are counted as "other"',
            ("route", "method", "code"),
        ),
        MetricInfo(
            "raftq_http_request_seconds",
            "histogram",
            "Duration of HTTP requests, excluding streams, by type of access: probe, read, write, candidate or "
            "administer",
            ("access",),
        ),
        MetricInfo(
            "raftq_http_problems_total",
            "counter",
            "Number of HTTP error responses, by problem type, such as no-leader",
            ("kind",),
        ),
        MetricInfo(
            "raftq_limit_refusals_total",
            "counter",
            "Number of requests and connections that exceeded a limit, by setting and namespace (empty for a client)",
            ("limit", "limited_namespace"),
        ),
        # Kubernetes
        MetricInfo(
            "raftq_label_pending",
            "gauge",
            "1 if the pods' role labels may not yet reflect the current Raft leader, otherwise 0",
        ),
        MetricInfo(
            "raftq_labelled_leaders",
            "gauge",
            "Number of pods that had the leader label when this agent last read them; normally 1",
        ),
        MetricInfo("raftq_pod_ready", "gauge", "1 if Kubernetes reports this agent's pod as Ready, otherwise 0"),
        MetricInfo(
            "raftq_leader_endpoints",
            "gauge",
            "Number of Ready pods with the leader label; if it is 0, Services that select the label have no endpoint",
        ),
        MetricInfo(
            "raftq_label_lag_seconds",
            "histogram",
            "Time from this agent's election as leader until its pod has the leader label",
        ),
        MetricInfo(
            "raftq_label_writes_total",
            "counter",
            "Number of attempts to write a pod's role label, by outcome: written, conflict, gone (the pod no longer "
            "exists), rejected, unreachable, or withheld (not sent because leadership changed)",
            ("outcome",),
        ),
        MetricInfo(
            "raftq_direct_route_pending",
            "gauge",
            "1 if the direct route's EndpointSlices may not yet reflect the current Raft leader, otherwise 0",
        ),
        MetricInfo(
            "raftq_leader_service_led",
            "gauge",
            "1 if the leader Service (NAMESPACE/NAME) routes to a healthy pod, otherwise 0; reported only by the Raft "
            "leader",
            ("leader_service",),
        ),
        MetricInfo(
            "raftq_leader_service_active_info",
            "info",
            "The pod to which a leader Service routes; reported only by the Raft leader",
            ("leader_service", "active_pod"),
        ),
        MetricInfo(
            "raftq_leader_service_spares",
            "gauge",
            "Number of Ready standby pods that could take over a leader Service; reported only by the Raft leader",
            ("leader_service",),
        ),
        MetricInfo(
            "raftq_leader_service_changes_total",
            "counter",
            "Number of times that this agent switched a leader Service to another pod, by reason",
            ("leader_service", "reason"),
        ),
        MetricInfo(
            "raftq_leases_released_total",
            "counter",
            "Number of times that this agent released a Kubernetes Lease (NAMESPACE/NAME) because its holder had "
            "exited",
            ("lease",),
        ),
        MetricInfo(
            "raftq_leases_ran_out_total",
            "counter",
            "Number of times that a Kubernetes Lease in release_leases expired without an early release; the reason "
            "label shows why the agents did not release it",
            ("lease", "reason"),
        ),
        MetricInfo(
            "raftq_election_held",
            "gauge",
            "1 if the singleton (NAMESPACE/NAME) is considered to be running, otherwise 0. Also 0 if a singleton with "
            "--on-outage keep has not contacted the agents for 10 seconds. Reported only by the Raft leader",
            ("election",),
        ),
        MetricInfo(
            "raftq_election_active_info",
            "info",
            "The pod or machine that runs a singleton; reported only by the Raft leader",
            ("election", "active_pod"),
        ),
        MetricInfo(
            "raftq_election_waiting",
            "gauge",
            "Number of standby candidates that are waiting to run a singleton; reported only by the Raft leader",
            ("election",),
        ),
        MetricInfo(
            "raftq_election_starts_total",
            "counter",
            "Number of times that this agent allowed a singleton to start",
            ("election",),
        ),
        MetricInfo(
            "raftq_api_requests_total",
            "counter",
            "Number of requests to the Kubernetes API, by method and status code; the code is none if no response "
            "arrived",
            ("method", "code"),
        ),
        MetricInfo(
            "raftq_api_last_success_timestamp_seconds",
            "gauge",
            "Unix time of the last successful request to the Kubernetes API, or the agent's start time if no request "
            "has succeeded yet",
        ),
        # Application
        MetricInfo(
            "raftq_application_healthy",
            "gauge",
            "1 if the application passes application_health_check, otherwise 0; absent if no health check is "
            "configured",
        ),
        MetricInfo(
            "raftq_application_state",
            "gauge",
            "1 for the current state of the application that this agent manages, and 0 for the other states",
            ("state",),
        ),
        MetricInfo(
            "raftq_application_hooks_total",
            "counter",
            "Number of calls to application hooks, by outcome: done, failed, or killed (the call timed out or was "
            "superseded by a newer one)",
            ("hook", "outcome"),
        ),
        # Process
        MetricInfo("raftq_build_info", "info", "The raftq version that this agent runs", ("version",)),
        MetricInfo(
            "raftq_event_loop_lag_seconds",
            "histogram",
            "Delay with which the agent's event loop runs timers; high values mean that the process is blocked or "
            "short of CPU",
        ),
        MetricInfo(
            "raftq_event_loop_stalls_total",
            "counter",
            "Number of times that the agent's event loop stalled for more than 25% of the minimum election timeout",
        ),
        MetricInfo(
            "process_cpu_seconds_total", "counter", "Total user and system CPU time of the agent process, in seconds"
        ),
        MetricInfo("process_resident_memory_bytes", "gauge", "Resident memory of the agent process, in bytes"),
        MetricInfo("process_virtual_memory_bytes", "gauge", "Virtual memory of the agent process, in bytes"),
        MetricInfo("process_start_time_seconds", "gauge", "Unix time at which the agent process started"),
        MetricInfo("process_open_fds", "gauge", "Number of open file descriptors of the agent process"),
        MetricInfo("process_max_fds", "gauge", "Maximum number of file descriptors that the agent process may open"),
    )
}

# --------------------------------------------------------------------------------------------------------- measurements

_REQUEST_BUCKETS_S = (0.001, 0.0025, 0.005, 0.01, 0.05, 0.25, 2.5)
_DISK_TIMEOUT_S = 0.5

_OTHER = "other"
"""Value of the labels `route` and `method` for requests that match no route. Using one fixed value stops clients from
creating unlimited series.
"""


class RequestStatistics:
    """Counts and durations of the HTTP requests since this process started.

    `observe` runs for every request, so it must be fast.
    """

    def __init__(self) -> None:
        self.counts: Counter[tuple[str, str, int]] = Counter()
        """Number of requests by route, method and status code."""
        self.limit_refusals: Counter[tuple[str, str]] = Counter()
        """Number of refused requests and connections, by the name of the limit's setting and the namespace.

        The namespace is empty for a limit per client.
        """
        self.durations = {access.category: histograms.Histogram(_REQUEST_BUCKETS_S) for access in Access}
        """Histograms of request durations, by `Access.category`.

        A histogram for each route would make scrapes too slow.
        """

    def observe(self, route: Route | None, response: web.StreamResponse, seconds: float) -> None:
        if route is None:
            self.counts[_OTHER, _OTHER, response.status] += 1
            return
        self.counts[route.path, route.method, response.status] += 1
        if not response.prepared:  # skip streamed responses, whose duration depends on how fast the client reads
            self.durations[route.access.category].observe(seconds)


class _VolumeSpace:
    """Measures the disk space of a volume in a thread, so that a slow disk cannot block the event loop."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._measurement: asyncio.Task[dict[str, int]] | None = None

    async def measure(self) -> Mapping[str, int]:
        """Return the `used` and `free` bytes. Return an empty mapping if measuring fails or takes over 0.5 seconds."""
        if self._measurement is None or self._measurement.done():  # a hanging disk blocks at most one thread
            self._measurement = asyncio.create_task(asyncio.to_thread(self._measure))
        done, _ = await asyncio.wait({self._measurement}, timeout=_DISK_TIMEOUT_S)
        return next(iter(done)).result() if done else {}

    def _measure(self) -> dict[str, int]:
        try:
            return {"used": used_bytes(self._directory), "free": free_bytes(self._directory)}
        except OSError:
            return {}


# ----------------------------------------------------------------------------------------------------------- collection


class Metrics(Collector):
    """Serves `/metrics` and collects its values. It has its own registry, so it exports no other library's metrics."""

    def __init__(
        self,
        raftq: Raftq,
        version: str,
        requests: RequestStatistics,
        http_problems: Callable[[], Mapping[str, int]],
        cluster: ClusterApi,
        parts: AgentParts,
    ) -> None:
        self._raftq = raftq
        self._version = version
        self._requests = requests
        self._http_problems = http_problems
        self._cluster = cluster
        self._parts = parts
        self._volume = None if parts.volume is None else _VolumeSpace(parts.volume)
        self._volume_bytes: Mapping[str, int] = {}
        self._last_failover: Failover | None = None
        self._registry = CollectorRegistry(auto_describe=False)
        self._registry.register(self)
        ProcessCollector(registry=self._registry)

    def routes(self) -> Iterator[Route]:
        yield Route("GET", "/metrics", Access.METRICS, self.get_metrics)

    async def get_metrics(self, request: web.BaseRequest) -> web.StreamResponse:
        if self._volume is not None:
            self._volume_bytes = await self._volume.measure()
        encode, content_type = choose_encoder(request.headers.get(hdrs.ACCEPT, ""))
        return web.Response(body=encode(self._registry), headers={hdrs.CONTENT_TYPE: content_type})

    def collect(self) -> Iterator[Metric]:
        status, members = self._raftq.status(), self._raftq.members.statuses()
        yield _info("raftq_build_info", [(self._version,)])
        yield from _node_metrics(status)
        yield from _member_metrics(status, members)
        yield from _volume_metrics(status, self._volume_bytes)
        yield from _duration_metrics(self._raftq.histograms)
        yield from self._failover_metrics()
        yield _metric("raftq_heartbeat_interval_seconds", self._raftq.options.heartbeat / 1000)
        yield _metric("raftq_minimum_election_timeout_seconds", self._raftq.options.minimum_election_time / 1000)
        yield _metric("raftq_paused", int(self._raftq.state.paused is not None))
        if self._cluster.backup_sent_at is not None:
            yield _metric("raftq_backup_age_seconds", loop_time() - self._cluster.backup_sent_at)
        yield _metrics("raftq_http_requests_total", self._requests.counts)
        yield _histograms(
            "raftq_http_request_seconds",
            {(category,): durations for category, durations in self._requests.durations.items()},
        )
        yield _metrics("raftq_http_problems_total", self._http_problems())
        if self._requests.limit_refusals:
            yield _metrics("raftq_limit_refusals_total", self._requests.limit_refusals)
        if self._parts.pods is not None:
            yield from _label_metrics(self._parts.pods.label)
            if self._parts.pods.leader_services is not None:
                yield from _service_metrics(self._parts.pods.leader_services, leads=status.role is RaftRole.LEADER)
            if self._parts.pods.leases is not None:
                yield _metrics("raftq_leases_released_total", self._parts.pods.leases.released())
                yield _metrics("raftq_leases_ran_out_total", self._parts.pods.leases.ran_out())
        if self._parts.elections is not None:
            yield from _election_metrics(self._parts.elections, leads=status.role is RaftRole.LEADER)
        if self._parts.application is not None:
            yield from _application_metrics(self._parts.application)
        yield from _health_metrics(self._parts.health(status))
        yield from _part_metrics(self._parts)

    def _failover_metrics(self) -> Iterator[Metric]:
        """Yield the time and duration of the last failover.

        The failover is cached, because its timestamp would otherwise vary slightly from one scrape to the next.
        """
        failovers = self._raftq.failovers()
        if not failovers or failovers[-1].from_ is None:  # the first election is not a failover
            return
        if self._last_failover is None or self._last_failover.term != failovers[-1].term:
            self._last_failover = failovers[-1]
        yield _metric("raftq_last_failover_timestamp_seconds", self._last_failover.at)
        yield _metric("raftq_failover_duration_seconds", self._last_failover.duration_ms / 1000)


def _node_metrics(status: NodeStatus) -> Iterator[Metric]:
    yield _metric("raftq_term", status.term)
    yield _metrics("raftq_role", {role.name.lower(): int(role is status.role) for role in RaftRole})
    yield _metric("raftq_is_leader", int(status.role is RaftRole.LEADER))
    if status.leader is not None:
        yield _info("raftq_leader_info", [(status.leader,)])
    yield _metric("raftq_commit_index", status.commit_index)
    yield _metric("raftq_applied_index", status.applied_index)
    yield _metric("raftq_log_entries", status.last_index)
    yield _metric("raftq_log_base_index", status.base_index)
    yield _metrics("raftq_elections_total", status.elections)
    yield _metric("raftq_leader_changes_total", status.leader_changes)
    if status.incarnation is not None:  # the volume is open, which is when the leaderless time starts to count
        yield _metric("raftq_leaderless_seconds", status.leaderless_ms / 1000)
    yield _metrics("raftq_proposals_total", status.proposals)
    yield _metrics("raftq_ignored_messages_total", status.ignored_messages)


def _member_metrics(status: NodeStatus, members: Sequence[MemberStatus]) -> Iterator[Metric]:
    """Yield the metrics about members. Only the leader reports lag, round-trip times and tolerable failures."""
    yield _metrics("raftq_members", {"voter": len(status.voters), "connected": len(status.connected)})
    yield _info("raftq_member_info", {(member.name,) for member in members})
    if status.role is RaftRole.LEADER:
        failures = tolerable_failures([member.connected for member in members if member.kind == "voter"])
        yield _metric("raftq_tolerable_failures", max(0, failures))  # a leader without a quorum soon steps down
    lags = {member.name: member.lag for member in members if member.lag is not None}
    yield _metrics("raftq_peer_lag_entries", lags)
    round_trips_s = {
        member.name: member.rtt_ms / 1000 for member in members if member.connected and member.rtt_ms is not None
    }
    yield _metrics("raftq_heartbeat_rtt_seconds", round_trips_s)


def _volume_metrics(status: NodeStatus, volume_bytes: Mapping[str, int]) -> Iterator[Metric]:
    sizes = {"log": status.log_bytes, "snapshot": status.snapshot_bytes, **volume_bytes}
    yield _metrics("raftq_volume_bytes", sizes)
    yield _metric("raftq_volume_full", int(status.volume_full))
    yield _metric("raftq_slow_sync_seconds", status.slow_sync_ms / 1000)
    yield _metric("raftq_snapshot_index", status.snapshot_index)
    if status.snapshot_age_ms is not None:
        yield _metric("raftq_snapshot_age_seconds", status.snapshot_age_ms / 1000)


def _duration_metrics(durations: histograms.NodeHistograms) -> Iterator[Metric]:
    yield _histogram("raftq_persist_seconds", durations.persist)
    yield _histogram("raftq_commit_seconds", durations.commit)
    yield _histogram("raftq_election_duration_seconds", durations.election)


def _label_metrics(label: LabelController) -> Iterator[Metric]:
    yield _metrics("raftq_label_writes_total", label.writes)
    yield _metric("raftq_label_pending", int(label.pending))
    if label.labelled_leaders is not None:
        yield _metric("raftq_labelled_leaders", label.labelled_leaders)
    yield _histogram("raftq_label_lag_seconds", label.lag)


def _health_metrics(health: HealthReport) -> Iterator[Metric]:
    if health.pod_ready is not None:
        yield _metric("raftq_pod_ready", int(health.pod_ready))
    if health.leader_endpoints is not None:
        yield _metric("raftq_leader_endpoints", len(health.leader_endpoints))
    if health.application_healthy is not None:
        yield _metric("raftq_application_healthy", int(health.application_healthy))


def _service_metrics(leader_services: LeaderServices, *, leads: bool) -> Iterator[Metric]:
    listed = leader_services.list().services if leads else ()
    services = {f"{each.namespace}/{each.name}": each for each in listed}
    yield _metrics("raftq_leader_service_led", {name: int(each.works) for name, each in services.items()})
    active = [(name, each.leader) for name, each in services.items() if each.leader is not None]
    yield _info("raftq_leader_service_active_info", active)
    yield _metrics("raftq_leader_service_spares", {name: len(each.spares) for name, each in services.items()})
    yield _metrics("raftq_leader_service_changes_total", leader_services.changes())


def _election_metrics(elections: Elections, *, leads: bool) -> Iterator[Metric]:
    listed = {each.full_name: each for each in (elections.list() if leads else ())}
    yield _metrics("raftq_election_held", {name: int(each.runs and not each.is_lost) for name, each in listed.items()})
    active = [(name, each.holder) for name, each in listed.items() if each.runs and each.holder]
    yield _info("raftq_election_active_info", active)
    yield _metrics("raftq_election_waiting", {name: len(each.waiting) for name, each in listed.items()})
    yield _metrics("raftq_election_starts_total", elections.starts)


def _application_metrics(sidecar: ApplicationController) -> Iterator[Metric]:
    current = sidecar.state().state
    yield _metrics(
        "raftq_application_state", {state: int(state == current) for state in get_args(ApplicationCondition)}
    )
    yield _metrics("raftq_application_hooks_total", sidecar.hook_calls)


def _part_metrics(parts: AgentParts) -> Iterator[Metric]:
    if parts.transport is not None:
        yield _metrics("raftq_invalid_frames_total", parts.transport.invalid_frames)
        yield _metrics("raftq_bad_frames_total", renamed(parts.transport.invalid_frames, FRAME_KINDS))
        if parts.transport.certificate_expires_at is not None:
            yield _metric("raftq_certificate_expiry_timestamp_seconds", parts.transport.certificate_expires_at)
    if parts.http_tls is not None:
        yield _metric("raftq_http_certificate_expiry_timestamp_seconds", parts.http_tls.expires_at)
    if parts.discovery is not None:
        yield _metrics("raftq_discovery_peers", parts.discovery.peer_counts)
    if parts.pods is not None:
        yield _metrics("raftq_api_requests_total", parts.pods.client.requests)
        yield _metric("raftq_api_last_success_timestamp_seconds", parts.pods.client.last_success)
        if parts.pods.direct_route is not None:
            yield _metric("raftq_direct_route_pending", int(parts.pods.direct_route.pending))
    if parts.loop is not None:
        yield _histogram("raftq_event_loop_lag_seconds", parts.loop.lag)
        yield _metric("raftq_event_loop_stalls_total", parts.loop.stalls)


# ----------------------------------------------------------------------------------------------------------- exposition


def _metric(name: str, value: float) -> Metric:
    """Build the Prometheus counter or gauge `name` with a single value and no labels."""
    return _metrics(name, {(): value})


def _metrics(name: str, values: Mapping[Any, float]) -> Metric:
    """Build the Prometheus counter or gauge `name`, as it is declared in `METRICS`.

    Each key of `values` is a tuple of label values, or a single value if the metric has one label.
    """
    _, kind, description, labels = declared = METRICS[name]
    family_type = CounterMetricFamily if kind == "counter" else GaugeMetricFamily
    family = family_type(name, description, labels=labels, unit=declared.unit)
    for key, value in values.items():
        family.add_metric(key if isinstance(key, tuple) else (key,), value)
    return family


def _info(name: str, series: Iterable[tuple[str, ...]]) -> Metric:
    """Build the info metric `name` from `METRICS`. Each item of `series` is the tuple of label values of one series."""
    declared = METRICS[name]
    family = InfoMetricFamily(name.removesuffix("_info"), declared.help, labels=declared.labels)
    for label_values in sorted(series):
        family.add_metric(label_values, {})
    return family


def _histogram(name: str, durations: histograms.Histogram) -> Metric:
    return _histograms(name, {(): durations})


def _histograms(name: str, durations: Mapping[Any, histograms.Histogram]) -> Metric:
    """Build the Prometheus histogram `name`. `durations` maps each tuple of label values to its measurements."""
    declared = METRICS[name]
    family = HistogramMetricFamily(name, declared.help, labels=declared.labels, unit=declared.unit)
    for key, histogram in durations.items():
        buckets = [("+Inf" if bound == inf else str(bound), count) for bound, count in histogram.cumulative()]
        family.add_metric(key, buckets, histogram.total)
    return family
