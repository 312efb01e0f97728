"""`raftq doctor` finds a proxy that a CPU limit slows down, or whose real metrics show that it refuses clients."""

import asyncio
from collections import Counter
from functools import partial
from types import SimpleNamespace

import pytest

from raftq_k8s.cli.common.findings import Severity
from raftq_k8s.cli.doctor.installation.snapshot import ReleaseSnapshot
from raftq_k8s.cli.doctor.proxy_limit import check_proxies
from raftq_k8s.kube import go_json
from raftq_k8s.kube.objects import Pod
from raftq_k8s.proxy.forwarder import DropReason
from raftq_k8s.proxy.metrics import respond
from tests.support.cli.fake_pods_api import pod
from tests.support.cli.stuck_objects import IMAGE, advised_values, diagnosis_of, findings, ready_pod, seen
from tests.support.kube.closed_port import closed_port

METRICS_PORT = 7481


def forwarder(port, connections, **dropped):
    counts = Counter({DropReason(reason): count for reason, count in dropped.items()})
    idle = {"destination": None, "accepted": 0, "closed_by_change": 0, "slowed": 0}
    return SimpleNamespace(port=port, connections=connections, slots=SimpleNamespace(limit=100), dropped=counts, **idle)


def remote(local_port):
    """Return a connection to a pod with a proxy, and to one without."""
    proxied = pod("raftq-0")
    proxied["spec"]["containers"].append(
        {"name": "proxy", "ports": [{"name": "proxy-metrics", "containerPort": METRICS_PORT}]}
    )

    async def forward(name, port):
        assert (name, port) == ("raftq-0", METRICS_PORT)
        return local_port

    return SimpleNamespace(
        setup_s=0.0, pods=[go_json.convert(each, Pod) for each in (proxied, pod("raftq-1"))], forward=forward
    )


@pytest.mark.parametrize(
    ("forwarders", "found"),
    [
        pytest.param([forwarder(80, 60), forwarder(443, 40, limit=7)], [Severity.WARNING], id="refusing"),
        pytest.param([forwarder(80, 20, limit=7)], [], id="has recovered"),
        pytest.param([forwarder(80, 95, unreachable=7)], [], id="nearly full"),
    ],
)
async def test_proxy_is_reported_while_it_refuses_clients(forwarders, found):
    async with await asyncio.start_server(partial(respond, forwarders, None), "127.0.0.1", 0) as server:
        findings = await check_proxies(remote(server.sockets[0].getsockname()[1]))
    assert [each.state for each in findings] == found


async def test_proxy_that_cannot_be_read_is_no_finding():
    with closed_port() as port:
        assert [await check_proxies(remote(each)) for each in (port, None)] == [[], []]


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


@pytest.mark.parametrize("cpu", [None, "0", "1", "1500m"])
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
    [finding] = diagnosis_of(ReleaseSnapshot(releases=(release,))).findings
    assert "proxy.resources" not in finding.advice
    assert "--resources limits.cpu=1" in finding.advice
