"""The token with which the Redis example's keeper asks its agent."""

import aiohttp
import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer

from examples.redis_replicas.keeper.members import Agent
from raftq_k8s.client import TokenUnreadable


async def test_keeper_sends_nothing_without_a_token_and_then_follows_the_file(tmp_path):
    file = tmp_path / "token"
    sent = []

    async def members(request):
        sent.append(request.headers["Authorization"])
        return web.json_response({"term": 1, "leader": None, "members": []})

    async with RawTestServer(members) as server, aiohttp.ClientSession() as http:
        agent = Agent(f"http://{server.host}:{server.port}", file, http)
        with pytest.raises(FileNotFoundError):  # the keeper's loop tries again after both errors
            await agent.read_cluster("raftq-0")
        file.write_text("\n")
        with pytest.raises(TokenUnreadable):
            await agent.read_cluster("raftq-0")
        for text in "old\nnew\n", "\r\n new \r\nold":
            file.write_text(text)
            await agent.read_cluster("raftq-0")
    assert sent == ["Bearer old", "Bearer new"]
