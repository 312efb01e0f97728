"""Nodes on the event bus find the members that they need, and leave removed members alone."""

import asyncio

import pytest

from tests.support.fake_time import in_fake_time
from tests.support.raft.library_network import LibraryNetwork
from tests.support.waiting import until


async def remove_c(network):
    await network.leader()
    network.nodes["c"].members.leave()
    await until(lambda: network.nodes["c"].status().fenced == "removed")
    await network.stop("c")
    await asyncio.sleep(3)


@in_fake_time
async def test_node_joins_through_a_follower():
    async with LibraryNetwork() as network:
        await (await network.leader()).dispatch("replicateData", {"n": 1})
        node = await network.start("d", known=[(await network.follower()).get_node().id])
        await node.read(5)
        assert node.get_data() == {"n": 1}


@pytest.mark.parametrize("restarted", ["", "ab"])
@in_fake_time
async def test_removed_member_gets_no_handshakes(restarted):
    destinations = set()
    async with LibraryNetwork() as network:
        await remove_c(network)
        await network.restart(restarted)
        await asyncio.sleep(3)
        for node in network.nodes.values():
            for event in network.wires:
                node.subscribe(event, lambda message: destinations.add(message["destination"]["id"]))
        await asyncio.sleep(3)
    assert destinations == {"a", "b"}


@pytest.mark.parametrize("announced_to", ["the new node", "the members"])
@in_fake_time
async def test_name_of_a_removed_member_can_join_with_a_new_volume(announced_to):
    async with LibraryNetwork() as network:
        await remove_c(network)
        del network.volumes["c"]
        if announced_to == "the members":
            await network.nodes["a"].dispatch("ackNode", {"id": "c", "time": 1})
            await asyncio.sleep(3)
        node = await network.start("c", known="a" if announced_to == "the new node" else "")
        await until(lambda: node.status().caught_up and "c" in node.status().voters)
