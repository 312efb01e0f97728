"""Finds the command of a container that has none in its manifest.

The command comes from the image's ENTRYPOINT and CMD in the registry, for the digest that the pods run. The command
line of the container's PID 1 is never used as the command, because an entrypoint script may have replaced itself with
the program. It serves only to recognize an init system that must be PID 1. Its arguments are never printed, because
they may contain secrets.
"""

import asyncio
import posixpath
from collections.abc import Collection, Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from raftq_k8s.cli.common.suggestions import kubectl_in
from raftq_k8s.cli.kubeconfig.client import RemoteClient
from raftq_k8s.cli.optional.adopt.injection import find_container
from raftq_k8s.cli.optional.adopt.patches import Manifest
from raftq_k8s.cli.optional.adopt.plan import CannotAdopt, CommandMissing
from raftq_k8s.cli.optional.adopt.probes import escape
from raftq_k8s.cli.optional.adopt.registry.client import ImageConfig, RegistryClient, RegistryError, read_configs
from raftq_k8s.cli.optional.adopt.registry.logins import find_logins
from raftq_k8s.cli.optional.adopt.registry.reference import ImageReference, locate_image_id, parse_image
from raftq_k8s.cli.optional.wrapper_options import stop_signal_name
from raftq_k8s.kube.errors import KubeError
from raftq_k8s.kube.objects import Pod
from raftq_k8s.kube.resources import NODE_METADATA, PODS

_LOOKUP_TIMEOUT_S: Final = 30.0
"""Time for the whole lookup, including credential helpers. Each request has a much shorter timeout."""
_EXEC_TIMEOUT_S: Final = 5.0
_ARCHITECTURE: Final = "kubernetes.io/arch"
_INIT_SYSTEMS: Final = {
    "/init": "s6-overlay",
    "s6-svscan": "s6-overlay",
    "systemd": "systemd",
    "/sbin/init": "an init system such as systemd",
    "/usr/sbin/init": "an init system such as systemd",
}
"""The programs that work only as PID 1, by path or by file name. tini and dumb-init also work as a child process."""


class FoundCommand(NamedTuple):
    words: tuple[str, ...]
    """The image's ENTRYPOINT, and its CMD unless `keeps_args` is set, as they must be written in a manifest."""
    stop_signal: str
    """The image's STOPSIGNAL, such as `SIGQUIT`. It is empty if the wrapper needs no `--stop-signal` for the image."""
    notes: tuple[str, ...]
    keeps_args: bool = False
    """Whether the container has `args`, which follow `words` in place of CMD. In that case, `words` may be empty."""


async def find_command(api: RemoteClient, deployment: Manifest, container: str, pods: Sequence[Pod]) -> FoundCommand:
    """Return the command of a container that has no `command`. `pods` are the Deployment's pods.

    Raises `CannotAdopt` if the command cannot be found or must be PID 1, and `KubeError` if the pods cannot be read.
    """
    template = deployment["spec"]["template"]
    chosen = find_container(deployment, container)
    current = await _read_current_pods(api, template, chosen, pods)
    specs = [template["spec"], *(each["spec"] for each in current)]
    names = {each["metadata"]["name"] for each in current}
    process = await _read_first_process(api, [each for each in pods if each.metadata.name in names], container)
    _check_init_system(container, process)
    try:
        found = await _look_up(api, chosen, specs, _image_ids(current, container))
    except RegistryError as error:
        request = (
            f"{CommandMissing(container, chosen.get('args') or ())}. The command could not be read from the image "
            f"{chosen.get('image')} ({error})"
        )
        if process:
            show = kubectl_in(api.namespace, f"exec {min(names)} --container {container} -- cat /proc/1/cmdline")
            request += (
                ". You can pass the command line of the container's PID 1, or the entrypoint script that started it. "
                f"To see that command line, which may contain secrets, run: {show} | tr '\\0' ' '"
            )
        raise CannotAdopt(request) from None
    _check_init_system(container, found.words or chosen["args"])
    return found


# ------------------------------------------------------------------------------------------------------------ decisions


def choose_command(container: Manifest, configs: Collection[ImageConfig]) -> FoundCommand:
    """Choose the image's settings that apply to a container, as Kubernetes does. Raises `RegistryError`.

    `configs` are the settings of all images that the container may run. They must lead to the same result.
    """
    results = {_combine(container, each) for each in configs}
    if len(results) > 1:
        raise RegistryError("its command or stop signal differs between the pods or between the nodes' platforms")
    (found,) = results
    if not found.words and not found.keeps_args:
        raise RegistryError("it has neither ENTRYPOINT nor CMD")
    return found


def _combine(container: Manifest, config: ImageConfig) -> FoundCommand:
    entrypoint = () if config.entrypoint == ("",) else config.entrypoint  # this value resets the base image's setting
    keeps_args = bool(container.get("args"))
    words = tuple(map(escape, entrypoint if keeps_args else (*entrypoint, *config.cmd)))
    fixed = "ENTRYPOINT" if keeps_args else "ENTRYPOINT, CMD"
    notes = [
        f"The command of the container {container['name']} was read from its image, and the adoption writes it into "
        f"the manifest. If a later image has another {fixed} or STOPSIGNAL, change the container's command accordingly."
    ]
    is_overridden = (container.get("lifecycle") or {}).get("stopSignal")
    name = "SIGTERM" if is_overridden else stop_signal_name(config.stop_signal or "SIGTERM")
    if name is None:
        notes.append(
            f"raftq run does not support the image's STOPSIGNAL {config.stop_signal!r}. Unless you choose a signal "
            "with --stop-signal, raftq run will stop the program with SIGTERM."
        )
    return FoundCommand(words, "" if name is None or name == "SIGTERM" else name, tuple(notes), keeps_args)


def _check_init_system(container: str, words: Sequence[str]) -> None:
    """Raise `CannotAdopt` if the command line `words` starts a program that works only as PID 1."""
    program = words[0] if words else ""
    if system := _INIT_SYSTEMS.get(program) or _INIT_SYSTEMS.get(posixpath.basename(program)):
        raise CannotAdopt(
            f"the container {container} appears to run {system} ({program}), which must be PID 1 and therefore cannot "
            "run under raftq run. Use an image without an init system, or pass a command after `--` that starts the "
            "program directly"
        )


def _has_other_image(pod: Manifest, container: Manifest) -> bool:
    """Return whether a pod's image differs from that of the template's `container`, other than by an added digest."""
    images = [
        each.get("image", "") for each in pod["spec"].get("containers") or () if each["name"] == container["name"]
    ]
    return any(container.get("image") not in (each, each.partition("@")[0]) for each in images)


def _image_ids(pods: Sequence[Manifest], container: str) -> list[str]:
    statuses = (each for pod in pods for each in (pod.get("status") or {}).get("containerStatuses") or ())
    return sorted({each["imageID"] for each in statuses if each["name"] == container and each.get("imageID")})


# -------------------------------------------------------------------------------------------------------------- reading


async def _read_current_pods(
    api: RemoteClient, template: Manifest, container: Manifest, pods: Sequence[Pod]
) -> list[Manifest]:
    """Return the manifests of those `pods` that have the template's image. An unfinished rollout may leave others."""
    if not pods:
        return []
    names = {each.metadata.name for each in pods}
    labels = ",".join(f"{key}={value}" for key, value in template["metadata"]["labels"].items())
    listed = await api.list(PODS.raw, labels=labels)
    return [each for each in listed if each["metadata"]["name"] in names and not _has_other_image(each, container)]


async def _read_first_process(api: RemoteClient, pods: Sequence[Pod], container: str) -> tuple[str, ...]:
    """Return the command line of a container's PID 1. The `pods` are tried in order until a read succeeds.

    Returns `()` if it cannot be read, for example because the user may not run commands in pods.
    """
    with suppress(TimeoutError):
        async with asyncio.timeout(_EXEC_TIMEOUT_S):
            for pod in pods:
                if pod.spec.host_pid or pod.spec.share_process_namespace:
                    continue  # PID 1 is not the container's own process
                with suppress(KubeError):
                    if words := await api.execute(pod.metadata.name, container, ["cat", "/proc/1/cmdline"]):
                        return tuple(words.decode(errors="replace").rstrip("\0").split("\0"))
    return ()


async def _look_up(
    api: RemoteClient, container: Manifest, specs: Sequence[Manifest], image_ids: Sequence[str]
) -> FoundCommand:
    """Read the command from the images with `image_ids`, or else from the container's `image`.

    `specs` are the specs of the pod template and of the pods. Raises `RegistryError`.
    """
    if (named := parse_image(container.get("image", ""))) is None:
        raise RegistryError("its name is invalid")
    running = [places for each in image_ids if (places := locate_image_id(each, named.repository))]
    if not running and container.get("imagePullPolicy") == "Never":
        raise RegistryError("no pod reports its digest, and its imagePullPolicy is Never")
    architectures = await _read_architectures(api, specs)
    configs: set[ImageConfig] = set()
    try:
        async with asyncio.timeout(_LOOKUP_TIMEOUT_S):
            for places in running or [(named,)]:
                configs |= await _read_image(api, places, specs, architectures)
    except TimeoutError:
        raise RegistryError(f"the lookup took more than {_LOOKUP_TIMEOUT_S:.0f} seconds") from None
    found = choose_command(container, configs)
    if running:
        return found
    note = f"No pod reports the digest of {container['image']}, so raftq looked the image up in the registry by name."
    return found._replace(notes=(*found.notes, note))


async def _read_image(
    api: RemoteClient, places: Sequence[ImageReference], specs: Sequence[Manifest], architectures: Collection[str]
) -> set[ImageConfig]:
    """Read an image from the first of `places` that has it. Raises the first `RegistryError` if none has."""
    errors = []
    for place in places:
        try:
            async with RegistryClient(place.repository, find_logins(api, specs, place.repository)) as client:
                return await read_configs(client, place, architectures)
        except RegistryError as error:
            errors.append(error)
    raise errors[0]


async def _read_architectures(api: RemoteClient, specs: Sequence[Manifest]) -> set[str]:
    """Return the CPU architectures on which the pods or a future standby may run. An empty set means any."""
    selector = specs[0].get("nodeSelector") or {}
    if _ARCHITECTURE in selector:
        return {selector[_ARCHITECTURE]}
    try:
        nodes = await api.list(NODE_METADATA)
    except KubeError:
        return set()
    used = {each.get("nodeName") for each in specs}
    eligible = [each for each in nodes if each.name in used or selector.items() <= each.labels.items()]
    return {each.labels[_ARCHITECTURE] for each in eligible if _ARCHITECTURE in each.labels}
