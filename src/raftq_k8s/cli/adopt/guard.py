"""Adds the `raftq run --election` wrapper to a Deployment, and removes it. Identifiers here call it the "guard".

An adopted Deployment has two pods, and the command of one container is prefixed with the wrapper. An init container
copies the wrapper from the agents' image. It has the same resources and security context as the program's container, so
that a policy or quota that accepts one also accepts the other. The standby pod does not run the program and would fail
its probes. The container's probes are therefore removed, and the wrapper's `--health-check` replaces the liveness
probe.

The original values are kept in an annotation of the Deployment. Anyone who may change the Deployment can read them
there, from any machine and without access to ConfigMaps or Secrets. They may contain a password, and are visible only
to those who can already read the manifest. The annotation holds a patch and not a copy of the manifest. It therefore
uses little of the 256 KiB that an object's annotations may have in total, and undoing the adoption keeps later changes
to the image, the environment variables and the arguments.
"""

import posixpath
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final

import msgspec

from raftq_k8s.cli.adopt.patches import Manifest, inverse, merge

RECORD: Final = "raftq.io/adopted"
"""Name of the Deployment annotation that holds the adoption `Record` as JSON."""
PROBES: Final = ("livenessProbe", "readinessProbe", "startupProbe")
_WRAPPER: Final = ("/raftq/raftq", "run")
_STOP_TIMEOUT_S: Final = 30
"""Default, in seconds, of both `terminationGracePeriodSeconds` and `raftq run --stop-timeout`."""
_MIN_READY_S: Final = 5
"""Lowest `minReadySeconds` of an adopted Deployment, so that a new pod joins the election before an old one stops."""
_DEFAULT_STRATEGY: Final = {"type": "RollingUpdate", "rollingUpdate": {"maxSurge": "25%", "maxUnavailable": "25%"}}
_STRATEGY: Final = {"type": "RollingUpdate", "rollingUpdate": {"maxSurge": 1, "maxUnavailable": 0}}
_TOKEN: Final = {
    "name": "raftq",
    "projected": {
        "sources": [{"serviceAccountToken": {"audience": "raftq", "path": "token", "expirationSeconds": 86400}}]
    },
}


class Agents(msgspec.Struct, frozen=True):
    """What the pods of an adopted Deployment need to know about the agents: their URL and their image."""

    server: str
    """URL of the Service that routes to all agents."""
    image: str
    pull_policy: str | None = None


class Program(msgspec.Struct, frozen=True):
    container: str
    command: tuple[str, ...] = ()
    """The command that the user passed after `--`. If it is empty, the container's command from the manifest is
    used."""


class Record(msgspec.Struct, frozen=True, omit_defaults=True):
    program: Program
    patch: dict[str, Any]
    """The patch that undoes the adoption. It contains the original `command` only if `program.command` replaced it."""
    change: str = ""
    """ID of the last step of an unfinished change, or an empty string if no change is in progress."""


class InvalidRecord(ValueError):
    """The annotation `raftq.io/adopted` cannot be parsed, probably because it was edited by hand."""


def read_record(deployment: Manifest) -> Record | None:
    """Return a Deployment's adoption record, or `None` if it has none. Raises `InvalidRecord`."""
    text = (deployment["metadata"].get("annotations") or {}).get(RECORD)
    if text is None:
        return None
    try:
        return msgspec.json.decode(text, type=Record)
    except (msgspec.DecodeError, ValueError) as error:
        raise InvalidRecord(
            f"the Deployment's annotation {RECORD} cannot be parsed, probably because it was edited by hand: {error}"
        ) from None


def with_record(deployment: Manifest, record: Record | None) -> Manifest:
    """Return a copy of the Deployment with this adoption record. If `record` is `None`, the annotation is removed."""
    text = None if record is None else msgspec.json.encode(record).decode()
    return merge(deployment, {"metadata": {"annotations": {RECORD: text}}})


def guard_patch(deployment: Manifest, program: Program, agents: Agents) -> Manifest:
    """Return the patch that runs `program` under `raftq run --election`. The Deployment must not be adopted yet."""
    spec, pod = deployment["spec"], deployment["spec"]["template"]["spec"]
    container = find_container(deployment, program.container)
    options = ["--election", deployment["metadata"]["name"], "--server", agents.server]
    if (seconds := pod.get("terminationGracePeriodSeconds", _STOP_TIMEOUT_S)) != _STOP_TIMEOUT_S:
        options += ["--stop-timeout", str(seconds)]
    if (target := health_check(container)) is not None:
        options += ["--health-check", target]
    guarded: Manifest = {
        "name": program.container,
        "command": [*_WRAPPER, *options, "--", *(program.command or container["command"])],
        "volumeMounts": [
            {"mountPath": "/raftq", "name": "raftq-run"},
            {"mountPath": "/var/run/secrets/raftq", "name": "raftq"},
        ],
    }
    if program.command and "args" in container:
        guarded["args"] = None
    guarded |= {probe: None for probe in PROBES if probe in container}
    copy = {
        "name": "raftq",
        "image": agents.image,
        **({"imagePullPolicy": agents.pull_policy} if agents.pull_policy else {}),
        "command": ["cp", "--recursive", "/raftq/.", "/copy"],
        "volumeMounts": [{"mountPath": "/copy", "name": "raftq-run"}],
        **{field: container[field] for field in ("resources", "securityContext") if container.get(field)},
    }
    patch: Manifest = {"replicas": 2, "minReadySeconds": max(spec.get("minReadySeconds", 0), _MIN_READY_S)}
    if spec.get("strategy", _DEFAULT_STRATEGY) != _DEFAULT_STRATEGY:
        patch["strategy"] = _STRATEGY
    volumes = [{"name": "raftq-run", "emptyDir": {}}, _TOKEN]
    patch["template"] = {"spec": {"initContainers": [copy], "containers": [guarded], "volumes": volumes}}
    return {"spec": patch}


def add_guard(deployment: Manifest, program: Program, patch: Manifest) -> Manifest:
    """Apply a patch from `guard_patch` to a copy of the Deployment, and store its inverse in the adoption record."""
    back = inverse(deployment, patch)
    (container,) = back["spec"]["template"]["spec"]["containers"]
    if not program.command:
        del container["command"]
    return with_record(merge(deployment, patch), Record(program, back))


def remove_guard(deployment: Manifest, record: Record) -> Manifest:
    """Return a copy of the Deployment without the wrapper and without the adoption record.

    Raises `KeyError` if the adopted container no longer exists.
    """
    container = find_container(deployment, record.program.container)
    patch = _container_patch(record)
    back = {field: change for field, change in patch.items() if field not in PROBES or field not in container}
    back["command"], back["args"] = _unwrapped(container, record)
    template = {"spec": {**record.patch["spec"]["template"]["spec"], "containers": [back]}}
    return with_record(merge(deployment, {"spec": {**record.patch["spec"], "template": template}}), None)


def given_command(original: Manifest, record: Record) -> tuple[str, ...]:
    """Return the command that the user passed to `raftq adopt`, or `()` if another command was deployed since.

    `original` is the result of `remove_guard`.
    """
    container = find_container(original, record.program.container)
    return record.program.command if container.get("command") == _container_patch(record).get("command") else ()


def _container_patch(record: Record) -> Manifest:
    patch: Manifest = record.patch["spec"]["template"]["spec"]["containers"][0]
    return patch


def _unwrapped(container: Manifest, record: Record) -> tuple[list[str] | None, list[str] | None]:
    """Return the `command` and `args` with which a container runs the same program without `raftq run`."""
    command, args = container.get("command"), container.get("args")
    words = [*(command or ()), *(args or ())]
    if not command or not is_wrapper(words):
        return command, args
    begin = words.index("--") + 1
    if begin >= len(command):
        return words[begin:], None
    replaced = _container_patch(record)
    if tuple(command[begin:]) == record.program.command and args in (None, replaced.get("args")):
        return replaced.get("command"), replaced.get("args")
    return command[begin:], args


def find_container(deployment: Manifest, name: str) -> Manifest:
    """Return the container with this name from the Deployment's pod template. Raises `KeyError` if there is none."""
    named = {each["name"]: each for each in deployment["spec"]["template"]["spec"]["containers"]}
    found: Manifest = named[name]
    return found


def is_wrapper(words: Iterable[str]) -> bool:
    program, action, *rest = [*words, "", ""]
    return posixpath.basename(program) == "raftq" and action == "run" and "--" in rest


def guard_of(template: Mapping[str, Any]) -> tuple[str, ...] | None:
    """Return the `--election` and `--server` options of `raftq run` in a pod template, or `None` without a wrapper.

    Pods with different values do not take part in the same election, so they could run the program at the same time.
    """
    for container in template["spec"]["containers"]:
        words = [*(container.get("command") or ()), *(container.get("args") or ())]
        if is_wrapper(words):
            return tuple(_identity(words[: words.index("--")]))
    return None


def _identity(options: list[str]) -> Iterator[str]:
    for option, value in zip(options, [*options[1:], ""], strict=True):
        name, equals, given = option.partition("=")
        if name in ("--election", "--server"):
            yield f"{name}={given if equals else value}"


def health_check(container: Mapping[str, Any]) -> str | None:
    """Return the target for `raftq run --health-check` that replaces a container's liveness probe.

    Returns `None` if there is no liveness probe, or if the wrapper cannot perform it: the probe runs a command,
    connects to another host, or uses an undeclared port name.
    """
    probe = container.get("livenessProbe") or {}
    request = probe.get("httpGet") or {}
    asked = request or probe.get("tcpSocket") or probe.get("grpc")
    if not asked or asked.get("host") not in (None, "", "localhost", "127.0.0.1"):
        return None
    ports = {each["name"]: each["containerPort"] for each in container.get("ports") or () if "name" in each}
    port = ports.get(asked["port"], asked["port"])
    if not str(port).isdecimal():
        return None
    if not request or request.get("scheme", "HTTP") != "HTTP" or request.get("httpHeaders"):
        return f"localhost:{port}"
    return f"http://localhost:{port}/{request.get('path', '/').removeprefix('/')}"
