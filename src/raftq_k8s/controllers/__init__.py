"""The operator: all controllers that an agent runs on Kubernetes. Start with `pods.py`.

`CONTROLLERS` lists them. `operator.py` imports each listed module, in this order, and calls its function
`setup(context)`, which adds the module's controllers to the manager. `kube/runtime.py` then runs them. Every agent runs
the same controllers, and those that may write only on the Raft leader check the role themselves.

The table names modules instead of importing them, because the Python client imports a few types from this package.
"""

from typing import Final, NamedTuple


class ControllerInfo(NamedTuple):
    module: str
    """The module with the function `setup`, relative to this package."""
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
        "members",
        watches="Removed pods, and a 30-second timer",
        writes="The Raft membership, from which it removes members after a scale-down",
        permissions="get statefulsets; get pods",
    ),
    ControllerInfo(
        "pod_readiness",
        watches="The agents' pods",
        writes="Nothing. It tracks which pods are Ready, for the choice of the leader.",
        permissions="list pods",
    ),
    ControllerInfo(
        "pods",
        watches="The agents' pods, with kopf",
        writes="Nothing of its own. It wakes the other controllers, and starts the shutdown of a deleted pod.",
        permissions="get, list, watch pods",
    ),
    ControllerInfo(
        "direct_route",
        watches="The Raft role, and a timer: 6 seconds after a change of leader, and otherwise 10 minutes",
        writes="The EndpointSlices of the Service `NAME-leader-direct`",
        permissions="list, create, patch, delete endpointslices; get pods",
    ),
    ControllerInfo(
        "label.controller",
        watches="The Raft role, the agents' pods, and a 32-second timer",
        writes="The role label and the term and cluster annotations of the agents' pods, and the Event `LeaderElected`",
        permissions="get, list, patch pods; list endpointslices; create events",
    ),
    ControllerInfo(
        "stale_routes",
        watches="The agent's start, and each loss of leadership",
        writes="Nothing. It asks the HTTP clients of a former leader to reconnect.",
        permissions="list endpointslices",
    ),
    ControllerInfo(
        "bootstrap.controller",
        watches="The ConfigMap and the Raft role, which it polls",
        writes="The ConfigMap `NAME-bootstrap`",
        permissions="get, patch configmaps; list pods",
    ),
    ControllerInfo(
        "auth_secret",
        watches="The mounted Secret on a timer, and the loss of the bootstrap record",
        writes="The Secret `NAME-auth`, and its copy on the volume",
        permissions="get, patch secrets; list pods",
    ),
    ControllerInfo(
        "services.controller",
        watches="Services, EndpointSlices and Leases with kopf, the Raft role, singleton starts, probes of the pods, "
        "and a 30-second timer",
        writes="The EndpointSlices of leader Services, and Events",
        permissions="list, watch services; list, watch leases; list, watch, create, patch, delete endpointslices; "
        "create events",
    ),
    ControllerInfo(
        "leases.controller",
        watches="Each Lease in `releaseLeases` and its holder's pod with plain watches, the Raft role, and a "
        "30-second timer",
        writes="The holder of a Lease, which it clears when the holder has exited, and Events",
        permissions="get, list, watch, patch leases; get, list, watch pods; create events",
    ),
    ControllerInfo(
        "tokens.signing_keys",
        watches="Tokens with an unknown signing key, and a one-hour timer",
        writes="A copy of the public keys that verify service account tokens, on the volume",
        permissions="",
    ),
    ControllerInfo(
        "tokens.token_reviews",
        watches="The service account tokens that singletons present",
        writes="TokenReviews",
        permissions="create tokenreviews",
    ),
    ControllerInfo(
        "singletons.crashes",
        watches="Singletons that have stopped renewing their lease",
        writes="The exit of a singleton, to the Raft log",
        permissions="get pods",
    ),
    ControllerInfo(
        "singletons.pod_watches",
        watches="The pods of singletons with `--on-outage keep` that have stopped renewing, with plain watches",
        writes="The exit of a singleton, to the Raft log",
        permissions="get, list, watch pods",
    ),
    ControllerInfo(
        "singletons.start_events",
        watches="The starts of singletons",
        writes="The Event `ProgramStarted`",
        permissions="create events",
    ),
)
