"""Adds singletons to an agent. They also work without Kubernetes."""

from functools import partial

from raftq_k8s.api.metric_definitions import MetricInfo, Readings
from raftq_k8s.api.server import HttpApi
from raftq_k8s.controllers.operator import ControllerInfo
from raftq_k8s.features.context import Feature, FeatureContext
from raftq_k8s.features.singletons import crashes, pod_watches
from raftq_k8s.features.singletons.api import ElectionApi
from raftq_k8s.features.singletons.coordinator import NamespaceLimits
from raftq_k8s.features.singletons.election_controller import Elections
from raftq_k8s.features.singletons.tokens.pod_tokens import PodTokens
from raftq_k8s.features.singletons.tokens.signing_keys import SigningKeys
from raftq_k8s.features.singletons.tokens.token_reviews import TokenReviews
from raftq_k8s.kube.client import KubeClient
from raftq_k8s.kube.events import EventRecorder
from raftq_k8s.kube.objects import ObjectReference, Uid
from raftq_k8s.node.status import NodeStatus, RaftRole
from raftq_k8s.state.commands import ElectionStarting


def setup(context: FeatureContext) -> None:
    config = context.resolved.config
    timings = context.resolved.timings
    manager = context.manager
    limits = NamespaceLimits(
        config.namespace_election_limit, config.namespace_candidate_limit, config.namespace_join_limit
    )
    elections = Elections(context.node, timings.minimum_election, context.on_singleton_start, limits=limits)
    tokens = None
    if (kubernetes := context.kubernetes) is not None:
        keys = manager.add("signing-keys", SigningKeys(kubernetes.client, kubernetes.settings.data))
        if config.pod_token_review == "on":
            manager.add("token-reviews", TokenReviews(kubernetes.client))
        tokens = PodTokens(keys, manager.find(TokenReviews))
        crashes.setup(kubernetes, elections)
        pod_watches.setup(kubernetes, elections)
        context.on_singleton_start.append(manager.add("singleton-events", StartEvents(kubernetes.client)).record)
    serve(context.http, manager.add("elections", elections), tokens)


def serve(http: HttpApi, elections: Elections, tokens: PodTokens | None) -> None:
    api = ElectionApi(http, elections, tokens)
    http.add(api)
    http.on_response.append(api.name_cluster)
    http.on_close.append(api.relay.close)
    http.metrics.add(_METRICS, partial(_read_metrics, elections))


class StartEvents(EventRecorder):
    def __init__(self, client: KubeClient) -> None:
        super().__init__("the start of a singleton", is_optional=True)
        self._client = client

    def record(self, start: ElectionStarting) -> None:
        """Queue the Kubernetes Event `ProgramStarted` on the singleton's pod. Do nothing if the pod is not known."""
        namespace, _, name = start.election.rpartition("/")
        pod, _, container = start.container.partition("/")
        if namespace and container:
            subject = ObjectReference("Pod", start.pod, Uid(pod))
            message = f"starting the singleton {name} in this pod with fencing token {start.token}"
            self.create(self._client.in_namespace(namespace), subject, "ProgramStarted", message)


def _read_metrics(elections: Elections, status: NodeStatus) -> Readings:
    leads = status.role is RaftRole.LEADER
    known = {each.full_name: each for each in elections.list()}
    listed = known if leads else {}
    held = {name: int(each.runs and not each.is_lost) for name, each in listed.items()}
    yield "raftq_election_held", dict.fromkeys(elections.recently_failed() if leads else (), 0) | held
    active = [(name, each.holder) for name, each in listed.items() if each.runs and each.holder]
    yield "raftq_election_active_info", active
    yield "raftq_election_waiting", {name: len(each.waiting) for name, each in listed.items()}
    zeros = dict.fromkeys(known, 0)  # Prometheus sees the first increase only if the series existed before
    yield "raftq_election_starts_total", {**zeros, **elections.runs.starts}
    yield "raftq_election_failures_total", {**zeros, **elections.runs.failures}


_METRICS = (
    MetricInfo(
        "raftq_election_held",
        "gauge",
        "1 if the singleton (NAMESPACE/NAME) may be running, otherwise 0. With --on-outage keep, it is 0 after 10 "
        "seconds without a lease renewal. Absent if there is no holder or standby, except for 6 minutes after a "
        "failure. Raft leader only",
        ("election",),
    ),
    MetricInfo(
        "raftq_election_active_info",
        "info",
        "The pod or machine that runs a singleton; Raft leader only",
        ("election", "active_pod"),
    ),
    MetricInfo(
        "raftq_election_waiting",
        "gauge",
        "Standby candidates that are waiting to run a singleton; Raft leader only",
        ("election",),
    ),
    MetricInfo(
        "raftq_election_starts_total", "counter", "Starts of a singleton that this agent allowed", ("election",)
    ),
    MetricInfo(
        "raftq_election_failures_total",
        "counter",
        "Failed exits of a singleton that this agent recorded",
        ("election",),
    ),
)
_CONTROLLERS = (
    ControllerInfo(
        SigningKeys,
        watches="Tokens with an unknown signing key, and a one-hour timer",
        writes="A copy of the public keys that verify service account tokens, on the volume",
        permissions="",
    ),
    ControllerInfo(
        TokenReviews,
        watches="The service account tokens that singletons present",
        writes="TokenReviews",
        permissions="create tokenreviews",
    ),
    ControllerInfo(
        crashes.setup,
        watches="Singletons that have stopped renewing their lease",
        writes="The exit of a singleton, to the Raft log",
        permissions="get pods",
    ),
    ControllerInfo(
        pod_watches.setup,
        watches="The pods of singletons with `--on-outage keep` that have stopped renewing, with plain watches",
        writes="The exit of a singleton, to the Raft log",
        permissions="get, list, watch pods",
    ),
    ControllerInfo(
        StartEvents,
        watches="The starts of singletons",
        writes="The Event `ProgramStarted`",
        permissions="create events",
    ),
)
SINGLETONS = Feature(setup, _METRICS, _CONTROLLERS)
