import pytest

from raftq_k8s.kube.client import KubeClient, KubeClientConfig
from raftq_k8s.kube.errors import KubeConflict
from raftq_k8s.kube.objects import Endpoint, EndpointPort, EndpointSlice, ObjectMeta, PodReference
from raftq_k8s.kube.slice_writes import CreateSlice, WriteSlice, send

NEW = CreateSlice("orders-ipv4", "orders", "IPv4")
POD = PodReference("a", "uid-a", "test")
ENDPOINT = Endpoint(("10.0.0.1",), target_ref=POD)


@pytest.fixture
async def client(api):
    client = KubeClient(KubeClientConfig(api.url, "test"))
    yield client
    await client.close()


async def test_write_of_an_outdated_state_changes_nothing(api, client):
    created = await send(client, NEW)
    written = await send(client, WriteSlice(created, (ENDPOINT,), (EndpointPort("http", 80),), {"a": "b"}, (POD,)))
    with pytest.raises(KubeConflict):
        await send(client, WriteSlice(created, ()))
    assert written.pods == {POD}
    assert api.slices["orders-ipv4"]["endpoints"]


async def test_creation_that_arrives_late_undoes_nothing(api, client):
    await send(client, WriteSlice(await send(client, NEW), (ENDPOINT,)))
    assert (await send(client, NEW)).pods == {POD}


def test_withdrawal_keeps_ports_annotations_and_owner():
    patch = WriteSlice(EndpointSlice(ObjectMeta("orders-ipv4", "u", "1")), ()).patch()
    assert patch == {"metadata": {"uid": "u", "resourceVersion": "1"}, "endpoints": ()}
