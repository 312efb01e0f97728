"""Each problem of the agent's environment is reported with advice."""

import asyncio
import dataclasses
import os
import re
import socket
from copy import replace
from unittest.mock import AsyncMock, Mock

import pytest

from raftq_k8s.cli.common.findings import Severity
from raftq_k8s.cli.doctor.environment import (
    check_bootstrap_record,
    check_bridge,
    check_certificates,
    check_direct_route,
    check_dns,
    check_peers,
    check_rights,
    check_settings,
    check_throttling,
    check_volume,
)
from raftq_k8s.controllers.own_address import own_route
from raftq_k8s.kube.errors import KubeNotFound, KubeUnreachable
from raftq_k8s.kube.objects import ConfigMap, ObjectMeta, PodReference
from raftq_k8s.kube.resources import CONFIG_MAPS


@dataclasses.dataclass
class Api:
    granted: object

    async def is_allowed(self, verb, resource, name=""):
        if isinstance(self.granted, Exception):
            raise self.granted
        return (verb, resource.full_name, name) not in self.granted


class ConfigMaps:
    """A Kubernetes API that returns one ConfigMap, or an error."""

    def __init__(self, found):
        self._found = found

    async def get(self, resource, name):
        assert resource == CONFIG_MAPS
        if isinstance(self._found, Exception):
            raise self._found
        return ConfigMap(ObjectMeta(name, "uid", "1"), self._found)


@pytest.mark.parametrize(
    ("found", "state"),
    [
        (None, Severity.OK),
        (KubeNotFound("404"), Severity.ERROR),
        (KubeUnreachable("no response"), Severity.SKIPPED),
        ({"term": "many"}, Severity.ERROR),
    ],
    ids=["empty", "missing", "unreachable", "invalid"],
)
async def test_bootstrap_record_is_checked(planned, found, state, snapshot):
    finding = await check_bootstrap_record(ConfigMaps(found), planned)
    assert (finding.state, "raftq-bootstrap" in finding.found) == (state, True)
    snapshot(finding.found)


class Rights:
    """A Kubernetes API that grants the rights to patch, and to create this slice."""

    async def is_allowed(self, verb, resource, name):
        assert resource.full_name == "endpointslices.discovery.k8s.io"
        return verb == "patch" or name.endswith("ipv4")


@pytest.mark.parametrize(
    ("addresses", "state", "named"),
    [(["10.0.0.1"], Severity.OK, ["direct-ipv4"]), (["10.0.0.1", "fd00::1"], Severity.WARNING, ["direct-ipv6"])],
)
async def test_rights_for_the_direct_route_are_checked(addresses, state, named):
    route = own_route("direct", PodReference("raftq-0", "u"), "", addresses, ())
    finding = await check_direct_route(Rights(), route)
    assert (finding.state, re.findall(r"direct-ipv\d", finding.found)) == (state, named)
    assert ("create endpointslices" in finding.found) == (state is Severity.WARNING)


@pytest.mark.parametrize(
    ("lacking", "named"),
    [
        (("list", "services", ""), "list services"),
        (("create", "endpointslices.discovery.k8s.io", "raftq-bridge-0-ipv4"), "raftq-bridge-0-ipv4"),
        (("patch", "endpointslices.discovery.k8s.io", "raftq-bridge-15-ipv6"), "raftq-bridge-15-ipv6"),
    ],
)
async def test_rights_for_the_whole_pool_of_the_bridge_are_checked(lacking, named):
    route = own_route("raftq-bridge", PodReference("raftq-0", "u"), "", ["10.0.0.1", "fd00::1"], ())
    finding = await check_bridge(Api({lacking}), route, "raftq")
    assert (finding.state, finding.found.endswith(named)) == (Severity.WARNING, True)
    assert (await check_bridge(Api(set()), route, "raftq")).state is Severity.OK


@pytest.mark.parametrize(("setting", "secret"), [("", "raftq-auth"), ("other", "other")])
async def test_rights_are_checked_for_the_configured_secret(planned, setting, secret):
    config = replace(planned.config, auth_secret="/etc/raftq/auth", auth_secret_name=setting)
    finding = await check_rights(Api({("patch", "secrets", secret)}), planned._replace(config=config))
    assert f"patch secrets {secret}" in finding.found


async def test_missing_rights_are_named(planned):
    lacking = {("patch", "pods", "raftq-1"), ("list", "pods", ""), ("get", "configmaps", "raftq-bootstrap")}
    finding = await check_rights(Api(lacking), planned)
    assert finding.state is Severity.ERROR
    assert "list pods, patch pods raftq-1, get configmaps raftq-bootstrap" in finding.found
    assert (await check_rights(Api(set()), planned)).state is Severity.OK
    assert (await check_rights(Api(KubeUnreachable("no answer in time")), planned)).state is Severity.ERROR


@pytest.mark.parametrize(
    ("statistics", "states"),
    [
        ("usage_usec 7\n", []),
        ("nr_periods 1000\nnr_throttled 2\n", [Severity.OK]),
        ("nr_periods 1000\nnr_throttled 200\nthrottled_usec 9\n", [Severity.WARNING]),
    ],
    ids=["no limit", "hardly ever", "often"],
)
def test_throttled_cpu_is_a_warning(statistics, states):
    assert [finding.state for finding in check_throttling(statistics)] == states


@pytest.mark.parametrize(("has_stalled", "state"), [(True, Severity.WARNING), (False, Severity.OK)])
def test_throttling_in_the_past_is_a_warning_only_while_the_agent_stalls(has_stalled, state):
    assert [each.state for each in check_throttling("nr_periods 1000\nnr_throttled 200\n", has_stalled)] == [state]


def test_volume_check_leaves_no_files(tmp_path):
    assert [finding.check for finding in check_volume(tmp_path)] == ["volume", "disk"]
    assert list(tmp_path.iterdir()) == []


def test_volume_of_another_user_names_that_user(tmp_path, monkeypatch):
    owner = os.stat_result((0o40770, 0, 0, 0, 1883, 1884, 0, 0, 0, 0))
    with monkeypatch.context() as patched:  # root may read and write everything
        patched.setattr(os, "access", lambda *_: False)
        patched.setattr(type(tmp_path), "stat", lambda *_, **__: owner)
        [finding] = check_volume(tmp_path)
    assert (finding.state, "--run-as 1883:1884" in finding.found) == (Severity.ERROR, True)


def test_missing_volume_is_an_error(tmp_path):
    tmp_path.rmdir()
    [finding] = check_volume(tmp_path)
    assert finding.state is Severity.ERROR
    assert "no such file or directory" in finding.found


async def test_unreachable_peer_is_named(planned, monkeypatch):
    async def resolve(host, *_, **__):
        if host != "127.0.0.1":
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")

    monkeypatch.setattr(asyncio.get_running_loop(), "getaddrinfo", resolve)
    monkeypatch.setattr(asyncio, "open_connection", resolve)
    [names] = await check_dns(planned)
    [peers] = await check_peers(planned)
    assert (names.state, peers.state) == (Severity.ERROR, Severity.ERROR)
    assert "raftq-1" in names.found
    assert "raftq-1" in peers.found


async def test_dns_and_peers_are_checked_in_the_configured_cluster_domain(monkeypatch):
    asked = []

    def make_source(*_, domain, **__):
        asked.append(domain)
        return Mock(discover=AsyncMock(return_value=[]))

    async def connect(host, _):
        asked.append(host.partition(".svc.")[2])
        raise ConnectionRefusedError

    monkeypatch.setattr("raftq_k8s.cli.doctor.environment.DnsSource", make_source)
    monkeypatch.setattr(asyncio, "open_connection", connect)
    options = "--name raftq-0 --service raftq-headless --namespace n --initial-cluster-size 3 --cluster-domain my.own"
    planned, _ = check_settings([*options.split(), "--raft-host", "127.0.0.1"])
    await check_dns(planned)
    await check_peers(planned)
    assert asked == ["my.own"] * 3


async def test_connected_members_that_dns_does_not_know_yet_are_only_a_warning(monkeypatch):
    source = Mock(discover=AsyncMock(return_value=[]))
    connect = AsyncMock(return_value=(None, Mock()))
    monkeypatch.setattr("raftq_k8s.cli.doctor.environment.DnsSource", lambda *_, **__: source)
    monkeypatch.setattr(asyncio, "open_connection", connect)
    options = "--name raftq-0 --service raftq-headless --namespace n --initial-cluster-size 2 --cluster-domain my.own"
    planned, _ = check_settings([*options.split(), "--raft-host", "127.0.0.1"])
    pod_ips = {"raftq-0": "10.0.0.1", "raftq-1": "10.0.0.2"}
    assert [each.state.value for each in await check_dns(planned, (), pod_ips)] == ["warning"]
    assert [each.state.value for each in await check_dns(planned, (), {"raftq-0": "10.0.0.1"})] == ["error"]
    await check_peers(planned, (), pod_ips)
    connect.assert_awaited_once_with("10.0.0.2", 7400)


def test_inconsistent_settings_are_an_error():
    planned, finding = check_settings(["--name", "raftq", "--service", "raftq-headless", "--namespace", "n"])
    assert planned is None
    assert finding.state is Severity.ERROR


def test_settings_from_variables_are_named_as_such(monkeypatch):
    monkeypatch.setenv("RAFTQ_PEERS", "raftq-0=127.0.0.1:7400")
    monkeypatch.setenv("RAFTQ_NAME", "no-ordinal")
    _, finding = check_settings([])
    assert "RAFTQ_" in finding.advice
    _, finding = check_settings(["--name", "raftq"])
    assert "RAFTQ_" not in finding.advice


def test_without_settings_only_the_cluster_is_checked(monkeypatch):
    for variable in ("RAFTQ_PEERS", "RAFTQ_SERVICE", "RAFTQ_NAME"):
        monkeypatch.delenv(variable, raising=False)
    planned, finding = check_settings([])
    assert (planned, finding.state) == (None, Severity.SKIPPED)


def test_given_settings_without_peers_are_not_reported_as_absent():
    planned, finding = check_settings(["--name", "raftq-0"])
    assert (planned, "peers" in finding.found) == (None, True)


async def test_current_members_replace_the_initial_ones(monkeypatch):
    source = Mock(discover=AsyncMock(return_value=[Mock(member="raftq-0")]))
    monkeypatch.setattr("raftq_k8s.cli.doctor.environment.DnsSource", Mock(return_value=source))
    monkeypatch.setattr(asyncio, "open_connection", AsyncMock(side_effect=ConnectionRefusedError))
    options = "--name raftq-0 --service raftq-headless --namespace n --initial-cluster-size 3"
    planned, _ = check_settings([*options.split(), "--raft-host", "127.0.0.1"])
    for check in (check_dns, check_peers):
        [finding] = await check(planned, ["raftq-0", "raftq-3"])
        assert [each for each in range(4) if f"raftq-{each}" in finding.found] == [3]


async def test_certificates_are_not_mentioned_with_a_shared_secret(planned):
    config = replace(planned.config, peer_secret_file="/auth/secret")
    assert await check_certificates(planned._replace(config=config)) == []
