"""Tests of when `Client.lead` starts and cancels its work, and when it hands over. Time is simulated."""

import asyncio
import logging
import math
from functools import wraps
from types import SimpleNamespace

import pytest

from raftq_k8s.client.lead import leading
from raftq_k8s.client.lead.leading import InProcessCandidate
from raftq_k8s.client.lead.work_state import SLOW_STOP_MS
from raftq_k8s.wrapper.agents import ElectionRequestRefused
from raftq_k8s.wrapper.election_client import CandidateState
from raftq_k8s.wrapper.request_schedule import REPORT_MS
from tests.support import fake_time
from tests.support.fake_time import clock
from tests.support.programs.scripted_link import GRANTED_MS, ScriptedLink
from tests.support.waiting import until


@pytest.fixture(autouse=True)
def simulated_clock(monkeypatch):
    monkeypatch.setattr(leading, "boottime", clock)


@pytest.fixture
def link():
    return ScriptedLink()


def in_fake_time(test):
    @wraps(test)
    def run(**fixtures):
        fake_time.run(asyncio.wait_for(test(**fixtures), 3600))

    return run


def lead(link, work):
    state = CandidateState({"container": "", "pod": "a", "namespace": ""}, "key", 10_000, math.inf, 0.0)
    return asyncio.create_task(InProcessCandidate("jobs", work, state, link).run())


def block(seconds):
    """Let time pass without running the event loop."""
    asyncio.get_running_loop()._jump(seconds)


def logged(caplog, level):
    return [each.getMessage() for each in caplog.records if each.levelno == level]


class Work:
    """Runs until it is cancelled, and then cleans up for `stop_s` seconds."""

    def __init__(self, stop_s=0.0):
        self.stop_s = stop_s
        self.tokens, self.cancelled_at, self.ended_at = [], [], []

    async def __call__(self, token):
        assert len(self.tokens) == len(self.ended_at), "two runs overlap"
        self.tokens.append(token)
        try:
            await asyncio.Event().wait()
        finally:
            self.cancelled_at.append(clock())
            await asyncio.sleep(self.stop_s)
            self.ended_at.append(clock())


@in_fake_time
async def test_work_starts_after_a_renewal_and_runs_while_renewals_succeed(link, caplog):
    work = Work()
    lead(link, work)
    await asyncio.sleep(0.003)
    assert (len(link.sent("renew")), work.tokens) == (1, [])
    await asyncio.sleep(600)
    assert (work.tokens, work.cancelled_at, work.tokens[0].is_valid) == ([1], [], True)
    assert 590 < len(link.sent("renew")) < 610
    assert (link.urgent[:2], all(link.urgent[2:])) == ([False, False], True), "a holder must not wait for DNS"
    assert caplog.records == []


@in_fake_time
async def test_standby_runs_nothing_and_leaves_at_once(link):
    link.grants, work = False, Work()
    task = lead(link, work)
    await asyncio.sleep(60)
    task.cancel()
    await asyncio.sleep(0.001)
    assert (task.cancelled(), work.tokens, link.sent("stopped")) == (True, [], [])


@pytest.mark.parametrize("result", ["done", None, ValueError("a value")])
@in_fake_time
async def test_result_is_returned_after_the_handover(link, result):
    async def work(token):
        await asyncio.sleep(3.5)
        return result

    assert await lead(link, work) is result
    assert [request.action for _, request in link.requests[-2:]] == ["renew", "stopped"]
    assert link.abandoned == ["renew"]


@pytest.mark.parametrize("error", [KeyError, TimeoutError, GeneratorExit])
@in_fake_time
async def test_error_is_raised_after_the_handover(link, error):
    async def work(token):
        raise error

    leading = lead(link, work)
    await asyncio.wait([leading])  # awaiting the task itself would throw its GeneratorExit into this test's callers too
    assert type(leading.exception()) is error
    assert (len(link.sent("join")), len(link.sent("stopped"))) == (1, 1)


@in_fake_time
async def test_cancellation_that_the_work_raises_on_its_own_is_an_error(link):
    async def work(token):
        raise asyncio.CancelledError

    with pytest.raises(RuntimeError, match="CancelledError"):
        await lead(link, work)
    assert len(link.sent("stopped")) == 1


@pytest.mark.parametrize(("ending", "expected"), [(str, asyncio.CancelledError), (lambda: {}[0], KeyError)])
@in_fake_time
async def test_cancellation_during_the_handover_replaces_a_result_but_not_an_error(link, ending, expected):
    async def work(token):
        link.is_reachable = False
        return ending()

    task = lead(link, work)
    await asyncio.sleep(1)
    task.cancel()
    with pytest.raises(expected):
        await task


@in_fake_time
async def test_work_that_is_no_coroutine_function_is_an_error(link):
    with pytest.raises(TypeError, match="async def"):
        await lead(link, lambda token: None)
    assert len(link.sent("stopped")) == 1


@pytest.mark.parametrize("cancellations", [1, 3])
@in_fake_time
async def test_cancelled_call_keeps_its_lease_until_the_work_has_ended(link, caplog, cancellations):
    work = Work(stop_s=25.0)
    task = lead(link, work)
    await asyncio.sleep(5)
    for _ in range(cancellations):
        task.cancel()
        await asyncio.sleep(1)
    await asyncio.sleep(20)
    assert (task.done(), link.sent("stopped"), work.tokens[0].is_valid) == (False, [], True)
    await asyncio.wait([task])
    assert link.sent("stopped") == work.ended_at == [work.cancelled_at[0] + 25_000]
    assert (task.cancelled(), work.tokens[0].is_valid, caplog.records) == (True, False, [])


def test_exit_of_the_event_loop_hands_over_and_does_not_interrupt_the_clean_up(link):
    work = Work(stop_s=2.0)

    async def main():
        lead(link, work)
        await asyncio.sleep(5)

    fake_time.run(main())
    assert link.sent("stopped") == work.ended_at != []


@in_fake_time
async def test_work_that_has_just_suppressed_a_cancellation_of_its_own_is_still_cancelled(link):
    async def work(token):
        while True:
            asyncio.current_task().cancel()  # the work never calls `uncancel`
            with pytest.raises(asyncio.CancelledError):
                await asyncio.sleep(1)
            await asyncio.sleep(0.013)

    task = lead(link, work)
    await asyncio.sleep(5.05)
    task.cancel()
    await asyncio.sleep(1)
    assert task.cancelled()


@in_fake_time
async def test_error_in_the_clean_up_is_raised_instead_of_the_cancellation(link):
    async def work(token):
        try:
            await asyncio.Event().wait()
        finally:
            raise KeyError

    task = lead(link, work)
    await asyncio.sleep(5)
    task.cancel()
    with pytest.raises(KeyError):
        await task


@in_fake_time
async def test_moved_work_is_cancelled_and_the_call_stands_again(link, caplog):
    work = Work(stop_s=20.0)
    task = lead(link, work)
    await asyncio.sleep(5)
    link.renewal = {"lease_ms": GRANTED_MS, "stop": True}
    await asyncio.sleep(60)
    assert (task.done(), work.tokens, link.sent("stopped")) == (False, [1, 2], work.ended_at)
    assert [token.is_valid for token in work.tokens] == [False, True]
    assert len(link.sent("renew")) < 80
    assert caplog.records == []


@in_fake_time
async def test_work_is_cancelled_3_seconds_before_its_lease_ends(link, caplog):
    work = Work(stop_s=2.5)
    task = lead(link, work)
    await asyncio.sleep(5.5)
    link.is_reachable, renewed_at = False, link.sent("renew")[-2]
    await asyncio.sleep(60)
    assert work.cancelled_at == [pytest.approx(renewed_at + GRANTED_MS - 3000 + 50, abs=50)]
    assert logged(caplog, logging.ERROR) == []
    assert sum("no answer" in each for each in logged(caplog, logging.WARNING)) == 1
    assert sum("not renewed in time" in each for each in logged(caplog, logging.WARNING)) == 1
    link.is_reachable = True
    await asyncio.sleep(2)
    assert (task.done(), work.tokens) == (False, [1, 2])


@in_fake_time
async def test_short_outage_does_not_cancel_the_work(link):
    work = Work()
    lead(link, work)
    await asyncio.sleep(5.5)
    link.is_reachable = False
    await asyncio.sleep(3)
    link.is_reachable = True
    await asyncio.sleep(60)
    assert (work.tokens, work.cancelled_at) == ([1], [])


@in_fake_time
async def test_refused_renewal_invalidates_the_token_at_once(link, caplog):
    work = Work(stop_s=0.5)
    lead(link, work)
    await asyncio.sleep(5.5)
    link.renewal = {"lease_ms": None, "stop": False}
    await asyncio.sleep(0.6)
    assert (len(work.cancelled_at), work.ended_at, work.tokens[0].is_valid) == (1, [], False)
    await asyncio.sleep(5)
    assert (work.tokens, len(logged(caplog, logging.ERROR))) == ([1, 2], 1)
    assert "refused" in logged(caplog, logging.WARNING)[0]


@in_fake_time
async def test_overrun_is_logged_and_final_even_if_a_renewal_arrives_at_that_moment(link, caplog):
    work = Work(stop_s=100.0)
    lead(link, work)
    await asyncio.sleep(5.5)
    block(8)  # the open renewal extends the lease by a second, but is handled only after the lease has ended
    await asyncio.sleep(5)
    assert (len(logged(caplog, logging.ERROR)), work.tokens[0].is_valid) == (1, False)
    assert link.sent("renew")[-1] > clock() - 1100


@in_fake_time
async def test_token_is_invalid_in_a_forked_process(link, monkeypatch):
    work = Work()
    lead(link, work)
    await asyncio.sleep(1)
    assert work.tokens[0].is_valid
    monkeypatch.setattr(leading, "os", SimpleNamespace(getpid=lambda: 0))
    assert not work.tokens[0].is_valid


@in_fake_time
async def test_work_is_cancelled_in_time_while_a_renewal_gets_no_response(link):
    work = Work()
    lead(link, work)
    await asyncio.sleep(5.5)
    link.fall_silent()
    await asyncio.sleep(10)
    assert work.cancelled_at == [pytest.approx(link.sent("renew")[-2] + GRANTED_MS - 3000 + 50, abs=50)]


@in_fake_time
async def test_work_that_ignores_cancellation_overruns_and_is_not_started_twice(link, caplog):
    work = Work(stop_s=100.0)
    lead(link, work)
    await asyncio.sleep(5.5)
    link.is_reachable, expires_at = False, link.sent("renew")[-2] + GRANTED_MS
    await asyncio.sleep((expires_at - clock() - 1) / 1000)
    assert (work.tokens[0].is_valid, logged(caplog, logging.ERROR)) == (True, [])
    await asyncio.sleep(0.002)
    assert not work.tokens[0].is_valid
    await asyncio.sleep(SLOW_STOP_MS / 1000)
    link.is_reachable = True
    await asyncio.sleep(100)
    assert (work.tokens, link.sent("stopped")) == ([1, 2], work.ended_at)
    assert len(logged(caplog, logging.ERROR)) == 1
    assert sum("CancelledError" in each for each in logged(caplog, logging.WARNING)) == 1


@in_fake_time
async def test_blocked_event_loop_loses_the_lease(link, caplog):
    work = Work()
    lead(link, work)
    await asyncio.sleep(5.5)
    requests = len(link.requests)
    block(20)
    assert (work.tokens[0].is_valid, len(link.requests)) == (False, requests)
    await asyncio.sleep(1)
    assert (work.tokens, len(logged(caplog, logging.ERROR))) == ([1, 2], 1)


@pytest.mark.parametrize(("blocks_s", "errors"), [(2, 0), (20, 1)])
@in_fake_time
async def test_work_that_blocks_and_returns_has_finished_even_after_an_overrun(link, caplog, blocks_s, errors):
    async def work(token):
        block(blocks_s)
        return "done"

    assert await lead(link, work) == "done"
    assert len(logged(caplog, logging.ERROR)) == errors


@in_fake_time
async def test_block_after_the_end_of_the_work_is_no_overrun(link, caplog):
    async def work(token):
        asyncio.get_running_loop().call_soon(block, 20)

    await lead(link, work)
    assert logged(caplog, logging.ERROR) == []


@in_fake_time
async def test_call_stands_again_if_the_work_returns_because_its_token_is_invalid(link):
    async def work(token):
        while token == 1 and token.is_valid:
            block(1)
        return int(token)

    assert await lead(link, work) == 2


@in_fake_time
async def test_call_stands_again_if_the_work_returns_because_it_was_cancelled(link):
    async def work(token):
        if token == 1:
            link.renewal = {"lease_ms": GRANTED_MS, "stop": True}
            with pytest.raises(asyncio.CancelledError):
                await asyncio.Event().wait()
        return int(token)

    assert await lead(link, work) == 2


@in_fake_time
async def test_work_does_not_start_on_a_lease_that_expired_before_its_first_step(link, monkeypatch):
    create = leading.WorkRun.__init__

    def create_late(self, *arguments):
        create(self, *arguments)
        block(20 if self.token == 1 else 0)

    async def work(token):
        return int(token)

    monkeypatch.setattr(leading.WorkRun, "__init__", create_late)
    assert await lead(link, work) == 2


@in_fake_time
async def test_lease_that_is_withdrawn_before_the_start_is_released(link, caplog):
    caplog.set_level(logging.INFO)
    work = Work()
    lead(link, work)
    await asyncio.sleep(0.003)
    block(5.5)  # the first renewal is now too old for a start
    await asyncio.sleep(0.001)
    link.renewal = {"lease_ms": GRANTED_MS, "stop": True}
    await asyncio.sleep(1)
    assert work.tokens == [2]
    assert "starting the work with fencing token 1" not in caplog.text


@in_fake_time
async def test_late_renewal_does_not_start_work_that_has_ended(link):
    link.ignores_abandon, work = True, Work(stop_s=1.001)
    lead(link, work)
    await asyncio.sleep(5.5)
    link.renewal = {"lease_ms": GRANTED_MS, "stop": True}
    await until(lambda: work.cancelled_at)
    link.renewal = {"lease_ms": GRANTED_MS, "stop": False}
    await asyncio.sleep(10)
    assert (link.abandoned, work.tokens) == (["renew"], [1, 2])


@in_fake_time
async def test_call_gives_up_its_report_if_no_agent_responds(link, caplog):
    async def work(token):
        link.is_reachable = False
        return clock()

    ended_at = await lead(link, work)
    assert clock() - ended_at == pytest.approx(REPORT_MS, abs=1)
    assert "handover" in logged(caplog, logging.WARNING)[-1]


@in_fake_time
async def test_refusal_is_logged_once_and_retried_at_the_demanded_pace(link, caplog):
    link.refusal, work = ElectionRequestRefused("no room", 429, retry_after_ms=10_000.0), Work()
    lead(link, work)
    await asyncio.sleep(60)
    assert (logged(caplog, logging.WARNING), work.tokens) == (["election jobs: no room; retrying"], [])
    assert 4 <= len(link.sent("join")) <= 6
    link.refusal = None
    await asyncio.sleep(16)
    assert work.tokens == [1]


@in_fake_time
async def test_work_does_not_outlive_an_unexpected_error(link):
    work = Work(stop_s=2.0)
    task = lead(link, work)
    await asyncio.sleep(5.5)
    link.renewal = {"stop": False}
    await asyncio.sleep(1)
    assert (task.done(), work.tokens[0].is_valid) == (False, False)
    with pytest.raises(KeyError):
        await task
    assert len(work.ended_at) == 1


@in_fake_time
async def test_report_about_a_token_of_an_earlier_cluster_is_not_repeated(link, caplog):
    async def work(token):
        link.refusal = ElectionRequestRefused("not the holder", 409)

    await lead(link, work)
    assert (len(link.sent("stopped")), caplog.records) == (1, [])
