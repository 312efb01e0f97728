"""Elections over HTTP, with a real node that leads alone."""

import asyncio
import re
from types import SimpleNamespace

import pytest
from aiohttp import ClientSession

from raftq_k8s.api.auth import Authorizer
from raftq_k8s.api.parts import AgentParts
from raftq_k8s.features.singletons import coordinator
from raftq_k8s.features.singletons import election_controller as controller
from raftq_k8s.features.singletons.coordinator import USUAL_LEASE
from raftq_k8s.features.singletons.election_controller import Elections
from raftq_k8s.node.config import RaftqOptions
from raftq_k8s.node.raftq import Raftq
from raftq_k8s.raft.types import MemberId
from raftq_k8s.release import OLDEST_SUPPORTED, VERSION
from raftq_k8s.storage.volume import MemoryVolume
from raftq_k8s.util.boottime import boottime
from raftq_k8s.wrapper.election_client import KEEPS_MS
from tests.support.api.election_members import FakeTokens
from tests.support.api.fake_raftq import fake_operator, problem
from tests.support.api.features import api_with_features
from tests.support.waiting import until

pytestmark = pytest.mark.slow

ME = MemberId("raftq-0")
ANNA, BERT = "anna" * 8, "bert" * 8


class Clock:
    ahead = 0.0

    def __call__(self):
        return boottime() + self.ahead


class Scene:
    def __init__(self, node, elections, api, session, clock):
        self.node, self.elections, self.api, self.session, self.clock = node, elections, api, session, clock

    async def ask(self, action, body, token=None, election="orders", trials=None):
        headers = {"Authorization": f"Bearer {token}"} if token else {}
        headers |= {} if trials is None else {"Raftq-Trials": trials}
        async with self.session.post(f"/v1/elections/{election}/{action}", json=body, headers=headers) as response:
            return response.status, await response.json(content_type=None)

    async def join(self, key=ANNA, pod="orders-a", hold_ms=20_000.0, **place):
        status, answer = await self.ask("join", {"key": key, "pod": pod, "hold_ms": hold_ms, **place})
        assert status == 200, answer
        return answer

    async def renew(self, token, key=ANNA, hold_ms=0.0):
        status, answer = await self.ask("renew", {"token": token, "key": key, "hold_ms": hold_ms})
        assert status == 200, answer
        return answer

    async def start(self, key=ANNA, pod="orders-a"):
        token = (await self.join(key, pod))["token"]
        assert (await self.renew(token, key))["lease_ms"] > 0
        return token

    async def waits(self, pod):
        await until(lambda: any(pod in each.waiting for each in self.elections.list()), f"{pod} to be a candidate")

    async def has_no_candidates(self):
        return not (await self.list())[0]["waiting"]

    async def list(self):
        async with self.session.get("/v1/elections") as response:
            return (await response.json())["elections"]


@pytest.fixture
async def scene():
    node = Raftq(RaftqOptions(bootstrap=True), volume=MemoryVolume(ME), http_address="10.9.9.9:7480")
    await node.dispatch("serviceStarted", {"node": {"id": ME, "time": 1}})
    leadership = node.leadership()
    while not leadership.established:
        leadership = await node.next_leadership(leadership)
    clock = Clock()
    elections = Elections(node, node.options.minimum_election_time, clock=clock)
    pods = SimpleNamespace(**{**vars(fake_operator()), "tokens": FakeTokens()})
    api = api_with_features(
        node, "127.0.0.1", 0, parts=AgentParts(operator=pods), auth=Authorizer("127.0.0.1"), elections=elections
    )
    await api.start()
    running = asyncio.create_task(elections.run())
    elections.list()  # it has seen the election
    clock.ahead = USUAL_LEASE  # for which a new cluster waits
    async with ClientSession(f"http://127.0.0.1:{api.port}") as session:
        yield Scene(node, elections, api, session, clock)
    running.cancel()
    await api.close()
    await node.destroy()


async def test_first_candidate_starts_and_the_second_one_waits(scene):
    token = await scene.start()
    waiting = await scene.join(BERT, "orders-b", hold_ms=20.0)
    assert (waiting["token"], waiting["previous"]) == (None, None)
    listed = await scene.list()
    assert [(each["name"], each["holder"], each["token"]) for each in listed] == [("orders", "orders-a", token)]


async def test_pod_of_another_workload_is_told_that_it_shares_an_election(scene, snapshot):
    first, second, other = ("shop.orders-5f-a.uid-a", "shop.orders-6c-b.uid-b", "shop.mails-7d-c.uid-c")
    token = (await scene.ask("join", {"key": ANNA, "hold_ms": 20_000.0}, first))[1]["token"]
    assert (await scene.ask("renew", {"token": token, "key": ANNA, "namespace": "shop"}))[1]["lease_ms"] > 0
    waiting = {"key": BERT, "hold_ms": 20.0}
    assert (await scene.ask("join", waiting, second))[1]["problem"] is None
    snapshot((await scene.ask("join", waiting, other))[1]["problem"])


async def test_answers_list_the_agents_by_their_addresses(scene):
    assert (await scene.join())["members"] == ["127.0.0.1:7480"]


async def test_next_candidate_is_chosen_when_the_program_has_ended(scene):
    token = await scene.start()
    waiting = asyncio.create_task(scene.join(BERT, "orders-b"))
    await scene.waits("orders-b")
    assert (await scene.ask("stopped", {"token": token, "key": ANNA}))[0] == 200
    assert (await waiting)["token"] == token + 1
    assert (await scene.renew(token))["lease_ms"] is None


async def test_next_instance_of_a_container_reports_the_previous_one(scene):
    place, pod = {"container": "uid-a/main"}, "shop.orders-a.uid-a"
    joining = {"hold_ms": 20_000.0, **place}
    token = (await scene.ask("join", {"key": ANNA, **joining}, pod))[1]["token"]
    assert (await scene.ask("renew", {"token": token, "key": ANNA, "namespace": "shop"}))[1]["lease_ms"] > 0
    assert (await scene.ask("join", {"key": BERT, **joining}, pod))[1]["previous"] == token
    assert (await scene.ask("stopped", {"token": token, **place}, pod))[0] == 200
    assert (await scene.ask("join", {"key": BERT, **joining}, pod))[1]["token"] == token + 1


async def test_container_without_a_projected_token_proves_nothing(scene):
    """Static pods have the same UID on every node."""
    place = {"container": "uid-a/main"}
    token = (await scene.join(**place))["token"]
    await scene.renew(token)
    assert (await scene.join(BERT, hold_ms=1.0, **place))["previous"] is None
    assert (await scene.ask("stopped", {"token": token, **place}))[0] == 409


async def test_candidate_that_has_gone_is_not_chosen(scene):
    token = await scene.start()
    gone = asyncio.create_task(scene.join(BERT, "orders-b"))
    await scene.waits("orders-b")
    gone.cancel()
    await until(scene.has_no_candidates, "the candidate to be forgotten")
    await scene.ask("stopped", {"token": token, "key": ANNA})
    assert await scene.list() == []


async def test_candidate_between_two_requests_is_chosen(scene, monkeypatch):
    monkeypatch.setattr(controller, "_ASKS_AGAIN_S", 60.0)
    token = await scene.start()
    assert (await scene.join(BERT, "orders-b", hold_ms=20.0))["token"] is None
    assert (await scene.list())[0]["waiting"] == ["orders-b"]
    await scene.ask("stopped", {"token": token, "key": ANNA})

    async def has_new_token():
        return (listed := await scene.list()) and listed[0]["token"] != token

    await until(has_new_token, "the next fencing token")
    assert (await scene.join(BERT, "orders-b"))["token"] == token + 1


async def test_candidate_that_asks_again_does_not_count_twice(scene, monkeypatch, snapshot):
    monkeypatch.setattr(coordinator, "MAX_WAITING", 1)
    monkeypatch.setattr(controller, "_ASKS_AGAIN_S", 60.0)
    await scene.start()
    for _ in range(2):
        await scene.join(BERT, "orders-b", hold_ms=20.0)
    status, answer = await scene.ask("join", {"key": "carl" * 8})
    assert status == 409
    snapshot(answer["detail"])


async def test_candidate_that_does_not_ask_again_is_forgotten(scene):
    token = await scene.start()
    await scene.join(BERT, "orders-b", hold_ms=20.0)
    await until(scene.has_no_candidates, "the candidate to be forgotten")
    await scene.ask("stopped", {"token": token, "key": ANNA})
    assert await scene.list() == []


async def test_program_is_moved_to_a_pod_that_waits(scene):
    token = await scene.start()
    waiting = asyncio.create_task(scene.join(BERT, "orders-b"))
    await scene.waits("orders-b")
    renewal = asyncio.create_task(scene.renew(token, hold_ms=20_000.0))
    moving = asyncio.create_task(scene.ask("move", {"to": "orders-b"}))
    assert (await renewal)["stop"]
    await scene.ask("stopped", {"token": token, "key": ANNA})
    await scene.renew((await waiting)["token"], BERT)
    assert await moving == (200, {"holder": "orders-b"})


@pytest.mark.parametrize("body", [{}, {"to": "orders-z"}])
async def test_program_is_not_moved_where_nobody_waits(scene, body, snapshot):
    await scene.start()
    status, answer = await scene.ask("move", body)
    assert (status, answer["type"]) == (409, "urn:raftq:problem:election-refused")
    snapshot(answer["detail"])


async def test_join_that_needs_a_higher_cluster_version_is_refused(scene, monkeypatch, snapshot):
    """The leader remembers the requested version, so the refusal must not claim that nothing was done."""
    monkeypatch.setattr(controller, "ELECTION_VERSION", scene.node.members.version + 100)
    monkeypatch.setattr(controller, "_VERSION_TIMEOUT_S", 0.01)
    status, answer = await scene.ask("join", {"key": ANNA})
    assert (status, answer["type"]) == (409, "urn:raftq:problem:election-refused")
    snapshot(answer["detail"])


async def test_unknown_election_is_not_moved(scene):
    assert (await scene.ask("move", {}, election="mail"))[0] == 404


async def test_election_belongs_to_the_namespace_of_the_pod(scene):
    body = {"key": ANNA, "container": "uid-a/main", "namespace": "other", "hold_ms": 1000.0}
    status, answer = await scene.ask("join", body, token="shop.orders-a.uid-a")
    assert (status, answer["namespace"]) == (200, "shop")
    assert [(each["namespace"], each["holder"]) for each in await scene.list()] == [("shop", "orders-a")]


@pytest.mark.parametrize("token", ["no.valid.token", "shop.orders-b.uid-b"], ids=["expired", "other pod"])
async def test_wrong_token_is_refused_with_the_reason(scene, token, snapshot):
    status, answer = await scene.ask("join", {"key": ANNA, "container": "uid-a/main"}, token=token)
    assert (status, answer["type"], answer["token_kind"]) == (403, "urn:raftq:problem:invalid-token", "pod")
    snapshot(answer["detail"])


async def test_end_without_a_proof_is_refused(scene):
    token = await scene.start()
    for proof in ({"key": BERT}, {"container": "uid-b/main"}):
        status, answer = await scene.ask("stopped", {"token": token, **proof})
        assert (status, answer["type"]) == (409, "urn:raftq:problem:election-refused")
    assert (await scene.renew(token))["lease_ms"] > 0


@pytest.mark.parametrize(
    ("election", "body", "status"),
    [
        ("a%2Fb", {"key": ANNA}, 422),
        ("orders", {"key": "short"}, 422),
        ("orders", {"key": ANNA, "stops_within_ms": 61_000}, 422),
        ("orders", {"key": ANNA, "stops_within_ms": KEEPS_MS + 1}, 422),
        ("orders", {}, 422),
    ],
)
async def test_invalid_request_is_refused(scene, election, body, status):
    assert (await scene.ask("join", body, election=election))[0] == status


async def test_member_that_does_not_lead_names_the_others(scene):
    await scene.node.dispatch("serviceCrashed", {"reason": "test"})
    async with scene.session.post("/v1/elections/orders/renew", json={"token": 1, "key": ANNA}) as response:
        body = await problem(response, 503)
    assert body["type"] == "urn:raftq:problem:not-leader"
    assert isinstance(body["members"], list)


async def test_field_of_a_later_wrapper_is_ignored(scene):
    assert (await scene.ask("join", {"key": ANNA, "hold_ms": 9000.0, "later": 1}))[1]["token"]


async def test_program_that_goes_on_without_agents_is_released_by_a_person(scene, snapshot):
    token = (await scene.join(stops_within_ms=KEEPS_MS))["token"]
    assert (await scene.renew(token))["lease_ms"] > 0.8 * KEEPS_MS
    listed = (await scene.list())[0]
    assert (listed["stops_within_ms"], listed["problem"]) == (None, None)
    status, answer = await scene.ask("release", {})
    assert status == 409
    snapshot(re.sub(r"\d+", "N", answer["detail"]))  # it contains the time since the renewal
    scene.clock.ahead += USUAL_LEASE
    silence = (await scene.list())[0]["problem"]
    assert "orders-a" in silence
    assert re.search(r"\b10\b", silence)
    waiting = asyncio.create_task(scene.join(BERT, "orders-b"))
    await scene.waits("orders-b")
    assert await scene.ask("release", {}) == (200, {"released": "orders-a"})
    assert (await waiting)["token"] == token + 1


async def test_candidates_that_wait_are_refused_before_programs_that_run(scene):
    """Each of them holds a connection. Renewals are answered on every one."""
    token = await scene.start()
    scene.api.connections._limit = 3
    async with ClientSession(f"http://127.0.0.1:{scene.api.port}") as others:
        scene.session = others
        answers = await asyncio.gather(*(scene.ask("join", {"key": f"{n}" * 16, "hold_ms": 100.0}) for n in range(6)))
        assert {status for status, _ in answers} == {503}
        assert all(answer["members"] for _, answer in answers)
        assert (await scene.renew(token))["lease_ms"] > 0


@pytest.mark.parametrize("version", ["0.9.0", OLDEST_SUPPORTED])
async def test_earlier_wrappers_are_named(scene, version):
    scene.session.headers["User-Agent"] = f"raftq/{VERSION}"
    await scene.start()
    scene.session.headers["User-Agent"] = f"raftq/{version}"
    await scene.join(BERT, "orders-b", hold_ms=1.0)
    [listed] = await scene.list()
    assert listed["earlier_wrappers"] == ["orders-b"]


async def test_strange_user_agent_hides_no_election(scene):
    scene.session.headers["User-Agent"] = f"raftq/{'1' * 5000}"
    await scene.start()
    assert [each["holder"] for each in await scene.list()] == ["orders-a"]


async def test_renewals_with_unknown_keys_leave_nothing(scene):
    token = await scene.start()
    for number in range(3):
        await scene.renew(token, f"{number}" * 16)
    assert len(scene.elections._wrappers) == 1


async def test_move_ends_with_its_client(scene):
    """Nobody takes over any more, so it would go on for ever."""
    token = await scene.start()
    waiting = asyncio.create_task(scene.join(BERT, "orders-b"))
    await scene.waits("orders-b")
    moving = asyncio.create_task(scene.ask("move", {}))

    async def must_stop():
        return (await scene.renew(token))["stop"]

    await until(must_stop, "the holder to be told to stop")
    for task in (waiting, moving):
        task.cancel()
    await asyncio.sleep(0.3)
    assert not scene.elections._requests["orders"].held


async def test_standby_is_told_at_once_that_its_revision_has_passed(scene):
    token = (await scene.join())["token"]
    await scene.ask("renew", {"token": token, "key": ANNA}, trials="{}")
    body = {"key": BERT, "pod": "orders-b", "hold_ms": 30_000.0}
    waiting = asyncio.create_task(scene.ask("join", body, trials="{}"))
    await scene.waits("orders-b")
    _, renewal = await scene.ask("renew", {"token": token, "key": ANNA}, trials='{"outcome": "passed"}')
    await until(waiting.done, "the end of the long poll", 20.0)
    _, answer = await waiting
    assert (answer["token"], answer["outcome"], renewal["outcome"]) == (None, "passed", "passed")
    assert answer["trials"] == [{"revision": "orders", "token": token, "outcome": "passed"}]
    assert (await scene.list())[0]["trials"] == [{"revision": "orders", "outcome": "passed"}]


@pytest.mark.parametrize(
    "trials",
    ["", "[" * 4000, '{"trials": [{"revision": "<b>", "token": 1, "outcome": "failed"}]}'],
    ids=["empty", "nested", "markup"],
)
async def test_invalid_records_of_trials_are_replaced_and_do_not_stop_the_program(scene, trials):
    token = await scene.start()
    _, renewal = await scene.ask("renew", {"token": token, "key": ANNA}, trials=trials)
    assert renewal["lease_ms"] > 0
    assert renewal["trials"] == [{"revision": "orders", "token": token, "outcome": "running"}]
