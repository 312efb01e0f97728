"""One member reports the whole cluster. Version 0.1.0 lacks that route, so each of its members is queried."""

import asyncio
import json
from unittest.mock import AsyncMock

import msgspec
import pytest

from raftq_k8s.cli.common.client_options import CommandClient
from raftq_k8s.cli.common.fetch_cluster import fetch_cluster
from raftq_k8s.client import AgentStatus, Client, Failover, MemberInfo, RequestRejected, Unauthorized, Unreachable
from raftq_k8s.client.errors import ProblemDetails
from raftq_k8s.client.http import HttpResponse
from raftq_k8s.node.status import RaftRole
from tests.support.cli.cluster_views import cluster

MOVED = Failover(200.0, "raftq-0", "raftq-1", 2, "transfer", 4.0)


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

    client = AsyncMock(CommandClient, servers=tuple(servers), send=send, send_once=send)
    assert (await fetch_cluster(client)).asked == f"raftq-{asked}"


class EarlierServer:
    """A fake client for agents of version 0.1.0. It can reach raftq-0 and the leader raftq-1, but not raftq-2."""

    def __init__(self, error=404):
        self.error = RequestRejected if error == 404 else Unauthorized
        self.problem = ProblemDetails(status=error)

    async def send(self, request, server=None):
        if request.path == "/v1/status":
            return HttpResponse("http://raftq-0:7480", 200, {}, b"{}")
        raise self.error("no such resource", self.problem)

    async def status(self, server="raftq-0:7480"):
        if server == "raftq-2:7480":
            raise Unreachable("no response")
        name = server.partition(":")[0]
        role = RaftRole.LEADER if name == "raftq-1" else RaftRole.FOLLOWER
        return AgentStatus(name, cluster="c", role=role, term=2, leader="raftq-1", version="0.1.0", paused="new disks")

    async def members(self):
        return tuple(
            MemberInfo(name, "voter", name != "raftq-2", "5eed", lag=2, http_address=f"{name}:7480")
            for name in ("raftq-0", "raftq-1", "raftq-2")
        )

    async def failover_history(self, server=None):
        return (MOVED,) if server == "raftq-1:7480" else ()


async def test_members_of_an_earlier_release_are_asked_from_here():
    view = await fetch_cluster(EarlierServer())
    assert (view.asked, view.leader, view.tolerates, view.paused) == ("raftq-0", "raftq-1", 0, "new disks")
    assert view.last_failover == MOVED
    assert [(member.role, member.lag, member.version) for member in view.members] == [
        ("follower", 2, "0.1.0"),
        ("leader", 2, "0.1.0"),
        ("away", 2, None),
    ]


async def test_member_without_a_cluster_is_not_asked_for_its_members():
    class WaitingServer(EarlierServer):
        async def status(self):
            return AgentStatus("raftq-0", waiting_for="waiting for raftq-1")

        members = None

    view = await fetch_cluster(WaitingServer())
    assert (view.waiting_for, view.members, view.last_failover) == ("waiting for raftq-1", (), None)


async def test_missing_token_is_an_error():
    with pytest.raises(Unauthorized):
        await fetch_cluster(EarlierServer(error=401))
