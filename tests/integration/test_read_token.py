"""The read token with real agents, whose settings are those that the chart gives them."""

import asyncio
import json
from base64 import b64decode, b64encode

import aiohttp
import pytest

from raftq_k8s.client import Client, Unauthorized
from tests.support.agents.agent_process import run_command, running_command
from tests.support.agents.labelled_cluster import create_pods, labelled_cluster
from tests.support.agents.patient_cluster import PatientCluster
from tests.support.agents.shared_agents import LONG_TIMEOUTS
from tests.support.kube.fake_kube_api import FakeKubeApi
from tests.support.prerequisites import HISTORY
from tests.support.releases.released_main import RELEASE, variables_of

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]


async def wait_for_status(cluster, token, status):
    """Wait until each agent responds with `status` to a read of the document with `token`."""

    async def is_status(agent):
        url = f"{agent.url}/v1/data?consistency=local"
        async with aiohttp.ClientSession() as http, http.get(url, headers={"Authorization": f"Bearer {token}"}) as got:
            return got.status == status

    for agent in cluster.agents:
        await cluster.until(lambda agent=agent: is_status(agent), f"status {status} from {agent.name}")


async def test_clients_read_with_a_token_that_is_added_to_the_users_secret_until_it_is_removed(tmp_path):
    (tmp_path / "token").write_text("api-token")
    arguments = ("--token-file", str(tmp_path / "token"), "--auth-reads", "on", *LONG_TIMEOUTS)
    async with labelled_cluster(tmp_path, *arguments) as (cluster, _):
        await cluster.all_ready()
        urls = [agent.url for agent in cluster.agents]
        await wait_for_status(cluster, "reader", 403)
        (tmp_path / "next").write_text("reader")
        (tmp_path / "next").replace(tmp_path / "read-token")
        await wait_for_status(cluster, "reader", 200)

        async with Client(urls, token="api-token") as writer, Client(urls, token="reader") as reader:
            await writer.put("job/1", "waiting")
            assert (await reader.get("job/1")).value == "waiting"
            assert list((await reader.keys("job/")).keys) == ["job/1"]
            with pytest.raises(Unauthorized) as refused:
                await reader.put("job/1", "done")
            assert refused.value.problem.kind == "read-only-token"

            variables = {"RAFTQ_SERVER": urls[0], "RAFTQ_TOKEN": "reader"}
            for command in "data get job/1", "members list", "history", "snapshot save backup":
                ended = await run_command(*command.split(), folder=tmp_path, **variables)
                assert ended.code == 0, ended.errors
            view = json.loads((await run_command("status", "--json", **variables)).output)
            assert [member["problem"] for member in view["members"]] == [None] * 3
            ended = await run_command("data", "put", "job/1", "1", **variables)
            assert (ended.code, "read token" in ended.errors) == (1, True)

            async with running_command("data", "watch", "--after", "0", **variables) as (process, output, _):
                assert b"job/1" in await output.readline()
                events = reader.watch(after=0)
                assert [change.key for change in (await anext(events)).changes] == ["job/1"]
                (tmp_path / "read-token").unlink()
                with pytest.raises(Unauthorized):
                    await anext(events)
                assert await asyncio.to_thread(process.wait, 60) == 1
            assert (await writer.get("job/1")).value == "waiting"


@HISTORY.mark
async def test_installation_gains_the_read_token_and_rolls_back_and_forth(tmp_path):
    async with FakeKubeApi() as kube:
        cluster = PatientCluster(tmp_path, arguments=("--profile", "fast", "--auth-secret", str(tmp_path / "mount")))
        kube.create_secret("raftq-auth")
        create_pods(kube, cluster)
        programs = {agent: agent.command_prefix for agent in cluster.agents}

        def use(agent, main):
            agent.command_prefix = ["env", *map("=".join, variables_of(main).items()), *programs[agent]]

        def secret():
            return {key: b64decode(value).decode() for key, value in kube.secrets["raftq-auth"]["data"].items()}

        async def roll(main):
            (tmp_path / "mount").mkdir(exist_ok=True)
            for agent in reversed(cluster.agents):
                await agent.stop()
                for key, value in secret().items():
                    (tmp_path / "mount" / key).write_text(value)
                use(agent, main)
                agent.start()
                await cluster.all_ready()

        for agent in cluster.agents:
            use(agent, RELEASE)
            agent.arguments += [
                f"--token-file={agent.data}/raftq.token",
                f"--peer-secret-file={agent.data}/raftq.secret",
            ]
        async with cluster:
            await cluster.all_ready()
            before = secret()
            assert "read-token" not in before

            await roll(None)
            first = secret()["read-token"]
            assert secret() == before | {"read-token": first}
            await wait_for_status(cluster, first, 200)

            await roll(RELEASE)
            await wait_for_status(cluster, before["token"], 200)
            await wait_for_status(cluster, first, 403)
            assert secret() == before | {"read-token": first}

            kube.secrets["raftq-auth"]["data"]["read-token"] = b64encode(b"rotated").decode()
            await roll(None)
            await wait_for_status(cluster, "rotated", 200)
            await wait_for_status(cluster, first, 403)
