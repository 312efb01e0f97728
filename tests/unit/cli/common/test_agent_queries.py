"""One member reports the whole cluster."""

import asyncio
import json
from unittest.mock import AsyncMock

import msgspec
import pytest

from raftq_k8s.cli.common.agent_queries import fetch_cluster, fetch_settings
from raftq_k8s.cli.common.client_options import CommandClient
from raftq_k8s.client import Client, RequestRejected, Unauthorized, Unreachable
from raftq_k8s.client.http import HttpResponse
from tests.support.api.scripted_server import Reply, ScriptedServer, json_reply
from tests.support.cli.cluster_views import cluster


async def test_server_shows_the_cluster(node):
    async with Client(node.url) as client:
        await client.leader()
        view = await fetch_cluster(client)
    assert (view.asked, view.leader, view.voters, view.tolerates) == ("a-0", "a-0", 1, 0)
    assert [(member.name, member.role, member.version) for member in view.members] == [("a-0", "leader", "9.9.9")]


EMPTY, MEMBER, EXCLUDED = {"cluster": None}, {"cluster": "c"}, {"cluster": "c", "fenced": "rolled-back"}


@pytest.mark.parametrize(
    ("statuses", "asked"),
    [
        ([EMPTY, EMPTY, MEMBER], 2),
        ([EMPTY, "down", MEMBER], 2),
        ([EMPTY, "hung", MEMBER], 2),
        ([EXCLUDED, EMPTY, MEMBER], 2),
        ([EMPTY, EXCLUDED, EMPTY], 1),
        ([EMPTY, "down", EMPTY], 0),
        ([MEMBER, "hung", MEMBER], 0),
    ],
)
async def test_member_that_knows_the_cluster_is_asked(statuses, asked):
    servers = {f"raftq-{number}": status for number, status in enumerate(statuses)}

    async def send(request, server="raftq-0"):
        if servers[server] == "hung":
            await asyncio.Event().wait()
        if servers[server] == "down":
            raise Unreachable("no response")
        if request.path == "/v1/status":
            return HttpResponse(server, 200, {}, json.dumps(servers[server]).encode())
        return HttpResponse(server, 200, {}, msgspec.json.encode(cluster(asked=server)))

    client = AsyncMock(CommandClient, servers=tuple(servers), setup_s=0.0, send=send, send_once=send)
    assert (await fetch_cluster(client)).asked == f"raftq-{asked}"


@pytest.mark.parametrize(("status", "error"), [(401, Unauthorized), (404, RequestRejected)])
async def test_rejected_request_for_the_cluster_is_an_error(status, error):
    async with ScriptedServer(json_reply(200, MEMBER), Reply(status)) as server, Client([server.url]) as client:
        with pytest.raises(error) as raised:
            await fetch_cluster(client)
    assert raised.value.problem.status == status


@pytest.mark.parametrize(("status", "settings"), [(401, None), (403, None), (500, {})])
async def test_refusal_is_told_from_other_failures(status, settings):
    async with ScriptedServer(Reply(status)) as server, Client(server.url) as client:
        assert await fetch_settings(client, server.url) == settings
