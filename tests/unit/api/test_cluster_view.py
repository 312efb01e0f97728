"""One picture of the cluster: what it says of each member, and how the agent that is asked collects it."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from copy import replace
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import AsyncMock

import msgspec
import pytest
from aiohttp import ClientSession, web

from raftq_k8s.api import cluster, member_client, ui
from raftq_k8s.api.agent import AgentIdentity
from raftq_k8s.api.auth import Authorizer
from raftq_k8s.api.cluster_view import Answer, Collector, StatusReport, summarize
from raftq_k8s.api.server import HttpApi
from raftq_k8s.node.status import Failover, MemberStatus, RaftRole
from raftq_k8s.raft.types import Incarnation, MemberId, Term
from raftq_k8s.status.routing import DirectRouteReport
from raftq_k8s.status.verdict.facts import MOVING_S, ClusterView, HealthReport, LabelReport, MemberView
from raftq_k8s.status.verdict.problems import DIRECT_ROUTE
from raftq_k8s.status.verdict.traffic import TrafficState, judge_traffic
from tests.support.api.fake_raftq import ME, OTHER, FakeRaftq

THIRD = MemberId("raftq-2")


def member(name: MemberId, *, connected: bool = True, address: str | None = None) -> MemberStatus:
    return MemberStatus(name, Incarnation("5eed"), "voter", connected, None, None, None, None, address)


def answer(
    name: MemberId,
    role: RaftRole,
    term: int,
    leader: MemberId | None,
    *away: MemberId,
    label: LabelReport | None = None,
) -> Answer:
    status = StatusReport(name, role=role, term=Term(term), leader=leader, label=label)
    members = [member(other, connected=other not in away) for other in (ME, OTHER, THIRD)]
    return Answer(10.0, status, members, ())


def view_of(*answers: Answer, **problems: str) -> ClusterView:
    """As the member of the first answer sees it."""
    failed = {MemberId(name.replace("_", "-")): reason for name, reason in problems.items()}
    return summarize(answers[0].status.member, {each.status.member: each for each in answers}, failed, 12.0, 1e9)


def roles(view: ClusterView) -> dict[str, str]:
    return {member.name: member.role for member in view.members}


# ------------------------------------------------------------------------------------------------------------- summary


def test_leader_of_the_highest_term_counts() -> None:
    view = view_of(
        answer(ME, RaftRole.FOLLOWER, 8, OTHER),
        answer(OTHER, RaftRole.LEADER, 8, OTHER),
        answer(THIRD, RaftRole.LEADER, 7, THIRD, ME, OTHER),
    )
    assert roles(view) == {ME: "follower", OTHER: "leader", THIRD: "follower"}


@pytest.mark.parametrize(("leader", "holder"), [(None, OTHER), (ME, None)])
def test_label_holder_is_named_while_there_is_no_leader(leader: MemberId | None, holder: MemberId | None) -> None:
    holding = answer(OTHER, RaftRole.FOLLOWER, 8, None, label=LabelReport(held=True))
    assert view_of(answer(ME, RaftRole.FOLLOWER, 9, leader, label=LabelReport()), holding).label_holder == holder


def test_member_without_a_connection_to_the_leader_is_away_and_counts_as_failed() -> None:
    """Also the one that is asked."""
    view = view_of(answer(ME, RaftRole.FOLLOWER, 8, OTHER), answer(OTHER, RaftRole.LEADER, 8, OTHER, ME))
    assert (roles(view)[ME], view.tolerates) == ("away", 0)


def test_member_that_raft_reaches_is_not_away() -> None:
    view = view_of(answer(ME, RaftRole.LEADER, 8, ME), raftq_1="it does not respond")
    assert (roles(view)[OTHER], view.tolerates) == ("follower", 1)


@pytest.mark.parametrize(
    ("role", "term", "leader"), [(RaftRole.FOLLOWER, 8, None), (RaftRole.CANDIDATE, 8, ME), (RaftRole.FOLLOWER, 7, ME)]
)
def test_member_that_denies_leading_is_no_leader_unless_its_report_is_older(role, term, leader) -> None:
    assert view_of(answer(ME, role, term, None), answer(OTHER, RaftRole.FOLLOWER, 8, ME)).leader == leader


def test_dead_leader_no_longer_leads() -> None:
    view = view_of(
        answer(ME, RaftRole.FOLLOWER, 8, None, OTHER),
        answer(OTHER, RaftRole.LEADER, 8, OTHER),
        raftq_1="it refuses connections",
    )
    assert (view.leader, roles(view)[OTHER]) == (None, "away")


def test_lost_quorum_tolerates_minus_one() -> None:
    assert view_of(answer(ME, RaftRole.FOLLOWER, 8, None, OTHER, THIRD)).tolerates == -1


@pytest.mark.parametrize(
    ("leaders", "pending", "labels"),
    [
        ((ME,), False, ["leader", "follower", None]),
        ((), False, ["follower", "follower", None]),  # the application beside the leader does not serve yet
        ((ME,), True, ["pending", "follower", None]),
    ],
)
def test_label_is_that_of_the_pod_as_the_leader_sees_it(
    leaders: tuple[str, ...], pending: bool, labels: list[str | None]
) -> None:
    outdated = LabelReport(leaders=(OTHER,))
    view = view_of(
        answer(OTHER, RaftRole.FOLLOWER, 8, ME, label=outdated),
        answer(ME, RaftRole.LEADER, 8, ME, label=LabelReport(pending, leaders=leaders)),
    )
    assert [each.label for each in view.members] == labels


def test_watch_corrects_the_outdated_labels_of_a_follower_while_the_leader_is_silent() -> None:
    """A former leader has last listed the pods between the removal of its label and the successor's write."""
    former = answer(ME, RaftRole.FOLLOWER, 8, OTHER, label=LabelReport(labelled_leaders=0, leaders=()))
    status = replace(former.status, health=HealthReport(leader_endpoints=(OTHER,)))
    view = view_of(former._replace(status=status), raftq_1="it has not responded yet")
    assert view.label == LabelReport(labelled_leaders=1, leaders=(OTHER,))


@pytest.mark.parametrize(("leader_for_s", "is_broken"), [(0.1, False), (MOVING_S, True)])
def test_new_leader_has_time_to_replace_its_predecessor_in_the_direct_route(
    leader_for_s: float, is_broken: bool
) -> None:
    leading = answer(ME, RaftRole.LEADER, 8, ME)
    health = HealthReport(leader_endpoints=(ME,), direct_route=DirectRouteReport("direct", 1, other_pods=(OTHER,)))
    elected = Failover(1e9 - leader_for_s, OTHER, ME, Term(8), "transfer", 5.0)
    view = view_of(leading._replace(status=replace(leading.status, health=health), failovers=[elected]))
    assert (view.has_problem(DIRECT_ROUTE), judge_traffic(view).state is TrafficState.DOWN) == (is_broken, is_broken)


def test_first_leader_after_a_restart_is_no_failover() -> None:
    moved, restarted = (
        Failover(1e9 - 90, OTHER, ME, Term(7), "transfer", 4.0),
        Failover(1e9 - 60, None, ME, Term(8), "first", 900.0),
    )
    view = view_of(answer(ME, RaftRole.LEADER, 8, ME)._replace(failovers=(moved, restarted)))
    assert (view.leader_for_s, view.last_failover) == (60.0, moved)


@pytest.mark.parametrize(
    ("rtt_ms", "problems", "role", "tolerates"),
    [(None, {"raftq_2": "timed out"}, "away", 0), (None, {}, "follower", 1), (0.4, {"raftq_2": "401"}, "follower", 1)],
)
def test_connected_member_is_away_if_it_responds_neither_to_the_leader_nor_over_http(rtt_ms, problems, role, tolerates):
    third = replace(member(THIRD), rtt_ms=rtt_ms, last_seen_ms=2500.0)
    leading = answer(ME, RaftRole.LEADER, 8, ME)._replace(members=[member(ME), member(OTHER), third])
    view = view_of(leading, answer(THIRD, RaftRole.FOLLOWER, 8, ME), **problems)
    assert (roles(view)[THIRD], view.tolerates) == (role, tolerates)


def test_member_without_http_is_not_away_while_its_first_heartbeat_is_under_way():
    third = replace(member(THIRD), rtt_ms=None, last_seen_ms=3.0)
    leading = answer(ME, RaftRole.LEADER, 8, ME)._replace(members=[member(ME), member(OTHER), third])
    assert view_of(leading, raftq_2="refused").tolerates == 1


@pytest.mark.parametrize(
    ("reason", "last_role", "role"),
    [
        ("silent", RaftRole.LEADER, "away"),
        ("silent", RaftRole.FOLLOWER, "follower"),
        ("transfer", RaftRole.LEADER, "follower"),
    ],
)
def test_leader_that_was_replaced_for_its_silence_is_away_until_it_responds(reason, last_role, role):
    replaced = Failover(1e9, OTHER, ME, Term(8), reason, 1200.0)
    view = view_of(
        answer(ME, RaftRole.LEADER, 8, ME)._replace(failovers=[replaced]), answer(OTHER, last_role, 7, OTHER)
    )
    assert roles(view)[OTHER] == role


@pytest.mark.parametrize(("witnesses", "reason"), [([ME], "unknown"), ([OTHER], "first"), ([ME, THIRD], "first")])
def test_one_follower_that_has_found_a_leader_does_not_know_why_it_was_elected(witnesses, reason):
    found = [Failover(1e9, None, OTHER, Term(8), "first", 900.0)]
    view = view_of(*(answer(name, RaftRole.FOLLOWER, 8, None)._replace(failovers=found) for name in witnesses))
    assert [each.reason for each in view.failovers] == [reason]


# ---------------------------------------------------------------------------------------------------------- collecting


async def fetch(http: ClientSession) -> ClusterView:
    async with http.get("/v1/cluster") as response:
        assert response.status == 200
        return msgspec.json.decode(await response.read(), type=ClusterView)


def member_named(view: ClusterView, name: MemberId) -> MemberView:
    return next(member for member in view.members if member.name == name)


@pytest.fixture(autouse=True)
def _time_for_answers(monkeypatch: pytest.MonkeyPatch) -> None:
    """A member that takes long to answer is another case than those below."""
    for module, name in ((cluster, "ROUND_S"), (ui, "ROUND_S"), (member_client, "ANSWER_TIMEOUT_S")):
        monkeypatch.setattr(module, name, 30.0)


@pytest.fixture
async def other(raftq: FakeRaftq, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[HttpApi]:
    """The HTTP API of the member raftq-1, which reads only with the token."""
    (tmp_path / "token").write_text("sesame")
    node = FakeRaftq()
    node.set_status(member=OTHER, role=RaftRole.FOLLOWER)
    auth = Authorizer("127.0.0.1", tmp_path / "token", protect_reads=True)
    api = HttpApi(node, "127.0.0.1", 0, identity=AgentIdentity("9.9.8"), auth=auth)
    await api.start()
    address = f"127.0.0.1:{api.port}"
    monkeypatch.setattr(raftq.members, "statuses", lambda: (member(ME), member(OTHER, address=address)))
    yield api
    await api.close()


@pytest.mark.parametrize("path", ["/v1/cluster", "/ui/events?once=1"])
async def test_agent_asks_other_members_with_the_token_of_the_client(
    other: HttpApi, raftq: FakeRaftq, tmp_path: Path, path: str
) -> None:
    auth = Authorizer("127.0.0.1", tmp_path / "token", protect_reads=True)
    api = HttpApi(raftq, "127.0.0.1", 0, auth=auth)
    await api.start()
    async with ClientSession(f"http://127.0.0.1:{api.port}") as http:
        assert (await http.get(path)).status == 401
        async with http.get(path, headers={"Authorization": "Bearer sesame"}) as response:
            assert '"version":"9.9.8"' in await response.text()
    await api.close()


async def test_member_that_lacks_the_read_token_does_not_spoil_the_view_of_other_clients(
    other: HttpApi, raftq: FakeRaftq, tmp_path: Path
) -> None:
    """This happens during the upgrade from 0.15.0."""
    (tmp_path / "read").write_text("reader")
    auth = Authorizer("127.0.0.1", tmp_path / "token", read_token_file=tmp_path / "read", protect_reads=True)
    api = HttpApi(raftq, "127.0.0.1", 0, auth=auth)
    await api.start()

    async def problem_with(token: str) -> str | None:
        async with ClientSession(f"http://127.0.0.1:{api.port}", headers={"Authorization": f"Bearer {token}"}) as http:
            return member_named(await fetch(http), OTHER).problem

    of_reader, of_writer = await asyncio.gather(problem_with("reader"), problem_with("sesame"))
    await api.close()
    assert "403" in str(of_reader)
    assert of_writer is None


async def test_member_that_rejects_the_token_is_shown_with_the_reason(other: HttpApi, http: ClientSession) -> None:
    seen = member_named(await fetch(http), OTHER)
    assert seen.role == "follower"
    assert "401" in str(seen.problem)


async def test_answer_of_another_member_does_not_count(
    api: HttpApi, raftq: FakeRaftq, http: ClientSession, monkeypatch: pytest.MonkeyPatch, snapshot: Callable[..., None]
) -> None:
    address = f"127.0.0.1:{api.port}"  # of this agent
    monkeypatch.setattr(raftq.members, "statuses", lambda: (member(ME), member(OTHER, address=address)))
    seen = member_named(await fetch(http), OTHER)
    assert seen.version is None
    assert ME in str(seen.problem)
    snapshot(seen.problem)


@asynccontextmanager
async def responding(responses: dict[str, object]) -> AsyncIterator[str]:
    """Address of a member with these responses, by path."""

    async def respond(request: web.BaseRequest) -> web.Response:
        return web.json_response(responses[request.path])

    runner = web.ServerRunner(web.Server(respond))
    await runner.setup()
    site = web.TCPSite(runner, "127.0.0.1", 0)
    await site.start()
    yield site.name.removeprefix("http://").replace(":0", f":{runner.addresses[0][1]}")
    await runner.cleanup()


async def test_member_of_a_release_with_other_responses_is_shown(
    raftq: FakeRaftq, http: ClientSession, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with responding({"/v1/status": {"member": 7}}) as address:
        monkeypatch.setattr(raftq.members, "statuses", lambda: (member(ME), member(OTHER, address=address)))
        seen = member_named(await fetch(http), OTHER)
    assert seen.problem is not None
    assert "$.member" in seen.problem  # the field that could not be decoded


async def test_leader_of_another_cluster_does_not_count(
    raftq: FakeRaftq, http: ClientSession, monkeypatch: pytest.MonkeyPatch
) -> None:
    status = {"member": OTHER, "cluster": "raftq-91ab", "role": RaftRole.LEADER, "leader": OTHER, "term": 90}
    async with responding({"/v1/status": status}) as address:
        monkeypatch.setattr(raftq.members, "statuses", lambda: (member(ME), member(OTHER, address=address)))
        view = await fetch(http)
    assert view.leader == ME
    assert "raftq-91ab" in str(member_named(view, OTHER).problem)


async def test_leader_tells_about_the_members(
    raftq: FakeRaftq, http: ClientSession, monkeypatch: pytest.MonkeyPatch
) -> None:
    seen_by_leader = {
        "name": ME, "incarnation": "a", "kind": "voter", "connected": True, "http_address": None,
        "match_index": 11, "lag": 2, "rtt_ms": 0.4, "last_seen_ms": 21.0,
    }  # fmt: skip
    responses = {
        "/v1/status": {"member": OTHER, "role": RaftRole.LEADER, "leader": OTHER, "term": 8},
        "/v1/members": {"term": 8, "leader": OTHER, "members": [seen_by_leader]},
        "/v1/history": {"failovers": []},
    }
    raftq.set_status(role=RaftRole.FOLLOWER, leader=OTHER)
    async with responding(responses) as address:
        monkeypatch.setattr(raftq.members, "statuses", lambda: (member(ME), member(OTHER, address=address)))
        view = await fetch(http)
    assert (view.leader, member_named(view, ME).lag) == (OTHER, 2)


@pytest.mark.parametrize("known_leader", [OTHER, None])
async def test_earlier_report_of_a_frozen_leader_counts_only_while_this_agent_knows_a_leader(known_leader) -> None:
    own = answer(ME, RaftRole.FOLLOWER, 8, known_leader)._replace(members=[member(ME), member(OTHER, address="b:1")])
    members = AsyncMock()
    members.get_json.side_effect = [
        StatusReport(OTHER, role=RaftRole.LEADER, term=8, leader=OTHER),
        SimpleNamespace(members=own.members),
        SimpleNamespace(failovers=()),
    ]
    async with Collector(lambda: own, AsyncMock(), members) as collector:
        assert (await collector.collect(30, None)).leader == OTHER
        members.get_json = lambda *_: asyncio.Future()
        assert (await collector.collect(0, None)).leader == known_leader


async def test_member_that_does_not_answer_is_asked_once_for_all_who_wait(
    raftq: FakeRaftq, http: ClientSession, monkeypatch: pytest.MonkeyPatch, snapshot: Callable[..., None]
) -> None:
    monkeypatch.setattr(cluster, "ROUND_S", 0.5)
    connections = []
    silent = await asyncio.start_server(lambda *streams: connections.append(streams), "127.0.0.1", 0)
    address = f"127.0.0.1:{silent.sockets[0].getsockname()[1]}"
    monkeypatch.setattr(raftq.members, "statuses", lambda: (member(ME), member(OTHER, address=address)))
    views = await asyncio.gather(fetch(http), fetch(http))
    seen = [member_named(view, OTHER) for view in views]
    assert [(each.role, each.problem) for each in seen] == [("follower", seen[0].problem)] * 2
    snapshot(seen[0].problem)
    assert len(connections) == 1
    silent.close()
