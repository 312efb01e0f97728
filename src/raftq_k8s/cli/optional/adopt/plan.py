"""What `raftq adopt` knows about a Deployment, and the plans that it can make for it."""

from collections.abc import Sequence
from typing import NamedTuple

import msgspec

from raftq_k8s.cli.optional.adopt.injection import Record
from raftq_k8s.cli.optional.adopt.patches import Manifest
from raftq_k8s.kube.objects import EndpointSlice


class WorkloadSnapshot(msgspec.Struct, frozen=True, kw_only=True):
    """A Deployment, together with the objects in its namespace that affect whether it can be adopted."""

    deployment: Manifest
    services: Sequence[Manifest] = ()
    autoscalers: Sequence[Manifest] = ()
    budgets: Sequence[Manifest] = ()
    claims: Sequence[Manifest] = ()
    quotas: Sequence[Manifest] = ()
    policies: Sequence[Manifest] = ()
    pods: Sequence[Manifest] = ()
    """The pods that have the `matchLabels` of the Deployment's selector and have not terminated, whoever owns them."""
    replica_sets: Sequence[Manifest] = ()
    """The ReplicaSets that have those labels."""
    nodes: Sequence[Manifest] = ()
    """The nodes of the Kubernetes cluster. The list is empty if it cannot be read, or if no check needs it."""
    routes: Sequence[EndpointSlice] = ()
    """The EndpointSlices that agents have written. Like `ingresses`, they are read only if a leader Service exists."""
    ingresses: Sequence[Manifest] = ()
    unreadable: frozenset[str] = frozenset()
    """The kinds of object, such as `Node`, that the user is not allowed to list."""

    @property
    def own_autoscalers(self) -> list[Manifest]:
        """The HorizontalPodAutoscalers that scale the Deployment."""
        return [
            each
            for each in self.autoscalers
            for target in [each["spec"]["scaleTargetRef"]]
            if (target["kind"], target["name"]) == ("Deployment", self.deployment["metadata"]["name"])
        ]


class CannotAdopt(Exception):
    """The Deployment cannot be adopted or updated, or its adoption cannot be undone. The message says why."""


class CommandMissing(CannotAdopt):
    """The container has no `command` in the manifest. It must be read from the image, or be passed after `--`."""

    def __init__(self, container: str, arguments: Sequence[str], writer: str | None = None) -> None:
        """Build the message for `container`. It does not quote the container's `arguments`, which may hold secrets."""
        missing = "ENTRYPOINT, followed by the container's args" if arguments else "ENTRYPOINT and CMD"
        super().__init__(
            f"the container {container} has no command in the manifest, so raftq cannot tell which program to run: "
            f"after `--`, pass the image's {missing}"
        )
        self.container = container
        self.writer = writer
        """The tool that manages the Deployment, such as Helm, or `None`. The message does not mention it."""


class Adoption(NamedTuple):
    original: Manifest
    """The Deployment without the `raftq run` wrapper."""
    patch: Manifest
    adopted: Manifest
    notes: tuple[str, ...]
    """Side effects of the adoption, and follow-up changes that the user should make."""
    leader_services: tuple[str, ...] = ()
    """Names of the leader Services that must follow the singleton's election."""


class Removal(NamedTuple):
    original: Manifest
    """The Deployment without the `raftq run` wrapper."""
    record: Record
    notes: tuple[str, ...]


class Step(NamedTuple):
    text: str
    patch: Manifest | None = None


class Advice(NamedTuple):
    """Manual steps for adopting a Deployment that is managed by a tool such as Helm or Argo CD.

    The user must deploy each step separately. Otherwise the new pods would start while the old ones still run.
    """

    writer: str
    steps: tuple[Step, ...]
    notes: tuple[str, ...]
    target: Manifest
    """The Deployment after all steps."""
