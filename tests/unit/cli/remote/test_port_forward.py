"""Forwarded ports end quietly, whatever their connections are doing."""

import gc
import socket
from contextlib import ExitStack

import aiohttp
import pytest

from raftq_k8s.cli.kubeconfig.kubeconfig import ClusterOptions
from raftq_k8s.cli.remote.cluster import RemoteCluster
from raftq_k8s.cli.remote.port_forward import HTTP_PORT
from tests.support.cli.fake_pods_api import FakePodsApi, kubeconfig
from tests.support.waiting import eventually

REQUEST = b"GET /v1/status HTTP/1.1\r\n\r\n"


@pytest.fixture
def api(node):
    api = FakePodsApi(int(node.url.rpartition(":")[2]))
    yield api
    api.stop()


@pytest.fixture
def remote(api, tmp_path):
    (tmp_path / "config").write_text(kubeconfig(api.port, {"token": "mine"}))
    return RemoteCluster(ClusterOptions(kubeconfig=str(tmp_path / "config")), None)


@pytest.mark.parametrize("state", ["stalled", "unreachable"])
def test_disconnecting_while_a_port_forward_opens_logs_no_error(api, remote, caplog, state):
    getattr(api, state).add("raftq-0")
    with socket.create_connection(remote.local_address("raftq-0", HTTP_PORT)) as client:
        client.sendall(REQUEST)
        eventually(lambda: api.connections if state == "stalled" else client.recv(1), "a request to the API")
        remote.disconnect()
    assert [each.message for each in caplog.records if each.name == "asyncio"] == []


def test_connection_that_closes_at_the_end_of_the_handshake_is_refused_without_a_traceback(remote, monkeypatch):
    start = aiohttp.ClientResponse.start

    async def start_and_lose_connection(response, connection):
        await start(response, connection)
        connection.protocol.close()
        return response

    monkeypatch.setattr(aiohttp.ClientResponse, "start", start_and_lose_connection)
    with socket.create_connection(remote.local_address("raftq-0", HTTP_PORT)) as client:
        client.sendall(REQUEST)
        response = client.recv(100)
    remote.disconnect()
    assert response.startswith(b"HTTP/1.1 503")


@pytest.mark.slow
def test_disconnecting_while_clients_connect_logs_no_error(api, remote, caplog):
    api.unreachable.add("raftq-0")
    with ExitStack() as clients:
        for _ in range(20):
            clients.enter_context(socket.create_connection(remote.local_address("raftq-0", 5432)))
        remote.disconnect()
    gc.collect()  # a task logs its unretrieved exception when it is freed
    assert [each.message for each in caplog.records if each.name == "asyncio"] == []
