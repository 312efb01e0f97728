"""Parses the probes of a singleton: `raftq run --probes JSON`, and its short form `--health-check URL`.

The kubelet cannot run these probes, because the standby pod would fail them. `--probes` has the format and the defaults
of a container's probes in the Kubernetes API. `raftq adopt` uses this module too, so it must work on any system.
"""

import contextlib
import json
import re
from collections.abc import Collection
from typing import Any, NamedTuple
from urllib.parse import SplitResult, urlsplit

from raftq_k8s.util.agent_address import RELEASE, SCHEME_PORTS
from raftq_k8s.util.host_port import join_address
from raftq_k8s.util.text_input import trim
from raftq_k8s.wrapper.pod_address import is_local

INTERVAL_S = 3.0
"""Seconds between two attempts of `--health-check`. This is also the timeout of each attempt."""
TRIES = 10
"""Number of consecutive failures of `--health-check` that stops the singleton. A standby then takes over."""
FIRST_TRIES = 100
"""Number of failures of `--health-check` that stops a singleton during startup. Startup lasts until a check passes.

It is higher than `TRIES` to allow for a slow start.
"""
_KUBELET_HEADERS = {"User-Agent": "kube-probe/1.0", "Accept": "*/*"}
"""The kubelet's default headers. Programs look for `kube-probe/` to skip authentication or logging."""
_BODY_HEADERS = ("Content-Length", "Transfer-Encoding", "Trailer")
"""Headers that the kubelet does not send, because its request has no body."""
_KINDS = ("startupProbe", "livenessProbe", "readinessProbe")
_ACTIONS = ("httpGet", "tcpSocket", "exec")
_NUMBERS = {
    "initialDelaySeconds": 0,
    "periodSeconds": 10,
    "timeoutSeconds": 1,
    "successThreshold": 1,
    "failureThreshold": 3,
}
"""The numeric fields of a probe with their defaults, which also replace the value 0."""
_IGNORED = "terminationGracePeriodSeconds"
"""A field of a probe that has no effect, because `--stop-timeout` limits every stop."""
_MAX_NUMBER = 2**31 - 1
_MAX_PORT = 65535


class HttpGet(NamedTuple):
    """A GET request that passes with a status from 200 to 399. The server's certificate is not verified."""

    host: str
    """Host name or IP address. An empty string stands for the pod's IP address."""
    port: int
    path: str = "/"
    """Path and query."""
    scheme: str = "http"
    headers: tuple[tuple[str, str], ...] = ()
    """The headers to send. `Host` defaults to the host and port of the connection."""
    follows_redirects: bool = True
    target: str = ""
    """What messages call the request. The default is its URL without the query, which may contain a secret."""


class TcpSocket(NamedTuple):
    """An attempt to connect. The kernel accepts connections even for a frozen process."""

    host: str
    """Host name or IP address. An empty string stands for the pod's IP address."""
    port: int
    target: str = ""
    """What messages call the address. The default is `HOST:PORT`."""


class Exec(NamedTuple):
    """A command that passes if it exits with code 0."""

    command: tuple[str, ...]


class Probe(NamedTuple):
    name: str
    """What messages call the probe, such as "liveness probe"."""
    action: HttpGet | TcpSocket | Exec
    initial_delay_s: float
    period_s: float
    timeout_s: float
    success_threshold: int
    failure_threshold: int
    grace_s: float
    """Seconds after the first attempt begins in which failures do not count. See `wrapper/health_record.py`."""


class Probes(NamedTuple):
    """The probes of one program. The value is false if there are none."""

    startup: Probe | None = None
    liveness: Probe | None = None
    readiness: Probe | None = None

    def __bool__(self) -> bool:
        return any(each is not None for each in self)

    @property
    def patience_s(self) -> float:
        """Seconds that the thresholds of the liveness and readiness probes give a program to become healthy."""
        later = filter(None, (self.liveness, self.readiness))
        return max((each.period_s * (each.failure_threshold + each.success_threshold) for each in later), default=0.0)


class Failure(NamedTuple):
    reason: str
    has_run: bool = True
    """False if the probe's command could not be started, which says nothing about the program."""


def parse_probes(text: str) -> Probes:
    """Parse the value of `--probes`. Raise `ValueError` if it is invalid.

    The error never quotes a header's value or a command, because they may contain secrets.
    """
    try:
        document = json.loads(trim(text))
    except (ValueError, RecursionError) as error:
        raise ValueError(
            f'the value is not valid JSON ({error}): use an object such as {{"livenessProbe": {{"httpGet": '
            '{"path": "/healthz", "port": 8080}}}'
        ) from None
    fields = _object(document, "the value", _KINDS)
    return Probes(*(_probe(fields[kind], kind) if kind in fields else None for kind in _KINDS))


def _probe(value: object, kind: str) -> Probe:
    if isinstance(value, dict) and value.get("grpc") is not None:
        raise ValueError(f"{kind}.grpc is not supported: use tcpSocket, or exec with a gRPC client in the image")
    fields = _object(value, kind, (*_ACTIONS, *_NUMBERS, _IGNORED))
    actions = [name for name in _ACTIONS if name in fields]
    if len(actions) != 1:
        raise ValueError(f"{kind} must have exactly one of the fields {', '.join(_ACTIONS)}")
    parse = {"httpGet": _http_get, "tcpSocket": _tcp_socket, "exec": _exec}[actions[0]]
    action: Any = parse(fields[actions[0]], f"{kind}.{actions[0]}")
    delay_s, period_s, timeout_s, successes, failures = (
        _integer(fields.get(name, 0), f"{kind}.{name}", 0, _MAX_NUMBER) or default for name, default in _NUMBERS.items()
    )
    if successes != 1 and kind != "readinessProbe":
        raise ValueError(f"{kind}.successThreshold must be 1")
    name = f"{kind.removesuffix('Probe')} probe"
    return Probe(name, action, delay_s, period_s, timeout_s, successes, failures, grace_s=period_s)


def _http_get(value: object, place: str) -> HttpGet:
    fields = _object(value, place, ("host", "port", "path", "scheme", "httpHeaders"))
    scheme = _string(fields.get("scheme", ""), f"{place}.scheme").lower() or "http"
    if scheme not in SCHEME_PORTS:
        raise ValueError(f"{place}.scheme must be HTTP or HTTPS")
    try:
        parts = urlsplit(_string(fields.get("path", ""), f"{place}.path"))
    except ValueError:
        raise ValueError(f"{place}.path must be a string such as /healthz") from None
    path = "/" + parts.path.removeprefix("/") + (f"?{parts.query}" if parts.query else "")
    headers = _headers(fields.get("httpHeaders", []), f"{place}.httpHeaders")
    return HttpGet(*_address(fields, place), path, scheme, headers)


def _headers(value: object, place: str) -> tuple[tuple[str, str], ...]:
    """Return the headers that the kubelet would send. An empty value removes a default header."""
    if not isinstance(value, list):
        raise ValueError(f"{place} must be a list of objects with a name and a value")
    headers = []
    for index, each in enumerate(value):
        fields = _object(each, f"{place}[{index}]", ("name", "value"))
        name, content = (_string(fields.get(key, ""), f"{place}[{index}].{key}") for key in ("name", "value"))
        if not re.fullmatch(r"[A-Za-z0-9-]+", name):
            raise ValueError(f"{place}[{index}].name must consist of letters, digits and dashes")
        if re.search(r"[\x00-\x08\x0a-\x1f\x7f]", content):
            raise ValueError(f"{place}[{index}].value must not contain a line break or another control character")
        headers.append(("-".join(map(str.capitalize, name.split("-"))), content.strip(" \t")))
    headers += [each for each in _KUBELET_HEADERS.items() if each[0] not in dict(headers)]
    return tuple(
        (name, content)
        for name, content in headers
        if name not in _BODY_HEADERS and (content or name not in ("Host", *_KUBELET_HEADERS))
    )


def _tcp_socket(value: object, place: str) -> TcpSocket:
    return TcpSocket(*_address(_object(value, place, ("host", "port")), place))


def _address(fields: dict[str, Any], place: str) -> tuple[str, int]:
    host = _string(fields.get("host", ""), f"{place}.host")
    if not re.fullmatch(r"[A-Za-z0-9._-]*|[0-9A-Fa-f.]*:[0-9A-Fa-f.]*:[0-9A-Fa-f:.]*", host):
        raise ValueError(f"{place}.host must be a host name or an IP address, without a port or brackets")
    if isinstance(fields.get("port"), str):
        raise ValueError(f"{place}.port must be a number, because raftq run cannot look up the names of ports")
    return host.lower(), _integer(fields.get("port"), f"{place}.port", 1, _MAX_PORT)


def _exec(value: object, place: str) -> Exec:
    command = _object(value, place, ("command",)).get("command")
    if not isinstance(command, list) or not command:
        raise ValueError(f"{place}.command must be a list with a program and its arguments")
    return Exec(tuple(_string(word, f"{place}.command[{index}]") for index, word in enumerate(command)))


def _object(value: object, place: str, known: Collection[str]) -> dict[str, Any]:
    """Return the fields of a JSON object. As in the Kubernetes API, a field that is null counts as missing."""
    if not isinstance(value, dict):
        raise ValueError(f"{place} must be a JSON object")
    fields = {name: each for name, each in value.items() if each is not None}
    for name in fields:
        if name not in known:
            raise ValueError(f"{place} has the unknown field {name!r}: the known fields are {', '.join(known)}")
    return fields


def _string(value: object, place: str) -> str:
    if not isinstance(value, str) or re.search(r"[\x00\ud800-\udfff]", value):
        raise ValueError(f"{place} must be a string of valid Unicode without NUL characters")
    return value


def _integer(value: object, place: str, lowest: int, highest: int) -> int:
    if type(value) is not int or not lowest <= value <= highest:
        raise ValueError(f"{place} must be an integer from {lowest} to {highest}")
    return value


def probes_of_health_check(text: str) -> Probes:
    """Parse the value of `--health-check`. Raise `ValueError` if it is malformed or is not in this pod."""
    action = _health_check_action(trim(text))
    startup = Probe("health check", action, 0.0, INTERVAL_S, INTERVAL_S, 1, FIRST_TRIES, grace_s=0.0)
    return Probes(startup, startup._replace(failure_threshold=TRIES, grace_s=INTERVAL_S))


def split_health_check(target: str) -> SplitResult:
    """Parse an http(s) URL, or `HOST:PORT`, which gets the scheme `tcp`. Raise `ValueError` for anything else."""
    with contextlib.suppress(ValueError):  # its message does not include the target
        parts = urlsplit(target if "://" in target else f"tcp://{target}")
        is_tcp = bool(parts.port) and parts.scheme == "tcp" and not parts.path  # reading an invalid port raises
        if parts.hostname and (is_tcp or parts.scheme in SCHEME_PORTS):
            return parts
    raise ValueError(f"{target!r} is neither an http(s) URL nor HOST:PORT")


def _health_check_action(target: str) -> HttpGet | TcpSocket:
    if not (target.isascii() and target.isprintable()) or " " in target:
        raise ValueError(f"{target!r} contains whitespace or other characters that are not allowed in a URL")
    parts = split_health_check(target)
    host = parts.hostname or ""
    if host != "localhost" and not is_local(host):
        raise ValueError(f"cannot check {target!r}: the host must be localhost or an IP address of this pod or machine")
    port = parts.port or SCHEME_PORTS[parts.scheme]
    if parts.scheme == "tcp":
        return TcpSocket(host, port, target)
    path = (parts.path or "/") + (f"?{parts.query}" if parts.query else "")
    authority = join_address(host, port).removesuffix(f":{SCHEME_PORTS[parts.scheme]}")
    headers = (("Host", authority), ("Accept-Encoding", "identity"), *RELEASE.items())
    return HttpGet(host, port, path, parts.scheme, headers, follows_redirects=False, target=target)
