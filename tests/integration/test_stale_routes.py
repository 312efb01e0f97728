"""Clients that reach a former leader by its Service, because the Kubernetes API does not respond."""

import asyncio

import pytest

from tests.support.agents.labelled_cluster import labelled_cluster

SERVICE = "raftq-leader"


async def closes_after_response(stream: tuple[asyncio.StreamReader, asyncio.StreamWriter]) -> bool:
    reader, writer = stream
    writer.write(b"GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n")
    async with asyncio.timeout(10):
        head = await reader.readuntil(b"\r\n\r\n")
        await reader.readexactly(len(b"live\n"))
    return b"Connection: close" in head


@pytest.mark.slow
async def test_clients_of_a_restarted_leader_connect_again_after_an_outage_of_the_api(tmp_path):
    async with labelled_cluster(tmp_path) as (cluster, kube):
        await cluster.all_ready()
        former = await cluster.leader()
        kube.create_slice(SERVICE, former.name)
        kube.refuse = lambda request: 503
        await former.kill()
        successor = await cluster.leader()
        former.start()
        await cluster.all_ready()
        stream = await asyncio.open_connection("127.0.0.1", former.http_port)
        try:
            assert not await closes_after_response(stream)
            kube.create_slice(SERVICE, successor.name)
            kube.refuse = lambda request: None
            await cluster.until(lambda: closes_after_response(stream), "the client to be told to connect again")
        finally:
            stream[1].close()
