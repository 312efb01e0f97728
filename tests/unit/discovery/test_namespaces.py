"""A restored copy in another namespace has the ID and the secret of its original, and must not reach its Raft node."""

import pytest

from raftq_k8s.discovery.namespaces import Namespaces
from raftq_k8s.raft.membership import Rejection
from tests.support.raft.transport_nodes import A, B, started_nodes
from tests.support.waiting import until

OWN = "raftq-0.raftq-headless.shop.svc:7480"


@pytest.mark.parametrize(
    ("own", "peers", "address", "is_foreign"),
    [
        (OWN, (), "raftq-1.raftq-headless.copy.svc:7480", True),
        (OWN, (), "raftq-1.raftq-headless.copy.svc.cluster.local.:7480", True),
        (OWN, (), "raftq-1.raftq-headless.SHOP.svc.cluster.local:7480", False),
        (OWN, ("raftq-1.raftq-headless.copy.svc",), "raftq-1.raftq-headless.copy.svc:7480", False),
        (OWN, (), "10.0.0.7:7480", False),
        (OWN, (), "[fd00::7]:7480", False),
        (OWN, (), "raftq-1.eu.example.org:7480", False),
        (OWN, (), "", False),
        ("10.0.0.7:7480", (), "raftq-1.raftq-headless.copy.svc:7480", False),
    ],
)
def test_only_a_pod_of_a_namespace_that_no_setting_names_is_foreign(own, peers, address, is_foreign):
    assert (Namespaces(own, peers).why_foreign(address) is not None) == is_foreign


@pytest.mark.parametrize("dialer", ["original", "copy"])
async def test_original_hears_neither_of_a_copy_nor_of_its_rejection(dialer):
    """The copy does not check, like an agent of the release."""
    async with started_nodes() as start_node:
        original, copy = await start_node(A), await start_node(B)
        original.why_foreign = Namespaces(OWN, ()).why_foreign
        copy.http_address = "raftq-1.raftq-headless.copy.svc:7480"
        copy.rejection = Rejection("stale-process", "another process used the same volume")

        original.discover(copy) if dialer == "original" else copy.discover(original)
        await until(lambda: original.transport.invalid_frames["foreign"] >= 2, "two refused attempts")

        assert (original.hellos, original.rejections) == ([], [])
        assert original.transport.remote_host(B) is None  # HTTP requests to the member would go there
