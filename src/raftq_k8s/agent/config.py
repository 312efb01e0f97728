"""All settings of the agent, with their descriptions, defaults and checks.

The command-line options, environment variables, TOML keys, `raftq agent --help` and the table in the documentation are
generated from `AgentConfig`. `config_loader.py` reads the values. `resolve` checks that they are consistent before
anything on disk is changed.
"""

import ipaddress
import re
import socket
from collections.abc import Mapping
from typing import Annotated, Any, Literal, NamedTuple

import msgspec
from msgspec import Meta

from raftq_k8s.api.http import MAX_BODY_LIMIT_BYTES
from raftq_k8s.kube.client import SERVICE_ACCOUNT, EndpointPort, PodReference
from raftq_k8s.kube.direct_route import OwnRoute, own_route
from raftq_k8s.leases.definition import ReleasedLease, parse_leases
from raftq_k8s.raft.bootstrap import BootstrapRule
from raftq_k8s.raft.types import MemberId, Milliseconds
from raftq_k8s.transport.dialer import HostPort


class ConfigError(Exception):
    """An invalid setting. The message is one line that gives the setting and the remedy."""


Profile = Literal["fast", "steady"]
Switch = Literal["auto", "on", "off"]
LogFormat = Literal["plain", "json"]
LogLevel = Literal["debug", "info", "warning", "error"]
_Timeout = Annotated[float, Meta(ge=1, le=60000)]
_Wait = Annotated[int, Meta(ge=0, le=3600000)]
_Descriptor = Annotated[int, Meta(ge=0, le=1 << 20)]
_MAX_MEMBERS = 64
"""Maximum initial size of a cluster. It matches the number of pod names in the chart's RBAC Role."""


def _doc(text: str, *, ge: float | None = None, le: float | None = None) -> Meta:
    """Return the metadata of a setting: its description for help and documentation, and the limits of its value."""
    return Meta(description=text, ge=ge, le=le)


class AgentConfig(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    name: Annotated[
        str, _doc("member name, ending in an ordinal: NAME-0, NAME-1, … (default: name of the pod or host)")
    ] = ""
    data: Annotated[str, _doc("directory for votes, log and snapshots; must survive a restart of the process")] = (
        "/data"
    )
    reserve_bytes: Annotated[
        int,
        _doc("disk space reserved on that volume, so that votes and compaction work when it is full", ge=0, le=1 << 40),
    ] = 16 << 20

    raft_host: Annotated[str, _doc("bind address for Raft traffic; empty: all addresses")] = ""
    raft_port: Annotated[int, _doc("port for Raft traffic", ge=1, le=65535)] = 7400
    http_host: Annotated[str, _doc("bind address of the HTTP API (data, probes, metrics); empty: all addresses")] = ""
    http_port: Annotated[int, _doc("port of the HTTP API", ge=1, le=65535)] = 7480
    advertise_http: Annotated[
        str, _doc("HOST:PORT of this member's HTTP API for clients (default: from peers or service)")
    ] = ""

    peers: Annotated[
        str, _doc("Raft addresses of all members, this one included: NAME-0=HOST:PORT,NAME-1=HOST:PORT,…")
    ] = ""
    service: Annotated[str, _doc("headless Service whose DNS records list the members; instead of peers")] = ""
    namespace: Annotated[str, _doc("Kubernetes namespace of the pods (default: that of the service account)")] = ""
    cluster_domain: Annotated[
        str, _doc("DNS domain of the Kubernetes cluster (default: from /etc/resolv.conf, else cluster.local)")
    ] = ""
    initial_cluster_size: Annotated[
        int | None,
        _doc(
            "number of members that bootstrap a new cluster, the one with the lowest ordinal first; others "
            "join it later (default: number of peers, else 3)"
        ),
    ] = None
    first_ordinal: Annotated[
        int, _doc("lowest ordinal of these members: spec.ordinals.start of the StatefulSet", ge=0, le=99999)
    ] = 0
    nofailover: Annotated[
        Literal["off", "on"],
        _doc("on: this member votes and replicates, but never leads; not for a majority of the members"),
    ] = "off"
    leader_priority: Annotated[
        str,
        _doc(
            "priorities of the members as leader, by ordinal: 0=10,1=5 (default: 0 for each). Leadership moves to a "
            "healthy member with a higher one. Must be the same on all members"
        ),
    ] = ""
    leader_zone: Annotated[
        str,
        _doc(
            "zone of the Kubernetes nodes on which the leader should run, if priorities are equal. Must be the same on "
            "all members"
        ),
    ] = ""
    follow_pod_readiness: Annotated[
        Switch,
        _doc(
            "on: a leader whose pod is not Ready hands over to a Ready pod, and planned transfers prefer Ready pods "
            "(auto: on, unless the agent starts the application)"
        ),
    ] = "auto"
    max_voters: Annotated[int, _doc("maximum number of voters; further members are learners (non-voting)", ge=1)] = 5
    replace_dead_after_s: Annotated[
        Annotated[float, Meta(ge=1, le=1 << 31)] | None,
        _doc("seconds without a response after which a learner replaces a voter (default: never)"),
    ] = None

    lease_reads: Annotated[
        Literal["off", "on"],
        _doc(
            "on: reads with consistency=lease need no round trip, but replacing a crashed leader takes an election "
            "timeout instead of milliseconds"
        ),
    ] = "off"

    profile: Annotated[
        Profile,
        _doc(
            "default timeouts: fast (heartbeat 100 ms, election 400-800 ms), for an agent alone in its pod, "
            "or steady (250 ms, 1000-2000 ms), beside an application"
        ),
    ] = "fast"
    heartbeat_ms: Annotated[_Timeout | None, _doc("heartbeat interval in ms (default: from the profile)")] = None
    minimum_election_timeout_ms: Annotated[
        _Timeout | None, _doc("minimum election timeout in ms (default: from the profile)")
    ] = None
    maximum_election_timeout_ms: Annotated[
        _Timeout | None, _doc("maximum election timeout in ms (default: from the profile)")
    ] = None

    body_limit_bytes: Annotated[
        int, _doc("maximum size of a request body of the HTTP API", ge=1024, le=MAX_BODY_LIMIT_BYTES)
    ] = 1 << 20
    connection_limit: Annotated[
        int, _doc("maximum number of connections to the HTTP API; half of them may be event streams", ge=16, le=65536)
    ] = 2048

    token_file: Annotated[
        str,
        _doc(
            "file with the bearer tokens that changes need, one per line; reloaded when it changes. Without "
            "it an agent accepts changes only if it listens on loopback alone (http_host)"
        ),
    ] = ""
    auth_reads: Annotated[Literal["off", "on"], _doc("on: reads need the token too, except probes and metrics")] = "off"
    auth_writes: Annotated[
        Literal["on", "off"], _doc("off: anyone may change the document without a token; administration still needs it")
    ] = "on"
    ui: Annotated[
        Literal["on", "off"], _doc("on: serve the live page /ui, which shows what clients may read anyway")
    ] = "on"
    auth_secret: Annotated[
        str,
        _doc(
            "directory where the Secret NAME-auth is mounted. The agents fill that Secret once, and copy its values to "
            "the files raftq.secret (for peer_secret_file) and raftq.token (for token_file) in data"
        ),
    ] = ""
    tls_cert: Annotated[
        str,
        _doc(
            "PEM file with this member's certificate; enables mutual TLS 1.3 between members (with "
            "tls_key and tls_ca). Reloaded when it changes"
        ),
    ] = ""
    tls_key: Annotated[str, _doc("PEM file with the private key of tls_cert, without a passphrase")] = ""
    tls_ca: Annotated[
        str, _doc("PEM file with the CA certificates that must have signed every member's certificate")
    ] = ""
    peer_secret_file: Annotated[
        str,
        _doc(
            "file with a secret shared by all members, which authenticates them to each other. A second "
            "line is accepted from others, for rotation. Reloaded when it changes"
        ),
    ] = ""

    kubernetes: Annotated[
        Switch,
        _doc(
            "on: label the pods, and keep the bootstrap record in a ConfigMap, by the Kubernetes API. Must "
            "be the same on all members (auto: on if a service account token is mounted)"
        ),
    ] = "auto"
    pod_uid: Annotated[
        str, _doc("uid of this pod, from the downward API; no other pod of its name is labelled as leader")
    ] = ""
    label_key: Annotated[str, _doc("key of the pod label with the value leader or follower")] = "role"
    pod_selector: Annotated[
        str, _doc("label selector of this cluster's pods (default: app.kubernetes.io/instance=NAME)")
    ] = ""
    pod_ips: Annotated[str, _doc("addresses of this pod, separated by commas, from the downward API")] = ""
    node_name: Annotated[str, _doc("Kubernetes node of this pod, from the downward API; shown by raftq status")] = ""
    direct_route: Annotated[
        str,
        _doc(
            "Service whose EndpointSlices the leader writes itself, so that traffic follows it faster than by the "
            "label; needs pod_uid, pod_ips and the right to write them"
        ),
    ] = ""
    direct_route_ports: Annotated[
        str, _doc("ports of that Service: NAME=PORT,…, or NAME=PORT/UDP, with the ports in the pod (default: http)")
    ] = ""

    leader_services: Annotated[
        str,
        _doc(
            "namespaces, by commas, where Services with the label raftq.io/leader-of lead to one working pod; "
            "needs the right to write EndpointSlices there"
        ),
    ] = ""

    release_leases: Annotated[
        str,
        _doc(
            "Leases of other programs, by commas, released as soon as their holder has crashed: NAMESPACE/LEASE, and "
            "after a space pods=NAMESPACE if its pods are elsewhere, or container=NAME for the only container that can "
            "hold it; needs the right to read these pods and to patch these Leases"
        ),
    ] = ""

    quorum_wait_ms: Annotated[
        _Wait | None,
        _doc(
            "longest time that a shutdown waits for other voters if the rest would have no quorum "
            "(default: 10000 in a pod, else 0)"
        ),
    ] = None
    endpoint_settle_ms: Annotated[
        _Wait | None,
        _doc(
            "time for which a stopping member forwards requests, until Services no longer route to it "
            "(default: 3000 in a pod, else 0)"
        ),
    ] = None

    application_mode: Annotated[
        Literal["auto", "off", "exclusive", "fenced"],
        _doc(
            "run an application where the leader is. exclusive: a new leader waits until the previous "
            "application has stopped; fenced: it does not wait, because the application has the term checked on each "
            "access (auto: exclusive if there is a hook)"
        ),
    ] = "auto"
    application_exec: Annotated[
        str, _doc("command run at each change of role, with RAFTQ_ROLE, RAFTQ_TERM and RAFTQ_LEADER set")
    ] = ""
    application_webhook: Annotated[str, _doc("URL to which each change of role is posted as JSON")] = ""
    application_file: Annotated[
        str, _doc("file with the current leader, and the time until which the application may rely on it")
    ] = ""
    application_status_source: Annotated[
        Literal["hook", "put"],
        _doc(
            "what shows that the application serves as the leader or has stopped: the result of its hook, "
            "or its own report by PUT /v1/application"
        ),
    ] = "hook"
    application_stop_timeout_ms: Annotated[
        float,
        _doc(
            "time after an election within which the previous application must have stopped; at least four "
            "times minimum_election_timeout_ms",
            ge=100,
            le=3600000,
        ),
    ] = 10000
    application_start_timeout_ms: Annotated[
        float, _doc("time to start the application, after which leadership is transferred", ge=100, le=3600000)
    ] = 60000
    application_unhealthy_after_ms: Annotated[
        float,
        _doc(
            "time for which an unhealthy application is tolerated before leadership is transferred", ge=100, le=3600000
        ),
    ] = 30000
    application_health_check: Annotated[
        str,
        _doc(
            "URL or HOST:PORT of an application in this pod, on localhost. Leadership moves to another member when a "
            "GET does not give a status from 200 to 399, or the port accepts no connection, for "
            "application_unhealthy_after_ms"
        ),
    ] = ""
    application_watchdog: Annotated[_Descriptor | None, _doc("socket of the watchdog; set by raftq run")] = None

    log_format: Annotated[LogFormat, _doc("text, or one JSON object per line")] = "plain"
    log_level: Annotated[LogLevel, _doc("lowest severity that is logged")] = "info"
    trace: Annotated[
        str,
        _doc(
            "file that records all inputs of Raft, data included, up to 256 MiB, for python -m simulator "
            "--replay FILE (default: none)"
        ),
    ] = ""

    warnings: tuple[str, ...] = ()
    """Warnings about deprecated setting names that were used. This is not a setting. `resolve` adds
    further warnings.
    """


SECTIONS: Mapping[str, tuple[str, ...]] = {
    "Member": ("name", "data", "reserve_bytes"),
    "Addresses": ("raft_host", "raft_port", "http_host", "http_port", "advertise_http"),
    "Cluster": (
        "peers",
        "service",
        "namespace",
        "cluster_domain",
        "initial_cluster_size",
        "first_ordinal",
        "nofailover",
        "leader_priority",
        "leader_zone",
        "follow_pod_readiness",
        "max_voters",
        "replace_dead_after_s",
        "lease_reads",
    ),
    "Timeouts": ("profile", "heartbeat_ms", "minimum_election_timeout_ms", "maximum_election_timeout_ms"),
    "Limits": ("body_limit_bytes", "connection_limit"),
    "Security": (
        "token_file",
        "auth_reads",
        "auth_writes",
        "ui",
        "auth_secret",
        "tls_cert",
        "tls_key",
        "tls_ca",
        "peer_secret_file",
    ),
    "Kubernetes": (
        "kubernetes",
        "pod_uid",
        "label_key",
        "pod_selector",
        "pod_ips",
        "node_name",
        "direct_route",
        "direct_route_ports",
        "leader_services",
        "release_leases",
    ),
    "Shutdown": ("quorum_wait_ms", "endpoint_settle_ms"),
    "Application": (
        "application_mode",
        "application_exec",
        "application_webhook",
        "application_file",
        "application_status_source",
        "application_stop_timeout_ms",
        "application_start_timeout_ms",
        "application_unhealthy_after_ms",
        "application_health_check",
        "application_watchdog",
    ),
    "Logs": ("log_format", "log_level", "trace"),
}
"""The settings in each section of the help and the documentation, by section title."""

_MAY_BE_SECRET = frozenset({"application_exec", "application_webhook", "application_health_check"})


def describe_settings(config: AgentConfig) -> dict[str, Any]:
    """Return the settings that differ from their defaults, with values that may contain a secret masked."""
    defaults = msgspec.structs.asdict(AgentConfig())
    return {
        key: "(set)" if key in _MAY_BE_SECRET else value
        for key, value in msgspec.structs.asdict(config).items()
        if value != defaults[key] and key != "warnings"
    }


class RaftTimings(NamedTuple):
    heartbeat: Milliseconds
    minimum_election: Milliseconds
    maximum_election: Milliseconds


PROFILES: Mapping[Profile, RaftTimings] = {"fast": RaftTimings(100, 400, 800), "steady": RaftTimings(250, 1000, 2000)}


class ResolvedConfig(NamedTuple):
    """The validated settings, and the values derived from them."""

    config: AgentConfig
    name: MemberId
    name_prefix: str
    """Member name without its ordinal, which is the name of the StatefulSet."""
    peers: Mapping[MemberId, HostPort]
    """Raft address of each member. Empty if the members are discovered through DNS."""
    bootstrap_rule: BootstrapRule
    kubernetes: bool
    """Whether the Kubernetes API is used."""
    direct_route: OwnRoute | None
    """The direct route to which this member writes its address while it leads, or `None` if there is none."""
    leader_services: tuple[str, ...]
    """Namespaces in which the agents manage leader Services."""
    released_leases: tuple[ReleasedLease, ...]
    leader_priorities: Mapping[int, int]
    """Leader priority of each member, by ordinal."""
    timings: RaftTimings
    address: str | None
    """Host at which others reach this member: its pod's IP address, or its host in `peers`. `None` if it is unknown."""
    advertise_http: str
    warnings: tuple[str, ...]


_RUN_ONCE = "; to run a program in one place at a time: raftq run --election NAME --server URL -- COMMAND"
"""Hint for a user who may have forgotten `--election`, without which `raftq run` starts a cluster member."""


def resolve(config: AgentConfig) -> ResolvedConfig:
    """Validate the settings and derive values from them. Raise `ConfigError` if they are invalid or inconsistent."""
    config = msgspec.structs.replace(
        config, raft_host=_without_brackets(config.raft_host), http_host=_without_brackets(config.http_host)
    )
    name = MemberId(config.name or socket.gethostname())
    try:
        name_prefix, _ = split_member_name(name)
    except ConfigError as error:
        is_forgotten = config.application_watchdog is not None and not config.name
        raise ConfigError(f"{error}{_RUN_ONCE if is_forgotten else ''}") from None
    peers = _parse_peers(config.peers)
    _check_cluster(config, peers)
    _check_formats(config)
    _check_security(config)
    members = _initial_members(config, name_prefix, peers)
    if peers and name not in peers:
        raise ConfigError(f"peers names {', '.join(sorted(peers))}, but not this member, {name}")
    kubernetes = config.kubernetes == "on" or (config.kubernetes == "auto" and (SERVICE_ACCOUNT / "token").is_file())
    if config.auth_secret and not kubernetes:
        raise ConfigError("auth_secret is filled by the Kubernetes API: set kubernetes to on, or remove it")
    warnings = list(config.warnings)
    if len(members) % 2 == 0:
        warnings.append(
            f"{len(members)} members tolerate no more failures than {len(members) - 1}: prefer an odd number"
        )
    if peers and peers[name].port != config.raft_port:
        warnings.append(
            f"peers names port {peers[name].port} for {name}, but raft_port is {config.raft_port}: this works only if "
            "the port is translated in between"
        )
    return ResolvedConfig(
        config=config,
        name=name,
        name_prefix=name_prefix,
        peers=peers,
        bootstrap_rule=BootstrapRule(members, members[0], external_record=kubernetes),
        kubernetes=kubernetes,
        direct_route=_own_route(config, name) if kubernetes and config.direct_route else None,
        leader_services=_parse_namespaces(config.leader_services) if kubernetes else (),
        released_leases=_parse_leases(config.release_leases) if kubernetes else (),
        leader_priorities=_parse_priorities(config.leader_priority),
        timings=_resolve_timings(config),
        address=config.pod_ips.partition(",")[0] or (peers[name].host if peers else None),
        advertise_http=_advertised_http(config, name, peers),
        warnings=tuple(warnings),
    )


_NAME = re.compile(r"(?P<prefix>[a-z0-9A-Z]([-a-z0-9A-Z.]*[a-z0-9A-Z])?)-(?P<ordinal>0|[1-9][0-9]{0,4})")
_DNS_LABEL = "[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?"
_LABEL_KEY = rf"((?=.{{1,253}}/){_DNS_LABEL}(\.{_DNS_LABEL})*/)?[A-Za-z0-9]([-A-Za-z0-9_.]{{0,61}}[A-Za-z0-9])?"
_HOST = "[A-Za-z0-9_]([-A-Za-z0-9_.]{0,251}[A-Za-z0-9_.])?"


def _check_cluster(config: AgentConfig, peers: Mapping[MemberId, HostPort]) -> None:
    if peers and config.service:
        raise ConfigError("peers and service are both set: use one of them to name the members")
    if not peers and not config.service:
        raise ConfigError("no other members: set peers (NAME-0=HOST:PORT,…) or service (the headless Service)")
    if config.leader_zone and not config.service:
        raise ConfigError("leader_zone needs service as well: the zones are read from its EndpointSlices")
    if config.service and not config.namespace:
        raise ConfigError("service needs namespace as well outside of a pod: DNS names contain both")


def _check_formats(config: AgentConfig) -> None:
    if not config.data:
        raise ConfigError("data is empty: set a directory that survives restarts")
    for setting, text, form, what in (
        ("service", config.service, f"({_DNS_LABEL})?", "name of a Service"),
        ("namespace", config.namespace, f"({_DNS_LABEL})?", "name of a namespace"),
        ("cluster_domain", config.cluster_domain, rf"({_DNS_LABEL}(\.{_DNS_LABEL})*)?", "DNS domain"),
        ("label_key", config.label_key, _LABEL_KEY, "label key"),
        ("direct_route", config.direct_route, f"({_DNS_LABEL})?", "name of a Service"),
    ):
        if not re.fullmatch(form, text):
            raise ConfigError(f"{setting} {text!r} is not a valid {what}")


def _check_security(config: AgentConfig) -> None:
    if any((config.tls_cert, config.tls_key, config.tls_ca)):
        missing = [key for key in ("tls_cert", "tls_key", "tls_ca") if not getattr(config, key)]
        if missing:
            raise ConfigError(f"TLS between members needs {' and '.join(missing)} as well")
    if config.auth_reads == "on" and not config.token_file:
        raise ConfigError("auth_reads needs token_file as well")
    if config.auth_reads == "on" and config.auth_writes == "off":
        raise ConfigError("with auth_writes off and auth_reads on, anyone could change what only some may read")


def _own_route(config: AgentConfig, name: MemberId) -> OwnRoute:
    if not (config.pod_uid and config.pod_ips and config.namespace):
        raise ConfigError("direct_route needs pod_uid, pod_ips and namespace as well, from the downward API")
    ports = tuple(map(_parse_port, (config.direct_route_ports or f"http={config.http_port}").split(",")))
    pod = PodReference(name, config.pod_uid, config.namespace)
    try:
        return own_route(config.direct_route, pod, config.node_name, config.pod_ips.split(","), ports)
    except ValueError as error:
        raise ConfigError(f"pod_ips: {error}") from None


def _parse_namespaces(text: str) -> tuple[str, ...]:
    names = tuple(dict.fromkeys(name.strip() for name in text.split(",") if name.strip()))
    for name in names:
        if not re.fullmatch(_DNS_LABEL, name):
            raise ConfigError(f"leader_services: {name!r} is not a valid name of a namespace")
    return names


def _parse_leases(text: str) -> tuple[ReleasedLease, ...]:
    try:
        return parse_leases(text)
    except ValueError as error:
        raise ConfigError(f"release_leases: {error}") from None


def _parse_port(text: str) -> EndpointPort:
    match = re.fullmatch(r"(?P<name>[a-z0-9-]+)=(?P<port>[0-9]{1,5})(/(?P<protocol>TCP|UDP|SCTP))?", text.strip())
    if match is None or not 1 <= int(match["port"]) <= 65535:
        raise ConfigError(f"direct_route_ports: {text!r} is not NAME=PORT or NAME=PORT/UDP")
    return EndpointPort(match["name"], int(match["port"]), match["protocol"] or "TCP")


def split_member_name(name: str) -> tuple[str, int]:
    """Split a member name into its prefix and ordinal. Raise `ConfigError` if it does not have the form `NAME-0`."""
    match = _NAME.fullmatch(name)
    if match is None:
        raise ConfigError(f"name {name!r} does not end in an ordinal: members are called NAME-0, NAME-1, …")
    return match["prefix"], int(match["ordinal"])


def _parse_peers(text: str) -> dict[MemberId, HostPort]:
    peers: dict[MemberId, HostPort] = {}
    for item in filter(None, (part.strip() for part in text.split(","))):
        name, equals, address = (part.strip() for part in item.partition("="))
        if not equals:
            raise ConfigError(f"peers: {item!r} is not NAME-0=HOST:PORT")
        split_member_name(name)
        if name in peers:
            raise ConfigError(f"peers: {name} is named twice")
        peers[MemberId(name)] = parse_address("peers", address)
    return peers


def _parse_priorities(text: str) -> dict[int, int]:
    priorities: dict[int, int] = {}
    for item in filter(None, (part.strip() for part in text.split(","))):
        if not re.fullmatch("[0-9]{1,5}=-?[0-9]{1,9}", item):
            raise ConfigError(f"leader_priority: {item!r} is not ORDINAL=PRIORITY")
        ordinal, _, priority = item.partition("=")
        priorities[int(ordinal)] = int(priority)
    return priorities


def parse_address(setting: str, text: str) -> HostPort:
    """Parse `host:port`, with an IPv6 host in square brackets. Raise `ConfigError` if it is invalid."""
    given, _, port = text.rpartition(":")
    host = _without_brackets(given)
    valid = _is_ipv6(host) if host != given else re.fullmatch(_HOST, host)
    if not valid or not re.fullmatch("[0-9]{1,5}", port) or not 1 <= int(port) <= 65535:
        raise ConfigError(f"{setting}: {text!r} is not HOST:PORT")
    return HostPort(host, int(port))


def _without_brackets(host: str) -> str:
    """Strip the square brackets from an IPv6 address. Users often write them even when no port follows."""
    return host[1:-1] if host.startswith("[") and host.endswith("]") else host


def _is_ipv6(host: str) -> bool:
    try:
        ipaddress.IPv6Address(host)
    except ValueError:
        return False
    return host.isprintable() and " " not in host  # `ipaddress` accepts almost anything as the zone ID


def _initial_members(config: AgentConfig, name_prefix: str, peers: Mapping[MemberId, HostPort]) -> tuple[MemberId, ...]:
    """Return the members that bootstrap a new cluster, lowest ordinal first."""
    size = config.initial_cluster_size if config.initial_cluster_size is not None else len(peers) or 3
    if not 1 <= size <= _MAX_MEMBERS:
        raise ConfigError(f"initial_cluster_size {size}: a cluster has 1 to {_MAX_MEMBERS} members")
    ordinals = range(config.first_ordinal, config.first_ordinal + size)
    members = tuple(MemberId(f"{name_prefix}-{ordinal}") for ordinal in ordinals)
    if peers and not (
        peers.keys() >= set(members) and all(split_member_name(peer)[0] == name_prefix for peer in peers)
    ):
        raise ConfigError(
            f"peers names {', '.join(sorted(peers))}, but a cluster of {size} is {', '.join(members)}: "
            "name all members, this one included"
        )
    return members


def _resolve_timings(config: AgentConfig) -> RaftTimings:
    """Return the heartbeat interval and election timeouts. Raise `ConfigError` if they are inconsistent.

    A value that is not set comes from the profile, and is reduced if it is too long for a timeout that is set.
    """
    profile = PROFILES[config.profile]
    maximum = config.maximum_election_timeout_ms or profile.maximum_election
    minimum = config.minimum_election_timeout_ms or min(profile.minimum_election, maximum / 2)
    timings = RaftTimings(config.heartbeat_ms or min(profile.heartbeat, minimum / 4), minimum, maximum)
    if timings.minimum_election < 2 * timings.heartbeat:
        raise ConfigError(
            f"minimum_election_timeout_ms {timings.minimum_election:g} must be at least twice heartbeat_ms "
            f"{timings.heartbeat:g}: a single lost heartbeat must not cause an election"
        )
    if timings.maximum_election <= timings.minimum_election:
        raise ConfigError(
            f"maximum_election_timeout_ms {timings.maximum_election:g} must exceed minimum_election_timeout_ms "
            f"{timings.minimum_election:g}: members that campaign at the same time split the vote"
        )
    return timings


def _advertised_http(config: AgentConfig, name: MemberId, peers: Mapping[MemberId, HostPort]) -> str:
    if config.advertise_http:
        parse_address("advertise_http", config.advertise_http)
        return config.advertise_http
    host = peers[name].host if peers else f"{name}.{config.service}.{config.namespace}.svc"
    return f"[{host}]:{config.http_port}" if ":" in host else f"{host}:{config.http_port}"
