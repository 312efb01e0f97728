"""Which requests are retried, on which agent, and the final result."""

import asyncio
import time
from math import inf

import pytest

from raftq_k8s.client import (
    Change,
    ChangeSet,
    Client,
    Compacted,
    NotAnObject,
    PreconditionFailed,
    RequestOutcomeUnknown,
    RequestRejected,
    StorageFull,
    Unauthorized,
    Unavailable,
    Unreachable,
)
from raftq_k8s.client.attempt_outcomes import PossiblyExecuted, Rejected, classify
from raftq_k8s.client.http import Endpoints, HttpRequest, HttpResponse, NoResponse
from raftq_k8s.client.retries import RetryingTransport
from raftq_k8s.client.retry_policy import RetryBudget, RetrySafety
from tests.support import fake_time
from tests.support.api.scripted_server import (
    CloseConnection,
    Events,
    Reply,
    ScriptedServer,
    Silence,
    change_event,
    json_reply,
    leader_event,
    problem,
    take,
    unused_address,
)

DONE = json_reply(200, {"revision": 7}, ETag='"7"')
CREATED = json_reply(201, {"revision": 7}, ETag='"7"')
BLUE = Reply(200, b'"blue"', (("ETag", '"7"'),))


async def test_write_without_connection_goes_to_next_server():
    async with ScriptedServer(CREATED) as second, Client([await unused_address(), second.url]) as client:
        written = await client.put("colour", "blue")
    assert (written.revision, written.existed) == (7, False)
    assert second.received[0].body == b'"blue"'


async def test_write_is_repeated_if_it_was_not_executed():
    refused = problem(503, "no-leader"), problem(429, "overloaded")
    async with ScriptedServer(*refused, DONE) as server, Client([server.url]) as client:
        assert (await client.put("colour", "blue")).existed
    assert len(server.received) == 3


@pytest.mark.parametrize(
    "answer",
    [
        CloseConnection(),
        CloseConnection(b"HTTP/1.1 200 OK\r\nContent-Length: 14\r\n\r\n{"),
        problem(504, "outcome-unknown", outcome="unknown"),
        problem(500, "internal", outcome="unknown"),
        Reply(503, b"upstream connect error"),
        Reply(502, b"<html>"),
    ],
    ids=["connection lost", "half a response", "504", "500", "503 from a proxy", "502 from a proxy"],
)
async def test_write_with_unknown_outcome_is_not_repeated(answer):
    async with (
        ScriptedServer(answer) as first,
        ScriptedServer(DONE) as second,
        Client([first.url, second.url]) as client,
    ):
        with pytest.raises(RequestOutcomeUnknown):
            await client.put("colour", "blue")
    assert (len(first.received), len(second.received)) == (1, 0)


async def test_write_on_broken_keep_alive_connection_is_not_repeated():
    async with ScriptedServer(DONE, CloseConnection(), DONE) as server, Client([server.url]) as client:
        await client.put("colour", "blue")
        with pytest.raises(RequestOutcomeUnknown):
            await client.put("colour", "red")
    assert len(server.received) == 2


async def test_read_is_always_repeated():
    async with ScriptedServer(CloseConnection(), Reply(502, b""), BLUE) as server, Client([server.url]) as client:
        found = await client.get("colour")
    assert found is not None
    assert (found.value, found.revision) == ("blue", 7)


class FakeServers:
    """Takes the place of `HttpTransport`: each server answers after some seconds, on the clock of the event loop."""

    def __init__(self, **answers):
        """Seconds and response, by the name of the server."""
        self.answers = {f"http://{name}:7480": answer for name, answer in answers.items()}
        self.asked = []

    async def send(self, server, request, timeout_s, read_until):
        seconds, reply = self.answers[server]
        if request.path != "/v1/leader":
            self.asked.append(server)
        elif seconds < inf:
            seconds = 0  # an agent does not wait for a leader here
        await asyncio.sleep(min(seconds, timeout_s))
        if seconds >= timeout_s:
            raise NoResponse(server) from TimeoutError()
        return HttpResponse(server, reply.status, {}, reply.body)

    async def renew_connections(self):
        """Do nothing, because these servers have no connections."""

    async def call(self, method, safety, timeout_s):
        transport = RetryingTransport(self, Endpoints([*self.answers]), timeout_s)
        return await transport.call(HttpRequest(method, "/v1/data/colour"), safety)


def test_silent_server_leaves_time_for_the_next():
    servers = FakeServers(frozen=(inf, BLUE), second=(0.1, BLUE))
    assert fake_time.run(servers.call("GET", RetrySafety.READ_ONLY, timeout_s=1.5)).body == BLUE.body
    assert len(servers.asked) == 2


@pytest.mark.slow
async def test_call_ends_within_timeout_if_servers_are_silent():
    async with ScriptedServer(Silence()) as frozen, Client([frozen.url], timeout_s=1.5) as client:
        began = time.monotonic()
        with pytest.raises(Unreachable) as raised:
            await client.get("colour")
        assert raised.value.response_timed_out
        with pytest.raises(RequestOutcomeUnknown):
            await client.put("colour", "blue")
    assert time.monotonic() - began < 10  # the default for each call


async def test_without_leader_call_ends_as_unavailable():
    async with ScriptedServer(problem(503, "no-leader")) as server, Client([server.url], timeout_s=1) as client:
        with pytest.raises(Unavailable, match="it is no-leader") as raised:
            await client.put("colour", "blue")
    assert raised.value.problem.kind == "no-leader"
    assert len(server.received) > 1


def test_write_is_not_repeated_without_time_for_a_response():
    servers = FakeServers(only=(1.6, problem(503, "no-leader")))
    with pytest.raises(Unavailable):
        fake_time.run(servers.call("PUT", RetrySafety.NOT_IDEMPOTENT, timeout_s=3))
    assert len(servers.asked) == 1


CUT_OFF = 5.01, problem(503, "no-leader")
FROZEN = inf, DONE


def test_write_after_a_slow_refusal_goes_only_to_an_agent_with_a_leader():
    servers = FakeServers(a=CUT_OFF, b=CUT_OFF, c=FROZEN, d=(0.1, DONE))
    assert fake_time.run(servers.call("PUT", RetrySafety.NOT_IDEMPOTENT, timeout_s=10)).body == DONE.body
    assert servers.asked == ["http://a:7480", "http://d:7480"]


def test_write_without_a_quorum_keeps_its_known_outcome():
    servers = FakeServers(a=CUT_OFF, b=FROZEN, c=CUT_OFF)
    with pytest.raises(Unavailable):
        fake_time.run(servers.call("PUT", RetrySafety.NOT_IDEMPOTENT, timeout_s=10))
    assert len(servers.asked) == 1


@pytest.mark.parametrize("addresses", [1, 3, 5])
def test_slow_write_in_a_session_succeeds_with_several_addresses_as_with_one(addresses):
    servers = FakeServers(**{f"slow-{number}": (5.9, DONE) for number in range(addresses)})
    assert fake_time.run(servers.call("PUT", RetrySafety.IDEMPOTENT, timeout_s=10)).body == DONE.body


@pytest.mark.parametrize("addresses", [3, 5, 7])
def test_write_in_a_session_passes_over_a_frozen_minority(addresses):
    answers = {f"agent-{number}": FROZEN if number < addresses // 2 else (2, DONE) for number in range(addresses)}
    assert fake_time.run(FakeServers(**answers).call("PUT", RetrySafety.IDEMPOTENT, timeout_s=10)).body == DONE.body


async def test_read_leaves_a_server_that_freezes_during_its_response():
    async with (
        ScriptedServer(Silence(b"HTTP/1.1 200 OK\r\nContent-Length: 14\r\n\r\n{")) as frozen,
        ScriptedServer(BLUE) as second,
    ):
        client = Client([frozen.url, second.url], timeout_s=4)
        assert (await client.get("colour")).value == "blue"


async def test_snapshot_comes_from_an_agent_that_has_applied_something():
    async with (
        ScriptedServer(json_reply(200, {"applied_index": 0}), problem(503, "not-caught-up")) as restarted,
        ScriptedServer(json_reply(200, {"applied_index": 9}), Reply(200, b"backup")) as second,
        Client([restarted.url, second.url]).snapshot(consistency="local") as snapshot,
    ):
        assert [chunk async for chunk in snapshot.chunks] == [b"backup"]


CONFIRMED = Reply(304, headers=(("ETag", '"9"'),))


async def test_snapshot_comes_from_an_agent_that_has_a_leader():
    async with (
        ScriptedServer(problem(503, "no-leader"), Reply(200, b"stale")) as isolated,
        ScriptedServer(lambda request: Reply(200, b"backup") if "snapshot" in str(request) else CONFIRMED) as second,
        Client([isolated.url, second.url]).snapshot() as snapshot,
    ):
        assert snapshot.server == second.url


async def test_timeout_reports_earlier_reason_of_server():
    async with (
        ScriptedServer(problem(503, "no-leader"), Silence()) as server,
        Client([server.url], timeout_s=1) as client,
    ):
        with pytest.raises(Unavailable, match="no-leader"):
            await client.get("colour")


def test_attempt_cut_short_by_the_timeout_hides_no_earlier_reason():
    budget = RetryBudget(RetrySafety.READ_ONLY, timeout_s=1, servers=1, now=0)
    assert budget.attempt_timeout_s(0) >= 0.5
    budget.record_failure(PossiblyExecuted("it closed the connection"))
    assert budget.attempt_timeout_s(0.9) == pytest.approx(0.1)
    budget.record_failure(PossiblyExecuted("it was silent", timed_out=True))
    with pytest.raises(Unreachable, match="closed the connection") as raised:
        budget.attempt_timeout_s(1.1)
    assert not raised.value.response_timed_out


async def test_unreachable_server_is_named():
    address = await unused_address()
    async with Client([address], timeout_s=1) as client:
        with pytest.raises(Unreachable, match=f"^{address}: connection refused") as raised:
            await client.get("colour")
        assert not raised.value.response_timed_out


@pytest.mark.parametrize(
    ("step", "timed_out"), [(Silence(), True), (CloseConnection(), False)], ids=["silent", "closed"]
)
async def test_broken_stream_tells_whether_the_response_timed_out(step, timed_out, monkeypatch):
    monkeypatch.setattr("raftq_k8s.client.retries.STREAM_IDLE_TIMEOUT_S", 0.05 if timed_out else 60)
    async with ScriptedServer(DONE, step) as server, Client([server.url]) as client:
        with pytest.raises(Unreachable) as of_snapshot:
            await client.snapshot(consistency="local").__aenter__()
        with pytest.raises(Unreachable) as of_watch:
            await take(client.watch(2, reconnect_timeout_s=0.2), 1)
    assert of_snapshot.value.response_timed_out == of_watch.value.response_timed_out == timed_out


async def test_port_for_members_is_named_with_what_to_change():
    async with ScriptedServer(Reply(426, b"This port is for members.\n")) as server, Client([server.url]) as client:
        with pytest.raises(RequestRejected, match=r"\b7480\b"):
            await client.status()


@pytest.mark.parametrize(
    ("answer", "error"),
    [
        (problem(401, "token-missing"), Unauthorized),
        (problem(403, "not-from-here"), Unauthorized),
        (problem(409, "not-an-object"), NotAnObject),
        (problem(412, "precondition-failed", found=9), PreconditionFailed),
        (problem(507, "document-full"), StorageFull),
        (problem(400, "not-json"), RequestRejected),
        (Reply(404, b"<html>"), RequestRejected),
    ],
)
async def test_rejection_is_raised_at_once(answer, error):
    async with ScriptedServer(answer) as server, Client([server.url]) as client:
        with pytest.raises(error) as raised:
            await client.put("colour", "blue", if_revision=8)
    assert len(server.received) == 1
    if error is PreconditionFailed:
        assert raised.value.found == 9


def redirect_to(leader):
    return Reply(307, b"", (("Location", f"{leader}/v1/transfer"),))


async def test_redirect_to_leader_is_followed_and_remembered():
    led = json_reply(200, {"leader": "raftq-1", "term": 8})
    async with (
        ScriptedServer(led) as leader,
        ScriptedServer(redirect_to(leader.url)) as follower,
        Client([follower.url]) as client,
    ):
        await client.transfer_leadership("raftq-1")
        await client.transfer_leadership("raftq-1")
    assert (len(follower.received), len(leader.received)) == (1, 2)
    assert leader.received[0].body == b'{"to":"raftq-1"}'


@pytest.mark.slow
async def test_first_upload_follows_the_redirect_to_the_leader():
    async with ScriptedServer(json_reply(200, {"revision": 5})) as leader:
        to_leader = Reply(307, b"", (("Location", f"{leader.url}/v1/upload"),))
        async with (
            ScriptedServer(json_reply(200, {"session": 1}), to_leader) as follower,
            Client([follower.url], timeout_s=5) as client,
        ):
            assert await client.replace({f"k{number}": "x" * 100_000 for number in range(22)}) == 5
    assert leader.requests[-1] == "PUT /v1/upload"


async def test_unreachable_leader_is_forgotten():
    led = json_reply(200, {"leader": "raftq-1", "term": 8})
    async with ScriptedServer(redirect_to(await unused_address()), led) as server, Client([server.url]) as client:
        assert await client.transfer_leadership() == "raftq-1"


async def test_unreachable_leader_address_is_explained(snapshot):
    gone = await unused_address()
    async with ScriptedServer(redirect_to(gone)) as server, Client([server.url], timeout_s=1) as client:
        with pytest.raises(Unreachable, match=f"{gone}: connection refused") as raised:
            await client.transfer_leadership()
        snapshot(str(raised.value), {gone: "LEADER"})


async def test_redirect_loop_ends(snapshot):
    def redirect_back(request):
        return Reply(307, b"", (("Location", f"http://{request.headers['host']}/v1/transfer"),))

    async with ScriptedServer(redirect_back) as server, Client([server.url], timeout_s=1.5) as client:
        with pytest.raises(Unreachable) as raised:
            await client.transfer_leadership()
        snapshot(str(raised.value), {server.url: "SERVER"})
    assert len(server.received) < 40


async def test_redirect_from_https_to_http_is_rejected():

    away = HttpResponse("https://raftq", 307, {"location": "http://10.0.0.1:7480/v1/members"}, b"")
    assert isinstance(classify(away), Rejected)


async def test_redirect_of_read_is_not_followed():
    async with ScriptedServer(DONE) as other:
        login = Reply(307, b"", (("Location", f"{other.url}/login"),))
        async with ScriptedServer(login) as server, Client([server.url], token="secret", timeout_s=1) as client:
            with pytest.raises(Unreachable):
                await client.get("colour")
            server.script[:] = [json_reply(200, {"leader": "raftq-1"})]
            assert await client.transfer_leadership() == "raftq-1"
    assert other.received == []


async def test_redirect_to_another_path_is_not_followed():
    async with ScriptedServer(DONE) as other:
        login = Reply(307, b"", (("Location", f"{other.url}/login?for=raftq"),))
        async with ScriptedServer(login) as server, Client([server.url], token="secret", timeout_s=1) as client:
            with pytest.raises(Unreachable):
                await client.transfer_leadership()
    assert other.received == []


async def test_cancelled_call_ends():
    async with ScriptedServer(Silence()) as frozen, Client([frozen.url]) as client:
        call = asyncio.create_task(client.get("colour"))
        await frozen.request_received.wait()
        call.cancel()
        with pytest.raises(asyncio.CancelledError):
            await call


async def test_watch_resumes_at_next_server_after_last_event():
    async with (
        ScriptedServer(Events(change_event(3, "a", 1) + change_event(4, "a"))) as first,
        ScriptedServer(Events(b": alive\n\n" + change_event(6, "b", "null"))) as second,
        Client([first.url, second.url]) as client,
    ):
        changes = await take(client.watch(2, prefix="x/"), 3)
    assert changes == [
        ChangeSet(3, (Change("a", b"1"),)),
        ChangeSet(4, (Change("a", None),)),
        ChangeSet(6, (Change("b", b"null"),)),
    ]
    assert first.received[0].target == "/v1/events?after=2&prefix=x/&require_leader=1"
    assert second.received[0].headers["last-event-id"] == "4"


async def test_watch_survives_unavailable_servers():
    script = CloseConnection(), problem(503, "no-leader"), Reply(502, b""), Events(change_event(3, "a", 1))
    async with ScriptedServer(*script) as server, Client([await unused_address(), server.url]) as client:
        assert len(await take(client.watch(2), 1)) == 1


async def test_watch_outlasts_its_timeouts_while_the_agent_has_no_leader(monkeypatch):
    monkeypatch.setattr("raftq_k8s.client.event_streams._NO_LEADER_DELAY_S", 0.1)
    script = [problem(503, "no-leader")] * 10
    async with ScriptedServer(*script, Events(change_event(3, "a", 1))) as server:
        assert len(await take(Client(server.url).watch(2, reconnect_timeout_s=0.2), 1)) == 1


async def test_watch_gives_up_on_an_agent_that_is_unavailable_for_another_reason():
    async with ScriptedServer(problem(503, "too-many-streams")) as server:
        with pytest.raises(Unavailable):
            await take(Client(server.url).watch(2, reconnect_timeout_s=0.2), 1)


async def test_watches_pass_over_a_frozen_first_address(monkeypatch):
    monkeypatch.setattr("raftq_k8s.client.retries.STREAM_IDLE_TIMEOUT_S", 3600)
    monkeypatch.setattr("raftq_k8s.client.event_streams._OPEN_TIMEOUT_S", 1.0)
    events = Events(change_event(3, "a", 1) + leader_event("raftq-1", 4))
    async with asyncio.timeout(60), ScriptedServer(Silence()) as frozen, ScriptedServer(events) as healthy:
        changes, leaders = (Client([frozen.url, healthy.url], timeout_s=0.5) for _ in range(2))
        (change,), (leader,) = await asyncio.gather(take(changes.watch(2), 1), take(leaders.watch_leader(), 1))
    assert (change.revision, leader.id) == (3, "raftq-1")


@pytest.mark.parametrize(("others", "query"), [(0, ""), (1, "?require_leader=1")])
async def test_watch_leader_requires_a_leader_only_if_it_has_another_address(others, query):
    async with ScriptedServer(Events(leader_event("raftq-1", 4))) as server:
        await take(Client([server.url, *[await unused_address()] * others]).watch_leader(), 1)
    assert server.requests == [f"GET /v1/leader/events{query}"]


async def test_watch_waits_before_reconnecting():
    script = [Events(b":\n\n")] * 4
    async with ScriptedServer(*script, Events(change_event(3, "a", 1))) as server, Client([server.url]) as client:
        began = time.monotonic()
        assert len(await take(client.watch(2), 1)) == 1
        assert time.monotonic() - began >= 0.2


async def test_watch_of_compacted_changes_is_rejected():
    async with ScriptedServer(problem(410, "compacted", oldest=70)) as server, Client([server.url]) as client:
        with pytest.raises(Compacted) as raised:
            await take(client.watch(2), 1)
    assert raised.value.oldest == 70


async def test_watch_gets_compacted_changes_from_an_agent_that_still_has_them():
    async with (
        ScriptedServer(problem(410, "compacted", oldest=3), Events(change_event(4, "a", 2))) as restarted,
        ScriptedServer(Events(change_event(3, "a", 1))) as third,
    ):
        client = Client([restarted.url, await unused_address(), third.url])
        assert [each.revision for each in await take(client.watch(2), 2)] == [3, 4]


@pytest.mark.parametrize(
    "answer",
    [problem(503, "no-leader"), Reply(200, b"id: 2\n\n", (("X-Raftq-Applied-Index", "2"),))],
    ids=["left out of a recovery", "stuck"],
)
async def test_watch_of_compacted_changes_does_not_wait_for_an_agent_that_is_behind(answer):
    async with (
        asyncio.timeout(30),
        ScriptedServer(problem(410, "compacted", oldest=70)) as current,
        ScriptedServer(answer) as left_behind,
    ):
        with pytest.raises(Compacted):
            await take(Client([current.url, left_behind.url]).watch(2), 1)
    assert len(left_behind.received) == 1


async def test_watch_without_server_ends_after_reconnect_timeout():
    async with Client([await unused_address()]) as client:
        with pytest.raises(Unreachable):
            await take(client.watch(2, reconnect_timeout_s=0.2), 1)


async def test_event_cut_by_lost_connection_is_received_again():
    cut = change_event(3, "a", 1) + change_event(4, "a", 2)[:-20]
    async with ScriptedServer(Events(cut), Events(change_event(4, "a", 2))) as server, Client([server.url]) as client:
        assert [each.revision for each in await take(client.watch(2), 2)] == [3, 4]
    assert server.received[1].headers["last-event-id"] == "3"
