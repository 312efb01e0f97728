"""An application controller with a fake node, and a hook that records its calls."""

import asyncio
from types import SimpleNamespace

from raftq_k8s.features.application.application_controller import ApplicationController, HookTimeouts
from raftq_k8s.features.application.application_lease import ApplicationLease, LeaseTimings
from raftq_k8s.features.application.hooks import HookFailed, HttpHook
from raftq_k8s.features.application.program_claim import ProgramIdentity
from raftq_k8s.node.errors import NoLeader, NotStarted, TransferFailed
from raftq_k8s.node.status import NO_LEADERSHIP
from raftq_k8s.raft.output import LeadershipState
from raftq_k8s.raft.types import Index
from raftq_k8s.state.machine import ClusterFlags
from tests.support.waiting import until

ME = "raftq-0@here"
SOMEONE = ProgramIdentity()


class FakeState(ClusterFlags):
    """The part of a node's `state` that records the holder of the application lease."""

    @property
    def application(self):
        return self.snapshot.application


class FakeNode:
    def __init__(self):
        self.state = self
        self._leadership = NO_LEADERSHIP
        self._changed = asyncio.Event()
        self._log = ClusterFlags()
        self.submitted = []
        self.refusals = []
        self.transfers = []
        self.takes_over = True
        self.members = SimpleNamespace(statuses=lambda: ())
        self.paused = None
        self.has_failed = False
        self.has_quorum = True
        self.has_applied_all = True
        self.bootstrap_record = None

    @property
    def application(self):
        return self._log.snapshot.application

    @property
    def latest_application_term(self):
        return self._log.snapshot.latest_term

    def status(self):
        leadership = self._leadership
        return SimpleNamespace(
            term=leadership.term,
            leader=leadership.leader,
            leader_http="there:7480",
            established=leadership.established,
            quorum_left_ms=900.0 if leadership.role == "leader" and self.has_quorum else 0.0,
            applied_index=len(self.submitted) - (not self.has_applied_all),
            commit_index=len(self.submitted),
        )

    def leadership(self):
        return self._leadership

    async def next_leadership(self, seen):
        while self._leadership == seen:
            if self.has_failed:
                raise NotStarted("this node was stopped")
            self._changed.clear()
            await self._changed.wait()
        return self._leadership

    async def submit(self, command, timeout_s):
        if self.has_failed:
            raise NotStarted("this node was stopped")
        self.submitted.append(command)
        if self.refusals:
            raise self.refusals.pop(0)
        await asyncio.sleep(0.005)
        return self._log.apply(Index(len(self.submitted)), command)

    async def read(self, timeout_s):
        if self._leadership.leader is None:
            raise NoLeader

    async def transfer_leadership(self, target, timeout_s, *, cause, closed_port=None):
        self.transfers.append(target)
        if not self.takes_over:
            raise TransferFailed("no member took over")
        successor = target or "raftq-1"
        self.follow(successor, self._leadership.term + 1)
        return successor

    def observe_term(self, term):
        self.lead(term + 1)

    def hold(self, command):
        self._log.apply(Index(1), command)

    def lead(self, term):
        self._become(LeadershipState("leader", term, "raftq-0", established=True))

    def follow(self, leader, term):
        self._become(LeadershipState("follower", term, leader, established=False))

    def fail(self):
        """As a node whose volume is full: it takes no part, and its process stays."""
        self.has_failed = True
        self.follow(None, self._leadership.term)

    def _become(self, leadership):
        self._leadership = leadership
        self._changed.set()


class RecordingHook:
    name = "recording"

    def __init__(self, log):
        self._log = log
        self.failing = set()
        self.slow = set()

    async def start(self, notice, lease):
        await self._note("start", notice.term)

    async def stop(self, notice):
        await self._note("stop", notice.term)

    async def wait_stopped(self):
        await self._note("ended")

    async def announce_leader(self, notice):
        await self._note("tell", notice.leader, notice.term)

    async def renew(self, notice, lease):
        await self._note("renew", notice.term)

    async def _note(self, what, *more):
        self._log.append((what, *more))
        if what in self.slow:
            await asyncio.sleep(60)
        if what in self.failing:
            raise HookFailed("as configured by the test")


class Scene:
    def __init__(self, *, reports=False, stop_timeout=10_000.0, waits_s=30.0, choose_successor=None):
        """`waits_s`: how long a start and a shutdown wait for the end of the application."""
        self.log = []
        self.node = FakeNode()
        self.hook = RecordingHook(self.log)
        hooks = [self.hook, *([HttpHook(lambda term: self.controller.application_exited(term))] if reports else [])]
        times = LeaseTimings(1000.0, stop_timeout, unhealthy_after=50.0)
        timeouts = HookTimeouts(start=5.0, stop=waits_s, announce=1.0, renew=20.0)
        lease = ApplicationLease(ME, times)
        self.controller = ApplicationController(
            self.node, "raftq-0", lease, hooks, timeouts, choose_successor=choose_successor
        )
        self._task = None

    async def __aenter__(self):
        await self.controller.stop_previous_application()
        self._task = asyncio.create_task(self.controller.run())
        return self

    async def __aexit__(self, *_):
        self._task.cancel()
        await asyncio.gather(self._task, return_exceptions=True)

    def calls(self, *kinds):
        return [entry for entry in self.log if entry[0] in kinds]

    async def report(self, report, program=SOMEONE):
        return await self.controller.programs.report(report, program)

    async def promoted(self, term):
        await until(lambda: self.controller.promoted_in() == term)
