"""How long the label waits for a bridge that hangs, on a fake Kubernetes API."""

import asyncio
from types import SimpleNamespace

import pytest

from raftq_k8s.controllers.handover.listeners import Listeners
from raftq_k8s.controllers.handover.peer_health import PeerHealth
from raftq_k8s.controllers.routing import bridge, bridge_rules, hold
from raftq_k8s.controllers.routing.label import LabelTimings
from raftq_k8s.node.status import Failover

SERVING = PeerHealth(pod_ready=True)
NOT_SERVING = {
    "closed port": SERVING._replace(listeners=Listeners(lost=frozenset({8080}))),
    "still starting": SERVING._replace(silent_ports=frozenset({8080})),
    "failed health check": SERVING._replace(application_healthy=False),
    "shutdown": SERVING._replace(may_lead=False),
    "unready": SERVING._replace(pod_ready=False),
    "lost API": SERVING._replace(pod_ready=None),
}


@pytest.fixture
def elect(members, monkeypatch):
    """Return a function that elects raftq-1 while raftq-0 has the label. It returns the mock that asks raftq-0."""
    monkeypatch.setattr(bridge, "_PREDECESSOR_POLL_S", 0.005)

    async def elect(answer, limit_s=600, reason="transfer", match_index=7, last_seen_ms=0.0):
        await (await members(0)).take_the_label(5)
        leader = await members(1, LabelTimings(bridge=0.001, bridge_while_served=limit_s))
        former = SimpleNamespace(name="raftq-0", connected=True, http_address="raftq-0:7480", match_index=match_index)
        former.last_seen_ms = last_seen_ms
        leader.node.history = (Failover(0.0, "raftq-0", "raftq-1", 6, reason, 900.0),)
        leader.node.members.statuses = lambda: [former]
        leader.operator.context.ask_peer.return_value = answer
        monkeypatch.setattr(leader.operator.bridge, "_list_slices", asyncio.Event().wait)
        await leader.lead(6)
        return leader.operator.context.ask_peer

    return elect


@pytest.mark.parametrize("case", NOT_SERVING)
async def test_former_leader_that_does_not_serve_gets_only_the_short_limit(api, elect, case):
    ask = await elect(NOT_SERVING[case])
    await api.until(lambda: api.labelled() == {"raftq-1"})
    ask.assert_awaited_once_with("raftq-0:7480", 0.001, check_api=False)


async def test_silent_former_leader_that_does_not_answer_gets_only_the_short_limit(api, elect):
    ask = await elect(None, reason="silent", match_index=0)
    await api.until(lambda: api.labelled() == {"raftq-1"})
    ask.assert_awaited_once_with("raftq-0:7480", 0.001, check_api=False)


async def test_former_leader_that_freezes_after_a_transfer_gets_only_the_short_limit(api, elect):
    ask = await elect(None, last_seen_ms=1000 * bridge.SHORT_WAIT_S)
    await api.until(lambda: api.labelled() == {"raftq-1"})
    ask.assert_awaited_once()


@pytest.mark.parametrize(("reason", "match_index"), [("transfer", 0), ("silent", 7)], ids=["transfer", "stall"])
async def test_label_waits_for_a_former_leader_that_is_only_slow_to_answer(api, elect, reason, match_index):
    ask = await elect(None, reason=reason, match_index=match_index)
    await api.until(lambda: ask.await_count > 20 or api.labelled() != {"raftq-0"})
    assert api.labelled() == {"raftq-0"}
    ask.return_value = NOT_SERVING["closed port"]
    await api.until(lambda: api.labelled() == {"raftq-1"})


@pytest.mark.parametrize("event", ["crash", "deletion"])
async def test_label_waits_until_the_former_leader_stops_serving(api, elect, event):
    ask = await elect(SERVING)
    await api.until(lambda: ask.await_count > 20)
    assert api.labelled() == {"raftq-0"}
    if event == "crash":
        ask.return_value = NOT_SERVING["closed port"]
    else:
        api.condemn("raftq-0")
    await api.until(lambda: api.labelled() == {"raftq-1"})


async def test_new_leader_stops_waiting_when_its_own_pod_is_deleted(api, elect):
    ask = await elect(SERVING)
    await api.until(lambda: ask.await_count > 20)
    api.condemn("raftq-1")
    await api.until(lambda: "raftq-0" not in api.labelled())


async def test_label_moves_after_the_limit_although_the_former_leader_serves(api, elect):
    await elect(SERVING, limit_s=0.05)
    await api.until(lambda: api.labelled() == {"raftq-1"})


async def test_bridge_learns_that_the_label_has_moved_without_it(api, members, monkeypatch):
    """Otherwise, it could withdraw the address of a returning leader that Kubernetes is about to publish."""
    leader = await members(0, LabelTimings(bridge=0.001))
    bridge = leader.operator.bridge
    monkeypatch.setattr(bridge, "_list_slices", asyncio.Event().wait)
    await leader.take_the_label(5)
    await api.until(asyncio.create_task(bridge.wait_until_prepared(5)).done)


def test_held_label_and_copy_outlast_the_wait():
    assert hold.DEFERRAL_S + LabelTimings().bridge_while_served < min(hold.SUCCESSION_S, bridge_rules.LIMIT_S)
