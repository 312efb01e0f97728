"""`raftq history`: the changes of leader that the members remember.

Each member keeps what it saw on its volume, and the one that is asked merges them.
"""

import asyncio
import contextlib
import time
from collections.abc import Sequence
from typing import Annotated

import msgspec
import typer
from rich.table import Table

from raftq_k8s.cli.client_options import client_command
from raftq_k8s.cli.fetch_cluster import fetch_cluster
from raftq_k8s.cli.output import Exit, Panel, fail, format_milliseconds, format_seconds, print_result, show
from raftq_k8s.client import Client, ClientError, Failover
from raftq_k8s.node.status import TransferCause

_ATTEMPTS = 5
"""To find the failover to a new leader. A member may tell of the leader a moment before it remembers the failover. What
is missed is printed with the next one."""
_ATTEMPTS_FOR_CAUSE = 3
"""Attempts that wait for the cause of a transfer. Only the previous leader records it, perhaps a moment later."""
_RETRY_S = 0.1
"""Longer before each attempt."""

commands = typer.Typer()


@commands.command(
    rich_help_panel=Panel.CLUSTER, epilog="For example:  [bold]raftq history[/]   or   [bold]raftq history --watch[/]"
)
@client_command()
async def history(
    client: Client,
    as_json: bool,
    watch: Annotated[bool, typer.Option("--watch", "-w", help="Print each later one, until interrupted.")] = False,
) -> int:
    """List the last changes of leader: when, from, to, how long there was none, and why.

    Each member remembers the last 50 that it saw. With --watch and --json it
    prints one object per line.
    """
    if watch:
        await watch_failovers(client, as_json)
        return 0
    cluster = await fetch_cluster(client)
    if cluster.version is None:  # from Kubernetes alone (`remote_cluster.py`)
        return fail("only members know the changes of leader: your account needs `get` pods/proxy", Exit.FAILURE)
    none = "no leader seen yet" if cluster.leader is None else "no change of leader is known"
    print_result(as_json, {"failovers": cluster.failovers}, draw(cluster.failovers) if cluster.failovers else none)
    return 0


async def watch_failovers(client: Client, as_json: bool) -> None:
    """Print all failovers, then each later one."""
    last_term = -1
    async for leader in client.watch_leader():
        for attempt in range(_ATTEMPTS):
            if leader is None or leader.term <= last_term:
                break
            await asyncio.sleep(attempt * _RETRY_S)
            with contextlib.suppress(ClientError):
                last_term = await _print_later(client, last_term, as_json, needs_cause=attempt < _ATTEMPTS_FOR_CAUSE)


async def _print_later(client: Client, last_term: int, as_json: bool, *, needs_cause: bool) -> int:
    """Print the failovers after this term, and return the term of the last one. Raises `ClientError`."""
    failovers = (await fetch_cluster(client)).failovers
    new = [failover for failover in failovers if failover.term > last_term]
    if needs_cause and new and new[-1].reason == "transfer" and new[-1].cause is None:
        new.pop()
    if as_json:
        for failover in new:
            print(msgspec.json.encode(failover).decode(), flush=True)
    elif new:
        show(draw(new, header=last_term < 0))
    return max((failover.term for failover in new), default=last_term)


_REASONS = {
    "first": "first leader seen",
    "transfer": "leadership transferred",
    "connection-lost": "connection lost",
    "silent": "no heartbeats",
    "quorum-lost": "quorum lost",
    "deposed": "replaced in a later term",
}


def describe_reason(failover: Failover) -> str:
    """Return why the leader changed. A reason or a cause from a later release is returned as it is."""
    if failover.cause is None:
        return _REASONS.get(failover.reason, failover.reason)
    cause = next((each.description for each in TransferCause if each == failover.cause), failover.cause)
    return f"transferred: {cause}"


def format_duration(failover: Failover) -> str:
    """Time without a leader; `-` if it is unknown."""
    if failover.from_ is None:
        return "-"
    return (
        format_milliseconds(failover.duration_ms)
        if failover.duration_ms < 10
        else format_seconds(failover.duration_ms / 1000)
    )


def draw(failovers: Sequence[Failover], *, header: bool = True) -> Table:
    """Tables without a header continue the one before."""
    table = Table(box=None, padding=(0, 3, 0, 0), header_style="dim", show_header=header)
    for heading in ("time", "term", "from", "to", "duration", "reason"):
        table.add_column(heading, no_wrap=heading != "reason", min_width=len(heading))
    for failover in failovers:
        table.add_row(
            time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(failover.at)),
            str(failover.term),
            failover.from_ or "-",
            failover.to,
            format_duration(failover),
            describe_reason(failover),
        )
    return table
