"""Lists and sets up the controllers of the core, and gives the HTTP API and the shutdown access to them.

`kube/runtime.py` runs them on every agent. Those that may write only on the Raft leader check the role themselves.
"""

from collections.abc import Callable
from typing import Final, NamedTuple

from raftq_k8s.control_loop import all_completed
from raftq_k8s.controllers import auth_secret, direct_route, members, pod_readiness, pods, stale_routes
from raftq_k8s.controllers.bootstrap import controller as bootstrap
from raftq_k8s.controllers.context import Context
from raftq_k8s.controllers.direct_route import DirectRouteController
from raftq_k8s.controllers.label import controller as label
from raftq_k8s.controllers.label.controller import LabelController
from raftq_k8s.controllers.label.protocol import LEADER
from raftq_k8s.controllers.leader_routes import LeaderRoutes
from raftq_k8s.controllers.members import MemberController
from raftq_k8s.controllers.pod_readiness import PodReadiness
from raftq_k8s.features.leader_services import registry as services
from raftq_k8s.features.leader_services.registry import LeaderServices
from raftq_k8s.features.leases import registry as leases
from raftq_k8s.features.leases.registry import ReleasedLeases
from raftq_k8s.features.singletons import crashes, pod_watches, start_events
from raftq_k8s.features.singletons.coordinator import namespace_of
from raftq_k8s.features.singletons.start_events import StartEvents
from raftq_k8s.features.singletons.tokens import signing_keys, token_reviews
from raftq_k8s.features.singletons.tokens.pod_tokens import PodTokens
from raftq_k8s.features.singletons.tokens.signing_keys import SigningKeys
from raftq_k8s.features.singletons.tokens.token_reviews import TokenReviews
from raftq_k8s.kube.resources import PODS
from raftq_k8s.state.commands import ElectionStarting


class ControllerInfo(NamedTuple):
    setup: Callable[..., object]
    """The function or class that adds the controller to the manager."""
    watches: str
    """What makes the controller run."""
    writes: str
    permissions: str
    """The RBAC permissions that the controller needs, such as `get, list pods; create events`.

    A test compares the verbs and resources with the Roles of the chart, but not the object names and namespaces. The
    permissions that Kubernetes gives to every account, such as access reviews, are not listed.
    """


CONTROLLERS: Final = (
    ControllerInfo(
        members.setup,
        watches="Removed pods, and a 30-second timer",
        writes="The Raft membership, from which it removes members after a scale-down",
        permissions="get statefulsets; get pods",
    ),
    ControllerInfo(
        pod_readiness.setup,
        watches="The agents' pods",
        writes="Nothing. It tracks which pods are Ready, for the choice of the leader.",
        permissions="list pods",
    ),
    ControllerInfo(
        pods.setup,
        watches="The agents' pods, with kopf",
        writes="Nothing of its own. It wakes the other controllers, and starts the shutdown of a deleted pod.",
        permissions="get, list, watch pods",
    ),
    ControllerInfo(
        direct_route.setup,
        watches="The Raft role, and a timer: 6 seconds after a change of leader, and otherwise 10 minutes",
        writes="The EndpointSlices of the Service `NAME-leader-direct`",
        permissions="list, create, patch, delete endpointslices; get pods",
    ),
    ControllerInfo(
        label.setup,
        watches="The Raft role, the agents' pods, and a 32-second timer",
        writes="The role label and the term and cluster annotations of the agents' pods, and the Event `LeaderElected`",
        permissions="get, list, patch pods; list endpointslices; create events",
    ),
    ControllerInfo(
        stale_routes.setup,
        watches="The agent's start, and each loss of leadership",
        writes="Nothing. It asks the HTTP clients of a former leader to reconnect.",
        permissions="list endpointslices",
    ),
    ControllerInfo(
        bootstrap.setup,
        watches="The ConfigMap and the Raft role, which it polls",
        writes="The ConfigMap `NAME-bootstrap`",
        permissions="get, patch configmaps; list pods",
    ),
    ControllerInfo(
        auth_secret.setup,
        watches="The mounted Secret on a timer, and the loss of the bootstrap record",
        writes="The Secret `NAME-auth`, and its copy on the volume",
        permissions="get, patch secrets; list pods",
    ),
    ControllerInfo(
        services.setup,
        watches="Services, EndpointSlices and Leases with kopf, the Raft role, singleton starts, probes of the pods, "
        "and a 30-second timer",
        writes="The EndpointSlices of leader Services, and Events",
        permissions="list, watch services; list, watch leases; list, watch, create, patch, delete endpointslices; "
        "create events",
    ),
    ControllerInfo(
        leases.setup,
        watches="Each Lease in `releaseLeases` and its holder's pod with plain watches, the Raft role, and a "
        "30-second timer",
        writes="The holder of a Lease, which it clears when the holder has exited, and Events",
        permissions="get, list, watch, patch leases; get, list, watch pods; create events",
    ),
    ControllerInfo(
        signing_keys.setup,
        watches="Tokens with an unknown signing key, and a one-hour timer",
        writes="A copy of the public keys that verify service account tokens, on the volume",
        permissions="",
    ),
    ControllerInfo(
        token_reviews.setup,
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
        start_events.setup,
        watches="The starts of singletons",
        writes="The Event `ProgramStarted`",
        permissions="create events",
    ),
)


class Operator:
    def __init__(self, context: Context) -> None:
        """Add all controllers to `context.manager`. They start when the manager does."""
        for controller in CONTROLLERS:
            controller.setup(context)
        settings = context.settings
        self._pod_set = settings.pods
        self.client = context.client
        self.manager = manager = context.manager
        self.routes = LeaderRoutes(context.client, settings.pods.statefulset)
        self.label = manager.get(LabelController)
        self.members = manager.get(MemberController)
        self.readiness = manager.get(PodReadiness)
        self.follows_readiness = settings.follows_readiness
        self.direct_route = manager.find(DirectRouteController)
        self.leader_services = manager.find(LeaderServices)
        self.leases = manager.find(ReleasedLeases)
        self.tokens = PodTokens(manager.get(SigningKeys), manager.find(TokenReviews))
        self._start_events = manager.get(StartEvents)

    def singleton_started(self, start: ElectionStarting) -> None:
        """Create a Kubernetes Event about the start of a singleton, and wake the leader Services that may follow it."""
        self._start_events.record(start)
        if self.leader_services is not None:
            self.leader_services.election_changed(namespace_of(start.election))

    async def list_ready_leaders(self) -> tuple[str, ...]:
        """Return the names of the Ready pods with the leader label. Raise `KubeError` if they cannot be listed."""
        labelled = await self.client.list(PODS, labels=f"{self._pod_set.selector},{self._pod_set.label_key}={LEADER}")
        return tuple(pod.metadata.name for pod in labelled if pod.is_ready)

    async def release_routes(self) -> None:
        """Try to remove this pod's leader label, and stop publishing its address in the direct route.

        The address usually stays there until the next leader replaces it (see `DirectRouteController.release`). Both
        steps have a timeout.
        """
        await all_completed(route.release() for route in (self.label, self.direct_route) if route is not None)
