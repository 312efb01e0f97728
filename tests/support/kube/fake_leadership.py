"""A node and an application whose roles a test decides."""

import asyncio
from copy import replace
from types import SimpleNamespace

from raftq_k8s.controllers.bootstrap.record import BootstrapConfigMap
from raftq_k8s.node.errors import NoLeader, NotStarted
from raftq_k8s.node.serving_role import serving_role
from raftq_k8s.node.status import UNSTARTED, Failover
from raftq_k8s.raft.membership import BootstrapRecord, Member
from raftq_k8s.raft.output import LeadershipState

VOTERS = ("raftq-0", "raftq-1", "raftq-2")


class FakeNode:
    """What Raft reports, as a test says."""

    def __init__(self):
        self._leadership = LeadershipState("follower", 0, None, False)
        self._changed = asyncio.Condition()
        self._is_withheld = False
        self.quorum = True
        self.stopped = False
        self.leaderless_ms = 0.0
        self.observed = []
        self.connected = ()
        self.cluster = "c"
        self.other_clusters = {}
        self.members = SimpleNamespace(statuses=tuple)
        self.history = (Failover(0.0, "raftq-1", "raftq-0", 5, "connection-lost", 290.0),)

    @property
    def bootstrap_record(self):
        return BootstrapRecord(self.cluster, (Member("raftq-0", "volume"),), 1)

    def withhold_leadership(self, is_withheld):
        self._is_withheld = is_withheld

    def leadership(self):
        return self._leadership

    async def next_leadership(self, seen):
        async with self._changed:
            await self._changed.wait_for(lambda: self.stopped or self._leadership != seen)
        if self.stopped:
            raise NotStarted("this node was stopped")
        return self._leadership

    async def _become(self, leadership):
        async with self._changed:
            self._leadership = leadership
            self._changed.notify_all()

    async def lead(self, term, name="me"):
        await self._become(LeadershipState("leader", term, name, True))

    async def follow(self, term, leader=None):
        await self._become(LeadershipState("follower", term, leader, False))

    async def stop(self):
        self.stopped = True
        await self.follow(self._leadership.term)

    def status(self):
        return replace(
            UNSTARTED,
            cluster=self.cluster,
            voters=VOTERS,
            quorum_left_ms=100.0 if self.quorum else 0.0,
            leaderless_ms=self.leaderless_ms,
            established=self._leadership.established and not self._is_withheld,
            connected=self.connected,
            other_clusters=self.other_clusters,
        )

    async def read(self, timeout_s):
        if not self.quorum:
            raise NoLeader("no quorum")

    def failovers(self):
        return self.history

    def observe_term(self, term):
        self.observed.append(term)


def replace_cluster(node, watch):
    """Show `watch` a ConfigMap in which the cluster `new` replaces the node's, and let the node meet raftq-0 in it."""
    node.other_clusters = {"raftq-0": "new"}
    record = BootstrapRecord("new", (Member("raftq-0", "volume"),), 1)
    watch.observe(BootstrapConfigMap("raftq-bootstrap", "uid", "1", record, recovered_from=(node.cluster,)))


class NoHold:
    """A `RoutingRole` that never holds or defers."""

    is_holding = False
    is_replaced = False

    def __init__(self, node):
        self._node = node

    def current(self, application=None):
        return serving_role(self._node, application)

    def subscribe(self, listener):
        pass


class FakeApplication:
    def __init__(self):
        self._term = None
        self._changed = asyncio.Event()

    def promoted_in(self):
        return self._term

    async def next_promoted(self, seen):
        while self._term == seen:
            self._changed.clear()
            await self._changed.wait()

    def promote(self, term):
        self._term = term
        self._changed.set()
