"""The client and the real HTTP API of a real node agree on paths, headers and problem types."""

import pytest

from raftq_k8s.api.agent import AgentIdentity
from raftq_k8s.api.auth import Authorizer
from raftq_k8s.api.parts import AgentParts
from raftq_k8s.api.server import HttpApi
from raftq_k8s.client import (
    Change,
    ChangeSet,
    Client,
    Compacted,
    Condition,
    Delete,
    NotAnObject,
    Patch,
    PreconditionFailed,
    Presence,
    Put,
    Replace,
    RequestOutcomeUnknown,
    RequestRejected,
    Unauthorized,
)
from raftq_k8s.node.config import RaftqOptions
from raftq_k8s.node.raftq import Raftq
from raftq_k8s.node.status import RaftRole
from raftq_k8s.raft.types import MemberId
from raftq_k8s.storage.volume import MemoryVolume
from tests.support.api.fake_raftq import FakeLeaderServices, fake_operator
from tests.support.api.features import api_with_features
from tests.support.api.scripted_server import (
    CloseConnection,
    Events,
    Reply,
    ScriptedServer,
    json_reply,
    leader_event,
    problem,
    take,
)


@pytest.fixture
async def node():
    node = Raftq(RaftqOptions(bootstrap=True, max_message_bytes=3 << 20), volume=MemoryVolume(MemberId("a-0")))
    await node.dispatch("serviceStarted", {"node": {"id": "a-0", "time": 1}})
    yield node
    await node.destroy()


@pytest.fixture
async def http_api(node):
    parts = AgentParts(operator=fake_operator(FakeLeaderServices()))
    http_api = api_with_features(node, "127.0.0.1", 0, identity=AgentIdentity("9.9.9"), parts=parts)
    await http_api.start()
    yield http_api
    await http_api.close()


@pytest.fixture
async def client(http_api):
    async with Client([f"127.0.0.1:{http_api.port}"]) as client:
        yield client


async def test_values_and_revisions_are_read_as_written(client):
    for key, value in (("a/b", {"n": [1, None]}), ("..", "grün"), ("?", 2.5)):
        written = await client.put(key, value)
        found = await client.get(key, consistency="lease")
        assert (found.value, found.revision, written.existed) == (value, written.revision, False)
    assert (await client.put("?", 3)).existed
    assert await client.get("nothing") is None
    assert (await client.document(consistency="local")).value == {"a/b": {"n": [1, None]}, "..": "grün", "?": 3}


@pytest.mark.parametrize("values", [2, 4])
async def test_document_larger_than_a_request_replaces_the_old_one(client, values):
    """Below 2 MiB the client has to learn the limit from the server."""
    before = await client.put("old", 1)
    document = {f"k{number}": "x" * 700_000 for number in range(values)}
    with pytest.raises(PreconditionFailed):
        await client.replace(document, if_revision=before.revision + 99)
    assert (await client.document()).value == {"old": 1}
    revision = await client.replace(document, if_revision=before.revision)
    found = await client.document()
    assert (found.revision, found.value) == (revision, document)
    with pytest.raises(RequestRejected) as error:
        await client.replace("x" * (1 << 21))
    assert error.value.problem.status == 413


@pytest.mark.parametrize(
    ("make_document", "cause"),
    [
        (lambda: ["x" * 1_400_000], "JSON object"),
        (lambda: {"before": 1, "culprit": "x" * 2_200_000, "after": 1}, "'culprit'"),
    ],
    ids=["array", "key"],
)
async def test_error_names_the_part_of_a_document_that_cannot_be_split(client, make_document, cause):
    await client.put("old", 1)
    with pytest.raises(RequestRejected, match=cause) as error:
        await client.replace(make_document())
    assert error.value.problem.kind == "body-too-large"
    assert (await client.document()).value == {"old": 1}


async def test_missing_key_is_none_but_missing_path_is_an_error():
    async with (
        ScriptedServer(problem(404, "no-such-key"), problem(404, "no-such-resource")) as server,
        Client([server.url]) as client,
    ):
        assert await client.get("colour") is None
        with pytest.raises(RequestRejected):
            await client.get("colour")


async def test_failed_condition_reports_actual_revision(client):
    first = await client.put("a", 1, if_revision=Presence.ABSENT)
    with pytest.raises(PreconditionFailed) as raised:
        await client.put("a", 2, if_revision=0)
    assert raised.value.found == first.revision
    second = await client.put("a", 2, if_revision=first.revision)
    with pytest.raises(PreconditionFailed):
        await client.delete("a", if_revision=first.revision)
    with pytest.raises(PreconditionFailed):
        await client.put("b", 1, if_revision=Presence.PRESENT)
    assert await client.delete("a", if_revision=second.revision)
    assert not await client.delete("a")


async def test_transaction_applies_all_or_nothing(client):
    await client.replace({"a": 1, "b": 2})
    done = await client.transact(
        [Put("c", 3), Delete("a")], [Condition("c", Presence.ABSENT), Condition("a", Presence.PRESENT)]
    )
    assert (done.existed, (await client.document()).revision) == ((False, True), done.revision)
    with pytest.raises(PreconditionFailed) as raised:
        await client.transact([Replace({})], [Condition("b", Presence.PRESENT), Condition(None, 1)])
    assert raised.value.condition == 1
    await client.transact([Patch({"b": None})])
    assert (await client.document()).value == {"c": 3}


async def test_keys_are_listed_by_prefix_with_document_revision(client):
    put = await client.put("p/a", 1)
    last = await client.put("q", 2)
    listed = await client.keys("p/")
    assert {key: (at.value, at.revision) for key, at in listed.keys.items()} == {"p/a": (1, put.revision)}
    assert listed.revision == last.revision


async def test_document_without_keys_is_rejected(client):
    await client.replace([1, 2])
    for call in (client.get("a"), client.put("a", 1), client.keys()):
        with pytest.raises(NotAnObject):
            await call


async def test_too_long_key_is_rejected(client):
    with pytest.raises(RequestRejected) as raised:
        await client.put("k" * 600, 1)
    assert raised.value.problem.status == 414


async def test_writes_in_session_take_effect(client, node):
    async with client.session() as session:
        await session.put("a", 1)
        assert await session.delete("a")
        assert not await session.delete("a")
        await session.patch({"b": 1})
        assert (await session.transact([Put("c", 2)])).existed == (False,)
    assert (await client.document()).value == {"b": 1, "c": 2}


async def test_watch_groups_changes_by_write(client):
    whole = await client.document()
    one = await client.put("w/a", 1)
    await client.put("other", 1)
    two = await client.transact([Put("w/b", None), Delete("w/a")])
    three = await client.replace({"w/c": 1, "other": 2})
    watch = client.watch(whole.revision, prefix="w/")
    assert [await anext(watch) for _ in range(3)] == [
        ChangeSet(one.revision, (Change("w/a", b"1"),)),
        ChangeSet(two.revision, (Change("w/b", b"null"), Change("w/a", None))),
        ChangeSet(three, (Change(None, b'{"w/c":1}'),)),
    ]
    four = await client.put("w/d", 1)
    assert (await anext(watch)).revision == four.revision
    await watch.aclose()


async def test_watch_decodes_documents_and_deleted_keys():
    events = b'id: 3\nevent: change\ndata: {"revision":3,"changes":[{"document":{"a":1}}]}\n\n'
    two = b'[{"key":"a","value":null},{"key":"b","deleted":true}]'
    events += b'id: 4\nevent: change\ndata: {"revision":4,"changes":%s}\n\n' % two
    async with ScriptedServer(Events(events)) as server, Client([server.url]) as client:
        assert await take(client.watch(), 2) == [
            ChangeSet(3, (Change(None, b'{"a":1}'),)),
            ChangeSet(4, (Change("a", b"null"), Change("b", None))),
        ]


async def test_watch_continues_at_another_server(client, http_api, node):
    other = HttpApi(node, "127.0.0.1", 0)
    await other.start()
    async with Client([f"127.0.0.1:{other.port}", f"127.0.0.1:{http_api.port}"]) as watcher:
        watch = watcher.watch((await client.document()).revision)
        await client.put("a", 1)
        assert (await anext(watch)).changes[0].key == "a"
        await other.close()
        await client.put("b", 1)
        assert (await anext(watch)).changes[0].key == "b"
        await watch.aclose()


async def test_watch_from_compacted_revision_reports_oldest(client, node):
    for number in range(3):
        await client.put("a", number)
    node.state.changes.oldest = (await client.document()).revision
    with pytest.raises(Compacted) as raised:
        await anext(client.watch(1))
    assert raised.value.oldest == node.state.changes.oldest


async def test_leader_has_fencing_token(client):
    leader = await client.leader()
    assert (leader.id, leader.is_me, leader.term >= 1) == ("a-0", True, True)
    watch = client.watch_leader()
    assert (await anext(watch)).term == leader.term
    await watch.aclose()


async def test_leader_of_older_term_is_ignored():
    new, old = ({"id": name, "address": None, "term": term} for name, term in (("raftq-1", 8), ("raftq-0", 7)))
    async with (
        ScriptedServer(json_reply(200, new), json_reply(200, old), json_reply(200, new)) as server,
        Client([server.url]) as client,
    ):
        assert [(await client.leader()).term, (await client.leader()).term] == [8, 8]


async def test_watch_leader_reports_each_leader_once():
    no_leader = b'event: leader\ndata: {"id":null,"address":null,"term":8}\n\n'
    events = (
        leader_event("raftq-0", 7) * 2
        + leader_event("raftq-1", 8)
        + leader_event("raftq-0", 7)
        + no_leader
        + leader_event("raftq-2", 9)
    )
    async with ScriptedServer(Events(events)) as server, Client([server.url]) as client:
        leaders = await take(client.watch_leader(), 4)
    assert [leader and (leader.id, leader.term) for leader in leaders] == [
        ("raftq-0", 7),
        ("raftq-1", 8),
        None,
        ("raftq-2", 9),
    ]


async def test_status_members_and_history(client):
    await client.leader()
    status = await client.status()
    assert (status.member, status.role, status.version, status.paused) == ("a-0", RaftRole.LEADER, "9.9.9", None)
    [member] = await client.members()
    assert (member.name, member.kind, member.connected) == ("a-0", "voter", True)
    [first] = await client.failover_history()
    assert (first.from_, first.to, first.reason) == (None, "a-0", "first")


async def test_pause_lasts_until_resume(client):
    await client.pause("new disks")
    assert (await client.status()).paused == "new disks"
    await client.resume()
    assert (await client.status()).paused is None


async def test_impossible_operations_are_rejected(client):
    for call in (
        client.transfer_leadership(),
        client.transfer_leadership("b-1"),
        client.remove_member("b-1"),
        client.promote_member("b-1"),
    ):
        with pytest.raises(RequestRejected):
            await call


async def test_leader_services_are_listed_and_moved(client):
    await client.leader()
    assert [(each.namespace, each.name, each.leader) for each in (await client.services()).services] == [
        ("shop", "mail-leader", None),
        ("shop", "orders-leader", "orders-a"),
        ("staging", "orders-leader", "orders-a"),
    ]
    assert await client.move_service("orders-leader", namespace="shop") == "orders-b"
    with pytest.raises(RequestRejected, match="orders-z cannot take over; ready pods: none"):
        await client.move_service("orders-leader", "orders-z", namespace="staging")


async def test_leases_are_listed(client):
    listed = (await client.leases()).leases
    assert [(each.full_name, each.holder, each.last and each.last.result) for each in listed] == [
        ("shop/orders-operator", "orders-b_7", "released"),
        ("mail/mail-operator", "worker-1_5", None),
    ]


async def test_move_is_repeated_only_to_a_named_pod():
    """The best spare of the second attempt is another one."""
    async with ScriptedServer(CloseConnection(), json_reply(200, {"leader": "b"})) as server, Client(server.url) as to:
        with pytest.raises(RequestOutcomeUnknown):
            await to.move_service("orders-leader")
        assert await to.move_service("orders-leader", "b") == "b"
    async with ScriptedServer(CloseConnection(), json_reply(200, {"leader": "b"})) as server, Client(server.url) as to:
        assert await to.move_service("orders-leader", "b") == "b"
    assert server.requests == ["POST /v1/services/orders-leader/move"] * 2


async def test_snapshot_is_complete(client):
    put = await client.put("a", 1)
    async with client.snapshot() as snapshot:
        size = sum([len(chunk) async for chunk in snapshot.chunks])
    assert size > 0
    assert int(snapshot.headers["x-raftq-applied-index"]) >= put.revision


async def test_data_needs_the_token_and_the_status_does_not(node, tmp_path):
    file = tmp_path / "token"
    file.write_text("secret\n")
    http_api = HttpApi(node, "127.0.0.1", 0, auth=Authorizer("127.0.0.1", file))
    await http_api.start()
    address = [f"127.0.0.1:{http_api.port}"]
    try:
        for token in (None, "wrong"):
            async with Client(address, token=token) as client:
                assert (await client.status()).member
                with pytest.raises(Unauthorized):
                    await client.get("a")
                with pytest.raises(Unauthorized):
                    await client.put("a", 1)
        async with Client(address, token=file) as client:
            await client.put("a", 1)
    finally:
        await http_api.close()


async def test_only_first_server_is_drained():
    async with (
        ScriptedServer(CloseConnection()) as first,
        ScriptedServer(Reply(202)) as second,
        Client([first.url, second.url], timeout_s=1.5) as client,
    ):
        with pytest.raises(RequestOutcomeUnknown):
            await client.drain()
    assert second.received == []


async def test_only_first_server_is_recovered_once():
    async with (
        ScriptedServer(CloseConnection()) as first,
        ScriptedServer(Reply(202)) as second,
        Client([first.url, second.url], timeout_s=1.5) as client,
    ):
        with pytest.raises(RequestOutcomeUnknown):
            await client.recover("7f3c")
    assert [request.body for request in first.received] == [b'{"cluster":"7f3c"}']
    assert second.received == []
