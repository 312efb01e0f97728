"""What `watch_leader` yields around a broken connection, and when."""

import asyncio
import json
from contextlib import aclosing

import pytest

from raftq_k8s.client import Unreachable
from raftq_k8s.client.event_streams import DISCONNECTED, leader_changes
from raftq_k8s.client.http import ServerSentEvent
from tests.support import fake_time

TERM = 4


def report(leader, term=TERM):
    return ServerSentEvent("leader", json.dumps({"id": leader, "address": None, "term": term}).encode())


async def stream(*steps):
    """Yield the events among `steps`, wait for the seconds among them, and then give up."""
    for step in steps:
        if isinstance(step, int):
            await asyncio.sleep(step)
        else:
            yield step
    raise Unreachable("no agent responds")


@pytest.mark.parametrize(
    ("steps", "expected"),
    [
        pytest.param([4, report("a"), 60], [], id="replaced in time"),
        pytest.param([9, report("a")], [(5, None), (9, "a")], id="same leader again"),
        pytest.param([9, report(None), 1, report("b", 5)], [(5, None), (10, "b")], id="None comes once"),
        pytest.param([1, report(None), DISCONNECTED, 60], [(1, None)], id="already without a leader"),
        pytest.param([3, DISCONNECTED, 3, DISCONNECTED, 60], [(5, None)], id="connections without a report"),
        pytest.param([1, report(None, term=0), 60], [(5, None)], id="agent with a blank volume"),
        pytest.param([1], [], id="shorter reconnect timeout"),
    ],
)
def test_leader_is_forgotten_five_seconds_after_a_broken_connection(steps, expected):
    seen = []

    async def watch():
        now = asyncio.get_running_loop().time
        began = now()
        async for leader in leader_changes(stream(report("a"), DISCONNECTED, *steps), lambda term: term >= TERM):
            seen.append((round(now() - began), leader and leader.id))

    with pytest.raises(Unreachable):
        fake_time.run(watch())
    assert seen == [(0, "a"), *expected]


def test_closed_watch_stops_reconnecting():
    async def watch():
        before = asyncio.all_tasks()
        events = stream(report("a"), DISCONNECTED, 60)
        async with aclosing(events), aclosing(leader_changes(events, lambda _: True)) as leaders:
            await anext(leaders)
            assert await anext(leaders) is None
        assert asyncio.all_tasks() == before

    fake_time.run(watch())
