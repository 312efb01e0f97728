"""Tests of the output of `--watch` on a terminal, in a pipe and as JSON."""

import asyncio
import re
import sys

import pytest
from rich.text import Text

from raftq_k8s.cli.common import live_view
from raftq_k8s.cli.common.live_view import LiveView
from raftq_k8s.client import ProblemDetails, RequestRejected, Unreachable

AWAY = Unreachable("no server responds")
REJECTED = RequestRejected("there is nothing here", ProblemDetails())


@pytest.fixture(autouse=True)
def no_delay(monkeypatch):
    monkeypatch.setattr(live_view, "_REFRESH_INTERVAL_S", 0.0)


async def watch(*answers, as_json=False):
    """Run a `LiveView` until it has shown all of the answers."""
    left = iter(answers)

    async def fetch():
        try:
            answer = next(left)
        except StopIteration:
            raise asyncio.CancelledError from None
        if isinstance(answer, Exception):
            raise answer
        return answer

    view = LiveView(fetch, lambda seen: Text(f"\n{seen['leader']} leads"), lambda seen: seen["leader"])
    with pytest.raises(asyncio.CancelledError):
        await view.watch(as_json=as_json)


def seen(leader, lag=0):
    return {"leader": leader, "lag": lag}


async def test_pipe_gets_a_view_when_its_essentials_change(capsys):
    await watch(seen("a"), seen("a", lag=1), AWAY, AWAY, seen("b"))
    lines = capsys.readouterr().out.splitlines()
    assert [line[20:] if line.startswith("2") else line for line in lines] == [
        *("", "a leads"),
        "no server responds",
        *("", "b leads"),
    ]


async def test_json_is_one_object_per_line(capsys):
    await watch(seen("a"), AWAY, seen("a", lag=1), as_json=True)
    assert capsys.readouterr().out.splitlines() == [
        '{"leader":"a","lag":0}',
        '{"error":"no server responds"}',
        '{"leader":"a","lag":1}',
    ]


async def test_terminal_keeps_the_last_view_while_no_server_responds(capsys, monkeypatch):
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    monkeypatch.setenv("TERM", "xterm")
    await watch(seen("a"), AWAY)
    last = capsys.readouterr().out.rpartition("a leads")[2]
    assert re.search(r"[0-9.]+ s\b.*no server responds", last)


@pytest.mark.parametrize("as_json", [True, False])
async def test_rejected_first_request_ends_the_watch(as_json):
    view = LiveView(lambda: rejected(), str, str)
    with pytest.raises(RequestRejected):
        await view.watch(as_json=as_json)


async def rejected():
    raise REJECTED


async def test_later_rejection_may_pass(capsys):
    """A rejection can be temporary, for example during an upgrade."""
    await watch(seen("a"), REJECTED, seen("b"))
    assert "b leads" in capsys.readouterr().out
