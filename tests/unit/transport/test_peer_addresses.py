"""The addresses of a peer while a DNS cache is outdated."""

import pytest

from tests.support.raft.transport_nodes import A, B, ChangingResolver
from tests.support.waiting import until

NAME = "raftq-b.raftq-headless.team.svc"


@pytest.fixture
async def pair(start_node):
    """A has reached B at its pod's address, although DNS has another one."""
    names = ChangingResolver()
    names.addresses = ["127.0.0.2"]
    a, b = await start_node(A, resolver=names), await start_node(B)
    a.transport.peer_discovered(B, f"{NAME}.cluster.local.", b.transport.port, "127.0.0.1")
    await until(lambda: a.connected(b), "a connection")
    return a, b


@pytest.mark.parametrize("host", [NAME, NAME.upper(), f"{NAME}.cluster.local", f"{NAME}.cluster.local."])
async def test_discovered_name_leads_to_where_the_peer_was_reached(pair, host):
    assert pair[0].transport.reached_at(host) == "127.0.0.1"


@pytest.mark.parametrize("host", ["raftq-b", "raftq-b.example.org", "raftq-c.raftq-headless.team.svc"])
async def test_other_name_is_left_to_dns(pair, host):
    assert pair[0].transport.reached_at(host) is None


async def test_address_of_a_disconnected_peer_is_not_used(pair):
    a, b = pair
    await b.transport.close()
    await until(lambda: a.lost_peers, "the loss")
    assert a.transport.reached_at(NAME) is None
