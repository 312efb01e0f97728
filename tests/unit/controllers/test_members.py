"""Which members have left for good, according to a fake Kubernetes API."""

import asyncio
import contextlib
from copy import replace

import pytest

from raftq_k8s.controllers.members import MemberController, MemberTimings, is_scaled_away
from raftq_k8s.kube.client import KubeClient, KubeClientConfig
from raftq_k8s.kube.objects import ObjectMeta, PodOrdinals, StatefulSet, StatefulSetSpec
from raftq_k8s.node.status import UNSTARTED, MemberStatus
from tests.support.kube.logged import logged
from tests.support.kube.operators import context_of_fakes

FAST = MemberTimings(check=0.02, retry=0.01, complete=0.5)
PATIENT = replace(FAST, complete=60.0)


class FakeNode:
    """The leader `raftq-0` of members `raftq-0` to `raftq-4`, with connections to some of them."""

    def __init__(self):
        self.connected = {"raftq-0", "raftq-1", "raftq-2"}
        self.names = [f"raftq-{ordinal}" for ordinal in range(5)]
        self.quorum_left_ms = 100.0
        self.cluster = "c"
        self.fenced = None
        self.is_leaving = False
        self.eligible = False
        self.removed = []
        self.members = self

    def status(self):
        return replace(UNSTARTED, cluster=self.cluster, quorum_left_ms=self.quorum_left_ms, fenced=self.fenced)

    def statuses(self):
        return tuple(
            MemberStatus(name, "i", "voter", name in self.connected, None, None, None, None, None)
            for name in self.names
        )

    def leave(self):
        self.is_leaving = True

    def set_eligible(self, eligible):
        self.eligible = eligible

    async def dispatch(self, event, message):
        assert (event, message) == ("ackNode", {"id": message["id"], "time": 0, "leave": True})
        self.removed.append(message["id"])
        self.names.remove(message["id"])


@pytest.fixture
def node():
    return FakeNode()


@contextlib.asynccontextmanager
async def controller_of(api, node, member="raftq-0", timings=FAST, may_lead=True):
    client = KubeClient(KubeClientConfig(api.url, "test"), first_limit_s=1)
    yield MemberController(context_of_fakes(client, node, {}, {"member": member, "may_lead": may_lead}), timings)
    await client.close()


@contextlib.asynccontextmanager
async def running(api, node):
    async with controller_of(api, node) as controller:
        task = asyncio.create_task(controller.run())
        yield
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)


def statefulset(replicas, start=0, deleted=None):
    metadata = ObjectMeta("raftq", "uid", "1", deletion_timestamp=deleted)
    return StatefulSet(metadata, StatefulSetSpec(replicas, PodOrdinals(start)))


@pytest.mark.parametrize(
    ("member", "found", "expected"),
    [
        ("raftq-2", statefulset(3), False),
        ("raftq-3", statefulset(3), True),
        ("raftq-10", statefulset(3), True),
        ("raftq-0", statefulset(3, start=1), True),
        ("raftq-3", statefulset(3, start=1), False),
        ("raftq-0", statefulset(0), False),
        ("raftq-3", statefulset(None), False),
        ("raftq-3", statefulset(3, deleted="2026-01-01T00:00:00Z"), False),
        ("raftq-3", None, False),
        ("other-3", statefulset(3), False),
        ("raftq-x", statefulset(3), False),
    ],
)
def test_member_is_scaled_away_if_the_statefulset_wants_other_pods(member, found, expected):
    assert is_scaled_away(member, found) is expected


async def test_leader_removes_missing_members_that_were_scaled_away(api, node):
    api.scale(3)
    async with running(api, node):
        await api.until(lambda: node.removed == ["raftq-3", "raftq-4"])


async def test_member_of_a_missing_pod_stays_while_the_pod_is_wanted(api, node):
    api.scale(4)
    async with running(api, node):
        await api.until(lambda: node.removed == ["raftq-4"])
        reads = len(api.requests)
        await api.until(lambda: len(api.requests) > reads + 3)
    assert node.removed == ["raftq-4"]


async def test_disconnected_member_stays_until_its_pod_is_deleted(api, node):
    api.create("raftq-3")
    api.scale(3)
    async with running(api, node):
        await api.until(lambda: node.removed == ["raftq-4"])
        reads = len(api.requests)
        await api.until(lambda: len(api.requests) > reads + 5)
        assert node.removed == ["raftq-4"]
        api.condemn("raftq-3")
        await api.until(lambda: node.removed == ["raftq-4", "raftq-3"])


async def test_api_is_not_read_while_all_members_are_connected(api, node):
    node.connected = set(node.names)
    async with running(api, node):
        await asyncio.sleep(5 * FAST.check)
        assert not api.requests
        node.connected.clear()
        await api.until(lambda: api.requests)


async def test_follower_removes_nobody(api, node):
    api.scale(3)
    node.quorum_left_ms = 0.0
    async with running(api, node):
        await asyncio.sleep(5 * FAST.check)
        assert not api.requests
        node.quorum_left_ms = 100.0
        await api.until(lambda: node.removed)


@pytest.mark.parametrize("status", [403, 503])
async def test_failing_api_is_reported_once_and_removes_nobody(api, node, caplog, status):
    api.scale(3)
    api.refuse = lambda request: status
    async with running(api, node):
        await api.until(lambda: len(api.requests) > 3)
        (warning,) = logged(caplog, "controllers.members")
        assert str(status) in warning
        assert not node.removed
        api.refuse = lambda request: None
        await api.until(lambda: node.removed)


async def test_departing_pod_leaves_the_cluster_before_it_ends(api, node):
    api.scale(3)
    async with controller_of(api, node, "raftq-4", PATIENT) as controller:
        shutdown = asyncio.create_task(controller.complete_scaling())
        node.connected = {*node.names}
        await api.until(lambda: node.is_leaving)
        node.names.remove("raftq-4")  # in its own log, but not committed yet
        await asyncio.sleep(0.1)
        assert not shutdown.done()
        node.fenced = "removed"
        await shutdown


async def test_pod_that_stays_waits_until_the_departing_ones_have_left(api, node):
    """They may need its vote."""
    api.scale(3)
    node.connected = {*node.names}
    async with controller_of(api, node, timings=PATIENT) as controller:
        shutdown = asyncio.create_task(controller.complete_scaling())
        await api.until(lambda: api.requests)
        node.names.remove("raftq-4")
        await asyncio.sleep(0.1)
        assert not shutdown.done()
        node.names.remove("raftq-3")
        await shutdown
    assert not node.is_leaving


@pytest.mark.parametrize(("member", "may_lead"), [("raftq-0", True), ("raftq-0", False), ("raftq-4", True)])
async def test_pod_that_stays_may_lead_again_until_the_departing_ones_have_left(api, node, member, may_lead):
    """All pods may stop at once, and members are removed by a leader only."""
    api.scale(3)
    node.connected = {*node.names}
    async with controller_of(api, node, member, may_lead=may_lead) as controller:
        await controller.complete_scaling()
    assert node.eligible == (member == "raftq-0" and may_lead)


@pytest.mark.parametrize("replicas", [0, 5])
async def test_restarting_pod_stays_a_member(api, node, replicas):
    api.scale(replicas)
    async with controller_of(api, node, "raftq-4") as controller:
        await controller.complete_scaling()
    assert not node.is_leaving
    assert not node.eligible


async def test_pod_of_a_deleted_release_stays_a_member(api, node):
    async with controller_of(api, node, "raftq-4") as controller:
        await controller.complete_scaling()
    assert not node.is_leaving


async def test_shutdown_does_not_wait_for_a_quorum_or_the_api(api, node, caplog, snapshot):
    api.scale(3)
    node.connected = {*node.names}
    async with controller_of(api, node, "raftq-4") as controller, asyncio.timeout(10):
        await controller.complete_scaling()
        snapshot(logged(caplog, "controllers.members")[-1])
        api.freeze()
        await controller.complete_scaling()
        snapshot(logged(caplog, "controllers.members")[-1])


async def test_process_without_a_cluster_has_nothing_to_leave(api, node):
    node.cluster = None
    api.scale(3)
    async with controller_of(api, node, "raftq-4") as controller:
        await controller.complete_scaling()
    assert not api.requests


async def test_leader_waits_as_a_busy_api_asks(api, node, overload):
    api.scale(3)
    overload.begin("GET", "statefulsets/raftq")
    async with running(api, node):
        assert await overload.is_obeyed()


async def test_departing_pod_leaves_the_cluster_although_the_api_is_busy(api, node, overload):
    api.scale(3)
    overload.begin("GET", "statefulsets/raftq")
    async with controller_of(api, node, "raftq-4", MemberTimings()) as controller:
        shutdown = asyncio.create_task(controller.complete_scaling())
        await api.until(lambda: node.is_leaving)
        node.fenced = "removed"
        await shutdown
    assert await overload.is_obeyed()
