import socket
from pathlib import Path

import pytest

from raftq_k8s.config.resolve import PROFILES, RaftTimings, resolve
from raftq_k8s.config.settings import SECTIONS, AgentConfig, ConfigError, describe_settings
from raftq_k8s.kube.objects import EndpointPort
from raftq_k8s.transport.dialer import HostPort

THREE = tuple(f"raftq-{ordinal}" for ordinal in range(3))
PEERS = "raftq-0=10.0.0.1:7400,raftq-1=10.0.0.2:7400,raftq-2=[fd00::3]:7401"
DIRECT = {"kubernetes": "on", "direct_route": "direct", "pod_uid": "u", "pod_ips": "10.0.0.1"}


def with_secret(**settings):
    return AgentConfig(**{"peer_secret_file": "secret", **settings})


def in_a_pod(**changes):
    return with_secret(**{"name": "raftq-1", "service": "raftq-headless", "namespace": "there", **changes})


def test_described_settings_leave_out_defaults_and_secrets():
    config = in_a_pod(application_webhook="https://example.org/hook/open-sesame", http_port=7480)
    assert describe_settings(config) == {
        "peer_secret_file": "secret",
        "name": "raftq-1",
        "service": "raftq-headless",
        "namespace": "there",
        "application_webhook": "(set)",
    }


def test_each_setting_is_in_exactly_one_section():
    keys = [key for section in SECTIONS.values() for key in section]
    assert sorted(keys) == sorted(AgentConfig.__struct_fields__)


def test_program_without_its_election_is_told_to_name_one(monkeypatch):
    monkeypatch.setattr(socket, "gethostname", lambda: "laptop")
    with pytest.raises(ConfigError, match="raftq run --election NAME") as refusal:
        resolve(AgentConfig(application_watchdog=5))
    assert "laptop" in str(refusal.value)


def test_lowest_ordinal_proposes_the_cluster():
    resolved = resolve(in_a_pod(initial_cluster_size=3))
    assert resolved.bootstrap_rule.expected == ("raftq-0", "raftq-1", "raftq-2")
    assert resolved.bootstrap_rule.proposer == "raftq-0"
    assert resolved.name_prefix == "raftq"


def test_initial_members_begin_at_the_first_ordinal():
    resolved = resolve(in_a_pod(initial_cluster_size=3, first_ordinal=9))
    assert resolved.bootstrap_rule.expected == ("raftq-9", "raftq-10", "raftq-11")
    assert resolved.bootstrap_rule.proposer == "raftq-9"


def test_number_of_peers_is_the_initial_cluster_size():
    resolved = resolve(with_secret(name="raftq-1", peers=PEERS))
    assert len(resolved.bootstrap_rule.expected) == 3
    assert resolved.peers["raftq-2"] == HostPort("fd00::3", 7401)


def test_member_beyond_the_initial_cluster_is_not_expected():
    for resolved in (
        resolve(in_a_pod(name="raftq-5")),
        resolve(with_secret(name="raftq-2", peers=PEERS, initial_cluster_size=2)),
    ):
        assert resolved.name not in resolved.bootstrap_rule.expected
        assert resolved.bootstrap_rule.proposer == "raftq-0"


@pytest.mark.parametrize("profile", ["fast", "steady"])
def test_profile_sets_the_timeouts(profile):
    assert resolve(in_a_pod(profile=profile)).timings == PROFILES[profile]


def test_single_timeout_overrides_the_profile():
    assert resolve(in_a_pod(maximum_election_timeout_ms=900)).timings == RaftTimings(100, 400, 900)


def test_timeouts_that_are_not_set_fit_those_that_are():
    assert resolve(in_a_pod(minimum_election_timeout_ms=160)).timings == RaftTimings(40, 160, 800)
    assert resolve(in_a_pod(maximum_election_timeout_ms=400)).timings == RaftTimings(50, 200, 400)


def test_priorities_are_given_by_ordinal():
    assert resolve(in_a_pod(leader_priority="0=10, 2=-5")).leader_priorities == {0: 10, 2: -5}


def test_advertised_address_is_the_name_of_the_pod():
    assert resolve(in_a_pod()).advertise_http == "raftq-1.raftq-headless.there.svc:7480"


@pytest.mark.parametrize(
    ("settings", "address"),
    [
        (in_a_pod(pod_ips="10.0.0.1,fd00::1"), "10.0.0.1"),
        (in_a_pod(), None),
        (with_secret(name="raftq-0", peers="raftq-0=db-0:7400"), "db-0"),
    ],
)
def test_address_is_that_of_the_pod_or_in_peers(settings, address):
    assert resolve(settings).address == address


def test_ipv6_address_is_advertised_in_brackets():
    assert resolve(with_secret(name="raftq-2", peers=PEERS)).advertise_http == "[fd00::3]:7480"


def test_warning_for_an_even_number_of_members(snapshot):
    (warning,) = resolve(in_a_pod(initial_cluster_size=4)).warnings
    snapshot(warning)
    assert resolve(in_a_pod(initial_cluster_size=3)).warnings == ()


@pytest.mark.parametrize(
    ("kubernetes", "token", "uses_api"),
    [("off", True, False), ("on", False, True), ("auto", True, True), ("auto", False, False)],
)
def test_config_map_decides_the_bootstrap_if_kubernetes_is_on(monkeypatch, tmp_path, kubernetes, token, uses_api):
    monkeypatch.setattr("raftq_k8s.config.resolve.SERVICE_ACCOUNT", tmp_path)
    if token:
        (tmp_path / "token").touch()
    resolved = resolve(in_a_pod(kubernetes=kubernetes))
    assert resolved.kubernetes is uses_api
    assert resolved.bootstrap_rule.external_record is uses_api
    assert resolved.bootstrap_rule.expected == THREE


def test_direct_route_has_an_endpoint_for_each_address_of_the_pod():
    resolved = resolve(in_a_pod(**DIRECT | {"pod_ips": "10.0.0.1,fd00::1"}, direct_route_ports="http=7480,dns=53/UDP"))
    endpoints = resolved.direct_route.endpoints
    assert [(each.slice_name, each.endpoint.addresses) for each in endpoints] == [
        ("direct-ipv4", ("10.0.0.1",)),
        ("direct-ipv6", ("fd00::1",)),
    ]
    assert endpoints[0].ports == (EndpointPort("http", 7480), EndpointPort("dns", 53, "UDP"))


def test_http_is_the_default_port_of_the_direct_route():
    resolved = resolve(in_a_pod(**DIRECT, http_port=80))
    assert resolved.direct_route.endpoints[0].ports == (EndpointPort("http", 80),)


def test_direct_route_needs_the_kubernetes_api():
    assert resolve(in_a_pod(kubernetes="off", direct_route="direct")).direct_route is None


@pytest.mark.parametrize("key", ["role", "Role_of.it", "example.com/role", "r" * 63])
def test_valid_label_keys_are_accepted(key):
    assert resolve(in_a_pod(label_key=key)).config.label_key == key


@pytest.mark.parametrize(
    "address", ["raftq-1.example:80", "10.0.0.1:80", "[fd00::3]:80", "[fe80::1%eth0]:80", "a_b:80"]
)
def test_valid_addresses_are_accepted(address):
    assert resolve(in_a_pod(advertise_http=address)).advertise_http == address


def test_warning_if_peers_use_another_port():
    (warning,) = resolve(with_secret(name="raftq-2", peers=PEERS)).warnings
    assert all(named in warning for named in ("7401", "raftq-2", "raft_port", "7400"))
    assert resolve(with_secret(name="raftq-2", peers=PEERS, raft_port=7401)).warnings == ()


@pytest.mark.parametrize(
    ("settings", "named"),
    [
        (in_a_pod(name="raftq"), "raftq"),
        (in_a_pod(name="raftq-01"), "raftq-01"),
        (in_a_pod(initial_cluster_size=0), "initial_cluster_size"),
        (in_a_pod(initial_cluster_size=-3), "initial_cluster_size"),
        (in_a_pod(initial_cluster_size=65), "initial_cluster_size"),
        (in_a_pod(initial_cluster_size=1 << 70), "initial_cluster_size"),
        (in_a_pod(data=""), "data"),
        (in_a_pod(tls_cert="a"), "tls_key"),
        (in_a_pod(tls_ca="a", tls_key="b"), "tls_cert"),
        (AgentConfig(name="raftq-7", peers=PEERS), "raftq-7"),
        (AgentConfig(name="raftq-0", peers=PEERS + ",other-3=h:1", initial_cluster_size=3), "raftq-0"),
        (in_a_pod(namespace=""), "namespace"),
        (in_a_pod(service=""), "service"),
        (in_a_pod(service="a.b"), "a.b"),
        (in_a_pod(namespace="No_Such"), "No_Such"),
        (in_a_pod(peers=PEERS), "peers"),
        (AgentConfig(name="raftq-0", peers=PEERS, initial_cluster_size=5), "raftq-0"),
        (AgentConfig(name="other-0", peers=PEERS), "other-0"),
        (AgentConfig(name="raftq-0", peers="raftq-0"), "NAME-0=HOST:PORT"),
        (AgentConfig(name="raftq-0", peers="raftq-0=host"), "HOST:PORT"),
        (AgentConfig(name="raftq-0", peers="raftq-0=host:0"), "HOST:PORT"),
        (AgentConfig(name="raftq-0", peers="raftq-0=h:1,raftq-0=h:2"), "raftq-0"),
        (in_a_pod(heartbeat_ms=201), "heartbeat_ms"),
        (in_a_pod(minimum_election_timeout_ms=800), "minimum_election_timeout_ms"),
        (in_a_pod(advertise_http="host"), "advertise_http"),
        (in_a_pod(advertise_http="x y:1"), "advertise_http"),
        (in_a_pod(advertise_http="http://x:1"), "advertise_http"),
        (in_a_pod(advertise_http="fd00::3:7480"), "advertise_http"),
        (in_a_pod(advertise_http="[fd00::g]:7480"), "advertise_http"),
        (in_a_pod(advertise_http="host:٧٤"), "advertise_http"),
        (in_a_pod(cluster_domain=".local"), "cluster_domain"),
        (in_a_pod(label_key="bad key!"), "label_key"),
        (in_a_pod(label_key="Example.com/role"), "label_key"),
        (in_a_pod(label_key=""), "label_key"),
        (in_a_pod(label_key="r" * 64), "label_key"),
        (in_a_pod(auth_reads="on"), "token_file"),
        (in_a_pod(auth_reads="on", auth_writes="off", token_file="t"), "auth_writes"),
        (in_a_pod(auth_secret="/etc/raftq/auth", kubernetes="off"), "kubernetes"),
        (in_a_pod(kubernetes="on", direct_route="direct"), "pod_uid"),
        (in_a_pod(**DIRECT | {"pod_ips": "10.0.0.1,"}), "pod_ips"),
        (in_a_pod(**DIRECT, direct_route_ports="http"), "direct_route_ports"),
        (in_a_pod(**DIRECT, direct_route_ports="a=1,b=65536"), "b=65536"),
        (in_a_pod(leader_priority="raftq-1=5"), "leader_priority"),
        (in_a_pod(leader_priority="1"), "leader_priority"),
        (AgentConfig(name="raftq-1", peers=PEERS, leader_zone="a"), "leader_zone"),
        (in_a_pod(**DIRECT, direct_route_ports="dns=53/UDP", bridge_ports="53"), "bridge_ports"),
    ],
)
def test_invalid_combinations_are_rejected_with_one_line(settings, named, snapshot):
    with pytest.raises(ConfigError) as refusal:
        resolve(settings)
    assert named in str(refusal.value)
    assert "\n" not in str(refusal.value)
    snapshot(str(refusal.value))


@pytest.mark.parametrize(
    ("settings", "named"),
    [
        ({"auth_copies": "/run/raftq"}, "auth_copies requires auth_secret"),
        ({"read_token_file": "/readers"}, "read_token_file requires token_file"),
        ({"auth_secret_name": "other"}, "auth_secret_name requires auth_secret"),
        ({"auth_secret": "/auth", "auth_secret_name": "../other"}, "auth_secret_name"),
        ({"auth_secret": "/auth", "auth_copies": "/run", "token_file": "/data/raftq.token"}, "/run/raftq.token"),
        ({"auth_secret": "/auth", "auth_copies": "/run", "http_tls_ca": "/data/raftq.ca.crt"}, "/run/raftq.ca.crt"),
    ],
)
def test_settings_of_the_generated_secret_must_fit_together(settings, named):
    with pytest.raises(ConfigError, match=named):
        resolve(in_a_pod(kubernetes="on", **settings))


@pytest.mark.parametrize(
    ("settings", "expected"),
    [
        ({"auth_secret": "/auth", "token_file": "/data/raftq.token"}, "/data/raftq.read-token"),
        ({"auth_secret": "/auth", "token_file": "/auth/token"}, "/data/raftq.read-token"),
        ({"auth_secret": "/auth", "auth_copies": "/run", "token_file": "/run/raftq.token"}, "/run/raftq.read-token"),
        ({"auth_secret": "/auth", "token_file": "/own/token"}, "/own/read-token"),
        ({"auth_secret": "/auth", "token_file": "/own/other"}, None),
        ({"auth_secret": "/auth"}, None),
        ({"kubernetes": "off", "token_file": "/own/token"}, None),
        ({"kubernetes": "off", "token_file": "/own/token", "read_token_file": "/readers"}, "/readers"),
    ],
)
def test_read_token_comes_from_the_secret_that_has_the_api_token(settings, expected):
    resolved = resolve(in_a_pod(**{"kubernetes": "on", "data": "/data", **settings}))
    assert resolved.read_token_file == (expected and Path(expected))


def test_copies_may_be_placed_in_the_data_directory_explicitly():
    settings = in_a_pod(kubernetes="on", auth_secret="/auth", auth_copies="/data/", token_file="/data/raftq.token")
    assert resolve(settings).config == settings


@pytest.mark.parametrize("host", ["127.0.0.1", "127.0.0.2", "localhost", "[::1]"])
def test_agent_whose_peers_are_on_loopback_listens_only_there(host):
    settings = AgentConfig(name="raftq-0", peers=f"raftq-0={host}:7400,raftq-1=127.0.0.1:7401")
    assert resolve(settings).config.raft_host == host.strip("[]")


@pytest.mark.parametrize(
    "discovery", [{"peers": "raftq-0=127.0.0.1:7400,raftq-1=db-1:7400"}, {"service": "headless", "namespace": "there"}]
)
def test_agent_on_a_network_needs_authentication_or_a_chosen_address(discovery):
    def raft_host(**settings):
        return resolve(AgentConfig(name="raftq-0", **discovery, **settings)).config.raft_host

    with pytest.raises(ConfigError, match=r"peer_secret_file.*raft_host"):
        raft_host(token_file="token")
    assert raft_host(peer_secret_file="secret") == raft_host(tls_cert="c", tls_key="k", tls_ca="ca") == ""
    assert (raft_host(raft_host="10.0.0.1"), raft_host(raft_host="*")) == ("10.0.0.1", "")


def test_address_may_be_written_as_people_write_it():
    resolved = resolve(
        AgentConfig(name="raftq-0", peers="raftq-0 = [::1]:7400 ,\n", raft_host="[::1]", http_host="::1")
    )
    assert resolved.peers == {"raftq-0": HostPort("::1", 7400)}
    assert (resolved.config.raft_host, resolved.config.http_host) == ("::1", "::1")


@pytest.mark.parametrize(
    ("settings", "named"),
    [
        (in_a_pod(http_tls_cert="a"), "http_tls_key"),
        (in_a_pod(http_tls_key="a"), "http_tls_cert"),
        (in_a_pod(http_tls_ca="a"), "http_tls_cert"),
        (in_a_pod(http_tls_only="on"), "http_tls_cert"),
        (in_a_pod(http_tls_cert="a", http_tls_key="b", http_tls_server_name="https://raftq"), "http_tls_server_name"),
        (in_a_pod(http_tls_cert="a", http_tls_key="b", http_tls_server_name="raftq..svc"), "http_tls_server_name"),
    ],
)
def test_invalid_http_tls_settings_are_rejected_with_the_setting_to_change(settings, named):
    with pytest.raises(ConfigError, match=rf"\b{named}\b"):
        resolve(settings)
