"""`raftq doctor` warns of the archive of a rolled-back volume, and says how to copy and delete it."""

import shlex

from raftq_k8s.cli.common.findings import Severity
from raftq_k8s.cli.common.suggestions import KubeContext
from raftq_k8s.cli.doctor.cluster import check_members
from tests.support.cli.cluster_views import cluster
from tests.support.cli.stuck_objects import advised_steps

ARCHIVE = "/my data/archive/5eed-rolled-back"


def archive_findings(**member):
    findings = check_members(cluster(by_member={1: member}), {}, KubeContext("shop", context="prod"))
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
