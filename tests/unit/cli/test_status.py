"""`raftq status` shows the leader, how long it has led, and how many failures the cluster can tolerate."""

import io
import re
from copy import replace
from unittest.mock import AsyncMock

import msgspec
import pytest
from rich.console import Console

from raftq_k8s.api.cluster_view import Answer, StatusReport, summarize
from raftq_k8s.cli.app import run
from raftq_k8s.cli.common.output import as_text
from raftq_k8s.cli.status import _essentials, _json_fields, draw
from raftq_k8s.client import AgentStatus, Failover
from raftq_k8s.node.status import MemberStatus, RaftRole, TransferCause
from raftq_k8s.status.change_reasons import CHANGE_REASONS
from raftq_k8s.status.document_size import DocumentSize
from raftq_k8s.status.routing import Outage
from raftq_k8s.status.verdict.facts import HealthReport, LabelReport, RoutingProblem
from raftq_k8s.status.verdict.traffic import TrafficState, judge_traffic
from tests.support.cli.cluster_views import cluster

NOW_S = 1_700_000_000.0
LABELLED = LabelReport(leaders=("raftq-1",))


def status(member, **others):
    fields = {
        "cluster": "raftq-7f3c",
        "waiting_for": None,
        "role": RaftRole.LEADER if member == "raftq-1" else RaftRole.FOLLOWER,
        "term": 12,
        "leader": "raftq-1",
        "leader_http": "10.0.0.1:7480",
        "established": True,
        "caught_up": True,
        "leaderless_ms": 0.0,
        "commit_index": 1200,
        "applied_index": 1200,
        "last_index": 1200,
        "base_index": 492,
        "version": "0.2.0",
        "node": f"worker-{member[-1]}",
        "address": f"10.0.0.{member[-1]}",
        "voters": ("raftq-0", "raftq-1", "raftq-2"),
        "learners": (),
        "connected": (),
        "label": LABELLED,
    }
    return StatusReport(member=member, **(fields | others))


MEMBERS = (
    MemberStatus("raftq-0", "a", "voter", True, 1200, 0, 0.4, 21.0, "10.0.0.0:7480"),
    MemberStatus("raftq-1", "b", "voter", True, None, None, None, None, None),
    MemberStatus("raftq-2", "c", "voter", True, 1188, 12, 0.51, 33.0, "10.0.0.2:7480"),
)
FAILOVER = Failover(NOW_S - 11_520, "raftq-0", "raftq-1", 12, "connection-lost", 290.0)
OWN = {"raftq-0": status("raftq-0")}


def picture(members=MEMBERS, history=(FAILOVER,), own=OWN, width=80, **asked):
    statuses = {"raftq-1": status("raftq-1", **asked)} | own
    answers = {name: Answer(0.0, told, members, history) for name, told in statuses.items()}
    console = Console(file=io.StringIO(), width=width)
    console.print(draw(summarize("raftq-1", answers, {}, 0.0, NOW_S)))
    return "\n".join(line.rstrip() for line in console.file.getvalue().splitlines())


def away(*names):
    return tuple(replace(each, connected=each.name not in names) for each in MEMBERS)


def title(text):
    """Return the facts above the table, on one line."""
    return " · ".join(line.strip() for line in text.split("\n\n")[1].strip("\n").splitlines())


def test_healthy_cluster(snapshot):
    snapshot(picture(width=130, health=HealthReport(pod_ready=True, leader_endpoints=("raftq-1",))))


def test_node_is_kept_in_80_columns():
    assert "worker-1" in picture(health=HealthReport(True, True, ("raftq-1",)), commit="530d61d")


@pytest.mark.parametrize("width", [80, 60, 40])
def test_narrow_terminal_drops_last_columns(width):
    lines = picture(width=width).splitlines()
    assert max(map(len, lines)) <= width
    assert any(line.startswith(" ● raftq-1   leader") for line in lines)


@pytest.mark.parametrize("width", [40, 60, 72, 80])
def test_narrow_terminal_breaks_title_between_facts(width):
    assert title(picture(width=width)) == title(picture(width=200))


def test_tolerated_failures_are_shown(snapshot):
    snapshot(title(picture(away("raftq-0"))))
    assert "✗ raftq-0   away" in picture(away("raftq-0"))


def test_lost_quorum_is_shown(snapshot):
    snapshot(title(picture(away("raftq-0", "raftq-2"))))


def test_time_without_leader_is_shown(snapshot):
    text = title(picture(own={}, leader=None, leaderless_ms=12_000.0, leader_changes=1))
    assert "12 s" in text
    snapshot(text)


def test_time_without_leader_is_a_lower_bound_if_the_agent_has_never_seen_one():
    assert "at least 12 s" in title(picture(own={}, leader=None, leaderless_ms=12_000.0))


def test_duration_of_leadership_needs_the_same_term():
    assert "3 h 12 min" in title(picture())
    assert "3 h 12 min" not in title(picture(term=13))
    assert "raftq-1" in title(picture(term=13))


def test_pause_is_shown_with_reason():
    assert "new disks" in picture(paused="new disks")


def test_slow_disks_are_named():
    slow = {"raftq-0": status("raftq-0", slow_sync_ms=300.0)}
    assert re.search("raftq-0.*300 ms", picture(own=slow))


@pytest.mark.parametrize(("wait_ms", "tolerated"), [(9_000.0, "1 failure"), (10_000.0, "0 failures")])
def test_member_with_a_stalled_disk_does_not_count(wait_ms, tolerated):
    assert tolerated in title(picture(own={"raftq-0": status("raftq-0", disk_wait_ms=wait_ms)}))


def test_stalled_disks_of_a_majority_are_named(snapshot):
    stalled = {"disk_wait_ms": 45_000.0, "slow_sync_ms": 45_000.0}
    snapshot(title(picture(own={"raftq-0": status("raftq-0", **stalled)}, **stalled)))


def test_candidate_with_a_stalled_disk_does_not_hide_the_leader():
    candidate = status("raftq-0", role=RaftRole.CANDIDATE, term=13, leader=None, disk_wait_ms=45_000.0)
    assert "leader raftq-1" in title(picture(own={"raftq-0": candidate}))


def test_size_of_the_document_is_shown():
    assert re.search(r"25%.*16\.0 MiB.*64\.0 MiB.*1,200", picture(document=DocumentSize(16 << 20, 64 << 20, 1200)))


def test_empty_document_adds_nothing():
    assert picture(document=DocumentSize(len("{}"), 64 << 20, 0)) == picture(document=None)


def test_size_is_that_of_the_most_recent_copy():
    followers = {
        "raftq-0": status("raftq-0", applied_index=900, document=DocumentSize(90, 100, 1)),
        "raftq-2": status("raftq-2", applied_index=1100, document=DocumentSize(30, 100, 1)),
    }
    assert "70%" in picture(own=followers, document=DocumentSize(70, 100, 1))


def test_piped_watch_ignores_the_size_until_the_document_is_nearly_full():
    small, larger, nearly_full = (_essentials(cluster(document=DocumentSize(size, 100, 1))) for size in (10, 79, 80))
    assert small == larger != nearly_full


def test_agent_without_cluster_says_what_it_waits_for(snapshot):
    text = picture((), (), {}, cluster=None, leader=None, waiting_for="waiting for raftq-2 to be present")
    snapshot(text)
    assert "raftq-1: waiting for raftq-2 to be present" in text


def test_unconfirmed_label_is_pending():
    assert "pending" in picture(label=LabelReport(pending=True))


def test_label_and_node_are_shown_only_for_pods(snapshot):
    header = picture(own={}, label=None, node=None, width=130).splitlines()[5]
    snapshot(" ".join(header.split()))


def test_commit_is_shown_beside_the_version():
    assert "0.2.0 (530d61d)" in picture(own={"raftq-0": status("raftq-0", commit="530d61d")}, width=130)


def test_fast_transfer_is_shown_in_milliseconds(snapshot):
    history = (Failover(NOW_S - 60, "raftq-0", "raftq-1", 3, "transfer", 9.9),)
    last = picture(history=history, width=100).strip().splitlines()[-1]
    assert re.search(r"9\.9 ms.*raftq-0 → raftq-1", last)
    snapshot(last)


def test_first_leader_is_not_a_failover():
    assert picture(history=(Failover(NOW_S, None, "raftq-1", 1, "first", 900.0),)) == picture(history=())


def test_unready_leader_is_shown_above_the_members(snapshot):
    health = HealthReport(
        pod_ready=False, leader_endpoints=(), handover_blocked="no-successor", outage=Outage(75, False)
    )
    own = {"raftq-0": status("raftq-0", health=HealthReport(pod_ready=True, application_healthy=False))}
    text = picture(own=own, health=health)
    snapshot(text)
    assert re.search(r"raftq-0 +follower +yes +unhealthy.*\n.*raftq-1 +leader +no +-.*\n.*raftq-2 +follower +- ", text)


def test_routing_problem_of_a_later_release_is_shown_as_text():
    assert "Some [new] problem." in as_text(
        draw(cluster(routing_problems=(RoutingProblem("x", "Some [new] problem."),)))
    )


@pytest.mark.parametrize(
    "changed",
    [
        cluster(routing_problems=(RoutingProblem("no-leader-endpoint", "None."),)),
        cluster(by_member={1: {"pod_ready": False}}),
        cluster(label_holder="raftq-0"),
        cluster(leader_endpoints=("raftq-1",)),
        cluster(by_member={1: {"application_healthy": False}}),
    ],
)
def test_watch_prints_again_when_health_changes(changed):
    assert _essentials(changed) != _essentials(cluster())


def test_last_failover_has_its_cause():
    history = (Failover(NOW_S - 60, "raftq-0", "raftq-1", 3, "transfer", 9.9, "pod-not-ready"),)
    assert CHANGE_REASONS[TransferCause.POD_NOT_READY].text in picture(history=history, width=200)


def test_election_that_no_member_saw_has_no_duration():
    history = (Failover(NOW_S - 60, "raftq-3", "raftq-1", 3, "unknown", 26_000.0),)
    assert "took an unknown time" in picture(history=history, width=200)


def test_election_before_a_restart_of_all_agents_is_not_shown_as_the_last():
    earlier = Failover(NOW_S - 600, "raftq-0", "raftq-2", 2, "transfer", 9.9, "pod-not-ready")
    after_restart = Failover(NOW_S - 60, None, "raftq-1", 3, "first", 900.0)
    assert "→" in picture(history=(earlier,), width=200)
    assert "→" not in picture(history=(earlier, after_restart), width=200)


def test_client_receives_every_field_of_the_health_report():
    sent = status("raftq-0", health=HealthReport(False, True, ("raftq-1",), "paused", Outage(3.0, True)))
    received = msgspec.json.decode(msgspec.json.encode(sent), type=AgentStatus)
    assert msgspec.convert(received, StatusReport, from_attributes=True).health == sent.health


def test_no_failure_tolerance_is_claimed_without_a_leader():
    assert "tolerates" in title(picture())
    assert "tolerates" not in title(picture(own={}, leader=None, leaderless_ms=12_000.0))


def test_unknown_time_without_a_leader_is_not_shown():
    assert "no leader ·" in as_text(draw(replace(cluster(), leader=None, leaderless_s=0.0)))


def test_agent_that_is_cut_off_says_that_the_others_may_have_a_quorum():
    view = cluster()
    members = tuple(each if each.name == view.asked else replace(each, role="away") for each in view.members)
    cut_off = replace(view, leader=None, tolerates=-1, members=members, version="0.3.0")
    assert "may still have a quorum" in as_text(draw(cut_off))
    assert "may still have a quorum" not in as_text(draw(replace(cut_off, members=view.members)))
    assert "may still have a quorum" not in as_text(draw(replace(cut_off, version=None))), "built from the pods only"


def test_holder_of_the_label_is_named(snapshot):
    held = cluster(leader=None, leaderless_s=4.0, tolerates=-1, label_holder="raftq-2", leader_endpoints=("raftq-2",))
    text = as_text(draw(held)).splitlines()[1]
    assert "raftq-2" in text
    snapshot(text)


MET = {"raftq-2": "raftq-91ab"}


def view_from(asked, members, problems=None, **statuses):
    """Return what `asked` reports. `statuses` has further fields for raftq-0 (`follower`) and raftq-1 (`leader`)."""
    told = status("raftq-0", **statuses.get("follower", {})), status("raftq-1", **statuses.get("leader", {}))
    answers = {each.member: Answer(0.0, each, members, ()) for each in told}
    return summarize(asked, answers, problems or {}, 0.0, NOW_S)


def run_status(monkeypatch, capsys, view, *options):
    monkeypatch.setattr("raftq_k8s.cli.status.fetch_cluster", AsyncMock(return_value=view))
    monkeypatch.setenv("COLUMNS", "200")
    return run(["status", *options]), capsys.readouterr().out


@pytest.mark.parametrize("asked", ["raftq-0", "raftq-1"])
@pytest.mark.parametrize("witness", ["leader", "follower"])
def test_two_clusters_are_named_whichever_member_is_asked(monkeypatch, capsys, asked, witness):
    view = view_from(asked, away("raftq-2"), **{witness: {"other_clusters": MET}})
    code, text = run_status(monkeypatch, capsys, view)
    assert code == 1
    assert re.search("raftq-7f3c.*raftq-0, raftq-1.*raftq-91ab.*raftq-2", text.strip().splitlines()[0])
    code, text = run_status(monkeypatch, capsys, view, "--json")
    (problem,) = msgspec.json.decode(text)["routing_problems"]
    assert (code, problem["code"]) == (1, "several-clusters")
    assert re.search("raftq-7f3c.*raftq-91ab", problem["message"])


@pytest.mark.parametrize("asked", ["raftq-0", "raftq-1"])
def test_replaced_cluster_is_a_failure_with_the_way_back(monkeypatch, capsys, asked):
    view = view_from(asked, MEMBERS, leader={"replaced_by": "raftq-91ab", "waiting_for": "kubectl patch"})
    code, text = run_status(monkeypatch, capsys, view)
    assert (code, "raftq-91ab" in text, "kubectl patch" in text) == (1, True, True)
    assert judge_traffic(view).state is TrafficState.DOWN


@pytest.mark.parametrize(
    ("members", "problems"), [(MEMBERS, {}), (away("raftq-2"), {"raftq-0": "no response"})], ids=["joined", "outdated"]
)
def test_past_meeting_with_another_cluster_is_no_fault(monkeypatch, capsys, members, problems):
    view = view_from("raftq-1", members, problems, follower={"other_clusters": MET})
    code, text = run_status(monkeypatch, capsys, view)
    assert (code, "raftq-91ab" in text, view.routing_problems) == (0, False, ())


@pytest.mark.parametrize(("asked", "waiting"), [("raftq-0", "leader"), ("raftq-1", "follower")])
def test_reason_of_a_connected_member_is_shown(asked, waiting):
    assert "REASON" in as_text(draw(view_from(asked, MEMBERS, **{waiting: {"waiting_for": "REASON"}})))


def test_json_keeps_its_fields(snapshot):
    snapshot("\n".join(_json_fields(cluster(leader_endpoints=(), outage=Outage(3.0, False)))))
