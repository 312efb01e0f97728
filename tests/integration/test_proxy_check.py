"""Three agents and a real proxy: the verdict shows a proxy that cannot follow the agents."""

import pytest

from raftq_k8s.cli.common.agent_queries import fetch_cluster
from raftq_k8s.cli.demo.local_cluster import free_ports
from raftq_k8s.client import Client
from raftq_k8s.controllers.routing import proxy_check
from raftq_k8s.status.verdict.problems import PROXY_WITHOUT_LEADER
from raftq_k8s.status.verdict.traffic import TrafficState, judge_traffic
from tests.support.agents.agent_process import running_command
from tests.support.agents.three_agents import PODS, three_agents
from tests.support.certificate_shapes import NAME, ROOT, Issued, leaf, write_secret
from tests.support.waiting import until

TOKEN = "t" * 32


@pytest.mark.slow
@pytest.mark.parametrize("wrong", ["ca.crt", pytest.param("token", marks=pytest.mark.long)])
async def test_traffic_is_down_until_the_proxy_can_follow_the_agents(wrong, monkeypatch, tmp_path):
    monkeypatch.setattr(proxy_check, "INTERVAL_S", 0.05)
    monkeypatch.setattr(proxy_check, "TOLERANCE_S", 0.1)
    files = write_secret(tmp_path / "agents", [leaf(ROOT)], [ROOT])
    (token_file := tmp_path / "agents" / "token").write_text(TOKEN)
    settings = {"http_tls_cert": files.certificate, "http_tls_key": files.key, "http_tls_ca": files.ca}
    settings |= {"http_tls_server_name": NAME, "token_file": token_file, "auth_reads": "on"}
    settings = {name: str(value) for name, value in settings.items()}
    right = {"ca.crt": ROOT.pem, "token": TOKEN.encode()}
    for name, content in (right | {wrong: {"ca.crt": Issued("other").pem, "token": b"x" * 32}[wrong]}).items():
        (tmp_path / name).write_bytes(content)
    [metrics] = free_ports(1)
    arguments = ["proxy", "--listen=127.0.0.1:0", "--port=6379", "--close-after=1"]
    arguments += [f"--metrics-listen=127.0.0.1:{metrics}", f"--ca-file={tmp_path / 'ca.crt'}"]
    arguments += [f"--token-file={tmp_path / 'token'}"]

    async with three_agents(monkeypatch, tmp_path, dict.fromkeys(PODS, settings)) as cluster:
        (leader,) = await until(cluster.api.labelled, "a leader")
        follower = next(pod for pod in PODS if pod != leader)
        servers = {pod: f"https://{NAME}:{port}" for pod, port in cluster._ports.items()}
        for pod in PODS:  # they share the one proxy, so an election does not disturb the test
            cluster.api.pods[pod]["spec"] = {"containers": [{"name": "raftq-proxy", "args": arguments}]}
            cluster.api.touch(pod)
        async with Client(servers[follower], token=TOKEN, ca_file=files.ca) as client:

            async def verdict_is(state, *codes):
                view = await fetch_cluster(client)
                return (
                    judge_traffic(view).state is state and tuple(each.code for each in view.routing_problems) == codes
                )

            await until(lambda: verdict_is(TrafficState.OK), "a good verdict before the proxy starts", every_s=0.05)
            async with running_command(*arguments, "--json", f"--server={servers[leader]}") as proxy:
                assert await proxy.output.readline(), await proxy.ended()
                await until(lambda: verdict_is(TrafficState.DOWN, PROXY_WITHOUT_LEADER), "the outage", every_s=0.05)
                (tmp_path / wrong).write_bytes(right[wrong])
                await until(lambda: verdict_is(TrafficState.OK), "the repair", every_s=0.05)
