"""`raftq doctor` finds a proxy that refuses clients, from the metrics that the proxy really renders."""

import asyncio
from collections import Counter
from functools import partial
from types import SimpleNamespace

import pytest

from raftq_k8s.cli.common.findings import Severity
from raftq_k8s.cli.doctor.proxy_limit import check_proxies
from raftq_k8s.kube import go_json
from raftq_k8s.kube.objects import Pod
from raftq_k8s.proxy.forwarder import DropReason
from raftq_k8s.proxy.metrics import respond
from tests.support.cli.fake_pods_api import pod
from tests.support.kube.closed_port import closed_port

METRICS_PORT = 7481


def forwarder(port, connections, **dropped):
    counts = Counter({DropReason(reason): count for reason, count in dropped.items()})
    idle = {"destination": None, "accepted": 0, "closed_by_change": 0, "slowed": 0}
    return SimpleNamespace(port=port, connections=connections, limit=100, dropped=counts, **idle)


def remote(local_port):
    """Return a connection to a pod with a proxy, and to one without."""
    proxied = pod("raftq-0")
    proxied["spec"]["containers"].append(
        {"name": "proxy", "ports": [{"name": "proxy-metrics", "containerPort": METRICS_PORT}]}
    )

    async def forward(name, port):
        assert (name, port) == ("raftq-0", METRICS_PORT)
        return local_port

    return SimpleNamespace(pods=[go_json.convert(each, Pod) for each in (proxied, pod("raftq-1"))], forward=forward)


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
