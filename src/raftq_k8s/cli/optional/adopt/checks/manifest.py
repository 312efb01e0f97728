"""Checks of the Deployment's own manifest: what the wrapper needs from a pod, and what changes for the program."""

import posixpath
from collections.abc import Iterator
from typing import Final

from raftq_k8s.cli.common.suggestions import kubectl_in, selected
from raftq_k8s.cli.optional.adopt import agents_ca
from raftq_k8s.cli.optional.adopt.checks.proposal import Concern, ProposedAdoption, refusal, warning
from raftq_k8s.cli.optional.adopt.injection import stop_signal
from raftq_k8s.cli.optional.adopt.patches import Manifest
from raftq_k8s.cli.optional.adopt.probes import describe_probes
from raftq_k8s.cli.optional.adopt.source import has_unwrapped_file
from raftq_k8s.kube.rules.pod_shutdown import pre_stop_s, time_to_stop_s
from raftq_k8s.kube.rules.quantities import parse_quantity

_WRAPPER_MB: Final = 30
_SMALL_LIMIT: Final = parse_quantity("128M")
_LONGEST_NAME: Final = 52
"""Kubernetes keeps 58 characters of `NAME-HASH-` in a pod's name, and the agents tell revisions apart by the hash."""


def check_isolation(proposal: ProposedAdoption) -> Iterator[Concern]:
    for field in ("shareProcessNamespace", "hostPID"):
        if proposal.pod.get(field):
            yield refusal(
                f"the pod template sets {field}, so the program could keep running after raftq run exits: remove that "
                "field first"
            )


def check_operating_system(proposal: ProposedAdoption) -> Iterator[Concern]:
    pod = proposal.pod
    if "windows" in ((pod.get("os") or {}).get("name"), (pod.get("nodeSelector") or {}).get("kubernetes.io/os")):
        yield refusal("the Deployment's pods run on Windows, but raftq run requires Linux")


def check_not_paused(proposal: ProposedAdoption) -> Iterator[Concern]:
    if (text := describe_pause(proposal.original)) is not None:
        yield refusal(text)


def describe_pause(deployment: Manifest) -> str | None:
    """Return an error message if the Deployment is paused, and so would not roll out a new pod template."""
    if not deployment["spec"].get("paused"):
        return None
    namespace, name = deployment["metadata"]["namespace"], deployment["metadata"]["name"]
    resume = kubectl_in(namespace, f"rollout resume deployment {name}")
    return f"the Deployment's rollout is paused: resume it first ({resume})"


def check_reserved_names(proposal: ProposedAdoption) -> Iterator[Concern]:
    pod = proposal.pod
    taken = [("volume", each["name"]) for each in pod.get("volumes") or () if each["name"] in ("raftq", "raftq-run")]
    containers = [*pod["containers"], *(pod.get("initContainers") or ())]
    taken += [("container", each["name"]) for each in containers if each["name"] == "raftq"]
    for kind, name in taken:
        yield refusal(
            f"the Deployment already has a {kind} named {name}. Rename it first, because raftq adopt needs that name"
        )


def check_reserved_paths(proposal: ProposedAdoption) -> Iterator[Concern]:
    # If the container has a volume in the usual folder of the wrapper's token, the token is mounted elsewhere.
    reserved = {"/raftq", agents_ca.find_folder(proposal.container)} - {agents_ca.FOLDER}
    for mount in proposal.container.get("volumeMounts") or ():
        if (path := posixpath.normpath(posixpath.join("/", mount["mountPath"]))) in reserved:
            yield refusal(
                f"the container mounts the volume {mount['name']} at {path}. Mount it elsewhere first, because raftq "
                "run needs that path"
            )


def check_name_length(proposal: ProposedAdoption) -> Iterator[Concern]:
    if len(proposal.name) > _LONGEST_NAME:
        yield warning(
            f"The Deployment's name has more than {_LONGEST_NAME} characters, so the agents may be unable to tell its "
            "revisions apart. A rollout may then not stop if the new revision is broken. Use a shorter name if you "
            "can. To rename the Deployment, first delete it and wait until its pods have terminated, so that the "
            "program does not run twice."
        )


def check_replicas(proposal: ProposedAdoption) -> Iterator[Concern]:
    replicas = proposal.original["spec"].get("replicas", 1)
    if replicas > 1:
        yield warning(
            f"Without raftq run, the program runs in {replicas} pods. After the adoption, it will run in only one at a "
            "time."
        )
    elif replicas == 0:
        yield warning("The Deployment is currently scaled to 0. Adopting it will start the program.")


def check_other_containers(proposal: ProposedAdoption) -> Iterator[Concern]:
    containers = [*proposal.pod["containers"], *(proposal.pod.get("initContainers") or ())]
    if others := [each["name"] for each in containers if each["name"] != proposal.container["name"]]:
        yield warning(f"These containers will run in both pods, including the standby: {', '.join(others)}.")


def check_pre_stop_hook(proposal: ProposedAdoption) -> Iterator[Concern]:
    container = proposal.container
    if "preStop" in (container.get("lifecycle") or ()):
        yield warning("The container's preStop hook will run in both pods, including the standby.")
    if pre_stop_s(container) is None:
        yield warning(
            "The kubelet subtracts the time of the preStop hook from the grace period, but raftq cannot tell how long "
            f"this hook takes. After the adoption, set the option --stop-timeout of raftq run to "
            f"{time_to_stop_s(proposal.pod, container)} minus the hook's seconds. Otherwise the kubelet may kill "
            "raftq run before it has reported the program's exit, which can delay the standby."
        )


def check_memory_limit(proposal: ProposedAdoption) -> Iterator[Concern]:
    limit = ((proposal.container.get("resources") or {}).get("limits") or {}).get("memory")
    if limit and 0 < parse_quantity(limit) < _SMALL_LIMIT:
        yield warning(
            f"raftq run uses about {_WRAPPER_MB} MB of the container's memory limit of {limit}. Raise the limit if "
            "the remainder is not enough for the program."
        )


def check_own_probes(proposal: ProposedAdoption) -> Iterator[Concern]:
    return map(warning, describe_probes(proposal.container))


def check_stop_signal(proposal: ProposedAdoption) -> Iterator[Concern]:
    container = proposal.container
    name = (container.get("lifecycle") or {}).get("stopSignal") or "SIGTERM"
    if name != "SIGTERM" and stop_signal(container) is None and "--stop-signal" not in proposal.options:
        yield warning(
            f"The container's stop signal is {name}, which --stop-signal of raftq run does not support. When the "
            "program has to move to another pod, it will get SIGTERM."
        )


def check_image_updates(proposal: ProposedAdoption) -> Iterator[Concern]:
    if proposal.writer is None:
        yield warning(
            f"With kubectl set image, write {proposal.container['name']}=IMAGE. The form *=IMAGE would also change "
            "the init container raftq."
        )


def check_manifest_file(proposal: ProposedAdoption) -> Iterator[Concern]:
    if proposal.writer is None and has_unwrapped_file(proposal.original):
        yield warning(
            "Your manifest file does not use raftq run yet, so the next kubectl apply would remove it and could run "
            "two instances of the program. After the adoption, replace the Deployment in that file with the output of "
            f"the following command: {selected().raftq(f'adopt {proposal.namespace}/{proposal.name} --print')}"
        )
