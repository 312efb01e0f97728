"""Adds the `raftq run --election` wrapper to a Deployment, and removes it. In this code, "guard" means that wrapper.

An adopted Deployment has two pods, and the command of one container is prefixed with the wrapper. An init container
copies the wrapper from the agents' image. The init container has the same resources and security context as the
program's container, so it passes the same policies and quotas. The standby pod does not run the program and would fail
its probes. The container's probes are therefore removed. Where possible, the wrapper's `--health-check` replaces the
liveness probe.

The original values are kept in an annotation of the Deployment. Undoing the adoption therefore needs no local file,
ConfigMap or Secret. The values may contain a password, but only users who can read the Deployment can see the
annotation.

The annotation holds a patch and not a copy of the manifest. A patch uses little of the 256 KiB limit for annotations.
It also preserves later changes to the image, the environment variables and the arguments when the adoption is undone.
"""

import posixpath
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final

import msgspec

from raftq_k8s.cli.adopt.patches import Manifest, inverse, merge

RECORD: Final = "raftq.io/adopted"
"""Name of the annotation that `raftq adopt` adds to a Deployment. It stores how to undo the adoption.

The value is a `Record` as JSON.
"""
PROBES: Final = ("livenessProbe", "readinessProbe", "startupProbe")
_WRAPPER: Final = ("/raftq/raftq", "run")
_STOP_TIMEOUT_S: Final = 30
"""Default value in seconds of both `terminationGracePeriodSeconds` and `raftq run --stop-timeout`."""
_MIN_READY_S: Final = 5
"""Lowest `minReadySeconds` that `raftq adopt` gives a Deployment.

During a rollout, this gives a new pod time to join the election before an old pod is stopped.
"""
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
    """The command that the user passed to `raftq adopt` after `--`. If empty, the manifest's command is used."""


class Record(msgspec.Struct, frozen=True, omit_defaults=True):
    program: Program
    patch: dict[str, Any]
    """The patch that undoes the adoption.

    It includes the container's original `command` only if the user passed a different command to `raftq adopt`.
    """
    change: str = ""
    """ID of the last step that `raftq adopt` took in an unfinished change of the Deployment. Otherwise empty."""


class InvalidRecord(ValueError):
    """The annotation `raftq.io/adopted` cannot be parsed, probably because it was edited by hand."""


def read_record(deployment: Manifest) -> Record | None:
    """Parse the Deployment's annotation `raftq.io/adopted`, or return `None` if it is absent.

    Raises `InvalidRecord` if the annotation is malformed.
    """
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
    """Return a copy of the Deployment with `record` in the annotation `raftq.io/adopted`. `None` removes it."""
    text = None if record is None else msgspec.json.encode(record).decode()
    return merge(deployment, {"metadata": {"annotations": {RECORD: text}}})


def guard_patch(deployment: Manifest, program: Program, agents: Agents) -> Manifest:
    """Return the Deployment patch that makes `program` run under `raftq run --election`.

    The Deployment must not be adopted yet.
    """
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
    """Return a copy of the Deployment with the `raftq run` wrapper added by `patch` (from `guard_patch`).

    The patch that undoes this change is stored in the annotation `raftq.io/adopted`.
    """
    back = inverse(deployment, patch)
    (container,) = back["spec"]["template"]["spec"]["containers"]
    if not program.command:
        del container["command"]
    return with_record(merge(deployment, patch), Record(program, back))


def remove_guard(deployment: Manifest, record: Record) -> Manifest:
    """Return a copy of the Deployment with the adoption undone.

    Both the `raftq run` wrapper and the annotation `raftq.io/adopted` are removed.

    Raises `KeyError` if the adopted container no longer exists.
    """
    container = find_container(deployment, record.program.container)
    patch = _container_patch(record)
    back = {field: change for field, change in patch.items() if field not in PROBES or field not in container}
    back["command"], back["args"] = _unwrapped(container, record)
    template = {"spec": {**record.patch["spec"]["template"]["spec"], "containers": [back]}}
    return with_record(merge(deployment, {"spec": {**record.patch["spec"], "template": template}}), None)


def given_command(original: Manifest, record: Record) -> tuple[str, ...]:
    """Return the command that the user passed to `raftq adopt` after `--`.

    Returns `()` if the user passed none, or has since deployed a different command. `original` is the Deployment with
    the wrapper removed.
    """
    container = find_container(original, record.program.container)
    return record.program.command if container.get("command") == _container_patch(record).get("command") else ()


def _container_patch(record: Record) -> Manifest:
    patch: Manifest = record.patch["spec"]["template"]["spec"]["containers"][0]
    return patch


def _unwrapped(container: Manifest, record: Record) -> tuple[list[str] | None, list[str] | None]:
    """Return the container's `command` and `args` with the `raftq run` wrapper removed."""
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
    """Return the `--election` and `--server` options of `raftq run` in a pod template.

    Returns `None` if the template does not use `raftq run`. Pods with different options may be in different elections,
    so they could run the program at the same time.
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
    """Convert a container's liveness probe into a URL or `HOST:PORT` for `raftq run --health-check`.

    Returns `None` if there is no liveness probe. Also returns `None` if the probe runs a command, connects to another
    host, or uses an undeclared port name.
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
