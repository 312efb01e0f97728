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
from raftq_k8s.config.released_leases import ReleasedLease, parse_leases
from raftq_k8s.controllers.direct_route import OwnRoute, own_route
from raftq_k8s.kube.client import SERVICE_ACCOUNT
from raftq_k8s.kube.objects import EndpointPort, PodReference
from raftq_k8s.raft.bootstrap import BootstrapRule
from raftq_k8s.raft.types import MemberId, Milliseconds
from raftq_k8s.transport.dialer import HostPort


class ConfigError(Exception):
    """The agent cannot run with its settings. The message explains the problem in one line."""


Profile = Literal["fast", "steady"]
Switch = Literal["auto", "on", "off"]
LogFormat = Literal["plain", "json"]
LogLevel = Literal["debug", "info", "warning", "error"]
_Timeout = Annotated[float, Meta(ge=1, le=60000)]
_Wait = Annotated[int, Meta(ge=0, le=3600000)]
_Descriptor = Annotated[int, Meta(ge=0, le=1 << 20)]
_MAX_MEMBERS = 64
"""Maximum number of members with which a new cluster can be bootstrapped.

The chart's RBAC Role lists the same number of pod names.
"""


def _doc(text: str, *, ge: float | None = None, le: float | None = None) -> Meta:
    """Return the metadata of a setting: its help text, and optionally its minimum (`ge`) and maximum (`le`)."""
    return Meta(description=text, ge=ge, le=le)


class AgentConfig(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    name: Annotated[
        str,
        _doc(
            "name of this member. The name must end in an ordinal, as in raftq-0. The default is the pod name or host "
            "name"
        ),
    ] = ""
    data: Annotated[
        str,
        _doc(
            "data directory, which stores the Raft log, votes and snapshots. Its content must survive restarts of the "
            "agent"
        ),
    ] = "/data"
    reserve_bytes: Annotated[
        int,
        _doc(
            "bytes of disk space to reserve in the data directory. When the disk is full, the agent uses this reserve "
            "to vote and to compact its log",
            ge=0,
            le=1 << 40,
        ),
    ] = 16 << 20

    raft_host: Annotated[
        str, _doc("address on which the agent listens for Raft traffic from other members (default: all addresses)")
    ] = ""
    raft_port: Annotated[
        int, _doc("port on which the agent listens for Raft traffic from other members", ge=1, le=65535)
    ] = 7400
    http_host: Annotated[
        str,
        _doc("address on which the agent serves the HTTP API, including probes and metrics (default: all addresses)"),
    ] = ""
    http_port: Annotated[int, _doc("port on which the agent serves the HTTP API", ge=1, le=65535)] = 7480
    advertise_http: Annotated[
        str,
        _doc(
            "HOST:PORT at which clients and other members reach this member's HTTP API. By default, PORT is "
            "http_port. The default HOST is this member's host in peers, or else its DNS name in the headless Service"
        ),
    ] = ""

    peers: Annotated[
        str,
        _doc(
            "comma-separated Raft addresses of all members, including this one, each in the form NAME-0=HOST:PORT. "
            "Set either peers or service"
        ),
    ] = ""
    service: Annotated[
        str,
        _doc(
            "name of the members' headless Service. The members use its DNS records to discover each other. Set "
            "either service or peers"
        ),
    ] = ""
    namespace: Annotated[str, _doc("Kubernetes namespace of the agents' pods (default: the namespace of this pod)")] = (
        ""
    )
    cluster_domain: Annotated[
        str,
        _doc(
            "DNS domain of the Kubernetes cluster (default: read from /etc/resolv.conf, or cluster.local if it is not "
            "found there)"
        ),
    ] = ""
    initial_cluster_size: Annotated[
        int | None,
        _doc(
            "number of members that must be present to bootstrap a new cluster. The members with the lowest ordinals "
            "create the cluster, and any others join it later. The default is the number of entries in peers, or 3 if "
            "peers is not set"
        ),
    ] = None
    first_ordinal: Annotated[
        int,
        _doc(
            "ordinal of the first member. On Kubernetes, it must equal spec.ordinals.start of the StatefulSet",
            ge=0,
            le=99999,
        ),
    ] = 0
    nofailover: Annotated[
        Literal["off", "on"],
        _doc(
            "whether this member is excluded from becoming the leader. It still votes and replicates data. Leave this "
            "off on a majority of the voters"
        ),
    ] = "off"
    leader_priority: Annotated[
        str,
        _doc(
            "leader priority of each member as comma-separated ORDINAL=PRIORITY pairs, such as 0=10,1=5. Unlisted "
            "members have priority 0. The leader transfers leadership to a member with a higher priority after that "
            "member has been healthy for at least a minute. It does not do so while the cluster is paused. Use the "
            "same value on all members"
        ),
    ] = ""
    leader_zone: Annotated[
        str,
        _doc(
            "preferred availability zone for the leader. Among members with equal leader_priority, a member whose node "
            "is in this zone is preferred. Requires the service setting and the Kubernetes API. Use the same value on "
            "all members"
        ),
    ] = ""
    follow_pod_readiness: Annotated[
        Switch,
        _doc(
            "whether pod readiness influences which member leads. If on, a leader whose pod is not Ready transfers "
            "leadership to a Ready pod, unless the cluster is paused. Planned transfers also prefer Ready pods. The "
            "value auto means on, unless the agent starts and stops the application"
        ),
    ] = "auto"
    max_voters: Annotated[
        int,
        _doc(
            "number of voters at which the leader stops promoting new members. Further members remain learners, which "
            "replicate data but do not vote. All initial members are voters, even if they exceed this number. Lowering "
            "the number does not demote any voter",
            ge=1,
        ),
    ] = 5
    replace_dead_after_s: Annotated[
        Annotated[float, Meta(ge=1, le=1 << 31)] | None,
        _doc(
            "number of seconds after which an unresponsive voter is replaced by a learner (default: never). The "
            "learner must have caught up with the leader, and the cluster must not be paused"
        ),
    ] = None

    lease_reads: Annotated[
        Literal["off", "on"],
        _doc(
            "whether the leader serves reads with consistency=lease without contacting other members. If on, failover "
            "after a crash takes an election timeout instead of milliseconds"
        ),
    ] = "off"

    profile: Annotated[
        Profile,
        _doc(
            "preset for the Raft timeouts. If the agent is alone in its pod, use fast (heartbeat 100 ms, election "
            "timeout 400-800 ms). If it shares the pod with an application, use steady (heartbeat 250 ms, election "
            "timeout 1000-2000 ms)"
        ),
    ] = "fast"
    heartbeat_ms: Annotated[
        _Timeout | None,
        _doc(
            "interval between the leader's heartbeats, in milliseconds (default: set by the profile, but at most a "
            "quarter of minimum_election_timeout_ms)"
        ),
    ] = None
    minimum_election_timeout_ms: Annotated[
        _Timeout | None,
        _doc(
            "lower bound of the randomized election timeout, in milliseconds (default: set by the profile, but at most "
            "half of maximum_election_timeout_ms)"
        ),
    ] = None
    maximum_election_timeout_ms: Annotated[
        _Timeout | None,
        _doc("upper bound of the randomized election timeout, in milliseconds (default: set by the profile)"),
    ] = None

    body_limit_bytes: Annotated[
        int,
        _doc(
            "maximum size in bytes of the body of an HTTP request that writes data. Requests to /v1/upload have a "
            "fixed limit of 2 MiB instead",
            ge=1024,
            le=MAX_BODY_LIMIT_BYTES,
        ),
    ] = 1 << 20
    connection_limit: Annotated[
        int,
        _doc(
            "maximum number of concurrent connections to the HTTP API. Up to half of them can be event streams. "
            "Another 64 connections are accepted for probes, metrics and singletons",
            ge=16,
            le=65536,
        ),
    ] = 2048
    client_connection_limit: Annotated[
        int,
        _doc(
            "maximum number of concurrent connections to this agent's HTTP API from one client IP address. The same "
            "number limits the TLS handshakes from that address in 5 seconds. The other members and this agent's own "
            "pod are exempt. The value 0 means no limit",
            ge=0,
            le=65536,
        ),
    ] = 0
    client_request_limit: Annotated[
        int,
        _doc(
            "maximum number of requests about singletons that one client IP address may send to this agent per second. "
            "Lease renewals count too. Short bursts may exceed this rate. This agent's own pod is exempt. The value 0 "
            "means no limit",
            ge=0,
            le=1_000_000,
        ),
    ] = 0
    namespace_election_limit: Annotated[
        int,
        _doc(
            "maximum number of singletons in one namespace. The value 0 means no limit. Use the same value on all "
            "members",
            ge=0,
            le=1_000_000,
        ),
    ] = 0
    namespace_candidate_limit: Annotated[
        int,
        _doc(
            "maximum number of standbys that may wait for the singletons of one namespace. Each singleton may have one "
            "standby even beyond this limit, and a second one during a rollout. The value 0 means no limit. Use the "
            "same value on all members",
            ge=0,
            le=1_000_000,
        ),
    ] = 0
    namespace_join_limit: Annotated[
        int,
        _doc(
            "maximum number of requests per second with which the pods of one namespace may join elections. Short "
            "bursts may exceed this rate. A standby normally sends such a request twice per lease duration, or every 5 "
            "seconds with --on-outage keep. The value 0 means no limit. Use the same value on all members",
            ge=0,
            le=1_000_000,
        ),
    ] = 0

    token_file: Annotated[
        str,
        _doc(
            "file that contains the API tokens, one per line. Clients must send one of them as a bearer token to write "
            "data and, unless admin_token_file is set, to administer the cluster. The file is reloaded when it "
            "changes. Without this file, clients cannot write data unless http_host is a loopback address or "
            "auth_writes is off"
        ),
    ] = ""
    admin_token_file: Annotated[
        str,
        _doc(
            "file that contains the admin tokens, one per line. If it is set, only an admin token can administer the "
            "cluster. Running a singleton then requires an admin token or a service account token. The tokens in "
            "token_file can still read, and can write the replicated data. The file is reloaded when it changes"
        ),
    ] = ""
    metrics_token_file: Annotated[
        str,
        _doc(
            "file that contains the metrics tokens, one per line. If it is set, /metrics requires a metrics token or "
            "a token that may administer the cluster. A metrics token gives access to nothing else. The file is "
            "reloaded when it changes"
        ),
    ] = ""
    auth_reads: Annotated[
        Literal["off", "on"],
        _doc(
            "whether read requests also require the API token. A service account token can then list only the "
            "singletons of its own namespace. Probes never require a token, and /metrics requires one only if "
            "metrics_token_file is set"
        ),
    ] = "off"
    pod_token_review: Annotated[
        Literal["off", "on"],
        _doc(
            "whether the agent asks the Kubernetes API if a service account token is still valid, so that the token of "
            "a deleted pod is rejected. While that API is unavailable, a valid signature is sufficient, unless the "
            "token was already rejected. Requires RBAC permission to create TokenReviews"
        ),
    ] = "off"
    auth_writes: Annotated[
        Literal["on", "off"],
        _doc(
            "whether writes to the replicated data require the API token. If off, any client can write data and, "
            "unless admin_token_file is set, run singletons. Administrative requests are not affected"
        ),
    ] = "on"
    ui: Annotated[
        Literal["on", "off"],
        _doc(
            "whether to serve the web UI at /ui. The web UI shows only information that clients can also read through "
            "the HTTP API"
        ),
    ] = "on"
    auth_secret: Annotated[
        str,
        _doc(
            "directory in which the Secret NAME-auth is mounted. If that Secret is empty, the agents fill it with a "
            "generated shared secret and API token. Each agent copies these two values to the files raftq.secret and "
            "raftq.token in its data directory. Set peer_secret_file and token_file to those files to use them. To "
            "have an admin token generated too, set admin_token_file to the file raftq.admin-token in the data "
            "directory. For a metrics token, set metrics_token_file to the file raftq.metrics-token in that directory"
        ),
    ] = ""
    http_tls_cert: Annotated[
        str,
        _doc(
            "PEM file that contains the certificate of the HTTP API, followed by any intermediate CA certificates. "
            "Set it together with http_tls_key to serve TLS 1.2 or later on http_port, in addition to plain HTTP. The "
            "file is reloaded when it changes"
        ),
    ] = ""
    http_tls_key: Annotated[str, _doc("PEM file that contains the unencrypted private key for http_tls_cert")] = ""
    http_tls_ca: Annotated[
        str,
        _doc(
            "PEM file that contains the CA certificates with which the agents verify each other's http_tls_cert "
            "(default: the system's CA certificates)"
        ),
    ] = ""
    http_tls_server_name: Annotated[
        str,
        _doc(
            "name for which the http_tls_cert of every agent must be valid, such as the DNS name of their Service. By "
            "default, each certificate must be valid for the host in that agent's advertise_http"
        ),
    ] = ""
    http_tls_only: Annotated[
        Literal["off", "on"],
        _doc(
            "whether the HTTP API rejects plain HTTP, except for the health probes and GET /v1/tls. Turn this on only "
            "after all agents have a certificate and all clients use https"
        ),
    ] = "off"
    tls_cert: Annotated[
        str,
        _doc(
            "PEM file that contains this member's certificate. Set it together with tls_key and tls_ca to enable "
            "mutual TLS 1.3 between members. The file is reloaded when it changes"
        ),
    ] = ""
    tls_key: Annotated[str, _doc("PEM file that contains the unencrypted private key for tls_cert")] = ""
    tls_ca: Annotated[
        str, _doc("PEM file that contains the CA certificates used to verify the certificates of the members")
    ] = ""
    peer_secret_file: Annotated[
        str,
        _doc(
            "file that contains the shared secret with which members authenticate each other. The agent uses the "
            "secret on the first line. To allow rotation, it also accepts the secrets on any further lines. The file "
            "is reloaded when it changes"
        ),
    ] = ""

    kubernetes: Annotated[
        Switch,
        _doc(
            "whether the agent uses the Kubernetes API to label the pods and to record the cluster's creation in a "
            "ConfigMap. If off, direct_route, leader_services and release_leases are ignored. The value auto turns "
            "this on if a service account token is mounted. Use the same value on all members"
        ),
    ] = "auto"
    pod_uid: Annotated[
        str,
        _doc(
            "UID of this pod, from the downward API. It prevents the agent from putting the leader label on a "
            "replacement pod that has the same name"
        ),
    ] = ""
    label_key: Annotated[str, _doc("key of the pod label that the agents set to leader or follower")] = "role"
    pod_selector: Annotated[
        str,
        _doc(
            "label selector that matches the agents' pods (default: app.kubernetes.io/instance=NAME, where NAME is "
            "the member name without its ordinal)"
        ),
    ] = ""
    pod_ips: Annotated[str, _doc("comma-separated IP addresses of this pod, from the downward API")] = ""
    node_name: Annotated[
        str,
        _doc("name of the Kubernetes node that runs this pod, from the downward API. It is displayed by raftq status"),
    ] = ""
    direct_route: Annotated[
        str,
        _doc(
            "name of a Service whose EndpointSlices the leader writes directly. Its selector must match no pod. Such a "
            "Service usually reaches a new leader sooner than a Service that selects the leader label. Requires "
            "pod_uid, pod_ips and RBAC permission to write the EndpointSlices"
        ),
    ] = ""
    direct_route_ports: Annotated[
        str,
        _doc(
            "comma-separated ports of the direct_route Service, each in the form NAME=PORT or NAME=PORT/UDP, where "
            "PORT is the port in the pod. The default is one port named http, for the HTTP API"
        ),
    ] = ""

    leader_services: Annotated[
        str,
        _doc(
            "comma-separated namespaces in which the agents manage leader Services. A leader Service has the label "
            "raftq.io/leader-of, and the agents route it to one healthy pod. Requires RBAC permission to watch "
            "Services and Leases, and to manage EndpointSlices, in those namespaces"
        ),
    ] = ""

    release_leases: Annotated[
        str,
        _doc(
            "comma-separated Kubernetes Leases of other workloads, each in the form NAMESPACE/LEASE. The agents "
            "release such a Lease as soon as they can confirm that its holder has exited. An entry can be followed by "
            "space-separated options. Add pods=NAMESPACE if the workload's pods are in another namespace. Add "
            "container=NAME if only that container can hold the Lease. Requires RBAC permission to read and watch the "
            "pods and the Leases, and to patch the Leases"
        ),
    ] = ""

    quorum_wait_ms: Annotated[
        _Wait | None,
        _doc(
            "maximum time in milliseconds for which an agent delays its shutdown until a missing voter returns. The "
            "agent waits only if its shutdown would leave the cluster without a quorum. The default is 10000 if the "
            "agent uses the Kubernetes API, and otherwise 0"
        ),
    ] = None
    endpoint_settle_ms: Annotated[
        _Wait | None,
        _doc(
            "time in milliseconds for which the agent keeps forwarding requests during shutdown. This gives Services "
            "time to stop routing to the pod. The default is 3000 if the agent uses the Kubernetes API, and otherwise "
            "0"
        ),
    ] = None

    application_mode: Annotated[
        Literal["auto", "off", "exclusive", "fenced"],
        _doc(
            "how the agent starts the application when this member becomes the leader. With exclusive, it waits until "
            "the previous leader's application has stopped, or until application_stop_timeout_ms has passed. With "
            "fenced, it does not wait, so every resource that the application uses must check the fencing token (the "
            "Raft term). With off, the agent does not manage an application. The value auto means exclusive under "
            "raftq run, or if application_exec, application_webhook, application_file or application_status_source=put "
            "is set. Otherwise, it means off. Use the same mode on all members"
        ),
    ] = "auto"
    application_exec: Annotated[
        str,
        _doc(
            "command that the agent runs whenever the application's role or the leader changes. The command "
            "receives the environment variables RAFTQ_ROLE, RAFTQ_TERM, RAFTQ_MEMBER, RAFTQ_LEADER and "
            "RAFTQ_LEADER_ADDRESS"
        ),
    ] = ""
    application_webhook: Annotated[
        str,
        _doc("URL to which the agent sends a JSON POST request whenever the application's role or the leader changes"),
    ] = ""
    application_file: Annotated[
        str,
        _doc(
            "file to which the agent writes the application's role and the current leader. While the role is leader, "
            "the file also contains the time until which the application may act as the leader"
        ),
    ] = ""
    application_status_source: Annotated[
        Literal["hook", "put"],
        _doc(
            "how the agent learns that the application has started as the leader or has stopped. With hook, it relies "
            "on application_exec, application_webhook, application_file or raftq run. With put, it also waits for the "
            "application to report its state with PUT /v1/application"
        ),
    ] = "hook"
    application_stop_timeout_ms: Annotated[
        float,
        _doc(
            "maximum time in milliseconds that the application may take to stop. In exclusive mode, the next leader "
            "waits this long after its election, unless this member's application is known to have stopped. The value "
            "must be at least four times minimum_election_timeout_ms",
            ge=100,
            le=3600000,
        ),
    ] = 10000
    application_start_timeout_ms: Annotated[
        float,
        _doc(
            "maximum time in milliseconds that the application may take to start. If it takes longer, the agent tries "
            "to transfer leadership to another member, unless the cluster is paused",
            ge=100,
            le=3600000,
        ),
    ] = 60000
    application_unhealthy_after_ms: Annotated[
        float,
        _doc(
            "time in milliseconds for which the leader's application may be unhealthy. After this time, the agent "
            "tries to transfer leadership to another member, unless the cluster is paused",
            ge=100,
            le=3600000,
        ),
    ] = 30000
    application_health_check: Annotated[
        str,
        _doc(
            "health check for the application in this pod, as a URL or HOST:PORT on localhost. A URL must respond to "
            "GET with a status from 200 to 399, and a port must accept TCP connections. If the check keeps failing for "
            "application_unhealthy_after_ms, the agent tries to transfer leadership to another member. The certificate "
            "of an https URL is not verified"
        ),
    ] = ""
    application_watchdog: Annotated[
        _Descriptor | None,
        _doc(
            "file descriptor of the socket that connects the agent to its watchdog process. This setting is internal, "
            "and is set by raftq run"
        ),
    ] = None

    log_format: Annotated[
        LogFormat, _doc("format of the log: plain for text, or json for one JSON object per line")
    ] = "plain"
    log_level: Annotated[LogLevel, _doc("minimum severity of the messages that are logged")] = "info"
    trace: Annotated[
        str,
        _doc(
            "file in which the agent records the inputs of its Raft node for debugging. Replay it with python -m "
            "simulator --replay FILE, in a checkout of the raftq source code. The recording is limited to 256 MiB, and "
            "includes the replicated data. By default, nothing is recorded"
        ),
    ] = ""

    warnings: tuple[str, ...] = ()
    """Warnings about the deprecated settings that the user specified. This field is not itself a setting."""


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
    "Limits": (
        "body_limit_bytes",
        "connection_limit",
        "client_connection_limit",
        "client_request_limit",
        "namespace_election_limit",
        "namespace_candidate_limit",
        "namespace_join_limit",
    ),
    "Security": (
        "token_file",
        "admin_token_file",
        "metrics_token_file",
        "auth_reads",
        "pod_token_review",
        "auth_writes",
        "ui",
        "auth_secret",
        "http_tls_cert",
        "http_tls_key",
        "http_tls_ca",
        "http_tls_server_name",
        "http_tls_only",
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
    """Return the settings that differ from their defaults. Values that may contain a secret are shown as `(set)`."""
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
    """The member name without its ordinal, such as `raftq` for `raftq-0`."""
    peers: Mapping[MemberId, HostPort]
    """Raft address of each member. Empty if the members are discovered through DNS."""
    bootstrap_rule: BootstrapRule
    kubernetes: bool
    """Whether the Kubernetes API is used."""
    direct_route: OwnRoute | None
    """This pod's endpoint for the Service in the `direct_route` setting.

    While this member is the leader, it writes the endpoint to that Service's EndpointSlices.

    It is `None` if no direct route is configured or the agent does not use Kubernetes.
    """
    leader_services: tuple[str, ...]
    """Namespaces in which the agents manage leader Services."""
    released_leases: tuple[ReleasedLease, ...]
    leader_priorities: Mapping[int, int]
    """Leader priority of each member, by ordinal."""
    timings: RaftTimings
    address: str | None
    """The first IP address of this member's pod. If that is not set, the member's host in `peers`, or else `None`."""
    advertise_http: str
    warnings: tuple[str, ...]


_RUN_ONCE = "; to run a singleton instead of a cluster member, use: raftq run --election NAME --server URL -- COMMAND"
"""Hint for users who may have forgotten `--election` in `raftq run`.

It is appended to the error about an invalid member name.
"""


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
    _check_http_tls(config)
    members = _initial_members(config, name_prefix, peers)
    if peers and name not in peers:
        raise ConfigError(
            f"the peers setting must include this member ({name}), but lists only {', '.join(sorted(peers))}"
        )
    kubernetes = config.kubernetes == "on" or (config.kubernetes == "auto" and (SERVICE_ACCOUNT / "token").is_file())
    if config.auth_secret and not kubernetes:
        raise ConfigError("auth_secret requires the Kubernetes API: set kubernetes to on, or remove auth_secret")
    warnings = list(config.warnings)
    if len(members) % 2 == 0:
        warnings.append(
            f"the initial cluster size is {len(members)}, which tolerates no more failures than a size of "
            f"{len(members) - 1}: use an odd number of members. Ignore this warning if you have already scaled the "
            "cluster to an odd number"
        )
    if peers and peers[name].port != config.raft_port:
        warnings.append(
            f"other members may be unable to connect: the peers setting lists port {peers[name].port} for {name}, but "
            f"this agent listens on raft_port {config.raft_port}; use the same port in both settings, unless you "
            "use port forwarding"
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
        raise ConfigError("the settings peers and service cannot be used together: set only one of them")
    if not peers and not config.service:
        raise ConfigError(
            "the agent cannot discover the members: set either peers (NAME-0=HOST:PORT,…) or service (the name of the "
            "headless Service)"
        )
    if config.leader_zone and not config.service:
        raise ConfigError(
            "leader_zone requires the service setting, because zones are read from that Service's EndpointSlices"
        )
    if config.service and not config.namespace:
        raise ConfigError(
            "the service setting requires the namespace setting, because the members' DNS names include the "
            "namespace; outside of a pod, namespace has no default"
        )


def _check_formats(config: AgentConfig) -> None:
    if not config.data:
        raise ConfigError("the data setting is empty: set it to a directory whose content survives restarts")
    for setting, text, form, what in (
        ("service", config.service, f"({_DNS_LABEL})?", "Service name"),
        ("namespace", config.namespace, f"({_DNS_LABEL})?", "namespace name"),
        ("cluster_domain", config.cluster_domain, rf"({_DNS_LABEL}(\.{_DNS_LABEL})*)?", "DNS domain"),
        ("label_key", config.label_key, _LABEL_KEY, "label key"),
        ("direct_route", config.direct_route, f"({_DNS_LABEL})?", "Service name"),
    ):
        if not re.fullmatch(form, text):
            raise ConfigError(f"{setting} {text!r} is not a valid {what}")


def _check_security(config: AgentConfig) -> None:
    if any((config.tls_cert, config.tls_key, config.tls_ca)):
        missing = [key for key in ("tls_cert", "tls_key", "tls_ca") if not getattr(config, key)]
        if missing:
            raise ConfigError(
                f"cannot enable TLS between members: the TLS settings are incomplete; also set {' and '.join(missing)}"
            )
    if config.admin_token_file and not config.token_file:
        raise ConfigError("admin_token_file requires token_file: set token_file, or remove admin_token_file")
    if config.auth_reads == "on" and not config.token_file:
        raise ConfigError("auth_reads requires token_file: set token_file, or set auth_reads to off")
    if config.auth_reads == "on" and config.auth_writes == "off":
        raise ConfigError(
            "auth_reads is on but auth_writes is off, so clients without the API token could write data that they "
            "cannot read: set auth_writes to on, or auth_reads to off"
        )


def _check_http_tls(config: AgentConfig) -> None:
    name = config.http_tls_server_name
    missing = [key for key in ("http_tls_cert", "http_tls_key") if not getattr(config, key)]
    if missing and any(
        (config.http_tls_cert, config.http_tls_key, config.http_tls_ca, name, config.http_tls_only == "on")
    ):
        raise ConfigError(
            f"cannot enable TLS on the HTTP API: the http_tls settings are incomplete; also set {' and '.join(missing)}"
        )
    if name and not (re.fullmatch(r"([-\w]{1,63}\.)*[-\w]{1,63}\.?", name, re.ASCII) or _is_ipv6(name)):
        raise ConfigError(
            f"http_tls_server_name {name!r} is not a valid host name: give one DNS name or IP address, without a "
            "scheme, a port or a wildcard"
        )


def _own_route(config: AgentConfig, name: MemberId) -> OwnRoute:
    if not (config.pod_uid and config.pod_ips and config.namespace):
        raise ConfigError("direct_route requires pod_uid, pod_ips and namespace: set them from the downward API")
    ports = tuple(map(_parse_port, (config.direct_route_ports or f"http={config.http_port}").split(",")))
    pod = PodReference(name, config.pod_uid, config.namespace)
    try:
        return own_route(config.direct_route, pod, config.node_name, config.pod_ips.split(","), ports)
    except ValueError as error:
        raise ConfigError(f"the pod_ips setting is invalid: {error}") from None


def _parse_namespaces(text: str) -> tuple[str, ...]:
    names = tuple(dict.fromkeys(name.strip() for name in text.split(",") if name.strip()))
    for name in names:
        if not re.fullmatch(_DNS_LABEL, name):
            raise ConfigError(f"leader_services: {name!r} is not a valid namespace name")
    return names


def _parse_leases(text: str) -> tuple[ReleasedLease, ...]:
    try:
        return parse_leases(text)
    except ValueError as error:
        raise ConfigError(f"release_leases: {error}") from None


def _parse_port(text: str) -> EndpointPort:
    match = re.fullmatch(r"(?P<name>[a-z0-9-]+)=(?P<port>[0-9]{1,5})(/(?P<protocol>TCP|UDP|SCTP))?", text.strip())
    if match is None or not 1 <= int(match["port"]) <= 65535:
        raise ConfigError(
            f"invalid entry {text!r} in the direct_route_ports setting: use the form NAME=PORT or NAME=PORT/UDP, with "
            "a lower-case NAME and a PORT from 1 to 65535"
        )
    return EndpointPort(match["name"], int(match["port"]), match["protocol"] or "TCP")


def split_member_name(name: str) -> tuple[str, int]:
    """Split a member name into its prefix and ordinal. Raise `ConfigError` if it does not have the form `NAME-0`."""
    match = _NAME.fullmatch(name)
    if match is None:
        raise ConfigError(
            f"invalid member name {name!r}: it must be a valid host name that ends in an ordinal, such as raftq-0; "
            "the ordinal must be between 0 and 99999, and must not have leading zeros"
        )
    return match["prefix"], int(match["ordinal"])


def _parse_peers(text: str) -> dict[MemberId, HostPort]:
    peers: dict[MemberId, HostPort] = {}
    for item in filter(None, (part.strip() for part in text.split(","))):
        name, equals, address = (part.strip() for part in item.partition("="))
        if not equals:
            raise ConfigError(f"invalid entry {item!r} in the peers setting: use the form NAME-0=HOST:PORT")
        split_member_name(name)
        if name in peers:
            raise ConfigError(f"the peers setting lists {name} twice: remove one of the entries")
        peers[MemberId(name)] = parse_address("peers", address)
    return peers


def _parse_priorities(text: str) -> dict[int, int]:
    priorities: dict[int, int] = {}
    for item in filter(None, (part.strip() for part in text.split(","))):
        if not re.fullmatch("[0-9]{1,5}=-?[0-9]{1,9}", item):
            raise ConfigError(
                f"invalid entry {item!r} in the leader_priority setting: use the form ORDINAL=PRIORITY, such as 0=10"
            )
        ordinal, _, priority = item.partition("=")
        priorities[int(ordinal)] = int(priority)
    return priorities


def parse_address(setting: str, text: str) -> HostPort:
    """Parse `host:port`, with an IPv6 host in square brackets. Raise `ConfigError` if it is invalid."""
    given, _, port = text.rpartition(":")
    host = _without_brackets(given)
    valid = _is_ipv6(host) if host != given else re.fullmatch(_HOST, host)
    if not valid or not re.fullmatch("[0-9]{1,5}", port) or not 1 <= int(port) <= 65535:
        raise ConfigError(
            f"invalid address {text!r} in the {setting} setting: use the form HOST:PORT, with a PORT from 1 to 65535 "
            "and any IPv6 address in square brackets"
        )
    return HostPort(host, int(port))


def _without_brackets(host: str) -> str:
    """Remove the square brackets around an IPv6 address, if it has any."""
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
        raise ConfigError(f"initial_cluster_size is {size}, but must be between 1 and {_MAX_MEMBERS}")
    ordinals = range(config.first_ordinal, config.first_ordinal + size)
    members = tuple(MemberId(f"{name_prefix}-{ordinal}") for ordinal in ordinals)
    if peers and not (
        peers.keys() >= set(members) and all(split_member_name(peer)[0] == name_prefix for peer in peers)
    ):
        raise ConfigError(
            f"the peers setting must include every initial member ({', '.join(members)}), and every name must "
            f"have the same prefix; the setting lists {', '.join(sorted(peers))}"
        )
    return members


def _resolve_timings(config: AgentConfig) -> RaftTimings:
    """Return the heartbeat interval and election timeouts. Raise `ConfigError` if they are inconsistent.

    Unset values come from the profile. An unset minimum election timeout is capped at half of the maximum, and an unset
    heartbeat interval at 25% of the minimum election timeout.
    """
    profile = PROFILES[config.profile]
    maximum = config.maximum_election_timeout_ms or profile.maximum_election
    minimum = config.minimum_election_timeout_ms or min(profile.minimum_election, maximum / 2)
    timings = RaftTimings(config.heartbeat_ms or min(profile.heartbeat, minimum / 4), minimum, maximum)
    if timings.minimum_election < 2 * timings.heartbeat:
        raise ConfigError(
            f"minimum_election_timeout_ms ({timings.minimum_election:g}) must be at least twice heartbeat_ms "
            f"({timings.heartbeat:g}), so that a single lost heartbeat does not cause an election"
        )
    if timings.maximum_election <= timings.minimum_election:
        raise ConfigError(
            f"maximum_election_timeout_ms ({timings.maximum_election:g}) must exceed minimum_election_timeout_ms "
            f"({timings.minimum_election:g}), so that members do not start elections simultaneously and split the vote"
        )
    return timings


def _advertised_http(config: AgentConfig, name: MemberId, peers: Mapping[MemberId, HostPort]) -> str:
    if config.advertise_http:
        parse_address("advertise_http", config.advertise_http)
        return config.advertise_http
    host = peers[name].host if peers else f"{name}.{config.service}.{config.namespace}.svc"
    return f"[{host}]:{config.http_port}" if ":" in host else f"{host}:{config.http_port}"
