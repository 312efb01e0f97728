"""Sets up the controllers that `__init__.py` lists, and gives the HTTP API and the shutdown access to them."""

from importlib import import_module

from raftq_k8s.control_loop import all_completed
from raftq_k8s.controllers import CONTROLLERS
from raftq_k8s.controllers.context import Context
from raftq_k8s.controllers.direct_route import DirectRouteController
from raftq_k8s.controllers.label.controller import LabelController
from raftq_k8s.controllers.label.protocol import LEADER
from raftq_k8s.controllers.leader_routes import LeaderRoutes
from raftq_k8s.controllers.leases.controller import ReleasedLeases
from raftq_k8s.controllers.members import MemberController
from raftq_k8s.controllers.pod_readiness import PodReadiness
from raftq_k8s.controllers.services.controller import LeaderServices
from raftq_k8s.controllers.singletons.start_events import StartEvents
from raftq_k8s.controllers.tokens.pod_tokens import PodTokens
from raftq_k8s.controllers.tokens.signing_keys import SigningKeys
from raftq_k8s.controllers.tokens.token_reviews import TokenReviews
from raftq_k8s.kube.resources import PODS
from raftq_k8s.programs.coordinator import namespace_of
from raftq_k8s.state.commands import ElectionStarting


class Operator:
    def __init__(self, context: Context) -> None:
        """Add all controllers to `context.manager`. They start when the manager does."""
        for controller in CONTROLLERS:
            import_module(f"{__package__}.{controller.module}").setup(context)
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
