"""Agents as processes, with TLS on the HTTP API."""

import asyncio
import json

from aiohttp import ClientSession

from raftq_k8s.agent.startup_tasks import FencedVolume, write_fenced_volume
from raftq_k8s.cli.demo.local_cluster import LocalCluster
from raftq_k8s.storage.offline import ARCHIVE_FOLDER
from tests.support.agents.agent_process import fails_to_start
from tests.support.agents.http_tls import HttpCertificate
from tests.support.waiting import until


async def test_hardened_agents_query_each_other_and_archive_a_rolled_back_volume(tmp_path):
    certificate = HttpCertificate(tmp_path / "tls")
    arguments = ["--profile", "steady", *certificate.arguments(only=True), "--auth-reads", "on"]
    for option in "token-file", "admin-token-file", "metrics-token-file":
        (tmp_path / option).write_text(f"secret-of-{option}")
        arguments += [f"--{option}", str(tmp_path / option)]
    arguments += ["--client-connection-limit", "1"]

    async with (
        LocalCluster(tmp_path, 3, arguments) as cluster,
        ClientSession(headers={"Authorization": "Bearer secret-of-admin-token-file"}) as http,
    ):

        async def get(agent, path):
            url = f"https://localhost:{agent.http_port}{path}"
            async with http.get(url, ssl=certificate.client_context(), raise_for_status=True) as response:
                return await response.text()

        async def all_have_answered():
            members = json.loads(await get(asked, "/v1/cluster"))["members"]
            return [(each["kind"], each["problem"]) for each in members] == [("voter", None)] * 3

        asked, *others = cluster.agents
        await cluster.all_ready()
        await cluster.until(all_have_answered, "all members to answer over TLS")
        assert (await asked.get("/v1/status")).status == 403
        assert '{limit="client_connection_limit",limited_namespace=""} 0' in await get(asked, "/metrics")

        status = json.loads(await get(asked, "/v1/status"))
        await asked.kill()

        async def others_have_a_leader():
            found = await asyncio.gather(*(agent.get("/is-leader") for agent in others))
            return any(each.status == 200 for each in found)

        await cluster.until(others_have_a_leader, "a leader")
        addresses = tuple(f"127.0.0.1:{agent.http_port}" for agent in others)
        write_fenced_volume(
            asked.data, FencedVolume("rolled-back", status["cluster"], status["incarnation"], addresses)
        )
        asked.start()
        await until((asked.data / ARCHIVE_FOLDER).exists, "the volume to be archived")


async def test_agent_with_a_certificate_for_another_name_does_not_start(tmp_path):
    certificate = HttpCertificate(tmp_path / "tls", ["elsewhere"])
    (agent,) = LocalCluster(tmp_path, 1, certificate.arguments()).agents
    assert await fails_to_start("http_tls_server_name", *agent.command[agent.command.index("agent") + 1 :])
