import asyncio
from copy import replace
from unittest.mock import AsyncMock

import pytest

from raftq_k8s.cli.demo.local_cluster import ClusterFailed, LocalAgent
from raftq_k8s.cli.demo.routing import RoutingReport, TimelineEntry, draw_routing, introduction
from raftq_k8s.client.http import RequestNotSent

GOOD = RoutingReport(3, 1, [0.02], 12345, 0, 0, most_labelled_at_once=1, pod_changes=1234, responses={})


@pytest.mark.parametrize("harm", [{"lost": 1}, {"duplicates": 1}, {"most_labelled_at_once": 2}])
def test_each_violation_fails_the_demo_and_is_marked(harm):
    report = replace(GOOD, **harm)
    assert GOOD.passed
    assert not report.passed
    assert "".join(report.lines()).count("✗") == 1


async def test_interrupted_endless_demo_fails_if_two_pods_were_labelled(demo):
    for name in ("raftq-0", "raftq-2"):
        demo.service.api.touch(name, labels={"role": "leader"})
    playing = asyncio.create_task(demo.play_endlessly())
    asyncio.get_running_loop().call_soon(playing.cancel)
    with pytest.raises(ClusterFailed, match=r"raftq-0.*raftq-2"):
        await playing


async def test_failed_client_ends_the_demo_without_waiting_for_a_timeout(demo, monkeypatch):
    def print_to_closed_pipe(entry):
        if entry.responses:
            raise BrokenPipeError

    monkeypatch.setattr(LocalAgent, "running", True)
    monkeypatch.setattr(LocalAgent, "ready", AsyncMock(return_value=True))
    monkeypatch.setattr(LocalAgent, "request", AsyncMock(side_effect=RequestNotSent("refused")))
    demo.cluster.leader = AsyncMock(return_value=demo.cluster.agents[0])
    demo.ledger.acknowledged["key"] = 1
    demo.service.api.touch("raftq-1", labels={"role": "leader"})
    demo.on_entry = print_to_closed_pipe
    with pytest.raises(BrokenPipeError) as failure:
        await demo.play()
    assert not isinstance(failure.value.__context__, ClusterFailed)


async def test_finished_view_and_prompt_fit_80_columns_and_24_rows(demo):
    demo.timeline.extend([TimelineEntry(1000, "200 hello from raftq-0", 1000)] * 50)
    demo.report = GOOD
    lines = f"{introduction(3)}\n{draw_routing(demo, 24)}\n$".splitlines()
    assert len(lines) <= 24
    assert max(map(len, lines)) <= 80
