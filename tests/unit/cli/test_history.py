"""`raftq history` lists each leader change once, although several members record it."""

import io
import json
from collections.abc import Callable

import msgspec
import pytest
from rich.console import Console

from raftq_k8s.api.cluster_view import Answer, StatusReport, summarize
from raftq_k8s.cli.history import describe_reason, draw, watch_failovers
from raftq_k8s.client import Failover, LeaderInfo
from raftq_k8s.client.http import HttpRequest, HttpResponse
from raftq_k8s.node.status import TransferCause
from raftq_k8s.raft.types import MemberId

FIRST = Failover(100.0, None, "raftq-0", 1, "first", 900.0)
KILLED = Failover(200.0, "raftq-0", "raftq-1", 2, "connection-lost", 80.0)
MOVED = Failover(300.0, "raftq-1", "raftq-2", 3, "transfer", 4.2)


def test_table_has_a_line_for_each_failover(snapshot: Callable[..., None]) -> None:
    console = Console(file=io.StringIO(), width=100)
    console.print(draw([FIRST, KILLED, MOVED]))
    lines = [line.split("   ", 1)[1].split() for line in console.file.getvalue().splitlines()]
    assert [line[:4] for line in lines[1:]] == [
        ["1", "-", "raftq-0", "-"],
        ["2", "raftq-0", "raftq-1", "0.08"],
        ["3", "raftq-1", "raftq-2", "4.2"],
    ]
    snapshot("\n".join(" ".join(line) for line in lines))


def test_later_lines_continue_the_table() -> None:
    def lines(table) -> list[str]:
        console = Console(file=io.StringIO(), width=100)
        console.print(table)
        return console.file.getvalue().splitlines()

    assert lines(draw([KILLED, MOVED]))[2:] == lines(draw([MOVED], header=False))


class LateServer:
    """Announces the latest leader before the failover appears in its history."""

    def __init__(self) -> None:
        self.failovers = [FIRST]
        self.later: list[Failover] = []

    async def watch_leader(self):  # type: ignore[no-untyped-def]
        yield LeaderInfo("raftq-0", None, 1)
        self.later = [KILLED, MOVED]
        yield LeaderInfo("raftq-2", None, 3)

    async def send(self, request: HttpRequest, server: str | None = None) -> HttpResponse:
        me = MemberId("raftq-0")
        view = summarize(me, {me: Answer(0.0, StatusReport(me), (), self.failovers)}, {}, 0.0, 0.0)
        if self.later:
            self.failovers.append(self.later.pop(0))
        return HttpResponse("", 200, {}, msgspec.json.encode(view))


async def test_watched_failovers_are_printed_once_and_at_once(capsys: pytest.CaptureFixture[str]) -> None:
    await watch_failovers(LateServer(), as_json=True)
    assert [json.loads(line)["term"] for line in capsys.readouterr().out.splitlines()] == [1, 2, 3]


@pytest.mark.parametrize(
    ("cause", "shown"), [*((each.value, each.description) for each in TransferCause), ("later-cause", "later-cause")]
)
def test_transfer_is_described_by_its_cause(cause: str, shown: str) -> None:
    assert shown in describe_reason(msgspec.structs.replace(MOVED, cause=cause))


class LateCause(LateServer):
    """Reports the transfer before the previous leader has recorded its cause."""

    async def watch_leader(self):  # type: ignore[no-untyped-def]
        # One fetch sends two requests, so the cause arrives only with the second fetch.
        self.failovers, self.later = [MOVED], [MOVED, msgspec.structs.replace(MOVED, cause="requested")]
        yield LeaderInfo("raftq-2", None, 3)


async def test_watch_waits_briefly_for_the_cause(capsys: pytest.CaptureFixture[str]) -> None:
    await watch_failovers(LateCause(), as_json=True)
    assert [json.loads(line)["cause"] for line in capsys.readouterr().out.splitlines()] == ["requested"]
