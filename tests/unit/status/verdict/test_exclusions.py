"""`raftq status` and `raftq doctor` give the remedy for members that are excluded for an old copy of a volume."""

import re
from copy import replace

import pytest

from raftq_k8s.api.cluster_view import Answer, StatusReport, summarize
from raftq_k8s.cli.common.findings import Severity
from raftq_k8s.cli.common.output import as_text
from raftq_k8s.cli.doctor.cluster import MemberTiming, check_members
from raftq_k8s.cli.status import draw
from raftq_k8s.node.status import MemberStatus
from raftq_k8s.status.verdict.facts import LabelReport
from tests.support.cli.cluster_views import cluster

NAMES = ("raftq-0", "raftq-1", "raftq-2")
REJECTING = {"ignored_messages": {"hello-stale-process": 1}}


def isolated_view(statuses, *, knows_addresses=True):
    """Return the view of raftq-0, which has long had no connection. `statuses` has the responses, by ordinal."""
    members = [
        MemberStatus(name, "5eed", "voter", name == NAMES[0], None, None, None, None, name if knows_addresses else None)
        for name in NAMES
    ]
    common = {"cluster": "c", "term": 3, "version": "0.13.0", "leaderless_ms": 90_000.0}
    answers = {NAMES[n]: Answer(0.0, StatusReport(NAMES[n], **common | each), members, ()) for n, each in statuses}
    return summarize(NAMES[0], answers, {}, 0.0, 0.0)


def advice(view):
    return " ".join(each.advice for each in check_members(view, {}))


@pytest.mark.parametrize(("kind", "remedy"), [("stale-process", "restart"), ("rolled-back", "docs/recovery.md")])
@pytest.mark.parametrize(("responding", "excluded"), [((0, 1, 2), (1, 2)), ((0, 1, 2), (0, 1)), ((0,), (0,))])
def test_excluded_members_get_their_own_remedy(kind, remedy, responding, excluded):
    view = isolated_view((n, {"fenced": kind, "waiting_for": "REASON"} if n in excluded else {}) for n in responding)
    leader = next(check_members(view, {}))
    assert remedy in leader.advice
    assert all(NAMES[n] in leader.advice for n in excluded)
    assert not any(word in advice(view) for word in ("network", "reachable", "raftq recover"))
    assert "REASON" in as_text(draw(view))


@pytest.mark.parametrize(("copy", "good"), [(0, 1), (1, 0)])
def test_quorum_that_lacks_an_old_copy_is_restored_by_the_missing_member_or_the_good_one(copy, good):
    view = isolated_view([(copy, {"fenced": "rolled-back"}), (good, {})])
    leader = next(check_members(view, {}))
    assert "(raftq-2)" in leader.advice
    assert re.findall(r"recover the quorum from ([^,]+)", advice(view)) == [NAMES[good]]
    assert "raftq recover" not in advice(replace(view, leaderless_s=30.0))


def test_good_member_is_recovered_beside_an_old_copy_and_an_empty_volume():
    view = isolated_view([(0, {"fenced": "rolled-back"}), (1, {}), (2, {"term": 0, "waiting_for": "REASON"})])
    assert re.findall(r"recover the quorum from ([^,]+)", advice(view)) == ["raftq-1"]


@pytest.mark.parametrize("leaderless_s", [30.0, 90.0])
@pytest.mark.parametrize(("responding", "copies"), [((0, 1, 2), (1, 2)), ((0,), (0,)), ((0, 1), (1,))])
@pytest.mark.parametrize("label", [LabelReport(), None], ids=["pods", "local"])
def test_volumes_are_kept_and_compared_if_a_member_is_rolled_back(responding, copies, leaderless_s, label):
    view = isolated_view((n, {"fenced": "rolled-back"} if n in copies else {}) for n in responding)
    leader = next(check_members(replace(view, leaderless_s=leaderless_s, label=label), {}))
    assert "keep all volumes" in leader.advice
    assert ("salvage DIR" in leader.advice, "without-kubernetes.md" in leader.advice) == (bool(label), not label)


def test_member_that_has_rejected_its_peers_names_the_restart():
    view = isolated_view([(0, REJECTING)], knows_addresses=False)
    assert "restart" in as_text(draw(view))
    assert "restart" in advice(view)
    assert not any(word in advice(view) for word in ("network", "raftq recover"))


def test_earlier_rejection_does_not_explain_the_loss_of_members_that_were_accepted_since():
    assert "raftq recover" in advice(isolated_view([(0, REJECTING)]))


def test_member_that_ignores_the_leader_is_reported_with_its_reason_instead_of_the_mtu():
    view = cluster(by_member={2: {"waiting_for": "REASON", "lag": 3, "last_seen_ms": 9000.0}})
    findings = check_members(view, dict.fromkeys(NAMES, MemberTiming(0.0)))
    assert [(each.state, each.advice) for each in findings if each.advice] == [(Severity.ERROR, "REASON")]
