"""The held label together with the controllers of the label and the routes, on a fake Kubernetes API."""

import asyncio
from copy import replace

import pytest

from raftq_k8s.controllers.routing import hold, role
from raftq_k8s.node.status import Failover
from tests.support.kube.fake_leadership import FakeApplication
from tests.support.kube.routing_members import DIRECT, published


@pytest.fixture
def patient(monkeypatch):
    """Neither the holder nor a deferring winner gives up during the test."""
    monkeypatch.setattr(hold, "SUCCESSION_S", 600.0)
    monkeypatch.setattr(hold, "DEFERRAL_S", 600.0)
    monkeypatch.setattr(role, "DEFERRAL_S", 600.0)


async def holder(api, members, label_hold_s="unlimited"):
    """Return raftq-0, which has led in term 5 and has then been without a leader for a minute."""
    member = await members(0, label_hold_s=label_hold_s)
    await member.take_the_label(5)
    await api.until(lambda: published(api, DIRECT) and not member.operator.direct_route.pending)
    member.node.leaderless_ms = 60_000.0
    await member.node.follow(5)
    return member


async def reconciled(api, member):
    """Wait until the member's controllers have acted on the current state."""
    operator = member.operator
    counts = {each: each.metrics.count for each in (operator.label, operator.direct_route)}
    for each in counts:
        each._loop.enqueue()
    await api.until(lambda: all(each.metrics.count > count for each, count in counts.items()))


async def test_leader_without_a_quorum_keeps_its_routes_and_writes_nothing(api, members):
    member = await holder(api, members)
    written = len(api.patches)
    await reconciled(api, member)
    assert (api.labelled(), published(api, DIRECT)) == ({"raftq-0"}, {"10.0.0.0", "fd00::0"})
    assert (len(api.patches), member.operator.routing_role.is_holding, member.operator.label.pending) == (
        written,
        True,
        False,
    )
    assert member.operator.label.labelled_leaders == 1


@pytest.mark.parametrize("limit_s", [0, 0.05])
async def test_label_and_direct_route_go_after_the_limit(api, members, limit_s):
    await holder(api, members, limit_s)
    await api.until(lambda: not api.labelled() and not published(api, DIRECT))


async def test_direct_route_outlasts_a_short_hold(api, members):
    member = await members(0, label_hold_s=0)
    await member.take_the_label(5)
    await api.until(lambda: published(api, DIRECT))
    await member.node.follow(5)
    await api.until(lambda: not api.labelled())
    await reconciled(api, member)
    assert published(api, DIRECT)


@pytest.mark.parametrize("event", ["unready", "shutdown", "successor"])
async def test_holder_lets_go(api, members, monkeypatch, event):
    monkeypatch.setattr(hold, "SUCCESSION_S", 0.02)
    member = await holder(api, members)
    await reconciled(api, member)
    if event == "unready":
        api.set_ready("raftq-0", False)
    elif event == "shutdown":
        await member.operator.release_routes()
    else:
        await member.node.follow(6, "raftq-1")
    await api.until(lambda: not api.labelled() and not member.operator.routing_role.is_holding)


async def test_hold_survives_an_outage_of_the_api_that_makes_the_pods_unknown(api, members):
    member = await holder(api, members)
    member.operator.readiness._pods.clear()
    await reconciled(api, member)
    assert (member.operator.routing_role.is_holding, api.labelled()) == (True, {"raftq-0"})


async def test_deferral_does_not_begin_when_the_holder_reconnects_after_the_election(api, members, patient):
    await holder(api, members)
    winner = await members(1)
    winner.node.connected, winner.is_watching = ("raftq-2",), False
    await winner.lead(6)
    await api.until(lambda: api.labelled() == {"raftq-1"})
    winner.node.connected = ("raftq-0", "raftq-2")
    assert not winner.operator.routing_role.is_deferring


async def test_ready_winner_trusts_its_watch_if_it_cannot_list_the_pods_in_time(api, members, monkeypatch):
    monkeypatch.setattr(hold, "DEFERRAL_S", 0.05)
    monkeypatch.setattr(role, "DEFERRAL_S", 0.05)
    await holder(api, members)
    winner = await members(1)
    monkeypatch.setattr(winner.operator.readiness, "refresh", asyncio.Event().wait)
    await winner.lead(6)
    await api.until(lambda: api.labelled() == {"raftq-1"})


async def test_reading_the_hold_changes_nothing(api, members):
    member = await members(0)
    await member.take_the_label(5)
    routing_role = member.operator.routing_role
    member.node.quorum = False
    told = []
    routing_role.subscribe(lambda: told.append(routing_role.is_holding))
    recorded = routing_role._recorded, vars(routing_role._recorded.hold).copy()
    assert (routing_role.is_holding, routing_role.awaited_holder) == (True, None)
    assert (routing_role._recorded, vars(routing_role._recorded.hold)) == recorded
    routing_role.look_for_changes()
    assert told == [True]


async def test_agent_that_starts_the_application_never_holds(members):
    member = await members(0, application=FakeApplication(), label_hold_s=15)
    assert member.operator.context.settings.label_hold_s == 0


async def test_holder_confirms_its_label_only_through_the_api(api, members, monkeypatch):
    member = await holder(api, members)
    member.is_watching = False
    await reconciled(api, member)
    confirm, reads = member.operator.routing_role.confirm, api.requests.count(("GET", "raftq-0", 200))
    monkeypatch.setattr(role, "CONFIRMATION_S", 600.0)
    assert await asyncio.gather(confirm(), confirm()) == [5, 5]
    assert api.requests.count(("GET", "raftq-0", 200)) == reads + 1

    member.operator.routing_role._confirmed_until = 0.0
    api.refuse = lambda request: 503
    assert await confirm() is None

    member.operator.routing_role._confirmed_until = 0.0
    api.refuse = lambda request: None
    api.touch("raftq-0", labels={"role": "follower"}, annotations={"raftq.io/term": "6"})
    assert (member.operator.routing_role.is_holding, await confirm()) == (True, None)


@pytest.mark.parametrize("is_watch_behind", [False, True])
async def test_unready_winner_leaves_the_traffic_with_the_holder(api, members, patient, is_watch_behind):
    api.create_service("web")
    await holder(api, members)
    winner = await members(1)
    await api.until(lambda: not published(api, "web"))
    winner.is_watching = not is_watch_behind
    api.set_ready("raftq-1", False)
    written = len(api.patches)
    await winner.lead(6)
    await api.until(lambda: winner.operator.routing_role._listed_in == 6)
    await reconciled(api, winner)
    assert (winner.operator.routing_role.awaited_holder, len(api.patches)) == ("raftq-0", written)


async def test_unready_winner_takes_the_label_if_its_handover_fails(api, members, monkeypatch):
    monkeypatch.setattr(hold, "DEFERRAL_S", 0.05)
    monkeypatch.setattr(role, "DEFERRAL_S", 0.05)
    await holder(api, members)
    api.set_ready("raftq-1", False)
    await (await members(1)).lead(6)
    await api.until(lambda: api.labelled() == {"raftq-1"} and "10.0.0.1" in published(api, DIRECT))


@pytest.mark.parametrize("case", ["ready", "transfer", "holder is dead", "no hold", "readiness is ignored"])
async def test_other_winners_do_not_wait_for_the_holder(api, members, patient, case):
    await holder(api, members)
    api.set_ready("raftq-1", case == "ready")
    settings = {"no hold": {"label_hold_s": 0}, "readiness is ignored": {"follow_pod_readiness": "off"}}
    winner = await members(1, **settings.get(case, {}))
    election = Failover(0.0, "raftq-0", "raftq-1", 6, "silent", 1.0)
    winner.node.history = (replace(election, reason="transfer") if case == "transfer" else election,)
    if case == "holder is dead":
        winner.node.connected = ("raftq-2",)
    await winner.lead(6)
    await api.until(lambda: api.labelled() == {"raftq-1"} and "10.0.0.1" in published(api, DIRECT))
