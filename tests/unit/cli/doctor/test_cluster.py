"""Each problem of the cluster is reported with advice.

`raftq doctor` warns of the archive of a rolled-back volume, and says how to copy and delete it.
"""

import re
import shlex
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from raftq_k8s.api.cluster_view import StatusReport
from raftq_k8s.cli.common.findings import Severity
from raftq_k8s.cli.common.suggestions import KubeContext, select
from raftq_k8s.cli.doctor import cluster as checks
from raftq_k8s.cli.doctor.cluster import MemberTiming, check_members, clock_difference_s, read_timing
from raftq_k8s.client.errors import ProblemDetails, RequestRejected, TokenUnreadable, Unauthorized, Unreachable
from raftq_k8s.raft.types import MemberId
from raftq_k8s.status.change_reasons import describe_change
from raftq_k8s.status.document_size import DocumentSize
from raftq_k8s.status.node import Failover
from raftq_k8s.status.verdict.facts import LabelReport
from tests.support.cli.cluster_views import cluster
from tests.support.cli.stuck_objects import advised_steps

BLANK = {"term": None, "waiting_for": "waiting to be added to the cluster"}
AWAY = {"role": "away", "answered_s_ago": None}
ARCHIVE = "/my data/archive/5eed-rolled-back"


def reports(*members, **fields):
    """Of raftq-0 with these fields, and of the others."""
    healthy = {MemberId(f"raftq-{number}"): MemberTiming(0.0) for number in members or range(3)}
    return healthy | {MemberId("raftq-0"): healthy["raftq-0"]._replace(**fields)}


def states(findings):
    return {finding.check: finding.state for finding in findings}


def stall_findings(stalled_s_ago, timeout_s=1.0, uptime_s=1000):
    """Check raftq-0."""
    metrics = f"raftq_minimum_election_timeout_seconds {timeout_s}\n"
    metrics += "process_start_time_seconds 1.7e+09\n"
    status = StatusReport(MemberId("raftq-0"), stalled_s_ago=stalled_s_ago)
    timings = reports() | {status.member: read_timing(status, metrics, 0.0, 1.7e9 + uptime_s)}
    return [each for each in check_members(cluster(), timings) if each.check == "stalls"]


@pytest.mark.parametrize(
    ("stalled_s_ago", "expected"),
    [(10, [Severity.WARNING]), (400, []), (None, [])],
    ids=["recent", "long ago", "never"],
)
def test_only_a_recent_stall_is_a_warning(stalled_s_ago, expected):
    assert [each.state for each in stall_findings(stalled_s_ago)] == expected


@pytest.mark.parametrize(
    ("age", "is_reported"),
    [("12.5", True), ("4e-05", True), ("400.0", False), (None, False)],
    ids=["recent", "just now", "long ago", "never"],
)
def test_only_a_recently_refused_write_is_a_warning(age, is_reported):
    metrics = f"raftq_unauthorized_write_age_seconds {age}\n" if age else ""
    timing = read_timing(StatusReport(MemberId("raftq-1")), metrics, 0.0, 1.7e9)
    found = [each for each in check_members(cluster(), reports() | {"raftq-1": timing}) if each.check == "writes"]
    assert [(each.state, "raftq-1" in each.found) for each in found] == [(Severity.WARNING, True)] * is_reported


def test_stall_during_the_start_is_not_reported():
    assert stall_findings(stalled_s_ago=100, uptime_s=110) == []


@pytest.mark.parametrize(("timeout_s", "is_offered"), [(0.4, True), (1.0, False)])
def test_steady_profile_is_offered_only_instead_of_the_fast_one(timeout_s, is_offered):
    [finding] = stall_findings(stalled_s_ago=10, timeout_s=timeout_s)
    assert ("steady" in finding.advice) == is_offered


@pytest.mark.parametrize(("pod_ready", "elected_in_term"), [(True, 4), (False, 4), (None, 3)])
def test_leader_is_named_with_its_readiness_and_its_own_election(pod_ready, elected_in_term):
    change = Failover(100.0, "raftq-2", "raftq-0", elected_in_term, "transferred", 26.0, "requested")
    seen = cluster(by_member={0: {"pod_ready": pod_ready}}, at=113.0, last_failover=change)
    [text] = [each.found for each in check_members(seen, reports()) if each.check == "leader"]
    assert ("ready" in text) == bool(pod_ready)
    assert ("13 s" in text and describe_change(change) in text) == (elected_in_term == seen.term)


def test_healthy_cluster_needs_nothing():
    findings = list(check_members(cluster(), reports()))
    assert {finding.state for finding in findings} == {Severity.OK}
    assert not any(finding.advice for finding in findings)


@pytest.mark.parametrize(
    ("seen", "members_say", "check", "state"),
    [
        (cluster(leader=None, leaderless_s=9.0), reports(), "leader", Severity.ERROR),
        (cluster(by_member={2: AWAY}, tolerates=0), reports(), "voters", Severity.ERROR),
        (cluster(asked="raftq-3", waiting_for="raftq-3 was removed"), reports(), "cluster", Severity.ERROR),
        (cluster(members=2), reports(), "voters", Severity.WARNING),
        (cluster(by_member={2: {"lag": 50_000}}), reports(), "lag", Severity.WARNING),
        (cluster(), reports(0), "http", Severity.SKIPPED),
        (cluster(), reports(clock_ahead_s=-7.0), "clocks", Severity.WARNING),
        (cluster(by_member={0: {"volume_full": True}}), reports(), "volumes", Severity.ERROR),
        (
            cluster(by_member={0: {"other_clusters": {"raftq-1": "other"}}, 1: AWAY}),
            reports(),
            "clusters",
            Severity.ERROR,
        ),
        (cluster(by_member={0: {"slow_sync_ms": 300.0}}), reports(), "disks", Severity.WARNING),
        (cluster(document=DocumentSize(800, 1000, 5)), reports(), "document", Severity.WARNING),
        (cluster(), reports(stalled_s_ago=3.0), "stalls", Severity.WARNING),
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


def test_voter_of_another_cluster_is_not_treated_as_lost():
    seen = cluster(by_member={0: {"other_clusters": {"raftq-1": "91ab"}}, 1: AWAY}, tolerates=0)
    findings = {each.check: each for each in check_members(seen, reports())}
    assert "91ab (raftq-1)" in findings["clusters"].found
    assert "members remove" not in findings["voters"].advice


def test_archive_is_named_wherever_a_volume_seems_lost():
    empty = checks.require_cluster(cluster(cluster=None, waiting_for="waiting"))
    survivor = next(check_members(cluster(leader=None, leaderless_s=90.0, by_member={1: BLANK, 2: BLANK}), reports()))
    assert all("#archived-volumes" in each.advice for each in (empty, survivor))


def test_versions_are_listed_oldest_first():
    seen = cluster(by_member={0: {"version": "0.10.0"}, 1: {"version": "0.9.0"}})
    [finding] = (each for each in check_members(seen, reports()) if each.check == "versions")
    assert re.findall(r"\d+\.\d+\.\d+", finding.found) == ["0.1.0", "0.9.0", "0.10.0"]


@pytest.mark.parametrize(
    ("by_member", "members_say", "leaderless_s", "recovers"),
    [
        ({}, reports(), 90.0, False),
        ({0: {"slow_sync_ms": 300.0}}, reports(), 90.0, False),
        ({1: AWAY, 2: AWAY}, reports(), 90.0, False),
        ({1: AWAY, 2: AWAY | {"answered_s_ago": 0.0}}, reports(0), 90.0, False),
        ({1: AWAY, 2: AWAY}, reports(0), 9.0, False),
        ({1: AWAY, 2: AWAY}, reports(0), 90.0, True),
        ({1: BLANK}, reports(), 90.0, False),
        ({1: BLANK, 2: BLANK}, reports(), 90.0, True),
    ],
    ids=[
        *("a quorum is connected", "slow disks", "a quorum can be reached from here", "a quorum answers"),
        *("a restart", "a quorum is gone", "one volume is lost", "two volumes are lost"),
    ],
)
def test_recovery_is_advised_only_if_quorum_is_gone(by_member, members_say, leaderless_s, recovers, snapshot):
    seen = cluster(by_member=by_member, leader=None, leaderless_s=leaderless_s)
    [leader] = [finding for finding in check_members(seen, members_say) if finding.check == "leader"]
    snapshot(leader.advice)
    assert ("raftq recover" in leader.advice) == recovers


@pytest.mark.parametrize(
    ("second", "ineligible", "remedy"),
    [
        ({}, ["raftq-1"], "wait for them"),
        ({"volume_full": True}, [], "wait for them"),
        ({}, ["raftq-0", "raftq-1"], "nofailover"),
        ({"role": "away", "volume_full": True, "waiting_for": "stopped"}, [], "space on raftq-1"),
    ],
    ids=["one may lead", "full but voting", "none may lead", "stopped on a full volume"],
)
def test_waiting_is_advised_only_if_the_surviving_voters_can_elect_a_leader(second, ineligible, remedy):
    seen = cluster(by_member={1: second, 2: AWAY}, leader=None, leaderless_s=90.0)
    leader = next(check_members(seen, reports(0, 1), ineligible=ineligible))
    assert remedy in leader.advice
    assert "raftq recover" not in leader.advice


@pytest.mark.parametrize("size", [DocumentSize(799, 1000, 5), None], ids=["below 80%", "unknown"])
def test_document_is_not_mentioned_unless_it_is_nearly_full(size):
    assert "document" not in states(check_members(cluster(document=size), reports()))


def test_advice_for_a_nearly_full_document_names_the_chart_value():
    findings = check_members(cluster(document=DocumentSize(800, 1000, 5)), reports())
    assert ["expireKeys" in each.advice for each in findings if each.check == "document"] == [True]


def test_slow_disk_is_named_with_its_duration():
    seen = cluster(by_member={1: {"slow_sync_ms": 300.0}, 2: {"slow_sync_ms": 1234.0}})
    [disks] = [finding for finding in check_members(seen, reports()) if finding.check == "disks"]
    assert re.search(r"raftq-1.*300 ms.*raftq-2.*1\.2 s", disks.found)


def test_labels_that_were_not_counted_are_not_reported_as_one_leader():
    def found(count):
        findings = check_members(cluster(label=LabelReport(labelled_leaders=count)), reports())
        return next(each.found for each in findings if each.check == "label")

    assert found(None) != found(1)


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
    assert re.findall(r"raftq-\d|\d", voters.found) == ["1", "5", "raftq-4", "1"]


@pytest.mark.parametrize(("tolerates", "is_advised"), [(0, True), (-1, False)])
def test_removal_of_a_voter_is_advised_only_with_a_quorum(tolerates, is_advised):
    seen = cluster(by_member={2: AWAY}, tolerates=tolerates)
    [voters] = [finding for finding in check_members(seen, reports()) if finding.check == "voters"]
    assert ("members remove" in voters.advice) == is_advised


@pytest.mark.parametrize(("tolerates", "is_advised"), [(0, True), (-1, False)])
def test_lost_voter_of_a_statefulset_is_replaced_instead_of_removed(tolerates, is_advised):
    seen = cluster(by_member={0: {"pod_ready": True}, 2: AWAY}, tolerates=tolerates)
    [voters] = [finding for finding in check_members(seen, reports()) if finding.check == "voters"]
    assert "members remove" not in voters.advice
    assert ("#one-volume-is-lost" in voters.advice) == is_advised


def test_view_from_the_pods_reports_the_missing_label_and_no_duration():
    leader = next(check_members(cluster(leader=None, version=None), {}))
    assert (leader.state, "label" in leader.found, "0 s" in leader.found) == (Severity.ERROR, True, False)


def test_missing_cluster_id_without_a_reason_does_not_print_none():
    assert "None" not in checks.require_cluster(cluster(cluster=None)).found


@pytest.mark.parametrize(
    ("error", "remote", "options"),
    [
        (Unreachable("refused"), None, ["--server", "--namespace"]),
        (Unreachable("refused"), SimpleNamespace(with_agent_urls=str), []),
        (TokenUnreadable("empty"), None, ["--token-file"]),
        (Unauthorized("wrong", ProblemDetails("urn:raftq:problem:invalid-token")), None, ["--token-file"]),
        (Unauthorized("host", ProblemDetails("urn:raftq:problem:forbidden")), None, []),
        (RequestRejected("use https", ProblemDetails("urn:raftq:problem:tls-required")), None, []),
        (RequestRejected("not found", ProblemDetails(status=404)), None, ["--server", "--namespace"]),
    ],
    ids=["direct", "kubeconfig", "token file", "wrong token", "forbidden", "refused by raftq", "another server"],
)
async def test_failed_request_names_only_the_options_that_can_help(monkeypatch, error, remote, options):
    async def fetch(client):
        raise error

    monkeypatch.setattr(checks, "fetch_cluster", fetch)
    assert re.findall("--[a-z-]+", (await checks.fetch_view(None, remote)).advice) == options


@pytest.mark.parametrize("known", [{"leaderless_s": 9.0}, {"version": None}], ids=["from an agent", "from the pods"])
def test_held_label_is_named_and_still_an_error(known):
    leader = next(check_members(cluster(leader=None, label_holder="raftq-2", **known), reports()))
    assert (leader.check, leader.state, "raftq-2" in leader.found) == ("leader", Severity.ERROR, True)


STALLED = {"disk_stalled_s": 45.0, "slow_sync_ms": 45_000.0}
SILENT = {"lag": 1, "last_seen_ms": 700.0}


def problems(seen, timeout_s=0.4):
    findings = check_members(seen, reports(election_timeout_s=timeout_s))
    return [each for each in findings if each.state is not Severity.OK]


def test_stalled_disk_is_one_error_that_names_its_member():
    [finding] = problems(cluster(by_member={1: STALLED | SILENT}, tolerates=0))
    assert (finding.check, finding.state) == ("disks", Severity.ERROR)
    assert re.findall(r"raftq-\d", finding.found) == ["raftq-1"]


@pytest.mark.parametrize(
    ("disks", "is_offered"),
    [({}, True), ({0: STALLED}, False), ({1: STALLED}, False), ({0: {"slow_sync_ms": 3000.0}}, False)],
    ids=["working disks", "stalled leader", "stalled follower", "leader that has begun to wait"],
)
def test_removal_is_not_offered_if_a_disk_may_keep_the_voter_away(disks, is_offered):
    found = problems(cluster(5, by_member=disks | {2: AWAY}, tolerates=0))
    assert any("members remove" in each.advice for each in found) == is_offered


@pytest.mark.parametrize(
    ("member", "timeout_s", "is_named"),
    [
        pytest.param(SILENT, 0.4, True, id="silent"),
        pytest.param(SILENT, 1.0, False, id="within a longer timeout"),
        pytest.param(SILENT, None, False, id="unknown timeout"),
        pytest.param(SILENT | {"last_seen_ms": 20.0}, 0.4, False, id="catching up"),
        pytest.param(SILENT | {"lag": 0}, 0.4, False, id="nothing to store"),
        pytest.param(SILENT | {"volume_full": True}, 0.4, False, id="full disk"),
        pytest.param(SILENT | AWAY, 0.4, False, id="disconnected"),
    ],
)
def test_mtu_is_named_for_a_connected_member_that_stores_nothing(member, timeout_s, is_named):
    found = problems(cluster(by_member={2: member}), timeout_s)
    assert any("raftq-2" in each.found and "MTU" in each.advice for each in found) == is_named


async def test_member_that_stores_nothing_is_found_just_after_it_has_reconnected(monkeypatch):
    monkeypatch.setattr(checks, "_SECOND_LOOK_S", 0)
    monkeypatch.setattr(checks, "fetch_timing", AsyncMock(return_value=MemberTiming(0.0, election_timeout_s=0.4)))
    monkeypatch.setattr(checks, "fetch_view", AsyncMock(return_value=cluster(by_member={2: SILENT})))
    findings = await checks.check_cluster(cluster(by_member={2: {"lag": 1}}), None)
    assert states(findings)["replication"] is Severity.WARNING


@pytest.mark.parametrize(
    ("reasons", "cause", "age_s", "is_reported"),
    [
        pytest.param(["silent", "quorum-lost", "deposed", "connection-lost"], None, 20, True, id="repeated"),
        pytest.param(["unknown"] * 4, None, 20, True, id="frozen agents"),
        pytest.param(["silent"] * 9, None, 400, False, id="long ago"),
        pytest.param(["first", *["connection-lost"] * 3, *["transfer"] * 9], None, 20, False, id="a few crashes"),
        pytest.param(["connection-lost"] * 9, "shutdown", 20, False, id="rollouts"),
    ],
)
def test_only_repeated_recent_unplanned_elections_are_a_warning(reasons, cause, age_s, is_reported):
    changes = [Failover(0.0, "raftq-1", "raftq-0", term, each, 500.0, cause) for term, each in enumerate(reasons)]
    found = problems(cluster(at=age_s, failovers=tuple(changes)))
    assert states(found) == ({"elections": Severity.WARNING} if is_reported else {})


def archive_findings(**member):
    select(KubeContext("shop", context="prod"))
    findings = check_members(cluster(by_member={1: member}), {})
    return [each for each in findings if each.check == "archives"]


def test_member_without_an_archive_gives_no_finding():
    assert archive_findings() == []


def test_advice_copies_and_deletes_the_archive_in_the_running_pod():
    [finding] = archive_findings(rolled_back_archives=(ARCHIVE,), pod_ready=True)
    assert finding.state is Severity.WARNING
    copy, delete = map(shlex.split, advised_steps(finding.advice))
    assert copy[:6] == ["kubectl", "--context", "prod", "--namespace", "shop", "cp"]
    assert copy[-2:] == [f"raftq-1:{ARCHIVE}", "./raftq-1-5eed-rolled-back"]
    assert delete[5:] == ["exec", "raftq-1", "--container", "agent", "--", "rm", "-r", ARCHIVE]


def test_advice_outside_kubernetes_needs_no_kubectl():
    [finding] = archive_findings(rolled_back_archives=(ARCHIVE,))
    assert ARCHIVE in finding.found
    assert "kubectl" not in finding.advice
