"""Discovery by DNS, against a name server on loopback."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from raftq_k8s.discovery.source import (
    DiscoveredPeer,
    DiscoveryFailed,
    DnsSource,
    StaticSource,
    cluster_domain,
    local_cluster_domain,
)
from raftq_k8s.raft.types import MemberId
from tests.support.kube.name_server import SRV, ZONE, NameServer, name_server

EXPECTED = tuple(MemberId(f"raftq-{ordinal}") for ordinal in range(3))


@pytest.fixture
async def server() -> AsyncIterator[NameServer]:
    async with name_server() as server:
        yield server


@pytest.fixture
def discovery(server: NameServer) -> DnsSource:
    return DnsSource("raftq-headless", "team", expected=EXPECTED, domain="cluster.local", nameservers=[server.address])


async def test_one_srv_query_discovers_all_pods(server: NameServer, discovery: DnsSource) -> None:
    server.serve("raftq-0", "raftq-1", "raftq-2", port=7401)
    assert set(await discovery.discover()) == {DiscoveredPeer(member, f"{member}.{ZONE}", 7401) for member in EXPECTED}
    assert set(server.asked) == {(SRV, "SRV")}


async def test_peer_missing_in_srv_is_queried_by_name(server: NameServer, discovery: DnsSource) -> None:
    server.serve("raftq-0")
    server.records[f"raftq-1.{ZONE}", "A"] = ["10.244.0.9"]
    server.records[f"raftq-2.{ZONE}", "AAAA"] = ["fd00::9"]
    assert {peer.member for peer in await discovery.discover()} == set(EXPECTED)


@pytest.mark.parametrize("srv", ["NXDOMAIN", "SERVFAIL", "NOTIMP", "silence", "nonsense"])
async def test_addresses_suffice_without_srv(server: NameServer, discovery: DnsSource, srv: str) -> None:
    server.serve("raftq-0", "raftq-1")
    server.behaviour["SRV"] = srv
    assert set(await discovery.discover()) == {
        DiscoveredPeer(MemberId(member), f"{member}.{ZONE}", 7400) for member in ("raftq-0", "raftq-1")
    }


async def test_failed_query_of_one_address_family(server: NameServer, discovery: DnsSource) -> None:
    server.serve("raftq-0")
    server.behaviour |= {"SRV": "NXDOMAIN", "AAAA": "SERVFAIL"}
    assert [peer.member for peer in await discovery.discover()] == ["raftq-0"]


async def test_negative_answer_means_no_peers(server: NameServer, discovery: DnsSource) -> None:
    assert await discovery.discover() == ()


@pytest.mark.parametrize("behaviour", ["SERVFAIL", "REFUSED", "silence", "nonsense"])
async def test_failed_query_raises(server: NameServer, discovery: DnsSource, behaviour: str) -> None:
    server.behaviour["*"] = behaviour
    with pytest.raises(DiscoveryFailed, match="SRV") as failure:
        await discovery.discover()
    assert [(peer.member, peer.host) for peer in failure.value.configured] == [
        (member, f"{member}.{ZONE}") for member in EXPECTED
    ]


async def test_unreachable_name_server_raises(server: NameServer, discovery: DnsSource) -> None:
    server.transport.close()
    with pytest.raises(DiscoveryFailed):
        await discovery.discover()


async def test_silent_name_server_does_not_block_the_event_loop(server: NameServer, discovery: DnsSource) -> None:
    server.behaviour["*"] = "silence"
    look = asyncio.create_task(discovery.discover())
    turns = 0
    while not look.done():
        await asyncio.sleep(0.01)
        turns += 1
    assert isinstance(look.exception(), DiscoveryFailed)
    assert turns > 10


async def test_answers_are_not_cached(server: NameServer, discovery: DnsSource) -> None:
    assert await discovery.discover() == ()
    server.serve("raftq-0")
    assert [peer.member for peer in await discovery.discover()] == ["raftq-0"]
    server.serve("raftq-0", "raftq-1", port=7500)
    assert {(peer.member, peer.port) for peer in await discovery.discover()} == {("raftq-0", 7500), ("raftq-1", 7500)}


async def test_additional_pod_is_discovered_but_no_other_pod(server: NameServer, discovery: DnsSource) -> None:
    server.serve("raftq-0", "raftq-1", "raftq-2", "raftq-3", "debug", "10-244-0-4", "other-0")
    server.records[SRV, "SRV"] += [f"0 1 7400 raftq-4.elsewhere.{ZONE}", f"0 1 0 raftq-5.{ZONE}", "0 0 7400 ."]
    assert {peer.member for peer in await discovery.discover()} == {*EXPECTED, "raftq-3"}


async def test_service_that_is_not_the_service_name_of_the_pods_is_reported(
    server: NameServer, discovery: DnsSource
) -> None:
    """Kubernetes then names the pods after their addresses."""
    server.serve("10-244-0-4", "10-244-0-5")
    with pytest.raises(DiscoveryFailed, match="serviceName"):
        await discovery.discover()


async def test_cancelled_discovery_leaves_no_task(server: NameServer, discovery: DnsSource) -> None:
    server.behaviour["*"] = "silence"
    look = asyncio.create_task(discovery.discover())
    await server.was_asked.wait()
    look.cancel()
    with pytest.raises(asyncio.CancelledError):
        await look
    server.behaviour.clear()
    server.serve("raftq-0")
    assert [peer.member for peer in await discovery.discover()] == ["raftq-0"]


@pytest.mark.parametrize(
    ("text", "domain"),
    [
        ("search team.svc.cluster.local svc.cluster.local cluster.local\nnameserver 10.96.0.10\n", "cluster.local"),
        (
            "nameserver 10.0.0.1\nsearch team.svc.k8s.example.org svc.k8s.example.org k8s.example.org corp\n",
            "k8s.example.org",
        ),
        ("search\tteam.svc.one.test\tsvc.one.test\toptions\n", "one.test"),
        ("search old svc.old.test\nsearch team.svc.new.test svc.new.test.\n", "new.test"),
        ("search corp.example.org\n", "cluster.local"),
        ("# search svc.commented.out\n", "cluster.local"),
        ("", "cluster.local"),
    ],
)
def test_cluster_domain_from_search_list(text: str, domain: str) -> None:
    assert cluster_domain(text) == domain


def test_cluster_domain_of_this_pod(tmp_path: Path) -> None:
    resolv_conf = tmp_path / "resolv.conf"
    assert local_cluster_domain(resolv_conf) == "cluster.local"
    resolv_conf.write_text("search team.svc.my.own svc.my.own my.own\n")
    assert local_cluster_domain(resolv_conf) == "my.own"


async def test_static_source_returns_all_peers_each_time() -> None:
    discovery = StaticSource({EXPECTED[0]: ("127.0.0.1", 7400), EXPECTED[1]: ("127.0.0.1", 7401)})
    expected = (DiscoveredPeer(EXPECTED[0], "127.0.0.1", 7400), DiscoveredPeer(EXPECTED[1], "127.0.0.1", 7401))
    assert await discovery.discover() == expected
    assert await discovery.discover() == expected
