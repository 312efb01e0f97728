"""`raftq demo --routing` with real agents."""

import asyncio
import json
import re
import signal
import socket
import sys

import aiohttp
import pytest

from raftq_k8s.cli.app import run
from raftq_k8s.cli.demo.failover import DemoReport
from raftq_k8s.cli.demo.local_cluster import HOST, LocalAgent
from tests.support import timeouts
from tests.support.agents.agent_process import running_command
from tests.support.agents.run_cluster import children
from tests.support.running_process import alive
from tests.support.waiting import until

pytestmark = pytest.mark.slow

WITHOUT_FENCING = """
import runpy, sys
from raftq_k8s.controllers.routing import label_rules
label_rules._fences = lambda observed, own, raft: iter(())
del sys.argv[:3]
runpy.run_module(sys.argv[0], run_name="__main__", alter_sys=True)
"""


@pytest.fixture
def broken_label_controller(monkeypatch):
    """Make each new leader label its pod without first removing the label from the other pods."""
    start = LocalAgent.start

    def start_broken(agent):
        agent.command_prefix = [sys.executable, "-c", WITHOUT_FENCING]
        start(agent)

    monkeypatch.setattr(LocalAgent, "start", start_broken)


@pytest.fixture
def users_cluster(monkeypatch, tmp_path):
    """Yield a listening socket to which the kubeconfig, the raftq settings and the proxy variables all point."""
    with socket.create_server((HOST, 0)) as listener:
        listener.setblocking(False)
        port = listener.getsockname()[1]
        url = f"http://{HOST}:{port}"
        kubeconfig = {
            "current-context": "own",
            "contexts": [{"name": "own", "context": {"cluster": "own", "user": "own"}}],
            "clusters": [{"name": "own", "cluster": {"server": url}}],
            "users": [{"name": "own", "user": {"token": "unused"}}],
        }
        (tmp_path / "kubeconfig").write_text(json.dumps(kubeconfig))
        variables = {
            **dict.fromkeys(("http_proxy", "HTTP_PROXY", "HTTPS_PROXY", "ALL_PROXY", "RAFTQ_SERVER"), url),
            **dict.fromkeys(("no_proxy", "NO_PROXY"), ""),
            "KUBECONFIG": str(tmp_path / "kubeconfig"),
            "KUBERNETES_SERVICE_HOST": HOST,
            "KUBERNETES_SERVICE_PORT": str(port),
            "RAFTQ_LABEL_KEY": "other",
        }
        for name, value in variables.items():
            monkeypatch.setenv(name, value)
        yield listener


def test_traffic_follows_the_leader_without_contacting_the_users_cluster(users_cluster, capsys):
    assert run(["demo", "--routing", "--json"]) == 0
    report = json.loads(capsys.readouterr().out)
    assert report.keys() > set(DemoReport.__struct_fields__)
    assert (report["kills"], report["lost"], report["most_labelled_at_once"]) == (1, 0, 1)
    assert report["acknowledged"] > 0
    assert len(report["responses"]) > 1
    with pytest.raises(BlockingIOError):
        users_cluster.accept()


def test_demo_fails_if_two_pods_are_labelled(broken_label_controller, capsys):
    assert run(["demo", "--routing", "--json"]) == 1
    output, errors = capsys.readouterr()
    assert output, errors
    report = json.loads(output)
    assert report["most_labelled_at_once"] > 1
    assert (report["lost"], report["duplicates"]) == (0, 0)


async def test_printed_addresses_respond_until_the_demo_is_terminated(tmp_path):
    async with (
        running_command("demo", "--routing", "--ui", TMPDIR=str(tmp_path)) as demo,
        aiohttp.ClientSession() as http,
        asyncio.timeout(3 * timeouts.CONDITION_S),
    ):

        async def contains(url, text):
            async with http.get(url) as response:
                return text in await response.text()

        output = (await demo.output.readuntil(b"/metrics")).decode()
        page, _, service, metrics = re.findall(r"http://\S+", output)
        assert await contains(page, "<html")
        assert await contains(metrics, "raftq_term")
        await until(lambda: contains(service, "raftq-"), "a pod to respond through the Service")
        await demo.output.readuntil(b"raftq_term")
        assert re.search(rb"raftq-0 .* (leader|follower|candidate) +\d", await demo.output.readuntil(b"raftq-1"))
        agents = children(demo.process.pid)
        demo.process.send_signal(signal.SIGTERM)
        ended = await demo.ended()
    assert (ended.code, ended.errors) == (0, "")
    assert not any(map(alive, agents))
    assert list(tmp_path.iterdir()) == []
