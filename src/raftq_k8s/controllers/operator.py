"""Lists and sets up the controllers of the core, and gives the HTTP API and the shutdown access to them.

`kube/runtime.py` runs them on every agent. Those that may write only on the Raft leader check the role themselves.
"""

from collections.abc import Callable
from typing import Final, NamedTuple

from raftq_k8s.controllers import auth_secret, members
from raftq_k8s.controllers.bootstrap import controller as bootstrap
from raftq_k8s.controllers.bootstrap.controller import BootstrapController
from raftq_k8s.controllers.context import Context
from raftq_k8s.controllers.members import MemberController
from raftq_k8s.controllers.pod_model import LEADER
from raftq_k8s.controllers.pods import controller as pod_controller
from raftq_k8s.controllers.pods import readiness
from raftq_k8s.controllers.pods.readiness import PodReadiness
from raftq_k8s.controllers.routing import bridge, direct_route, label, proxy_check, role, routed_ports, stale_routes
from raftq_k8s.controllers.routing.bridge import BridgeController
from raftq_k8s.controllers.routing.direct_route import DirectRouteController
from raftq_k8s.controllers.routing.label import LabelController
from raftq_k8s.controllers.routing.proxy_check import ProxyCheck
from raftq_k8s.controllers.routing.role import RoutingRole
from raftq_k8s.controllers.routing.routed_ports import RoutedPorts
from raftq_k8s.controllers.routing.services import LeaderRoutes
from raftq_k8s.kube.resources import PODS
from raftq_k8s.util.control_loop import all_completed


class ControllerInfo(NamedTuple):
    setup: Callable[..., object]
    """The function that adds the controller to the manager. A feature may give the controller's class instead."""
    watches: str
    """What makes the controller run."""
    writes: str
    permissions: str
    """The RBAC permissions that the controller needs, such as `get, list pods; create events`.

    A test compares the verbs and resources with the Roles of the chart, but not the object names and namespaces. The
    permissions that Kubernetes gives to every account, such as access reviews, are not listed.
    """


CORE_CONTROLLERS: Final = (
    ControllerInfo(
        members.setup,
        watches="Removed pods, and a 30-second timer",
        writes="The Raft membership, from which it removes members after a scale-down",
        permissions="get statefulsets; get pods",
    ),
    ControllerInfo(
        readiness.setup,
        watches="The agents' pods",
        writes="Nothing. It tracks which pods are Ready, for the choice of the leader.",
        permissions="list pods",
    ),
    ControllerInfo(
        pod_controller.setup,
        watches="The agents' pods, with kopf",
        writes="Nothing of its own. It wakes the other controllers, and starts the shutdown of a deleted pod.",
        permissions="get, list, watch pods",
    ),
    ControllerInfo(
        role.setup,
        watches="The Raft role, and the agents' pods",
        writes="Nothing. It decides how long a leader without a quorum keeps its label and the direct route.",
        permissions="get, list pods",
    ),
    ControllerInfo(
        direct_route.setup,
        watches="The Raft role, the Service, and a timer: 12 seconds on the leader, and 10 minutes on other members",
        writes="The EndpointSlices of the Service `NAME-leader-direct`, and the leader's own slices of `NAME-leader`",
        permissions="list, create, patch, delete endpointslices; get pods; list, watch services",
    ),
    ControllerInfo(
        routed_ports.setup,
        watches="This pod, the direct route's ports, and a timer that slows from 5 seconds to 5 minutes",
        writes="Nothing. It finds the application's ports, whose listeners the handover checks.",
        permissions="list services",
    ),
    ControllerInfo(
        proxy_check.setup,
        watches="The Raft role, and a 2-second timer on the leader",
        writes="Nothing. It asks the proxy in the leader's pod whether it has a leader to forward to.",
        permissions="list pods",
    ),
    ControllerInfo(
        bridge.setup,
        watches="The Raft role, the agents' pods, and a 12-second timer on the leader",
        writes="The EndpointSlices `NAME-bridge-*`, which keep the former leader in the Services while the label moves",
        permissions="list services; list, create, patch, delete endpointslices",
    ),
    ControllerInfo(
        label.setup,
        watches="The Raft role, the agents' pods, and a 32-second timer",
        writes="The role label and the term and cluster annotations of the agents' pods, and the Event `LeaderElected`",
        permissions="get, list, patch pods; list services; list endpointslices; create events",
    ),
    ControllerInfo(
        stale_routes.setup,
        watches="The agent's start, and each loss of leadership",
        writes="Nothing. It asks the HTTP clients of a former leader to reconnect.",
        permissions="list endpointslices",
    ),
    ControllerInfo(
        bootstrap.setup,
        watches="The ConfigMap, the Raft role and the leader's label, which it polls",
        writes="The ConfigMap `NAME-bootstrap`, and the Event `ClusterReplaced`",
        permissions="get, patch configmaps; list pods; get statefulsets; create events",
    ),
    ControllerInfo(
        auth_secret.setup,
        watches="The mounted Secret on a timer, and the loss of the bootstrap record",
        writes="The Secret `NAME-auth`, the agent's copy of it, and the Event `UnusableCredentials`",
        permissions="get, patch secrets; list pods; create events",
    ),
)


class Operator:
    def __init__(self, context: Context) -> None:
        """Add all controllers to `context.manager`. They start when the manager does."""
        for controller in CORE_CONTROLLERS:
            controller.setup(context)
        settings = context.settings
        self._pod_set = settings.pods
        self.context = context
        self.client = context.client
        self.replacement = context.replacement
        self.manager = manager = context.manager
        self.routes = LeaderRoutes(context.client, settings.pods.statefulset)
        self.label = manager.get(LabelController)
        self.members = manager.get(MemberController)
        self.readiness = manager.get(PodReadiness)
        self.follows_readiness = settings.follows_readiness
        self.routing_role = manager.get(RoutingRole)
        self.proxy = manager.get(ProxyCheck).history
        self.bridge = manager.find(BridgeController)
        self.direct_route = manager.find(DirectRouteController)
        self.routed_ports = manager.find(RoutedPorts)

    async def prepare(self) -> None:
        """Try to remove a stale leader label, and to learn of a recovery. Await this before starting Raft.

        Both steps have a timeout.
        """
        await all_completed((self.label.clear_own_label(), self.manager.get(BootstrapController).read_before_start()))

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
