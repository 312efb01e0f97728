"""Which member should lead, and when leadership moves to it."""

import asyncio
from contextlib import asynccontextmanager
from copy import replace
from types import SimpleNamespace
from unittest.mock import AsyncMock

import msgspec
import pytest

from raftq_k8s.controllers.handover import preference
from raftq_k8s.controllers.handover.controller import HandoverController
from raftq_k8s.controllers.handover.peer_health import PeerHealth
from raftq_k8s.controllers.handover.preference import PreferenceWatch, Ranking, stable_time
from raftq_k8s.controllers.handover.successors import Successors
from raftq_k8s.controllers.handover.transfer import Transfers
from raftq_k8s.controllers.handover.transfer_target import MAX_SUCCESSOR_LAG, PodHealth
from raftq_k8s.kube.errors import KubeForbidden
from raftq_k8s.kube.objects import EndpointSlice
from raftq_k8s.kube.resources import ENDPOINT_SLICES
from raftq_k8s.node.errors import TransferFailed
from raftq_k8s.node.status import UNSTARTED, Failover, MemberStatus, TransferCause
from raftq_k8s.raft.output import LeadershipState
from tests.support.waiting import until

HOUR = 3600.0


def voter(ordinal, **changes):
    status = MemberStatus(f"raftq-{ordinal}", "i", "voter", True, 1, 0, 1.0, 1.0, f"raftq-{ordinal}")
    return replace(status, **changes)


async def preferred(priorities, *others, zone="", zones={}):  # noqa: B006 (never changed)
    """Member that should lead instead of raftq-0."""
    leader = Leader(priorities, zone)
    leader.node.members.statuses = lambda: (voter(0), *others)
    for endpoint in leader.kube.endpoints:
        endpoint["zone"] = zones.get(endpoint["targetRef"]["name"])
    return next(iter(await leader.after(70.0)), None)


async def test_member_with_the_highest_priority_should_lead():
    assert await preferred({1: 5, 2: 10}, voter(1), voter(2)) == "raftq-2"
    assert await preferred({0: -1}, voter(1), voter(2)) == "raftq-1"


async def test_leader_stays_unless_another_ranks_higher():
    assert await preferred({0: 10, 1: 10}, voter(1), voter(2)) is None
    assert await preferred({}, voter(1), voter(2)) is None


@pytest.mark.parametrize(
    "state",
    [{"connected": False}, {"kind": "learner"}, {"lag": MAX_SUCCESSOR_LAG + 1}, {"lag": None}, {"volume_full": True}],
    ids=str,
)
async def test_unhealthy_member_should_not_lead(state):
    assert await preferred({1: 5, 2: 10}, voter(1), voter(2, **state)) == "raftq-1"


async def test_preferred_zone_decides_between_equal_priorities():
    zones = {"raftq-0": "a", "raftq-1": "b", "raftq-2": "b"}
    assert await preferred({2: 1}, voter(1), voter(2), zone="b", zones=zones) == "raftq-2"
    assert await preferred({}, voter(1), voter(2), zone="b", zones=zones) == "raftq-1"
    assert await preferred({0: 1}, voter(1), voter(2), zone="b", zones=zones) is None
    assert await preferred({}, voter(1), voter(2), zone="b") is None, "the zones are not known yet"


def lost(member, at):
    return Failover(at, member, "raftq-1", 7, "transfer", 10.0)


def test_target_that_keeps_losing_the_leadership_waits_longer():
    history = [lost("raftq-0", 10.0), lost("raftq-2", 20.0), lost("raftq-0", 30.0), lost("raftq-0", 40.0)]
    assert stable_time("raftq-0", 0, history[:1], 50.0) == 60.0, "one restart is no reason"
    assert stable_time("raftq-0", 0, history, 50.0) == 240.0
    assert stable_time("raftq-0", 0, history, HOUR + 35.0) == 60.0
    assert stable_time("raftq-0", 1, [], 50.0) == 120.0
    assert stable_time("raftq-0", 99, [], 50.0) == 60.0 * 64


class FakeNode:
    """raftq-0, which leads two other voters."""

    def __init__(self):
        self.state = SimpleNamespace(paused=None)
        self.members = SimpleNamespace(statuses=lambda: (voter(0), voter(1), voter(2)))
        self.changes = {}
        self.transfers = []
        self.transfer_fails = False
        self.role = "leader"
        self.role_changes = asyncio.Queue()

    def leadership(self):
        return LeadershipState(self.role, 7, "raftq-0", established=True)

    async def next_leadership(self, known):
        self.role = await self.role_changes.get()
        return self.leadership()

    def status(self):
        status = replace(
            UNSTARTED,
            member="raftq-0",
            cluster="c",
            connected=("raftq-1", "raftq-2"),
            established=True,
            quorum_left_ms=100.0,
        )
        return replace(status, **self.changes)

    def failovers(self):
        return ()

    async def transfer_leadership(self, target, timeout_s, *, cause, closed_port=None):
        assert cause == "preference"
        self.transfers.append(target)
        if self.transfer_fails:
            raise TransferFailed("not in time")
        return target


class FakeKube:
    def __init__(self):
        zones = {"raftq-0": "a", "raftq-1": "b", "raftq-2": "c"}
        self.endpoints = [
            {"addresses": ["10.0.0.1"], "zone": zone, "targetRef": {"kind": "Pod", "name": name}}
            for name, zone in zones.items()
        ]
        self.requests = 0
        self.error = None

    async def list(self, resource, *, labels):
        assert (resource, labels) == (ENDPOINT_SLICES, "kubernetes.io/service-name in (raftq-headless)")
        self.requests += 1
        if self.error is not None:
            raise self.error
        meta = {"name": "raftq-headless-x7f2p", "uid": "1", "resourceVersion": "1"}
        return (
            msgspec.convert({"metadata": meta, "endpoints": None}, EndpointSlice),
            msgspec.convert({"metadata": meta, "endpoints": self.endpoints}, EndpointSlice),
        )


class Leader:
    """The controller of raftq-0, and its clock."""

    def __init__(self, priorities=(), zone="", application=None):
        self.node, self.kube = FakeNode(), FakeKube()
        self.now = 1000.0
        self.unready, self.answers, self.asked = set(), {}, 0
        self.pod_listeners = []
        readiness = SimpleNamespace(
            health=lambda name: PodHealth(name not in self.unready),
            revision=lambda name: None,
            age_s=lambda name: 0.0,
            subscribe=self.pod_listeners.append,
            refresh=AsyncMock(),
            has_lost_api=False,
            reaches_api=None,
        )
        ranking = Ranking(dict(priorities), zone, self.kube, "raftq-headless")
        self.successors = successors = Successors(
            self.node,
            "raftq-0",
            readiness=readiness,
            follows_readiness=True,
            has_health_check=True,
            ask_peer=self.ask,
            rank=ranking.rank,
        )
        self.watch = PreferenceWatch(self.node, ranking, successors, application, lambda: self.now)
        self.controller = HandoverController(
            self.node,
            "raftq-0",
            transfers=Transfers(self.node, application),
            successors=successors,
            preference=self.watch,
            clock=lambda: self.now,
        )

    async def ask(self, address, timeout_s, *, check_api):
        self.asked += 1
        return self.answers.get(address, PeerHealth())

    async def after(self, seconds):
        """Members to which leadership was transferred by then."""
        end = self.now + seconds
        while self.now < end:
            self.now += 10.0
            await self.watch.update_zones()
            await self.watch.reconcile()
            await self.controller.reconcile()
        return self.node.transfers


@pytest.fixture
def leader():
    return Leader({2: 10})


async def test_leadership_moves_after_a_minute(leader):
    assert await leader.after(60.0) == []
    assert await leader.after(10.0) == ["raftq-2"]


async def test_preferred_pod_must_be_ready_for_the_whole_minute(leader):
    leader.unready = {"raftq-2"}
    assert await leader.after(300.0) == []
    leader.unready = set()
    assert await leader.after(60.0) == []
    assert await leader.after(10.0) == ["raftq-2"]


@pytest.mark.parametrize("answer", [PeerHealth(False), PeerHealth(may_lead=False), PeerHealth(reaches_api=False), None])
async def test_preferred_member_must_be_fit(leader, answer):
    leader.answers["raftq-2"] = answer
    assert await leader.after(300.0) == []


async def test_preferred_leader_asks_nobody():
    leader = Leader({0: 1})
    assert (await leader.after(70.0), leader.asked) == ([], 0)


async def test_minute_begins_again_when_the_target_was_unhealthy(leader):
    await leader.after(50.0)
    members = leader.node.members
    leader.node.members = SimpleNamespace(statuses=lambda: (voter(0), voter(1), voter(2, connected=False)))
    await leader.after(10.0)
    leader.node.members = members
    assert await leader.after(60.0) == []
    assert await leader.after(10.0) == ["raftq-2"]


async def test_failed_transfers_are_repeated_less_and_less_often(leader):
    leader.node.transfer_fails = True
    assert len(await leader.after(70.0)) == 1
    assert len(await leader.after(110.0)) == 1
    assert len(await leader.after(10.0)) == 2
    assert len(await leader.after(230.0)) == 2
    assert len(await leader.after(10.0)) == 3


@pytest.mark.parametrize("state", [{"transferring": True}, {"quorum_left_ms": 0.0}], ids=str)
async def test_leadership_stays_during_another_transfer_or_without_a_quorum(leader, state):
    leader.node.changes = state
    assert await leader.after(600.0) == []


async def test_leadership_stays_while_the_cluster_is_paused(leader):
    leader.node.state.paused = "new disks"
    assert await leader.after(600.0) == []


async def test_leadership_moves_into_the_preferred_zone():
    leader = Leader(zone="b")
    assert await leader.after(70.0) == ["raftq-1"]
    assert leader.kube.requests == 2, "once a minute"


async def test_leader_in_the_preferred_zone_reads_no_zones_again():
    leader = Leader(zone="a")
    assert await leader.after(600.0) == []
    assert leader.kube.requests == 1


async def test_leader_in_the_preferred_zone_hands_over_to_a_pod_that_has_since_joined_that_zone():
    leader = Leader(zone="a")
    await leader.after(60.0)
    leader.kube.endpoints.append({"zone": "a", "targetRef": {"name": "raftq-3"}})
    leader.node.members.statuses = lambda: tuple(map(voter, range(4)))
    await leader.after(600.0)
    assert await leader.successors.choose(TransferCause.REQUESTED) == "raftq-3"
    assert leader.kube.requests == 2


async def test_zones_are_read_at_once_by_a_new_leader_and_when_a_pod_becomes_ready(monkeypatch):
    monkeypatch.setattr(preference, "_CHECK_INTERVAL_S", HOUR)
    leader = Leader(zone="a")
    leader.node.role = "follower"
    leader.unready = {"raftq-2"}
    await leader.watch.update_zones()
    assert leader.kube.requests == 0
    running = asyncio.create_task(leader.watch.run())
    leader.node.role_changes.put_nowait("leader")
    await until(lambda: leader.kube.requests == 1)
    leader.kube.endpoints[2]["zone"] = "a"
    leader.unready = set()
    for listener in leader.pod_listeners:
        listener()
    await until(lambda: leader.kube.requests == 2)
    assert await leader.successors.choose(TransferCause.REQUESTED) == "raftq-2"
    assert running.cancel()
    await asyncio.wait([running])


async def test_zones_are_read_again_until_kubernetes_lists_every_connected_member():
    leader = Leader(zone="a")
    late = leader.kube.endpoints.pop()
    await leader.after(10.0)
    leader.kube.endpoints.append(late | {"zone": "a"})
    await leader.after(600.0)
    assert (await leader.successors.choose(TransferCause.REQUESTED), leader.kube.requests) == ("raftq-2", 2)


async def test_failed_reading_of_the_zones_is_repeated_once_a_minute():
    leader = Leader(zone="a")
    await leader.after(10.0)
    leader.kube.error = KubeForbidden("403")
    leader.unready = {"raftq-2"}
    await leader.after(130.0)
    assert leader.kube.requests == 1 + 3


async def test_priorities_work_without_the_right_to_read_zones():
    leader = Leader({2: 10}, zone="b")
    leader.kube.error = KubeForbidden("403")
    assert await leader.after(70.0) == ["raftq-2"]


async def test_application_is_stopped_during_the_transfer():
    class Application:
        calls = ()

        def promoted_in(self):
            return 7

        @asynccontextmanager
        async def suspended(self):
            assert leader.node.transfers == []
            yield
            self.calls = (*leader.node.transfers, "resumed")

    application = Application()
    leader = Leader({2: 10}, application=application)
    await leader.after(70.0)
    assert application.calls == ("raftq-2", "resumed")
