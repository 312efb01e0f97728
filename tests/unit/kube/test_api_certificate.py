"""Connections to API servers with the certificates of different distributions, which Python's defaults may reject."""

import ssl
from collections.abc import AsyncIterator, Callable
from pathlib import Path

import pytest

from raftq_k8s.kube.client import KubeClient, KubeClientConfig
from raftq_k8s.kube.errors import KubeUnreachable
from raftq_k8s.kube.resources import POD_METADATA
from tests.support.kube.cluster_authority import ClusterAuthority
from tests.support.kube.fake_kube_api import FakeKubeApi


@pytest.fixture
async def api(server_tls: ssl.SSLContext) -> AsyncIterator[FakeKubeApi]:
    async with FakeKubeApi(server_tls) as fake:
        fake.create("raftq-0", role="leader")
        yield fake


@pytest.fixture
def trusted(tmp_path: Path) -> Path:
    """The file `ca.crt` of the pod."""
    return tmp_path / "ca.crt"


Connect = Callable[[ClusterAuthority], KubeClient]


@pytest.fixture
async def connect(api: FakeKubeApi, trusted: Path) -> AsyncIterator[Connect]:
    """Function that creates a client in a pod whose file `ca.crt` has this authority."""
    clients: list[KubeClient] = []

    def connect_trusting(authority: ClusterAuthority) -> KubeClient:
        trusted.write_bytes(authority.pem)
        clients.append(KubeClient(KubeClientConfig(api.url, "test", authority=trusted)))
        return clients[-1]

    yield connect_trusting
    for client in clients:
        await client.close()


@pytest.mark.parametrize("key_usage", [True, False])
async def test_certificates_without_optional_extensions_are_accepted(
    connect: Connect, server_tls: ssl.SSLContext, tmp_path: Path, key_usage: bool
) -> None:
    authority = ClusterAuthority(key_usage=key_usage)
    authority.issue(server_tls, tmp_path)
    assert (await connect(authority).get(POD_METADATA, "raftq-0")).name == "raftq-0"


async def test_intermediate_authority_is_trusted_without_its_root(
    connect: Connect, server_tls: ssl.SSLContext, tmp_path: Path
) -> None:
    authority = ClusterAuthority(parent=ClusterAuthority())
    authority.issue(server_tls, tmp_path)
    assert (await connect(authority).get(POD_METADATA, "raftq-0")).name == "raftq-0"


@pytest.mark.parametrize(
    ("address", "expired", "foreign", "reason"),
    [
        ("127.0.0.1", True, False, "certificate has expired"),
        ("127.0.0.2", False, False, "IP address mismatch"),
        ("127.0.0.1", False, True, "unable to get local issuer certificate"),
    ],
)
async def test_other_certificates_are_rejected(
    connect: Connect,
    server_tls: ssl.SSLContext,
    tmp_path: Path,
    address: str,
    expired: bool,
    foreign: bool,
    reason: str,
) -> None:
    authority = ClusterAuthority()
    (ClusterAuthority() if foreign else authority).issue(server_tls, tmp_path, address=address, expired=expired)
    with pytest.raises(KubeUnreachable, match=reason):
        await connect(authority).get(POD_METADATA, "raftq-0")


async def test_running_client_trusts_only_the_new_authority(
    api: FakeKubeApi, connect: Connect, server_tls: ssl.SSLContext, trusted: Path, tmp_path: Path
) -> None:
    old, new = ClusterAuthority(), ClusterAuthority()
    client = connect(old)
    old.issue(server_tls, tmp_path)
    await client.get(POD_METADATA, "raftq-0")

    new.issue(server_tls, tmp_path)
    api.close_connections()
    with pytest.raises(KubeUnreachable, match="certificate verify failed"):
        await client.get(POD_METADATA, "raftq-0")
    new.replace(trusted)
    await client.get(POD_METADATA, "raftq-0")

    old.issue(server_tls, tmp_path)
    api.close_connections()
    with pytest.raises(KubeUnreachable, match="certificate verify failed"):
        await client.get(POD_METADATA, "raftq-0")
