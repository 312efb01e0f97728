"""The input and the output of a check, and the rules of Kubernetes that several checks need."""

from collections.abc import Mapping, Sequence
from typing import Literal, NamedTuple

import msgspec

from raftq_k8s.cli.optional.adopt.injection import AgentsInfo
from raftq_k8s.cli.optional.adopt.patches import Manifest
from raftq_k8s.cli.optional.adopt.plan import WorkloadSnapshot


class Concern(NamedTuple):
    effect: Literal["refusal", "warning", "no surge"]
    """`no surge` is a warning that also makes rollouts do without a third pod."""
    text: str


def refusal(text: str) -> Concern:
    """Return a concern that prevents the adoption. Like an error, `text` has no initial capital or final period."""
    return Concern("refusal", text)


def warning(text: str) -> Concern:
    """Return a concern that the user reads before confirming the adoption. `text` consists of whole sentences."""
    return Concern("warning", text)


class ProposedAdoption(msgspec.Struct, frozen=True, kw_only=True):
    """An adoption that has yet to be checked."""

    found: WorkloadSnapshot
    original: Manifest
    """The Deployment without the `raftq run` wrapper."""
    container: Manifest
    """The container in `original` that runs the program."""
    agents: AgentsInfo
    options: Mapping[str, str] = {}
    """The options of `raftq run` that the user has chosen."""
    writer: str | None = None
    """The tool that manages the Deployment, such as Helm."""

    @property
    def name(self) -> str:
        return str(self.original["metadata"]["name"])

    @property
    def namespace(self) -> str:
        return str(self.original["metadata"]["namespace"])

    @property
    def pod(self) -> Manifest:
        """The `spec` of the pod template."""
        spec: Manifest = self.original["spec"]["template"]["spec"]
        return spec

    @property
    def labels(self) -> Mapping[str, str]:
        """The labels of the pod template."""
        return self.original["spec"]["template"]["metadata"].get("labels") or {}

    @property
    def other_containers(self) -> list[Manifest]:
        """The containers that run at the same time as the program, including native sidecars."""
        return [each for each in lasting_containers(self.pod) if each["name"] != self.container["name"]]

    @property
    def own_pods(self) -> list[Manifest]:
        """The Deployment's pods that have not terminated."""
        return [each for each in self.found.pods if self.owns(each)]

    @property
    def admitted_pod(self) -> Manifest:
        """The `spec` of the Deployment's newest pod, or of the pod template if there is no pod.

        Unlike the template, a pod shows what admission adds, such as sidecars, default resources and pull secrets.
        """
        newest = max(self.own_pods, key=lambda each: each["metadata"].get("creationTimestamp") or "", default={})
        return self.pod | (newest.get("spec") or {})

    def owns(self, pod: Manifest) -> bool:
        """Return whether `pod` belongs to the Deployment. A pod whose ReplicaSet is unknown is assumed to."""
        if (replica_set := self.replica_set_of(pod)) is None:
            return owner_of(pod).get("kind") == "ReplicaSet"
        return bool(owner_of(replica_set).get("uid") == self.original["metadata"]["uid"])

    def replica_set_of(self, pod: Manifest) -> Manifest | None:
        uid = owner_of(pod).get("uid")
        return next((each for each in self.found.replica_sets if each["metadata"]["uid"] == uid), None)


def owner_of(manifest: Manifest) -> Manifest:
    """Return the reference to an object's controller, or else to its first owner. It is empty if there is no owner."""
    owners: Sequence[Manifest] = manifest["metadata"].get("ownerReferences") or ()
    return max(owners, key=lambda each: bool(each.get("controller")), default={})


def lasting_containers(pod: Manifest) -> list[Manifest]:
    """Return the regular containers and the native sidecars in a pod's `spec`."""
    sidecars = [each for each in pod.get("initContainers") or () if each.get("restartPolicy") == "Always"]
    return [*pod["containers"], *sidecars]
