"""Each problem has an advice, and only errors make the exit code 1."""

import dataclasses
import json
import re

import pytest
from msgspec.structs import replace

from raftq_k8s.api.cluster_view import Answer, LabelReport, StatusReport, summarize
from raftq_k8s.cli import doctor
from raftq_k8s.cli.doctor import (
    MemberReport,
    _servers_to_ask,
    check_bootstrap_record,
    check_direct_route,
    check_dns,
    check_expiry,
    check_members,
    check_peers,
    check_rights,
    check_settings,
    check_throttling,
    check_volume,
    clock_difference_s,
)
from raftq_k8s.cli.findings import Finding, Severity
from raftq_k8s.cli.stuck_release.diagnosis import Diagnosis
from raftq_k8s.kube.client import ConfigMap, KubeNotFound, KubeUnreachable, ObjectMeta, PodReference
from raftq_k8s.kube.direct_route import own_route
from raftq_k8s.node.status import MemberStatus
from raftq_k8s.raft.types import Incarnation, MemberId

DAY_S = 86_400


def cluster(members=3, by_member={}, **fields):  # noqa: B006 (nothing changes it)
    """Picture of a healthy cluster that raftq-0 leads, but for these fields, and those of members by their number."""
    names = [MemberId(f"raftq-{number}") for number in range(members)]
    statuses = [
        MemberStatus(name, Incarnation("5eed"), "voter", True, 1, 0, 0.4, 21.0, "10.0.0.1:7480") for name in names
    ]
    answers = {
        name: Answer(0.0, StatusReport(name, cluster="c", term=4, leader=names[0], version="0.1.0"), statuses, ())
        for name in names
    }
    healthy = summarize(names[0], answers, {}, 0.0, 0.0)
    changed = [replace(member, **by_member.get(number, {})) for number, member in enumerate(healthy.members)]
    return replace(healthy, members=tuple(changed), **fields)


AWAY = {"role": "away", "answered_s_ago": None}


def reports(*members, **fields):
    """Of raftq-0 with these fields, and of the others."""
    healthy = {MemberId(f"raftq-{number}"): MemberReport(0.0, 0) for number in members or range(3)}
    return healthy | {MemberId("raftq-0"): healthy["raftq-0"]._replace(**fields)}


def states(findings):
    return {finding.check: finding.state for finding in findings}


def test_healthy_cluster_needs_nothing():
    findings = list(check_members(cluster(), reports()))
    assert {finding.state for finding in findings} == {Severity.OK}
    assert not any(finding.advice for finding in findings)


@pytest.mark.parametrize(
    ("seen", "members_say", "check", "state"),
    [
        (cluster(leader=None, leaderless_s=9.0), reports(), "leader", Severity.ERROR),
        (cluster(by_member={2: AWAY}, tolerates=0), reports(), "voters", Severity.ERROR),
        (cluster(members=2), reports(), "voters", Severity.WARNING),
        (cluster(by_member={2: {"lag": 50_000}}), reports(), "lag", Severity.WARNING),
        (cluster(), reports(0), "http", Severity.SKIPPED),
        (cluster(), reports(clock_ahead_s=-7.0), "clocks", Severity.WARNING),
        (cluster(by_member={0: {"volume_full": True}}), reports(), "volumes", Severity.ERROR),
        (cluster(by_member={0: {"other_clusters": {"raftq-1": "other"}}}), reports(), "clusters", Severity.ERROR),
        (cluster(by_member={0: {"slow_sync_ms": 300.0}}), reports(), "disks", Severity.WARNING),
        (cluster(), reports(stalls=3), "stalls", Severity.WARNING),
        (cluster(label=LabelReport(), by_member={0: {"label": "pending"}}), reports(), "label", Severity.ERROR),
        (cluster(label=LabelReport(labelled_leaders=2)), reports(), "label", Severity.ERROR),
        (cluster(by_member={0: {"version": "0.2.0"}}), reports(), "versions", Severity.WARNING),
        (cluster(by_member={0: {"commit": "530d61d"}}), reports(), "versions", Severity.WARNING),
        (cluster(paused="new disks"), reports(), "pause", Severity.WARNING),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_problem_is_found_with_advice(seen, members_say, check, state):
    findings = list(check_members(seen, members_say))
    assert states(findings)[check] is state
    assert all(finding.advice for finding in findings if finding.state in (Severity.ERROR, Severity.WARNING))


@pytest.mark.parametrize(
    ("by_member", "members_say", "leaderless_s", "recovers"),
    [
        ({}, reports(), 90.0, False),
        ({0: {"slow_sync_ms": 300.0}}, reports(), 90.0, False),
        ({1: AWAY, 2: AWAY}, reports(), 90.0, False),
        ({1: AWAY, 2: AWAY | {"answered_s_ago": 0.0}}, reports(0), 90.0, False),
        ({1: AWAY, 2: AWAY}, reports(0), 9.0, False),
        ({1: AWAY, 2: AWAY}, reports(0), 90.0, True),
    ],
    ids=[
        *("a quorum is connected", "slow disks", "a quorum can be reached from here", "a quorum answers"),
        *("a restart", "a quorum is gone"),
    ],
)
def test_recovery_is_advised_only_if_quorum_is_gone(by_member, members_say, leaderless_s, recovers, snapshot):
    seen = cluster(by_member=by_member, leader=None, leaderless_s=leaderless_s)
    [leader] = [finding for finding in check_members(seen, members_say) if finding.check == "leader"]
    snapshot(leader.advice)
    assert ("raftq recover" in leader.advice) == recovers


def test_slow_disk_is_named_with_its_duration():
    seen = cluster(by_member={1: {"slow_sync_ms": 300.0}, 2: {"slow_sync_ms": 1234.0}})
    [disks] = [finding for finding in check_members(seen, reports()) if finding.check == "disks"]
    assert re.search(r"raftq-1.*300 ms.*raftq-2.*1\.2 s", disks.found)


def test_missing_label_is_explained_by_the_application(snapshot):
    findings = {each.check: each for each in check_members(cluster(label=LabelReport(labelled_leaders=0)), reports())}
    snapshot(findings["label"].advice)


@pytest.mark.parametrize(
    ("date_s", "began_s", "ended_s", "ahead_s"),
    [(100, 100.9, 101.2, 0), (100, 99.0, 109.0, 0), (107, 100.0, 101.5, 5.5), (100, 104.5, 104.6, -3.5)],
    ids=["whole seconds", "a slow answer", "ahead", "behind"],
)
def test_slow_response_is_not_a_wrong_clock(date_s, began_s, ended_s, ahead_s):
    assert clock_difference_s(date_s, began_s, ended_s) == ahead_s


def test_missing_voter_is_named_with_remaining_tolerance():
    seen = cluster(members=5, by_member={4: AWAY}, tolerates=1)
    [voters] = [finding for finding in check_members(seen, reports()) if finding.check == "voters"]
    assert re.search(r"raftq-4.*\b5\b.*\b1\b", voters.found)


@pytest.mark.parametrize(
    ("days", "state"),
    [(-1, Severity.ERROR), (0, Severity.ERROR), (3, Severity.WARNING), (13.9, Severity.WARNING), (90, Severity.OK)],
)
def test_certificate_is_reported_before_it_expires(days, state):
    assert check_expiry(days * DAY_S, 0.0).state is state


@dataclasses.dataclass
class Api:
    granted: object

    async def is_allowed(self, verb, resource, name=""):
        if isinstance(self.granted, Exception):
            raise self.granted
        return (verb, resource, name) not in self.granted


@pytest.fixture
def planned(tmp_path):
    flags = [
        "--name",
        "raftq-0",
        "--data",
        str(tmp_path),
        "--peers",
        "raftq-0=127.0.0.1:7400,raftq-1=nowhere.invalid:1",
    ]
    planned, _ = check_settings(flags)
    assert planned is not None
    return planned


class ConfigMaps:
    """A Kubernetes API that returns one ConfigMap, or an error."""

    def __init__(self, found):
        self._found = found

    async def get_config_map(self, name):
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
        assert resource == "endpointslices.discovery.k8s.io"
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


def test_local_agent_is_the_default_server(planned):
    assert _servers_to_ask(None, planned.config) == ["http://127.0.0.1:7480"]
    assert _servers_to_ask(["http://raftq"], planned.config) == ["http://raftq"]


def test_volume_check_leaves_no_files(tmp_path):
    assert [finding.check for finding in check_volume(tmp_path)] == ["volume", "disk"]
    assert list(tmp_path.iterdir()) == []


def test_missing_volume_is_an_error(tmp_path):
    tmp_path.rmdir()
    [finding] = check_volume(tmp_path)
    assert finding.state is Severity.ERROR
    assert "no such file or directory" in finding.found


async def test_unreachable_peer_is_named(planned):
    [names] = await check_dns(planned)
    [peers] = await check_peers(planned)
    assert (names.state, peers.state) == (Severity.ERROR, Severity.ERROR)
    assert "raftq-1" in names.found
    assert "raftq-1" in peers.found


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


def test_error_is_exit_code_1(raftq, monkeypatch):
    code, out, _ = raftq("doctor")
    assert code == 0
    assert re.search("✓  leader +.*a-0", out)
    code, out, _ = raftq(
        "doctor", "--json", "--", "--name", "a-0", "--data", "/nowhere", "--peers", "a-0=127.0.0.1:7400"
    )
    findings = {finding["check"]: finding["state"] for finding in json.loads(out)["findings"]}
    assert (code, findings["volume"], findings["leader"]) == (1, "error", "ok")


@pytest.mark.parametrize("has_agents", [True, False])
async def test_cause_that_kubernetes_knows_comes_instead_of_a_missing_answer(monkeypatch, has_agents):
    cause = Finding(Severity.ERROR, "image", "raftq-1: cannot be pulled")

    async def diagnose_release():
        return Diagnosis((cause,), has_agents)

    monkeypatch.setattr(doctor, "diagnose_release", diagnose_release)
    found = await doctor.examine(["http://127.0.0.1:1"], None, ())
    assert [each.check for each in found] == ["image", "settings"][: 1 + has_agents]
