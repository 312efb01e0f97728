"""Converts a container's probes into options of `raftq run`, and describes what is lost in the conversion.

The standby does not run the program, so it would fail the program's probes. The wrapper therefore runs them instead of
the kubelet, and only while the program runs. It gets them in `--probes`, in the format of Kubernetes.

The kubelet expands `$(VARIABLE)` and `$$` in a container's command, and so in `--probes`. In a probe, it expands only
the command of `exec`, and only with the literal values in `env` (`ExpandContainerCommandOnlyStatic`).
"""

import json
import re
from collections.abc import Callable, Iterator, Mapping
from typing import Any, Final, NamedTuple

from raftq_k8s.cli.optional.adopt.patches import Manifest
from raftq_k8s.util.text_input import trim
from raftq_k8s.wrapper.probes import parse_probes

PROBES: Final = ("startupProbe", "livenessProbe", "readinessProbe")
DEFAULTS: Final[Mapping[str, Any]] = {
    "initialDelaySeconds": 0,
    "timeoutSeconds": 1,
    "periodSeconds": 10,
    "successThreshold": 1,
    "failureThreshold": 3,
    "host": "",
    "scheme": "HTTP",
    "path": "/",
    "httpHeaders": [],
}
"""The values that Kubernetes gives to the fields of a probe and of its action."""
_ACTIONS: Final = ("httpGet", "tcpSocket", "grpc", "exec")
_SUPPORTED: Final = (*DEFAULTS, "port", "command")
_EXPANDED: Final = re.compile(r"\$\$|\$\((?:(?P<name>[^)]*)\))?")
_UNSAFE_VALUE: Final = re.compile(r'["\\\x00-\x1f]|\$[$(]')
"""Matches a variable's value that would break the JSON, or that the kubelet expands in a command but not in a probe."""


class _Conversion(NamedTuple):
    probe: Manifest | None
    """The probe as it is written in `--probes`, or `None` if the wrapper cannot run it."""
    losses: tuple[str, ...] = ()
    """For each difference from the original, a sentence without its subject (the probe)."""


def probes_option(container: Manifest) -> str | None:
    """Return the value of `raftq run --probes` for a container, or `None` if it has no probe that can be kept."""
    probes = {name: probe for name in PROBES if (probe := _convert(container, name).probe) is not None}
    return json.dumps(probes, separators=(",", ":"), ensure_ascii=False) if probes else None


def read_probes(option: str) -> dict[str, Manifest]:
    """Parse the value of `--probes` in a manifest. Return no probes if the value is malformed or is a variable."""
    try:
        parse_probes(option)
    except ValueError:
        return {}
    return {name: without_defaults(probe) for name, probe in json.loads(trim(option)).items() if probe}


def edited_probes(container: Manifest, option: str) -> dict[str, Manifest]:
    """Return the probes in the value of `--probes` that differ from those of `container`, as probes for the kubelet."""
    return {
        name: probe if "exec" in probe else _map_strings(probe, lambda text: text.replace("$$", "$"))
        for name, probe in read_probes(option).items()
        if probe != _convert(container, name).probe
    }


def without_defaults(probe: Mapping[str, Any]) -> Manifest:
    """Return a probe without the fields that have their default value."""
    return {
        field: without_defaults(value) if isinstance(value, dict) else value
        for field, value in probe.items()
        if value not in (None, DEFAULTS.get(field))
    }


def failure_s(probe: Mapping[str, Any]) -> int:
    """Return how many seconds a probe may keep failing before it counts as failed."""
    settings = {**DEFAULTS, **probe}
    return int(settings["periodSeconds"]) * int(settings["failureThreshold"])


def describe_probes(container: Manifest) -> Iterator[str]:
    """Yield a warning for everything that the probes of `container` lose when the wrapper takes them over."""
    for name in PROBES:
        for loss in _convert(container, name).losses:
            yield f"The {name.removesuffix('Probe')} probe {loss}"


def _convert(container: Manifest, name: str) -> _Conversion:
    if not container.get(name):
        return _Conversion(None)
    settings = without_defaults(container[name])
    kind = next((each for each in _ACTIONS if each in settings), None)
    if kind is None:
        return _Conversion(None, ("will be removed, because raftq run does not support this kind of probe.",))
    action = settings.pop(kind)
    losses = []
    if kind == "exec":
        values = {each["name"]: each.get("value") for each in container.get("env") or ()}
        words = action.get("command") or []
        for variable in (found["name"] for word in words for found in _EXPANDED.finditer(word)):
            if _UNSAFE_VALUE.search(values.get(variable) or ""):
                loss = (
                    f"will be removed, because the value of $({variable}) has characters that cannot be passed in "
                    "raftq run --probes. To keep the probe, first make its command read the variable through a shell."
                )
                return _Conversion(None, (loss,))
        action["command"] = [_escape_command(word, values) for word in words]
    elif (port := _find_port(container, action["port"])) is None:
        return _Conversion(None, (f"will be removed, because the container has no port named {action['port']}.",))
    elif kind == "grpc":
        kind, action = "tcpSocket", {"port": port}
        losses.append(
            f"will only open a TCP connection to the port {port}, because raftq run does not support gRPC. A program "
            "that hangs still passes such a probe. To keep the gRPC check, first change it to an exec probe, for "
            "example with grpc_health_probe."
        )
    else:
        action = _map_strings(action | {"port": port}, escape)
    losses += [
        f"will lose its field {field}, which raftq run does not support."
        for field in (*action, *settings)
        if field not in _SUPPORTED
    ]
    probe = {kind: _supported(action), **_supported(settings)}
    try:
        parse_probes(json.dumps({name: probe}))
    except ValueError as error:
        return _Conversion(None, (f"will be removed, because raftq run would reject it: {error}.",))
    return _Conversion(probe, tuple(losses))


def _supported(fields: Manifest) -> Manifest:
    # The order is fixed, because the same probe must always give the same pod template.
    return {field: fields[field] for field in _SUPPORTED if field in fields}


def _find_port(container: Mapping[str, Any], port: int | str) -> int | None:
    named = {each["name"]: each["containerPort"] for each in container.get("ports") or () if "name" in each}
    number = str(named.get(port, port))
    return int(number) if number.isdecimal() else None


def escape(text: str) -> str:
    """Protect text from the kubelet, which expands `$(VARIABLE)` and reduces `$$` to `$` in a container's command."""
    return re.sub(r"\$(?=[$(])", "$$", text)


def _escape_command(word: str, values: Mapping[str, str | None]) -> str:
    """Return what a container's command must contain to expand in the same way as `word` in an exec probe."""

    def rewrite(found: re.Match[str]) -> str:
        if found[0] == "$$":
            return found[0]
        if found["name"] not in values:
            return escape(found[0])
        return "" if values[found["name"]] is None else found[0]  # in a probe, a variable with `valueFrom` is empty

    return _EXPANDED.sub(rewrite, word)


def _map_strings(value: Any, change: Callable[[str], str]) -> Any:
    if isinstance(value, dict):
        return {field: _map_strings(each, change) for field, each in value.items()}
    if isinstance(value, list):
        return [_map_strings(each, change) for each in value]
    return change(value) if isinstance(value, str) else value


def health_check(container: Mapping[str, Any]) -> str | None:
    """Return the `--health-check` that `raftq adopt` 0.2.0 stored in place of the liveness probe, if any."""
    probe = container.get("livenessProbe") or {}
    request = probe.get("httpGet") or {}
    action = request or probe.get("tcpSocket") or probe.get("grpc")
    if not action or action.get("host") not in (None, "", "localhost", "127.0.0.1"):
        return None
    if (port := _find_port(container, action["port"])) is None:
        return None
    if not request or request.get("httpHeaders") or request.get("scheme", "HTTP") != "HTTP":
        return f"localhost:{port}"
    return f"http://localhost:{port}/{request.get('path', '/').removeprefix('/')}"
