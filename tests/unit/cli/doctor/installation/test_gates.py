"""`raftq doctor` names the readiness gate that keeps a pod unready."""

import pytest

from raftq_k8s.cli.common.findings import Severity
from tests.support.cli.stuck_objects import condition, findings, ready_pod

AWS, GKE = "target-health.elbv2.k8s.aws/k8s-shop-raftq-5eed", "cloud.google.com/load-balancer-neg-ready"


def gated_pod(number, statuses):
    """Return an unready pod with ready containers. `statuses` has each gate's status, or `None` if it has none."""
    pod = ready_pod(number)
    pod["spec"]["readinessGates"] = [{"conditionType": each} for each in statuses]
    pod["status"]["conditions"][0] |= {"status": "False", "reason": "ReadinessGatesNotReady"}
    pod["status"]["conditions"] += [condition(gate, status) for gate, status in statuses.items() if status is not None]
    return pod


@pytest.mark.parametrize(("gate", "status"), [(AWS, "False"), (AWS, None), (GKE, "")])
def test_gate_of_a_load_balancer_is_named_once_for_all_followers(gate, status):
    [finding] = findings([ready_pod(0), gated_pod(1, {gate: status}), gated_pod(2, {gate: status})])
    assert (finding.state, finding.check) == (Severity.ERROR, "gate")
    assert finding.found.startswith("raftq-1, raftq-2: ")
    assert gate in finding.found
    assert "expose.md#use-a-cloud-load-balancer" in finding.advice


def test_load_balancer_is_not_blamed_for_another_gate():
    [finding] = findings([gated_pod(0, {AWS: "True", "example.org/warm": "False"})])
    assert (finding.check, "example.org/warm" in finding.found, AWS in finding.found) == ("ready", True, False)
