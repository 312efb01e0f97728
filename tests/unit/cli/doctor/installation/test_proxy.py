"""`raftq doctor` warns about a CPU limit that slows down the proxy."""

import pytest

from raftq_k8s.cli.common.findings import Severity
from raftq_k8s.cli.doctor.installation.diagnosis import diagnose
from raftq_k8s.cli.doctor.installation.snapshot import ReleaseSnapshot
from tests.support.cli.stuck_objects import IMAGE, SHOP, advised_values, findings, ready_pod, seen


def pods(cpu, image=IMAGE, port="proxy-metrics"):
    """Return three ready pods in which the agent has a low CPU limit, and a second container has the limit `cpu`."""
    agent = {"name": "agent", "image": IMAGE, "resources": {"limits": {"cpu": "200m"}}}
    limits = {"memory": "512Mi"} | ({"cpu": cpu} if cpu else {})
    other = {"name": "proxy", "image": image, "ports": [{"name": port}], "resources": {"limits": limits}}
    return [ready_pod(number) | {"spec": {"containers": [agent, other]}} for number in range(3)]


@pytest.mark.parametrize("cpu", ["100m", "999m"])
def test_limit_below_one_core_gives_one_warning_for_all_pods(cpu):
    [finding] = findings(pods(cpu))
    assert (finding.state, finding.check) == (Severity.WARNING, "cpu")
    assert cpu in finding.found


@pytest.mark.parametrize("cpu", [None, "1", "1500m"])
def test_proxy_that_may_use_a_whole_core_gives_no_warning(cpu):
    assert findings(pods(cpu)) == ()


@pytest.mark.parametrize("other", [{"image": "envoy"}, {"port": "web"}])
def test_limit_of_another_container_gives_no_warning(other):
    assert findings(pods("100m", **other)) == ()


def test_subchart_gets_the_name_of_the_helm_value_but_no_lines():
    [finding] = findings(pods("100m"), helm_release="parent")
    assert "proxy.resources" in finding.advice
    assert advised_values(finding.advice) is None


def test_sidecar_gets_no_helm_value():
    [release] = seen(pods("100m")).releases
    release.statefulset.metadata.labels["raftq.io/sidecar"] = "raftq"
    [finding] = diagnose(ReleaseSnapshot(releases=(release,)), SHOP).findings
    assert "proxy.resources" not in finding.advice
    assert "--resources limits.cpu=1" in finding.advice
