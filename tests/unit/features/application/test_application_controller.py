"""Tests of when the application controller starts and stops the application."""

import asyncio
from copy import replace
from functools import partial
from types import SimpleNamespace

import pytest

from raftq_k8s.controllers.handover.successors import Successors
from raftq_k8s.features.application import application_controller as controller
from raftq_k8s.features.application.application_lease import LeaseTimings
from raftq_k8s.features.application.hooks import ApplicationReport
from raftq_k8s.features.lease import LONGEST_LEASE
from raftq_k8s.node.errors import NoLeader, OutcomeUnknown
from raftq_k8s.node.status import Failover, MemberStatus
from raftq_k8s.state.commands import ApplicationStarting, ApplicationStopped
from raftq_k8s.state.machine import ApplicationHolder
from tests.support.kube.logged import logged
from tests.support.programs import application_scene
from tests.support.programs.application_scene import ME, Scene
from tests.support.waiting import until

pytestmark = pytest.mark.slow


async def test_application_is_told_to_stop_once_before_raft_starts():
    async with Scene() as scene:
        await until(lambda: scene.controller.state().state == "stopped")
        assert scene.calls("stop", "ended") == [("stop", 0), ("ended",)]


async def test_leader_acquires_the_lease_then_starts_and_renews():
    async with Scene() as scene:
        scene.node.lead(3)
        await scene.promoted(3)
        assert [(command.term, command.holder, command.stops_within_ms) for command in scene.node.submitted] == [
            (3, ME, 10_000)
        ]
        assert scene.calls("start") == [("start", 3)]
        await until(lambda: len(scene.calls("renew")) > 1)
        state = scene.controller.state()
        assert (state.wanted, state.state, state.term, state.holder) == ("running", "promoted", 3, "raftq-0")
        assert 8000 < state.lease_left_ms < 9000
        assert 3500 < state.renew_deadline_ms < 4500


async def test_deposed_leader_stops_the_application_and_releases_the_lease():
    async with Scene() as scene:
        scene.node.lead(3)
        await scene.promoted(3)
        scene.node.follow("raftq-1", 4)
        await until(lambda: scene.node.application is None)
        assert scene.controller.promoted_in() is None
        assert scene.calls("start", "stop", "ended")[2:] == [("start", 3), ("stop", 4), ("ended",)]
        await until(lambda: scene.calls("tell") == [("tell", "raftq-1", 4)])


@pytest.fixture
def quick_notices(monkeypatch):
    monkeypatch.setattr(controller, "backoff", lambda *_: 0.005)


@pytest.mark.usefixtures("quick_notices")
@pytest.mark.parametrize("fault", ["failing", "slow"])
async def test_follower_repeats_its_hook_until_it_succeeds(fault):
    async with Scene() as scene:
        getattr(scene.hook, fault).add("tell")
        scene.node.follow("raftq-1", 4)
        await until(lambda: scene.calls("tell"))
        getattr(scene.hook, fault).clear()
        failures = len(scene.calls("tell"))
        await until(scene.controller._notify_task.done)
        assert scene.calls("tell") == [("tell", "raftq-1", 4)] * (failures + 1)


@pytest.mark.usefixtures("quick_notices")
@pytest.mark.parametrize("successor", [None, "raftq-0", "raftq-2"])
async def test_failed_hook_is_not_repeated_for_a_former_leader(successor):
    async with Scene() as scene:
        scene.hook.failing.add("tell")
        scene.node.follow("raftq-1", 4)
        await until(lambda: scene.calls("tell"))
        if successor == "raftq-0":
            scene.node.lead(5)
        else:
            scene.node.follow(successor, 5)
        scene.log.clear()
        await asyncio.sleep(0.1)
        assert scene.log.count(("tell", "raftq-1", 4)) <= 1, "only a call that had already begun"


async def test_stop_interrupts_a_slow_start():
    async with Scene() as scene:
        scene.hook.slow.add("start")
        scene.node.lead(3)
        await until(lambda: scene.calls("start"))
        assert scene.controller.state().state == "starting"
        scene.node.follow("raftq-1", 4)
        await until(lambda: scene.node.application is None)
        assert scene.controller.hook_calls["recording", "killed"] == 1
        assert scene.controller.promoted_in() is None


async def test_leader_starts_when_the_previous_holder_has_stopped():
    async with Scene() as scene:
        scene.node.hold(ApplicationStarting(2, "raftq-1@there", 60_000))
        scene.node.lead(3)
        await asyncio.sleep(0.1)
        assert scene.calls("start") == []
        scene.node.hold(ApplicationStopped(2))
        await scene.promoted(3)


async def test_leader_starts_nothing_before_it_has_applied_all():
    """The entries that are not applied yet may record another holder."""
    async with Scene() as scene:
        scene.node.has_applied_all = False
        scene.node.lead(3)
        await asyncio.sleep(0.1)
        assert scene.node.submitted == []
        scene.node.has_applied_all = True
        await scene.promoted(3)


async def test_leader_stops_the_application_when_its_quorum_has_expired():
    async with Scene() as scene:
        scene.node.lead(3)
        await scene.promoted(3)
        scene.node.has_quorum = False
        await until(lambda: scene.node.application is None)


def test_time_is_read_before_the_state_that_it_dates():
    """If the process freezes between the two reads, the lease must not be counted from when it resumes."""
    scene = Scene()
    now, status = [0.0], scene.node.status

    def status_after_a_freeze():
        now[0] = 60_000.0
        return status()

    scene.node.lead(3)
    scene.node.status = status_after_a_freeze
    scene.controller._clock = lambda: now[0]
    assert scene.controller._raft_view().quorum_until == 900.0


async def test_leader_that_was_deposed_while_it_interrupted_a_hook_starts_nothing():
    async with Scene() as scene:
        interrupted = []

        async def announce_leader(notice):
            try:
                await asyncio.sleep(60)
            finally:
                interrupted.append(notice.term)
                scene.node.follow("raftq-1", 5)

        scene.hook.announce_leader = announce_leader
        scene.node.follow("raftq-1", 3)
        await until(lambda: scene.controller._notify_task)
        await asyncio.sleep(0)
        scene.node.lead(4)
        await until(lambda: interrupted and scene.node.application is None)
        assert scene.calls("start") == []


async def test_lease_is_acquired_again_if_the_term_changed_before_the_start():
    async with Scene() as scene:

        async def announce_leader(notice):
            try:
                await asyncio.sleep(60)
            finally:
                scene.node.lead(6)

        scene.hook.announce_leader = announce_leader
        scene.node.follow("raftq-1", 3)
        await until(lambda: scene.controller._notify_task)
        await asyncio.sleep(0)
        scene.node.lead(4)
        await scene.promoted(6)
        assert [command.term for command in scene.node.submitted] == [4, 4, 6]


async def test_slow_stop_is_killed_and_repeated():
    async with Scene(stop_timeout=300.0) as scene:
        await until(lambda: scene.controller.state().state == "stopped")
        scene.node.lead(3)
        await scene.promoted(3)
        scene.hook.slow.add("stop")
        scene.node.follow("raftq-1", 4)
        await until(lambda: scene.controller.hook_calls["recording", "killed"] >= 1)
        assert scene.node.application == ApplicationHolder(3, ME, 300)
        scene.hook.slow.clear()
        await until(lambda: scene.node.application is None)


@pytest.mark.parametrize(
    ("call", "consequence"),
    [
        ("start", controller._START_TIMED_OUT),
        ("stop", controller._STOP_TIMED_OUT),
        ("ended", controller._STOP_TIMED_OUT),
        ("tell", controller._NOTICE_TIMED_OUT),
    ],
    ids=["start", "stop", "wait", "announcement"],
)
async def test_timeout_of_a_hook_is_logged(caplog, monkeypatch, call, consequence):
    monkeypatch.setattr(controller, "_EXPIRY_MARGIN_S", 0.0)
    async with Scene(stop_timeout=300.0) as scene:
        await until(lambda: scene.controller.state().state == "stopped")
        scene.controller._timeouts = replace(scene.controller._timeouts, start=0.2, announce=0.2)
        scene.hook.slow.add(call)
        scene.node.lead(3)
        if call != "start":
            await scene.promoted(3)
            scene.node.follow("raftq-1", 4)
        await until(
            lambda: any(consequence in each for each in logged(caplog, "features.application.application_controller"))
        )


async def test_failed_commits_are_repeated():
    async with Scene() as scene:
        scene.node.refusals = [NoLeader(), OutcomeUnknown(), NoLeader()]
        scene.node.lead(3)
        await scene.promoted(3)
        assert len(scene.node.submitted) == 4


async def test_failed_start_is_stopped_and_causes_a_transfer():
    async with Scene() as scene:
        scene.hook.failing.add("start")
        scene.node.lead(3)
        await until(lambda: scene.node.transfers)
        assert scene.node.application is None
        assert scene.controller.hook_calls["recording", "failed"] == 1


@pytest.mark.parametrize("takes_over", [True, False])
async def test_leadership_is_transferred_to_each_member_in_turn(takes_over):
    """The application may work on only one member, and some member may never accept the leadership."""
    async with Scene(choose_successor=lambda cause: successors.choose(cause)) as scene:
        others = [MemberStatus(f"raftq-{n}", "i", "voter", True, 1, 0, 1.0, 1.0, None) for n in (1, 2)]
        scene.node.members.statuses = lambda: others
        scene.node.failovers = lambda: (
            [Failover(0.0, "raftq-1", "raftq-0", 5, "transfer", 1.0)] * (takes_over and len(scene.node.transfers))
        )
        successors = Successors(
            scene.node, "raftq-0", readiness=None, follows_readiness=False, has_health_check=False, ask_peer=None
        )
        scene.node.takes_over = takes_over
        scene.hook.failing.add("start")
        scene.node.lead(3)
        await until(lambda: scene.node.transfers)
        if takes_over:
            scene.node.lead(5)
        await until(lambda: len(scene.node.transfers) == 2)
        assert scene.node.transfers == ["raftq-1", "raftq-2"]


async def test_calls_of_hooks_are_counted_from_zero():
    """Prometheus cannot detect the first increase of a counter that first appears with the value 1."""
    async with Scene() as scene:
        counts = {outcome: scene.controller.hook_calls.get(("recording", outcome)) for outcome in ("failed", "killed")}
        assert counts == {"failed": 0, "killed": 0}


async def test_paused_cluster_transfers_nothing():
    async with Scene() as scene:
        scene.node.paused = "disks"
        scene.hook.failing.add("start")
        scene.node.lead(3)
        await until(lambda: len(scene.calls("start")) == 2)  # retried on this member after a back-off
        assert scene.node.transfers == []


async def test_application_starts_in_a_new_term_after_an_unknown_release():
    """Otherwise a cluster with one member would never start the application again."""
    async with Scene() as scene:
        scene.node.takes_over = False
        scene.node.lead(3)
        await scene.promoted(3)
        scene.node.refusals = [OutcomeUnknown()]
        scene.controller.application_exited(3)
        await scene.promoted(5)


async def test_unhealthy_application_leads_to_a_transfer():
    async with Scene() as scene:
        scene.node.lead(3)
        await scene.promoted(3)
        state = await scene.report(ApplicationReport(healthy=False))
        assert not state.healthy
        await until(lambda: scene.node.transfers == [None])


async def test_shutdown_waits_until_the_lease_is_released():
    async with Scene() as scene:
        scene.node.lead(3)
        await scene.promoted(3)
        await scene.controller.shut_down()
        assert scene.node.application is None
        assert scene.calls("stop")[1:] == [("stop", 3)]
        await asyncio.sleep(0.05)
        assert len(scene.calls("start")) == 1


async def test_shutdown_does_not_wait_for_a_hanging_hook():
    async with Scene(waits_s=0.3) as scene:
        scene.node.lead(3)
        await scene.promoted(3)
        scene.hook.slow.add("stop")
        async with asyncio.timeout(3):
            await scene.controller.shut_down()


async def test_application_restarts_after_a_suspension():
    async with Scene() as scene:
        scene.node.lead(3)
        await scene.promoted(3)
        async with scene.controller.suspended():
            assert scene.controller.state().state == "stopped"
            assert scene.node.application is None
        await scene.promoted(3)


async def test_suspension_waits_longer_for_the_application_than_for_the_commit(monkeypatch):
    monkeypatch.setattr(controller, "_COMMIT_TIMEOUT_S", 0.5)
    async with Scene() as scene:
        scene.node.lead(3)
        await scene.promoted(3)
        scene.controller._timeouts = replace(scene.controller._timeouts, stop=5.0)
        scene.hook.wait_stopped = lambda: asyncio.sleep(0.6)
        async with scene.controller.suspended():
            assert scene.controller.state().state == "stopped"


async def test_end_of_a_suspension_after_the_shutdown_starts_nothing():
    async with Scene() as scene:
        scene.node.lead(3)
        await scene.promoted(3)
        async with scene.controller.suspended():
            await scene.controller.shut_down()
        await asyncio.sleep(0.05)
        assert len(scene.calls("start")) == 1


async def test_abandon_tells_the_application_to_stop_once():
    scene = Scene()
    async with scene:
        scene.node.lead(3)
        await scene.promoted(3)
    await scene.controller.abandon()
    assert scene.calls("stop")[-1] == ("stop", 3)
    await scene.controller.abandon()
    assert len(scene.calls("stop")) == 2  # the first stop was before the start


async def test_restarted_controller_stops_the_running_application():
    async with Scene() as scene:
        scene.node.lead(3)
        await scene.promoted(3)
        scene._task.cancel()
        await asyncio.gather(scene._task, return_exceptions=True)
        scene._task = asyncio.create_task(scene.controller.run())
        await until(lambda: ("stop", 3) in scene.log)


async def test_application_is_stopped_when_the_node_fails():
    async with Scene() as scene:
        scene.node.lead(3)
        await scene.promoted(3)
        scene.hook.failing.add("ended")
        scene.node.fail()
        await until(lambda: scene.calls("stop")[1:])
        scene.hook.failing.clear()
        await until(lambda: scene.controller.state().state == "stopped")
        assert len(scene.calls("stop")) == 3  # the stop was repeated
        await asyncio.sleep(0.15)
        assert not scene._task.done()
        assert scene.controller.promoted_in() is None


async def test_failing_controller_tells_the_application_to_stop():
    async with Scene() as scene:
        scene.node.lead(3)
        await scene.promoted(3)
        scene.node.status = None  # causes an unexpected error
        with pytest.raises(ExceptionGroup):
            await scene._task
        assert scene.controller.promoted_in() is None
        assert scene.calls("stop")[-1] == ("stop", 3)


async def test_abandon_repeats_an_interrupted_stop():
    scene = Scene()
    async with scene:
        scene.node.lead(3)
        await scene.promoted(3)
        scene.hook.slow.add("stop")
        scene.node.follow("raftq-1", 4)
        await until(lambda: ("stop", 4) in scene.log)
    scene.hook.slow.clear()
    await scene.controller.abandon()
    assert [term for _, term in scene.calls("stop")] == [0, 4, 3]


async def test_cancelled_suspension_resumes_the_application():
    async with Scene(stop_timeout=600.0) as scene:
        scene.node.lead(3)
        await scene.promoted(3)
        scene.hook.slow.add("ended")

        async def transfer():
            async with scene.controller.suspended():
                raise AssertionError("it has not stopped yet")

        caller = asyncio.create_task(transfer())
        await until(lambda: scene.calls("ended")[1:])
        caller.cancel()
        await asyncio.gather(caller, return_exceptions=True)
        scene.hook.slow.clear()
        scene.node.follow("raftq-1", 4)
        await until(lambda: scene.controller.state().state == "stopping")
        scene.node.lead(5)
        await until(lambda: scene.controller.promoted_in() == 5, within_s=12.0)


async def test_application_stays_suspended_until_the_last_transfer_ends():
    async with Scene() as scene:
        scene.node.lead(3)
        await scene.promoted(3)
        async with scene.controller.suspended():
            async with scene.controller.suspended():
                pass
            await asyncio.sleep(0.05)
            assert len(scene.calls("start")) == 1
        await scene.promoted(3)


async def test_cluster_that_continues_another_one_starts_nothing_at_first(caplog):
    async with Scene() as scene:
        scene.node.bootstrap_record = SimpleNamespace(first_term=1003)
        scene.node.lead(1003)
        await until(lambda: logged(caplog, "features.application.application_controller"))
        (warning,) = logged(caplog, "features.application.application_controller")
        assert f"{LONGEST_LEASE / 1000:g}" in warning
        assert scene.node.submitted == []
        scene.node.hold(ApplicationStarting(1003, "raftq-1@there", 0))  # another leader has already done the wait
        scene.node.lead(1005)
        await scene.promoted(1005)


async def test_fenced_leader_announces_no_wait_after_a_recovery(caplog, monkeypatch):
    monkeypatch.setattr(application_scene, "LeaseTimings", partial(LeaseTimings, fenced=True))
    async with Scene() as scene:
        scene.node.bootstrap_record = SimpleNamespace(first_term=1003)
        scene.node.has_applied_all = False
        scene.node.lead(1003)
        await asyncio.sleep(0.1)
        scene.node.has_applied_all = True
        await scene.promoted(1003)
    assert not [each for each in caplog.records if each.levelname == "WARNING"]
