"""Adds the `raftq run --election` wrapper to a Deployment, and removes it.

An adopted Deployment has two pods, and the command of one container is prefixed with the wrapper. An init container
copies the wrapper from the agents' image. The init container has the same resources and security context as the
program's container, so it passes the same policies and quotas. The standby pod does not run the program and would fail
its probes. The wrapper therefore takes over the container's probes (`probes.py`), and the kubelet probes the wrapper
instead (`readiness.py`). If the agents serve TLS, the wrapper also gets their CA certificate (`agents_ca.py`).

The original values are kept in an annotation of the Deployment. Undoing the adoption therefore needs no local file,
ConfigMap or Secret. The values may contain a password, but the annotation is visible only to users who can read the
Deployment or its ReplicaSets, and thus the pod template.

The annotation holds a patch and not a copy of the manifest. A patch uses little of the 256 KiB limit for annotations.
It also preserves later changes to the image, the environment variables and the arguments when the adoption is undone.
An update (`update.py`) does not change the annotation, so `remove_wrapper` must recognize by itself what an update has
added.
"""

import re
from collections.abc import Mapping, Sequence
from typing import Any, Final

import msgspec

from raftq_k8s.cli.optional.adopt import agents_ca, readiness
from raftq_k8s.cli.optional.adopt.patches import DELETED, Manifest, combine, inverse, merge
from raftq_k8s.cli.optional.adopt.probes import PROBES, edited_probes, health_check, probes_option
from raftq_k8s.cli.optional.wrapper_options import (
    Option,
    find_wrapped,
    is_wrapper,
    options_of,
    read_options,
    stop_signal_name,
)
from raftq_k8s.kube.rules.pod_shutdown import DEFAULT_GRACE_S, time_to_stop_s
from raftq_k8s.util.agent_address import parse_address, uses_tls

RECORD: Final = "raftq.io/adopted"
"""The annotation of an adopted Deployment that holds its `Record` as JSON."""
_WRAPPER: Final = ("/raftq/raftq", "run")
DERIVED: Final = ("--election", "--server", "--stop-timeout")
"""The options of `raftq run` that `raftq adopt` always derives from the Deployment and the Helm release."""
_TRIAL_OPTIONS: Final = ("--readiness-port", "--trial")
_VOLUMES: Final = ("raftq-run", "raftq")
_EVICTABLE: Final = "cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes"
"""Annotation of a pod with the local volumes that do not keep the cluster autoscaler from removing the pod's node."""
_SERVICE_SUFFIX: Final = re.compile(r"\.svc(\.cluster\.local\.?)?$")
_MIN_READY_S: Final = 5
"""Lowest `minReadySeconds` that `raftq adopt` gives a Deployment whose wrapper has no readiness probe.

During a rollout, this gives a new pod time to join the election before an old pod is stopped.
"""
DEFAULT_STRATEGY: Final = {"type": "RollingUpdate", "rollingUpdate": {"maxSurge": "25%", "maxUnavailable": "25%"}}
_STRATEGY: Final = {"type": "RollingUpdate", "rollingUpdate": {"maxSurge": 1, "maxUnavailable": 0}}
_STRATEGY_WITHOUT_SURGE: Final = {"type": "RollingUpdate", "rollingUpdate": {"maxSurge": 0, "maxUnavailable": 1}}
_TOKEN: Final = {"serviceAccountToken": {"audience": "raftq", "path": "token", "expirationSeconds": 86400}}


class AgentsInfo(msgspec.Struct, frozen=True):
    """What the pods of an adopted Deployment need to know about the agents, such as their URL and their image."""

    server: str
    image: str
    pull_policy: str | None = None
    ca: agents_ca.Ca = None
    service: str = ""
    """Plain HTTP URL of the Service that routes to all agents. Without TLS, it equals `server`."""
    account: str | None = None
    """The agents' service account as `NAMESPACE:NAME`, if it is known."""
    pull_secrets: tuple[str, ...] = ()
    """Names of the image pull secrets of the agents' pods. The Secrets are in the agents' namespace."""
    port_name: str = "http"
    """Name of the HTTP API's port in the agents' pods, to which a NetworkPolicy can refer."""

    @property
    def has_tls(self) -> bool:
        return uses_tls([self.server])


class AdoptedProgram(msgspec.Struct, frozen=True, omit_defaults=True):
    container: str
    command: tuple[str, ...] = ()
    """The command that the user passed to `raftq adopt` after `--`, or that was read from the image."""
    keeps_args: bool = False
    """Whether `command` is only the image's ENTRYPOINT, which may be empty. The container's `args` then follow it."""
    stop_signal: str = ""
    """The stop signal that the user passed, or that was read from the image. A resumed adoption needs it."""

    @property
    def has_command(self) -> bool:
        """Whether `command` applies. Otherwise the manifest's command is used."""
        return bool(self.command) or self.keeps_args

    def apply_to(self, container: Manifest) -> Manifest:
        """Return a copy of a container with the `command` and `args` that the wrapper must run."""
        if not self.has_command:
            return container
        return merge(container, {"command": [*self.command], **({} if self.keeps_args else {"args": None})})


class Record(msgspec.Struct, frozen=True, omit_defaults=True):
    program: AdoptedProgram
    patch: dict[str, Any]
    """The patch that undoes the adoption.

    It includes the container's original `command` only if `program` has its own command.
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


def wrapper_patch(
    deployment: Manifest,
    program: AdoptedProgram,
    agents: AgentsInfo,
    chosen: Sequence[Option] = (),
    *,
    has_room_for_surge: bool = True,
    has_room_for_port: bool = True,
) -> Manifest:
    """Return the Deployment patch that makes `program` run under `raftq run --election`.

    The Deployment must not be adopted yet. `chosen` are further options of `raftq run` that the user has chosen.
    `has_room_for_surge` is whether a third pod can run during a rollout, and `has_room_for_port` is whether both pods
    can open the readiness port. Without that port, there are no trials.
    """
    spec = deployment["spec"]
    pod = deployment["spec"]["template"]["spec"]
    container = find_container(deployment, program.container)
    options = _wrapper_options(deployment, container, agents, dict(chosen), has_trials=has_room_for_port)
    words = [word for option in options.items() for word in option]
    adopted: Manifest = {
        "name": program.container,
        "command": [*_WRAPPER, *words, "--", *program.apply_to(container).get("command", ())],
        "volumeMounts": [
            {"mountPath": "/raftq", "name": "raftq-run"},
            {"mountPath": agents_ca.choose_folder(container), "name": "raftq"},
        ],
    }
    if program.command and not program.keeps_args and "args" in container:
        adopted["args"] = None
    adopted |= {probe: None for probe in PROBES if probe in container}
    patch: Manifest = {"replicas": 2}
    if has_room_for_port:
        adopted |= readiness.probe_patch(pod, container, int(options["--readiness-port"]))
        patch |= readiness.deadline_patch(spec, options)
    else:
        patch["minReadySeconds"] = max(spec.get("minReadySeconds", 0), _MIN_READY_S)
    if not has_room_for_surge:
        patch["strategy"] = _STRATEGY_WITHOUT_SURGE
    elif spec.get("strategy", DEFAULT_STRATEGY) != DEFAULT_STRATEGY:  # for two pods, the default equals `_STRATEGY`
        patch["strategy"] = _STRATEGY
    copy = {
        "name": "raftq",
        **image_of(agents),
        "command": ["cp", "--recursive", "/raftq/.", "/copy"],
        "volumeMounts": [{"mountPath": "/copy", "name": "raftq-run"}],
        **{field: container[field] for field in ("resources", "securityContext") if container.get(field)},
    }
    sources = [_TOKEN, *agents_ca.ca_sources(agents.ca)]
    volumes = [{"name": "raftq-run", "emptyDir": {}}, {"name": "raftq", "projected": {"sources": sources}}]
    added: Manifest = {"initContainers": [copy], "containers": [adopted], "volumes": volumes}
    if pod.get("hostNetwork") and pod.get("dnsPolicy", "ClusterFirst") == "ClusterFirst":
        added["dnsPolicy"] = "ClusterFirstWithHostNet"  # otherwise the pod uses its node's DNS, which lacks the agents
    annotations = combine(agents_ca.annotation_patch(spec["template"], agents.ca), eviction_patch(spec["template"]))
    return {"spec": patch | {"template": {**annotations, "spec": added}}}


def _wrapper_options(
    deployment: Manifest, container: Manifest, agents: AgentsInfo, chosen: Mapping[str, str], *, has_trials: bool
) -> dict[str, str]:
    pod = deployment["spec"]["template"]["spec"]
    options = {"--election": deployment["metadata"]["name"], "--server": agents.server}
    if (seconds := time_to_stop_s(pod, container)) != DEFAULT_GRACE_S:
        options["--stop-timeout"] = str(seconds)
    if has_trials:
        options["--readiness-port"] = str(readiness.choose_port(pod))
        if not chosen.get("--readiness-port", "").isdecimal():  # the probe needs a number, and not a variable
            chosen = {name: value for name, value in chosen.items() if name != "--readiness-port"}
    else:
        chosen = {name: value for name, value in chosen.items() if name not in _TRIAL_OPTIONS}
    if "--health-check" not in chosen and (probes := probes_option(container)) is not None:
        options["--probes"] = probes
    options |= dict(agents_ca.path_options(container, agents_ca.choose_folder(container), agents.ca))
    if (name := stop_signal(container)) is not None:
        options["--stop-signal"] = name
    return {**options, **chosen}


def eviction_patch(template: Manifest, *, has_wrapper: bool = True) -> Manifest:
    """Return the patch of a pod template that declares the wrapper's volume disposable, or undoes that."""
    present = (template["metadata"].get("annotations") or {}).get(_EVICTABLE)
    names = present.split(",") if present else []
    if ("raftq-run" in names) == has_wrapper:
        return {}
    names = [*names, "raftq-run"] if has_wrapper else [each for each in names if each != "raftq-run"]
    return {"metadata": {"annotations": {_EVICTABLE: ",".join(names) or None}}}


def image_of(agents: AgentsInfo) -> Manifest:
    """Return the fields that make a container run the agents' image."""
    return {"image": agents.image, **({"imagePullPolicy": agents.pull_policy} if agents.pull_policy else {})}


def chosen_options(deployment: Manifest, signal_name: str, trial_s: float | None = None) -> list[Option]:
    """Return the options of `raftq run` that the user has chosen, such as `--on-outage keep`.

    These are the options that the wrapper already has and that the user may have changed. `signal_name` is added unless
    it is empty, and `trial_s` unless it is `None`. Raises `InvalidRecord`.
    """
    given = [Option("--stop-signal", signal_name)] if signal_name else []
    given += [] if trial_s is None else [trial_option(trial_s)]
    if (container := find_wrapped(deployment["spec"]["template"]["spec"])) is None:
        return given
    replaced = (*DERIVED, *dict(given))
    generated = [agents_ca.TOKEN_OPTION, agents_ca.CA_OPTION]
    if (target := health_check(with_recorded_probes(container, read_record(deployment)))) is not None:
        generated.append(Option("--health-check", target))
    return [*(each for each in read_options(container) if each.name not in replaced and each not in generated), *given]


def trial_option(trial_s: float) -> Option:
    return Option("--trial", f"{trial_s:g}")


def with_recorded_probes(container: Manifest, record: Record | None) -> Manifest:
    """Return a copy of an adopted container that has the probes from before the adoption, and no others."""
    patch = {} if record is None else _container_patch(record)
    probes = {name: patch[name] for name in PROBES if patch.get(name)}
    return {field: value for field, value in container.items() if field not in PROBES} | probes


def stop_signal(container: Mapping[str, Any]) -> str | None:
    """Return a container's `lifecycle.stopSignal`, or `None` if it is absent, SIGTERM or unsupported by the wrapper."""
    name = stop_signal_name((container.get("lifecycle") or {}).get("stopSignal") or "SIGTERM")
    return None if name == "SIGTERM" else name


def add_wrapper(deployment: Manifest, program: AdoptedProgram, patch: Manifest) -> Manifest:
    """Return a copy of the Deployment with the `raftq run` wrapper added by `patch` (from `wrapper_patch`).

    The patch that undoes this change is stored in the annotation `raftq.io/adopted`.
    """
    back = inverse(deployment, patch)
    back["spec"]["template"].pop("metadata", None)  # `remove_wrapper` needs no record to remove the annotations
    (container,) = back["spec"]["template"]["spec"]["containers"]
    original = find_container(deployment, program.container)
    for field in ("ports", *PROBES):
        container.pop(field, None)
    container |= {name: original[name] for name in PROBES if name in original}
    if not program.has_command:
        del container["command"]
    return with_record(merge(deployment, patch), Record(program, back))


def remove_wrapper(deployment: Manifest, record: Record) -> Manifest:
    """Return a copy of the Deployment with the adoption undone.

    The `raftq run` wrapper, its readiness probe and its annotations are removed. The container gets its former probes
    back, except for those that the user has since added to the container or changed in `--probes`.

    Raises `KeyError` if the adopted container no longer exists.
    """
    container = find_container(deployment, record.program.container)
    mounts = [each | DELETED for each in container.get("volumeMounts") or () if each["name"] in _VOLUMES]
    added = {"name": container["name"], **readiness.removal_patch(container)} | (
        {"volumeMounts": mounts} if mounts else {}
    )
    present = deployment["spec"]["template"]
    annotations = combine(agents_ca.annotation_patch(present, None), eviction_patch(present, has_wrapper=False))
    stripped = merge(deployment, {"spec": {"template": {**annotations, "spec": {"containers": [added]}}}})
    edited = edited_probes(with_recorded_probes(container, record), options_of(container).get("--probes", ""))
    kept = [name for name in PROBES if name in find_container(stripped, container["name"])]
    back = {field: change for field, change in (_container_patch(record) | edited).items() if field not in kept}
    back["command"], back["args"] = _unwrapped(container, record)
    template = {"spec": {**record.patch["spec"]["template"]["spec"], "containers": [back]}}
    return with_record(merge(stripped, {"spec": {**record.patch["spec"], "template": template}}), None)


def recorded_program(original: Manifest, record: Record) -> AdoptedProgram:
    """Return the program in `record`, but without its command if the user has since deployed a different one.

    `original` is the Deployment with the wrapper removed.
    """
    program = record.program
    container = find_container(original, record.program.container)
    has_lost_args = program.keeps_args and not container.get("args")  # the image's CMD applies again
    if container.get("command") == _container_patch(record).get("command") and not has_lost_args:
        return program
    return AdoptedProgram(program.container, stop_signal=program.stop_signal)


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
    if record.program.keeps_args and begin <= len(command) and tuple(command[begin:]) == record.program.command:
        return None, args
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


def election_of(template: Mapping[str, Any]) -> tuple[str, ...] | None:
    """Return the `--election` and `--server` options of `raftq run` in a pod template. Servers are normalized.

    Returns `None` if the template does not use `raftq run`. Pods with different options may be in different elections,
    so they could run the program at the same time.
    """
    if (container := find_wrapped(template["spec"])) is None:
        return None
    return tuple(
        f"{name}={agents_of(value) if name == '--server' else value}"
        for name, value in read_options(container)
        if name in ("--election", "--server")
    )


def agents_of(server: str) -> str:
    """Return a value of `--server` as `HOST:PORT`, so that it can be compared with others.

    The scheme does not matter, and neither does the suffix `.svc` or `.svc.cluster.local` of a Service's name.
    """
    try:
        host, port = parse_address(server)
    except ValueError:
        return server
    short = _SERVICE_SUFFIX.sub("", host)
    return f"{short if short.count('.') == 1 else host}:{port}"  # `raftq.svc` is the Service raftq in the namespace svc
