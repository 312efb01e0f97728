"""A command in a pod follows a redirect to the leader while DNS has an outdated address for it."""

import pytest

from raftq_k8s.cli.common import member_resolver
from raftq_k8s.cli.common.client_options import make_client
from tests.support.api.scripted_server import Reply, ScriptedServer, json_reply
from tests.support.raft.transport_nodes import ChangingResolver

POD = "raftq-1.raftq-headless.team.svc"


@pytest.mark.parametrize(
    ("listed", "in_dns"),
    [
        ({"pod_ip": "127.0.0.1"}, "127.0.0.2"),
        ({"pod_ip": None}, "127.0.0.1"),
        ({"pod_ip": "127.0.0.2", "http_address": "raftq-2.raftq-headless.team.svc:7480"}, "127.0.0.1"),
        (None, "127.0.0.1"),
    ],
    ids=["the agent knows the address", "the member is not connected", "another member", "the agent refuses"],
)
async def test_leader_is_reached_at_the_address_that_the_agent_or_else_dns_has(monkeypatch, listed, in_dns):
    dns = ChangingResolver()
    dns.addresses = [in_dns]
    monkeypatch.setattr(member_resolver, "UncachedResolver", lambda: dns)
    monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "127.0.0.1")
    async with ScriptedServer(json_reply(200, {"leader": "raftq-2"})) as leader:
        address = f"{POD}:{leader.port}"

        def respond(request):
            if request.target != "/v1/members":
                return Reply(307, b"", (("Location", f"http://{address}{request.target}"),))
            if listed is None:
                return Reply(401)
            return json_reply(200, {"members": [{"name": "raftq-1", "http_address": address, **listed}]})

        async with ScriptedServer(respond) as follower, make_client([follower.url], None, remote=None) as client:
            assert await client.transfer_leadership() == "raftq-2"
    assert leader.received[0].headers["host"] == address
