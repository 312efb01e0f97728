"""Tests of how the agent responds to programs that poll it and report their state."""

import asyncio

import pytest

from raftq_k8s.features.application import program_requests
from raftq_k8s.features.application.hooks import ApplicationReport, ReportRejected
from raftq_k8s.features.application.program_claim import ProgramIdentity
from raftq_k8s.state.commands import ApplicationStarting, ApplicationStopped
from raftq_k8s.util.boottime import boottime
from tests.support.programs.application_scene import SOMEONE, Scene
from tests.support.waiting import until


async def test_application_reports_promotion_and_stop():
    async with Scene(reports=True) as scene:
        await scene.report(ApplicationReport(state="stopped"))
        scene.node.lead(3)
        await until(lambda: scene.controller.state().state == "starting")
        for state in "promoted", "stopped":
            with pytest.raises(ReportRejected, match=r"\b3\b"):
                await scene.report(ApplicationReport(state=state, term=2))
        await scene.report(ApplicationReport(state="promoted", term=3))
        await scene.promoted(3)
        scene.node.follow("raftq-1", 4)
        await until(lambda: scene.controller.state().state == "stopping")
        await scene.report(ApplicationReport(state="stopped", term=3))
        await until(lambda: scene.node.application is None)


async def test_promotion_reported_before_the_hook_has_begun_counts():
    async with Scene(reports=True) as scene:
        scene.node.lead(3)
        while scene.controller.state().state != "starting":  # noqa: ASYNC110 - its hook begins in the next round
            await asyncio.sleep(0)
        await scene.report(ApplicationReport(state="promoted", term=3))
        await scene.promoted(3)


async def test_reported_end_leads_to_a_transfer():
    async with Scene(reports=True) as scene:
        await scene.report(ApplicationReport(state="stopped"))
        scene.node.lead(3)
        await until(lambda: scene.controller.state().state == "starting")
        await scene.report(ApplicationReport(state="stopped", term=3))
        await until(lambda: scene.node.transfers == [None])


async def test_report_is_rejected_if_hooks_decide():
    async with Scene() as scene:
        with pytest.raises(ReportRejected, match="application_status_source"):
            await scene.report(ApplicationReport(state="stopped"))


FIRST, NEXT = (ProgramIdentity(key, "uid/worker", instance) for key, instance in (("first", 1.0), ("next", 2.0)))
STRANGER = ProgramIdentity("stranger")


async def may_start(scene):
    """Bring the agent to the point where a polling program is told to run in term 3."""
    scene.node.lead(3)
    await until(lambda: scene.controller.state().wanted == "running")


async def told_to_run(scene):
    await may_start(scene)
    assert (await scene.controller.programs.answer(FIRST)).wanted == "running"


async def started(scene):
    """Have FIRST run in term 3 and report that it serves as the leader."""
    await told_to_run(scene)
    await scene.report(ApplicationReport(state="promoted", term=3), FIRST)
    await scene.promoted(3)


async def test_one_program_is_told_to_run():
    async with Scene(reports=True) as scene:
        await started(scene)
        answers = [await scene.controller.programs.answer(program) for program in (FIRST, STRANGER, SOMEONE)]
        assert [answer.wanted for answer in answers] == ["running", "stopped", "stopped"]
        assert {answer.state for answer in answers} == {"promoted"}
        assert answers[1].lease_left_ms == answers[1].renew_deadline_ms == 0.0


async def test_promotion_is_taken_from_the_program_that_runs(snapshot):
    async with Scene(reports=True) as scene:
        await told_to_run(scene)
        with pytest.raises(ReportRejected) as raised:
            await scene.report(ApplicationReport(state="promoted", term=3), STRANGER)
        snapshot(str(raised.value))
        assert scene.controller.state().state == "starting"


async def test_program_whose_place_was_taken_while_the_log_named_it_must_not_run():
    async with Scene(reports=True) as scene:
        await may_start(scene)
        submit = scene.node.submit

        async def submit_after_the_next_start(command, timeout_s):
            scene.node.submit = submit
            async with scene.controller.suspended():
                pass
            await may_start(scene)
            assert (await scene.controller.programs.answer(STRANGER)).wanted == "running"
            return await submit(command, timeout_s)

        scene.node.submit = submit_after_the_next_start
        assert (await scene.controller.programs.answer(FIRST)).wanted == "stopped"


async def test_end_is_accepted_without_a_leader():
    async with Scene(reports=True, stop_timeout=1e6) as scene:
        await started(scene)
        scene.node.follow(None, 4)
        await scene.report(ApplicationReport(state="stopped", term=3), FIRST)
        await until(lambda: scene.controller.state().state == "stopped")


async def test_end_is_taken_from_the_program_that_runs(snapshot):
    async with Scene(reports=True) as scene:
        await started(scene)
        for program in STRANGER, SOMEONE:
            with pytest.raises(ReportRejected) as raised:
                await scene.report(ApplicationReport(state="stopped", term=3), program)
            snapshot(str(raised.value))
        assert scene.controller.state().state == "promoted"
        await scene.report(ApplicationReport(state="stopped", term=3), FIRST)
        await until(lambda: scene.node.transfers == [None])


async def test_next_instance_of_the_container_ends_the_start_at_once():
    async with Scene(reports=True, stop_timeout=1e6) as scene:
        await started(scene)
        assert (await scene.controller.programs.answer(NEXT)).wanted == "stopped"
        await until(lambda: scene.node.transfers == [None])


async def test_new_leader_answers_when_the_program_may_run(monkeypatch):
    monkeypatch.setattr(program_requests, "_HELD_S", 60.0)
    async with Scene(reports=True) as scene:
        scene.node.hold(ApplicationStarting(2, "raftq-1@there", 60_000))
        scene.node.lead(3)
        asking = asyncio.create_task(scene.controller.programs.answer(FIRST))
        await asyncio.sleep(0.1)
        assert not asking.done()
        scene.node.hold(ApplicationStopped(2))
        assert (await asking).wanted == "running"


async def report_end_to_the_next_agent(scene):
    """Report the exit of FIRST, which has outlived the agent that admitted it, so that the next program may start."""
    scene.node.hold(ApplicationStarting(2, 'raftq-0@before#{"key":"first"}', 1_000_000))
    scene.node.lead(3)
    await scene.report(ApplicationReport(state="stopped", term=2), FIRST)
    await until(lambda: scene.controller.state().state == "starting")


async def test_program_whose_agent_was_killed_reports_its_end_to_the_next_one():
    async with Scene(reports=True, stop_timeout=1e6) as scene:
        await report_end_to_the_next_agent(scene)


async def test_next_instance_of_the_container_proves_the_end_to_the_next_agent(monkeypatch):
    monkeypatch.setattr(program_requests, "_HELD_S", 60.0)
    async with Scene(reports=True, stop_timeout=1e6) as scene:
        program = '{"key":"first","container":"uid/worker","instance":1.0}'
        scene.node.hold(ApplicationStarting(2, f"raftq-0@before#{program}", 1_000_000))
        scene.node.lead(3)
        assert (await scene.controller.programs.answer(NEXT)).wanted == "running"


async def test_report_that_is_repeated_after_the_next_start_claims_nothing():
    """The program repeats its report because the first response was lost."""
    async with Scene(reports=True, stop_timeout=1e6) as scene:
        await report_end_to_the_next_agent(scene)
        with pytest.raises(ReportRejected):
            await scene.report(ApplicationReport(state="stopped", term=2), FIRST)
        assert (await scene.controller.programs.answer(STRANGER)).wanted == "running"


async def test_end_of_a_program_that_was_started_in_an_earlier_term_is_accepted():
    """The program's agent was killed. The next agent admits it in a new term, for which it has to restart."""
    async with Scene(reports=True, stop_timeout=1e6) as scene:
        await started(scene)
        await scene.report(ApplicationReport(state="stopped", term=2), FIRST)
        await until(lambda: scene.node.transfers == [None])


@pytest.mark.parametrize("suspends", [True, False])
async def test_leader_tells_its_program_to_stop_without_delay(monkeypatch, suspends):
    monkeypatch.setattr(program_requests, "_HELD_S", 60.0)
    async with Scene(reports=True, waits_s=0.3) as scene:
        await started(scene)
        if suspends:
            shutdown = asyncio.create_task(scene.controller.shut_down())
        else:
            scene.controller.report_health(False)
        await until(lambda: scene.controller.state().state == "stopping")
        async with asyncio.timeout(30):
            assert (await scene.controller.programs.answer(FIRST)).wanted == "stopped"
        if suspends:
            await shutdown


async def test_silent_program_is_replaced_when_its_lease_has_expired():
    async with Scene(reports=True, stop_timeout=1500.0) as scene:
        await started(scene)
        told = await scene.controller.programs.answer(FIRST)
        expired_at = boottime() + told.lease_left_ms
        await until(lambda: scene.controller.state().state == "stopping")
        assert scene.controller.promoted_in() is None
        assert scene.node.application is not None
        await until(lambda: scene.node.transfers == [None])
        assert boottime() >= expired_at
