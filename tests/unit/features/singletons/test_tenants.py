"""What a client of one namespace or one cluster can do to the singletons of another, over HTTP."""

import asyncio
from collections import Counter

import pytest

from raftq_k8s.api.auth import Authorizer
from raftq_k8s.api.client_connections import ClientConnections
from raftq_k8s.api.server import HttpLimits
from raftq_k8s.features.singletons import coordinator, election_controller
from raftq_k8s.features.singletons.callers import SERVICE_ACCOUNT_HEADER
from raftq_k8s.features.singletons.coordinator import NamespaceLimits
from raftq_k8s.wrapper.election_client import KEEPS_MS
from tests.support.api.election_members import election_members

pytestmark = pytest.mark.slow

ANNA, BERT = "anna" * 8, "bert" * 8
SHOP, PREVIEW = "shop.jobs-1.uid-1", "preview.worker-1.uid-2"


@pytest.fixture
async def agent():
    async with election_members(1) as cluster:
        yield cluster.leader


@pytest.fixture
async def hardened(tmp_path):
    files = {name: tmp_path / name for name in ("token_file", "admin_token_file", "metrics_token_file")}
    for name, file in files.items():
        file.write_text(name.removesuffix("_file"))
    async with election_members(1, auth=Authorizer("", protect_reads=True, **files)) as cluster:
        await cluster.leader.start_program(ANNA, "jobs", token=SHOP)
        await cluster.leader.start_program(BERT, "worker", token=PREVIEW)
        yield cluster.leader


# ------------------------------------------------------------------------------------------------------- other clusters


async def test_every_response_to_a_wrapper_names_the_cluster(agent):
    held = await agent.start_program(ANNA)
    answers = [
        await agent.ask("join", {"key": BERT}),
        await agent.ask("join", {"key": BERT}, token="no.valid.token"),
        await agent.ask("join", {}),
        await agent.ask("renew", held),
        await agent.ask("stopped", held | {"key": BERT}),
        await agent.ask("stopped", held),
    ]
    assert [each.status for each in answers] == [200, 403, 422, 200, 409, 200]
    assert {each.headers.get("Raftq-Cluster") for each in answers} == {agent.node.status().cluster}


async def test_request_for_another_cluster_has_no_effect(agent):
    held = await agent.start_program(ANNA, pod="orders-a")
    for action, body in ("join", {"key": BERT}), ("renew", held), ("stopped", held):
        answer = await agent.ask(action, body, headers={"Raftq-Cluster": "another"})
        assert (answer.status, answer.body["type"]) == (421, "urn:raftq:problem:wrong-cluster")
        assert "members" not in answer.body
    assert [(each.holder, each.waiting) for each in agent.elections.list()] == [("orders-a", ())]
    assert (await agent.ask("renew", held, headers={"Raftq-Cluster": agent.node.status().cluster})).body["lease_ms"] > 0


# --------------------------------------------------------------------------------------------------------------- limits


async def test_full_namespace_leaves_room_for_the_others(snapshot):
    async with election_members(1, limits=NamespaceLimits(elections=2)) as cluster:
        agent = cluster.leader
        for name in "first", "second":
            await agent.start_program(ANNA, name, token=PREVIEW, stops_within_ms=KEEPS_MS)
        refused = await agent.ask("join", {"key": BERT}, "third", token=PREVIEW)
        assert (refused.status, refused.headers["Retry-After"]) == (429, "10")
        snapshot(refused.body["detail"])
        await agent.start_program(BERT, "third", token=SHOP)
        series = 'raftq_limit_refusals_total{limit="namespace_election_limit",limited_namespace="preview"} 1.0'
        assert series in (await agent.send("GET", "/metrics")).body


async def test_expired_singleton_makes_room_in_its_namespace():
    async with election_members(1, limits=NamespaceLimits(elections=1)) as cluster:
        await cluster.leader.start_program(ANNA, "first", token=PREVIEW)
        cluster.ahead += coordinator.USUAL_LEASE
        await cluster.leader.start_program(BERT, "second", token=PREVIEW)


async def test_namespace_that_joins_too_often_keeps_its_running_singletons():
    async with election_members(1, limits=NamespaceLimits(joins_per_s=1)) as cluster:
        agent = cluster.leader
        held = await agent.start_program(ANNA, token=PREVIEW)
        answers = await asyncio.gather(*(agent.ask("join", {"key": BERT}, token=PREVIEW) for _ in range(50)))
        assert {each.body.get("limit") for each in answers} == {None, "namespace_join_limit"}
        assert (await agent.ask("renew", held)).body["lease_ms"] > 0
        await agent.start_program(ANNA, token=SHOP)


async def test_refusals_share_one_sweep_of_a_full_table(monkeypatch):
    monkeypatch.setattr(coordinator, "MAX_ELECTIONS", 2)
    monkeypatch.setattr(election_controller, "_SWEEP_INTERVAL", 1e6)
    async with election_members(1) as cluster:
        agent, visited = cluster.leader, []
        for name in "first", "second":
            await agent.start_program(ANNA, name, stops_within_ms=KEEPS_MS)
        monkeypatch.setattr(
            coordinator.ElectionCoordinator, "forget", lambda self, raft, table, name: visited.append(name)
        )
        for number in range(10):
            assert (await agent.ask("join", {"key": BERT}, f"late-{number}")).status == 409
        assert sorted(visited) == ["first", "second"]
        cluster.ahead += 1e6
        await agent.ask("join", {"key": BERT}, "late")
        assert len(visited) == 4


async def test_refused_connection_names_the_cluster():
    async with election_members(1, http_limits=HttpLimits(client_connections=1)) as cluster:
        agent = cluster.leader
        _, writer = await asyncio.open_connection("127.0.0.1", agent.api.port, local_addr=("127.0.0.2", 0))
        refused = await agent.ask("join", {"key": ANNA}, source="127.0.0.2")
        writer.close()
        assert (refused.status, refused.headers["Raftq-Cluster"]) == (429, agent.node.status().cluster)


def test_handshakes_of_a_client_are_limited_although_it_closes_its_connections():
    refusals = Counter()
    clients = ClientConnections(3, lambda address: address == "member", refusals)

    def handshake(address, now):
        assert clients.admit("connection", address)
        is_admitted = clients.admits_handshake("connection", now)
        clients.closed("connection")
        return is_admitted

    assert [handshake("client", 0.0) for _ in range(4)] == [True, True, True, False]
    assert refusals.total() == 1
    assert all(handshake(address, 0.0) for address in ("other", *["member", None] * 4))
    assert handshake("client", 5000.0)


async def test_keys_of_standbys_are_not_kept(agent, monkeypatch):
    monkeypatch.setattr(coordinator, "MAX_WAITING", 2)
    await agent.start_program(ANNA)
    for number in range(10):
        await agent.ask("join", {"key": f"{number:016}"})
    assert len(agent.elections._wrappers) == 1


async def test_short_lived_elections_are_swept_before_the_hour_is_over(agent, monkeypatch):
    monkeypatch.setattr(election_controller, "MAX_ELECTIONS", 2)
    monkeypatch.setattr(election_controller, "_SWEEP_INTERVAL", 0.0)
    for number in range(12):
        await agent.ask("stopped", await agent.start_program(ANNA, f"job-{number}"), f"job-{number}")
    assert len(agent.elections._requests) <= 4
    assert len(agent.elections.runs.starts) <= 4


# --------------------------------------------------------------------------------------------------------------- tokens


@pytest.mark.parametrize(
    ("credentials", "visible"),
    [
        ({"token": SHOP}, ["shop"]),
        ({"headers": {SERVICE_ACCOUNT_HEADER: PREVIEW}}, ["preview"]),
        ({"token": "empty.pod.uid"}, []),
        ({"token": "token"}, ["preview", "shop"]),
        ({"token": "admin_token"}, ["preview", "shop"]),
    ],
)
async def test_service_account_sees_only_its_namespace(hardened, credentials, visible):
    listed = await hardened.send("GET", "/v1/elections", **credentials)
    assert [each["namespace"] for each in listed.body["elections"]] == visible


@pytest.mark.parametrize(("token", "status"), [(None, 401), ("no.valid.token", 403), ("metrics_token", 403)])
async def test_others_see_no_elections(hardened, token, status):
    assert (await hardened.send("GET", "/v1/elections", token=token)).status == status


async def test_service_account_reads_nothing_else(hardened):
    for path in "/v1/data", "/v1/snapshot", "/v1/status", "/ui/workloads", "/metrics":
        assert (await hardened.send("GET", path, token=SHOP)).status == 403, path


async def test_renewal_with_a_wrong_key_is_not_held_even_if_its_fencing_token_is_right(agent):
    held = await agent.start_program(ANNA)
    async with asyncio.timeout(20):
        assert (await agent.ask("renew", held | {"key": BERT, "hold_ms": 30_000})).body["lease_ms"] is None


async def test_data_token_has_no_power_over_elections(hardened):
    joining = {"key": "carl" * 8, "namespace": "shop"}
    assert (await hardened.send("PUT", "/v1/data/key", 1, token="token")).status == 201
    for action, body in ("join", joining), ("stopped", {"token": 1}), ("move", {}), ("release", {}):
        assert (await hardened.ask(action, body, "jobs", token="token")).status == 403, action
    assert (await hardened.ask("join", joining, "jobs", token="admin_token")).status == 200


@pytest.mark.parametrize(
    ("token", "status"), [(None, 401), ("token", 403), ("metrics_token", 200), ("admin_token", 200)]
)
async def test_metrics_need_their_token(hardened, token, status):
    assert (await hardened.send("GET", "/metrics", token=token)).status == status


@pytest.mark.parametrize("files", [["token_file"], ["token_file", "admin_token_file"]], ids=["API", "admin"])
async def test_candidate_with_a_wrong_token_learns_which_tokens_are_accepted(tmp_path, files, snapshot):
    for name in files:
        (tmp_path / name).write_text(name)
    async with election_members(1, auth=Authorizer("", **{name: tmp_path / name for name in files})) as cluster:
        answer = await cluster.leader.ask("join", {"key": ANNA}, token="wrong")
    assert (answer.status, answer.body["token_kind"]) == (403, "pod")
    snapshot(answer.body["detail"])
