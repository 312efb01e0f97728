"""`raftq history`: lists recent leader changes.

Each member records the leader changes that it observes in a file on its volume. The agent that receives the request
merges the records of all members that it can reach.
"""

import asyncio
import contextlib
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Annotated, NamedTuple

import msgspec
import typer
from rich.console import Console, ConsoleOptions, RenderResult
from rich.table import Table

from raftq_k8s.cli.common.agent_queries import fetch_cluster
from raftq_k8s.cli.common.client_options import client_command
from raftq_k8s.cli.common.output import Exit, Panel, fail, format_milliseconds, format_seconds, print_result, show
from raftq_k8s.client import Client, ClientError, Failover
from raftq_k8s.status.change_reasons import CHANGE_REASONS, describe_change

_ATTEMPTS = 5
"""Maximum number of times that `raftq history --watch` fetches the history after a leader change.

A member may announce a new leader just before it records the change. If all attempts fail, the change is printed
together with the next one.
"""
_ATTEMPTS_FOR_CAUSE = 3
"""Number of attempts after which `raftq history --watch` prints a leader change without its cause."""
_RETRY_S = 0.1
"""Step, in seconds, of the linear back-off between attempts to fetch the leader history."""
_GAP = 2
_REASON_WIDTH = max(len(each.text) for each in CHANGE_REASONS.values())

commands = typer.Typer()


@commands.command(
    rich_help_panel=Panel.CLUSTER,
    epilog="With a kubeconfig:  [bold]raftq --namespace raftq history[/]\n\n"
    "In an agent's pod, until interrupted:  [bold]raftq history --watch[/]",
)
@client_command()
async def history(
    client: Client,
    as_json: bool,
    watch: Annotated[
        bool, typer.Option("--watch", "-w", help="Keep printing new leader changes until interrupted.")
    ] = False,
) -> int:
    """List recent leader changes, with the reason for each.

    The column "election" is the time without a Raft leader, which does not include
    the time that the traffic took to move. A narrow terminal omits the term, and
    then the previous leader.

    Each member keeps the last 50 leader changes that it observed. With --watch
    and --json, the command prints one object per line. --watch ends with an error
    if no agent responds for 60 seconds.
    """
    if watch:
        await watch_failovers(client, as_json)
        return 0
    cluster = await fetch_cluster(client)
    if cluster.version is None:  # the view was built from the pod objects only (see `remote/cluster.py`)
        return fail(
            "cannot read the leader history from the agents: your account needs permission to get pods/proxy. If "
            "reads require a token, it needs permission to get and create pods/portforward instead",
            Exit.FAILURE,
        )
    none = "no leader seen yet" if cluster.leader is None else "no leader changes recorded"
    text = HistoryTable(cluster.failovers) if cluster.failovers else none
    print_result(as_json, {"failovers": cluster.failovers}, text)
    return 0


async def watch_failovers(client: Client, as_json: bool) -> None:
    """Print the recorded failovers as soon as a leader is known, and then each new one as it happens."""
    last_term = -1
    async for leader in client.watch_leader():
        for attempt in range(_ATTEMPTS):
            if leader is None or leader.term <= last_term:
                break
            await asyncio.sleep(attempt * _RETRY_S)
            with contextlib.suppress(ClientError):
                last_term = await _print_later(client, last_term, as_json, needs_cause=attempt < _ATTEMPTS_FOR_CAUSE)


async def _print_later(client: Client, last_term: int, as_json: bool, *, needs_cause: bool) -> int:
    """Print the leader changes after the Raft term `last_term`. Return the highest term printed so far.

    If `needs_cause` is true, the newest change is held back if the previous leader has yet to explain it. Raises
    `ClientError`.
    """
    failovers = (await fetch_cluster(client)).failovers
    new = [failover for failover in failovers if failover.term > last_term]
    if needs_cause and new and new[-1].reason in ("transfer", "unknown") and new[-1].cause is None:
        new.pop()
    if as_json:
        for failover in new:
            print(msgspec.json.encode(failover).decode(), flush=True)
    elif new:
        show(HistoryTable(new, header=last_term < 0))
    return max((failover.term for failover in new), default=last_term)


def format_duration(failover: Failover) -> str:
    """Format how long the election took, or return `-` if no member saw it."""
    if not failover.is_timed:
        return "-"
    if failover.duration_ms < 10:
        return format_milliseconds(failover.duration_ms)
    return format_seconds(failover.duration_ms / 1000)


@dataclass
class HistoryTable:
    """The table of failovers. In a narrow terminal, it omits the term, and then the previous leader.

    The widths do not depend on the reasons and times that occur, so that the rows of `--watch` line up.
    """

    failovers: Sequence[Failover]
    header: bool = True
    """Use `False` to append rows to a table that was already printed."""

    def __rich_console__(self, console: Console, options: ConsoleOptions) -> RenderResult:
        name = max((len(each) for change in self.failovers for each in (change.from_ or "", change.to)), default=0)

        def both_leaders(change: Failover) -> str:
            previous = f"{change.from_} → " if change.from_ else ""
            return f"{previous:>{name + 3}}{change.to}"

        when = _Column("time", 19, lambda change: time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(change.at)))
        term = _Column("term", 4, lambda change: str(change.term))
        leaders = _Column("leader", 2 * name + 3, both_leaders)
        new_leader = _Column("new leader", max(name, 10), lambda change: change.to)
        election = _Column("election", 8, format_duration)
        for columns in ((when, term, leaders, election), (when, leaders, election), (when, new_leader, election)):
            if sum(each.width + _GAP for each in columns) + _REASON_WIDTH <= options.max_width:
                break
        table = Table(box=None, padding=(0, _GAP, 0, 0), pad_edge=False, header_style="dim", show_header=self.header)
        for column in columns:
            table.add_column(column.heading, no_wrap=True, min_width=column.width)
        table.add_column("reason", overflow="fold")
        for change in self.failovers:
            table.add_row(*(column.cell(change) for column in columns), describe_change(change))
        yield table


class _Column(NamedTuple):
    heading: str
    width: int
    cell: Callable[[Failover], str]
