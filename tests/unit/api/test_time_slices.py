"""However many requests are ready, they take only a slice of each iteration of the event loop."""

import asyncio
import gc
import weakref
from contextlib import AsyncExitStack
from itertools import count, pairwise

import pytest

from raftq_k8s.api import time_slices
from raftq_k8s.api.time_slices import SLICE_S, TimeSlices
from raftq_k8s.state.commands import PutKey

STEPS_PER_SLICE = 4
CROWD = 150


@pytest.fixture(autouse=True)
def slow_steps(monkeypatch):
    """Let the clock advance only when it is read, so that every slice has room for the same number of steps."""
    monkeypatch.setattr(time_slices, "perf_counter", count(step=SLICE_S / (STEPS_PER_SLICE - 0.5)).__next__)


async def most_in_one_iteration(done, total):
    seen = [0]
    async with asyncio.timeout(60):
        while seen[-1] < total:
            await asyncio.sleep(0)
            seen.append(done())
    return max(after - before for before, after in pairwise(seen))


def start(slices, work):
    async def run():
        return await slices.run(work)

    return asyncio.create_task(run())


async def use_up(slices):
    for _ in range(STEPS_PER_SLICE):
        await slices.wait()


@pytest.mark.parametrize("fails", [False, True])
async def test_steps_that_become_ready_together_run_in_order_a_few_at_a_time(fails):
    slices, confirmed = TimeSlices(), asyncio.get_running_loop().create_future()
    begun, ended = [], []

    async def read(number):
        begun.append(number)
        try:
            return await confirmed
        finally:
            ended.append(number)

    tasks = [start(slices, read(number)) for number in range(CROWD)]
    assert await most_in_one_iteration(begun.__len__, CROWD) == STEPS_PER_SLICE
    outcome = LookupError() if fails else "value"
    (confirmed.set_exception if fails else confirmed.set_result)(outcome)
    assert await most_in_one_iteration(ended.__len__, CROWD) == STEPS_PER_SLICE
    assert begun == ended == list(range(CROWD))
    assert await asyncio.gather(*tasks, return_exceptions=True) == [outcome] * CROWD


async def test_other_tasks_get_several_iterations_between_two_slices(monkeypatch):
    slices, steps = TimeSlices(), []
    monkeypatch.setattr(time_slices, "perf_counter", lambda: len(steps) * 2 * SLICE_S)

    async def long_step():
        steps.append(None)

    tasks = [start(slices, long_step()) for _ in range(20)]
    for _ in range(12):  # about as many as a heartbeat and its acknowledgement need
        await asyncio.sleep(0)
    assert len(steps) == 2
    await asyncio.gather(*tasks)


async def test_step_runs_at_once_while_the_slice_has_time():
    iterations = []
    asyncio.get_running_loop().call_soon(iterations.append, 1)
    await use_up(TimeSlices())
    assert iterations == []


async def test_busy_coroutines_do_not_overtake_a_waiting_one():
    slices, steps = TimeSlices(), []

    async def work(name, length):
        for _ in range(length):
            steps.append(name)
            await asyncio.sleep(0)

    await asyncio.gather(*(start(slices, work("busy", 20)) for _ in range(10)), start(slices, work("short", 2)))
    assert "short" not in steps[25:]


async def test_coroutine_that_is_cancelled_in_line_cleans_up_and_frees_its_place():
    slices, confirmed, cleaned = TimeSlices(), asyncio.Event(), []

    async def read(number):
        try:
            await confirmed.wait()
        finally:
            cleaned.append(number)

    tasks = [start(slices, read(number)) for number in range(CROWD)]
    await slices.wait()
    await asyncio.sleep(0)
    await slices.wait()  # returns after all first steps
    confirmed.set()
    await asyncio.sleep(0)
    for task in tasks[STEPS_PER_SLICE:-1]:
        task.cancel()
    await asyncio.wait(tasks)
    assert sorted(cleaned) == list(range(CROWD))
    assert sum(task.cancelled() for task in tasks) == CROWD - STEPS_PER_SLICE - 1


async def test_timeout_inside_the_coroutine_works():
    async def work():
        async with asyncio.timeout(0):
            await asyncio.Event().wait()

    with pytest.raises(TimeoutError):
        await TimeSlices().run(work())


async def test_failed_coroutine_frees_its_data_without_a_garbage_collection():
    class Snapshot:
        pass

    async def work(snapshot):
        async with asyncio.timeout(0):
            await asyncio.Event().wait()

    reference = weakref.ref(snapshot := Snapshot())
    failing = work(snapshot)
    del snapshot
    gc.disable()
    try:
        try:
            await TimeSlices().run(failing)
        except TimeoutError:
            await asyncio.sleep(0)
        await asyncio.sleep(0)
        assert reference() is None
    finally:
        gc.enable()


async def connect(api, stack, number):
    writers = [(await asyncio.open_connection("127.0.0.1", api.port))[1] for _ in range(number)]
    for writer in writers:
        stack.callback(writer.close)
    return writers


def get(path):
    return f"GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n".encode()


@pytest.mark.parametrize("path", ["/v1/data", "/v1/data?prefix=", "/metrics", "/v1/status", "/livez", "/missing"])
@pytest.mark.parametrize("connections", [1, 30], ids=["pipelined", "separate"])
async def test_server_answers_a_crowd_a_few_at_a_time(api, raftq, path, connections):
    raftq.apply(PutKey("a", b"1"))
    async with AsyncExitStack() as stack:
        for writer in await connect(api, stack, connections):
            writer.write(get(path) * (30 // connections))
        # One count can include parts of two iterations.
        assert await most_in_one_iteration(api.requests.counts.total, 30) <= 2 * STEPS_PER_SLICE


async def test_reads_that_one_heartbeat_confirms_take_turns_and_delay_no_probe(api, raftq, monkeypatch):
    confirmed, waiting = asyncio.Event(), []

    async def read(timeout_s):
        waiting.append(timeout_s)
        await confirmed.wait()

    monkeypatch.setattr(raftq, "read", read)
    counts = api.requests.counts
    async with AsyncExitStack() as stack:
        probe, *readers = await connect(api, stack, CROWD + 1)
        for writer in readers:
            writer.write(get("/v1/data"))
        await most_in_one_iteration(waiting.__len__, CROWD)
        confirmed.set()
        probe.write(get("/livez"))
        await most_in_one_iteration(lambda: counts["/livez", "GET", 200], 1)
        assert counts.total() < CROWD / 2
