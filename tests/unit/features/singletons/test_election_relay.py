"""A follower serves a candidate by forwarding its calls to the leader. The members and their connections are real."""

import asyncio
from unittest.mock import AsyncMock, Mock

import pytest
from msgspec.msgpack import encode

from raftq_k8s.api.server import HttpLimits
from raftq_k8s.features.singletons import election_controller, election_relay
from raftq_k8s.features.singletons.coordinator import NamespaceLimits
from raftq_k8s.features.singletons.election_relay import Answered, CallFailure, Forwarded, RenewCall
from raftq_k8s.transport import websocket
from tests.support.api.election_members import election_members
from tests.support.waiting import until

pytestmark = pytest.mark.slow

ANNA, BERT = "anna" * 8, "bert" * 8
LONG_POLL = {"hold_ms": 30_000}


@pytest.fixture
async def cluster(monkeypatch):
    for module in election_relay, election_controller:
        monkeypatch.setattr(module, "ELECTION_S", 20.0)  # a transfer may be slow on a busy machine
    async with election_members() as cluster:
        yield cluster


async def wait_at(cluster, member, pod="orders-b"):
    """Let a standby wait at `member`, and return its request."""
    request = asyncio.create_task(member.ask("join", {"key": BERT, "pod": pod, **LONG_POLL}))
    await until(lambda: cluster.waiting() == [pod], "the leader to know the standby")
    return request


async def test_followers_serve_a_whole_handover(cluster):
    first, second = cluster.followers
    held = await first.start_program(ANNA, pod="orders-a")
    standby = await wait_at(cluster, second)
    assert (await second.ask("renew", held)).body["lease_ms"] <= 9000
    assert (await second.ask("stopped", held | {"key": BERT})).status == 409
    assert (await first.ask("stopped", held)).status == 200
    assert (await standby).body["token"] == held["token"] + 1
    assert (await first.ask("renew", held)).body["lease_ms"] is None


async def test_leader_learns_the_pod_that_the_follower_has_verified(cluster):
    token = "shop.orders-a.uid-a"
    held = await cluster.followers[0].start_program(ANNA, token=token, container="uid-a/main", namespace="other")
    assert [(each.full_name, each.holder) for each in cluster.leader.elections.list()] == [("shop/orders", "orders-a")]
    restarted = await cluster.followers[1].ask("join", {"key": BERT, "container": "uid-a/main"}, token=token)
    assert restarted.body["previous"] == held["token"]


@pytest.mark.parametrize("action", ["renew", "stopped"])
async def test_fencing_token_that_no_message_can_hold_is_refused(cluster, action):
    assert (await cluster.followers[0].ask(action, {"token": 2**64, "key": ANNA})).status == 422


async def test_forwarded_renewal_ends_when_its_client_disconnects(cluster):
    """The leader looks for a crash only while the holder has no request open."""
    held = await cluster.leader.start_program(ANNA)
    renewal = asyncio.create_task(cluster.followers[0].ask("renew", held | LONG_POLL))
    await until(lambda: not cluster.leader.elections.silent_starts(), "the renewal to arrive")
    renewal.cancel()
    await until(cluster.leader.elections.silent_starts, "the leader to miss the renewal", within_s=20)


async def test_standby_leaves_when_it_disconnects_from_the_follower(cluster):
    await cluster.leader.start_program(ANNA)
    (await wait_at(cluster, cluster.followers[0])).cancel()
    await until(lambda: not cluster.waiting(), "the standby to be forgotten", within_s=20)


async def test_standby_leaves_when_its_follower_disconnects(cluster):
    await cluster.leader.start_program(ANNA)
    follower = cluster.followers[0]
    standby = await wait_at(cluster, follower)
    await follower.transport.close()
    await until(lambda: not cluster.waiting(), "the standby to be forgotten", within_s=20)
    standby.cancel()


@pytest.mark.parametrize("asked", ["the old leader", "the new leader", "a follower"])
async def test_open_requests_go_on_to_the_next_leader(cluster, asked):
    old, (new, follower) = cluster.leader, cluster.followers
    member = {"the old leader": old, "the new leader": new, "a follower": follower}[asked]
    held = await member.start_program(ANNA)
    renewal = asyncio.create_task(member.ask("renew", held | LONG_POLL))
    standby = await wait_at(cluster, member)
    await until(lambda: not old.elections.silent_starts(), "the renewal to arrive")
    await old.node.transfer_leadership(new.name, 20.0)
    async with asyncio.timeout(20):  # less than the long poll
        assert (await renewal).body["lease_ms"] > 0
    await until(lambda: cluster.leader is new and cluster.waiting() == ["orders-b"], "the standby to be at the leader")
    await member.ask("stopped", held)
    assert (await standby).body["token"] > held["token"]


async def test_follower_that_closes_answers_its_standbys(cluster):
    await cluster.leader.start_program(ANNA)
    follower = cluster.followers[0]
    standby = await wait_at(cluster, follower)
    await follower.api.close()
    assert (await standby).status == 503
    await until(lambda: not cluster.waiting(), "the standby to be forgotten", within_s=20)


async def test_follower_names_a_leader_to_which_it_cannot_forward(monkeypatch):
    monkeypatch.setattr(websocket.WebsocketTransport, "relay", lambda *_: False)
    async with election_members() as cluster:
        answer = await cluster.followers[0].ask("join", {"key": ANNA})
        assert (answer.status, answer.body["leader"]) == (503, answer.body["members"][0])
        assert not cluster.leader.elections.list()


async def test_member_that_does_not_lead_does_not_forward_a_forwarded_call(cluster):
    """Two members that each take the other for the leader must not send a call back and forth."""
    (first, second), received = cluster.followers, []
    first.transport.relay_receiver = Mock(receive=lambda sender, payload: received.append(payload))
    await until(lambda: first.transport.connected(second.name), "the followers to be connected")
    first.transport.relay(second.name, encode(Forwarded(7, RenewCall("orders", 1, b"digest", "", 0.0))))
    assert await until(lambda: received, "the answer") == [encode(Answered(7, CallFailure()))]


async def test_call_that_gets_lost_fails(cluster, monkeypatch):
    monkeypatch.setattr(election_relay, "_REPLY_S", 0.01)
    monkeypatch.setattr(election_relay, "ELECTION_S", 0.01)
    cluster.leader.transport.relay_receiver = None
    follower = cluster.followers[0]
    assert (await follower.ask("join", {"key": ANNA})).status == 503
    assert not follower.transport.relay_receiver._sent


async def test_invalid_payload_closes_only_the_connection(cluster):
    leader, follower = cluster.leader, cluster.followers[0]
    assert follower.transport.relay(leader.name, b"\xc1")
    await until(lambda: leader.transport.invalid_frames.get("undecodable"), "the frame to be counted")
    assert not leader.node.failure.done()


async def test_follower_does_not_forward_more_joins_than_the_limit_allows(monkeypatch):
    async with election_members(limits=NamespaceLimits(joins_per_s=1)) as cluster:
        monkeypatch.setattr(cluster.leader.elections, "join", AsyncMock(return_value=None))
        answers = await asyncio.gather(*(cluster.followers[0].ask("join", {"key": ANNA}) for _ in range(50)))
        refused = [each for each in answers if each.body.get("limit") == "namespace_join_limit"]
        assert 0 < cluster.leader.elections.join.call_count == 50 - len(refused) < 50


async def test_limits_count_the_original_client_and_its_namespace():
    limits = {"limits": NamespaceLimits(elections=1), "http_limits": HttpLimits(client_requests_per_s=1)}
    async with election_members(**limits) as cluster:
        follower = cluster.followers[0]
        held = await follower.start_program(ANNA, token="shop.orders-a.uid-a")
        flood = [follower.ask("renew", held, source="127.0.0.2") for _ in range(50)]
        assert {each.status for each in await asyncio.gather(*flood)} == {200, 429}
        assert (await follower.ask("renew", held, source="127.0.0.3")).status == 200
        refused = await follower.ask("join", {"key": BERT}, "mails", token="shop.mails-a.uid-b")
        assert (refused.status, refused.body["limit"]) == (429, "namespace_election_limit")
