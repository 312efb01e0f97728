"""`raftq history` lists each leader change once, although several members record it."""

import io
import json
from collections.abc import Callable
from copy import replace

import msgspec
import pytest
from rich.console import Console

from raftq_k8s.api.cluster_view import Answer, StatusReport, summarize
from raftq_k8s.cli.history import HistoryTable, watch_failovers
from raftq_k8s.client import Failover, LeaderInfo
from raftq_k8s.client.http import HttpRequest, HttpResponse
from raftq_k8s.node.status import TransferCause
from raftq_k8s.raft.types import MemberId
from raftq_k8s.status.change_reasons import CHANGE_REASONS

FIRST = Failover(100.0, None, "raftq-0", 1, "first", 900.0)
KILLED = Failover(200.0, "raftq-0", "raftq-1", 2, "connection-lost", 80.0)
MOVED = Failover(300.0, "raftq-1", "raftq-2", 3, "transfer", 4.2)


def lines(table, width: int = 100) -> list[str]:
    console = Console(file=io.StringIO(), width=width)
    console.print(table)
    return [line.rstrip() for line in console.file.getvalue().splitlines()]


@pytest.mark.parametrize(("width", "name"), [(100, "raftq"), (80, "raftq"), (80, "payments-raftq")])
def test_table_has_one_line_for_each_failover(width: int, name: str, snapshot: Callable[..., None]) -> None:
    failovers = msgspec.json.encode([FIRST, KILLED, MOVED]).replace(b"raftq", name.encode())
    table = lines(HistoryTable(msgspec.json.decode(failovers, type=list[Failover])), width)
    assert len(table) == 4
    snapshot("\n".join(line[21:] for line in table))  # the time depends on the time zone


@pytest.mark.parametrize("width", [80, 100])
def test_later_lines_continue_the_table(width: int) -> None:
    later = [line for each in (KILLED, MOVED) for line in lines(HistoryTable([each], header=False), width)]
    assert lines(HistoryTable([FIRST]), width) + later == lines(HistoryTable([FIRST, KILLED, MOVED]), width)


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


@pytest.mark.parametrize("cause", TransferCause)
def test_transfer_is_described_by_its_cause_in_80_columns(cause: str) -> None:
    _, row = lines(HistoryTable([replace(MOVED, cause=cause)]), 80)
    assert row.endswith(CHANGE_REASONS[cause].text)


def test_election_that_no_member_saw_has_no_duration() -> None:
    _, row = lines(HistoryTable([replace(KILLED, reason="unknown")]))
    assert row.split()[-2:] == ["-", "unknown"]


class LateCause(LateServer):
    """Reports the transfer before the previous leader has recorded its cause."""

    async def watch_leader(self):  # type: ignore[no-untyped-def]
        # One fetch sends two requests, so the cause arrives only with the second fetch.
        self.failovers, self.later = [MOVED], [MOVED, replace(MOVED, cause="requested")]
        yield LeaderInfo("raftq-2", None, 3)


async def test_watch_waits_briefly_for_the_cause(capsys: pytest.CaptureFixture[str]) -> None:
    await watch_failovers(LateCause(), as_json=True)
    assert [json.loads(line)["cause"] for line in capsys.readouterr().out.splitlines()] == ["requested"]
