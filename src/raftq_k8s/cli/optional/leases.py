"""`raftq leases`: shows the Kubernetes Leases that the agents monitor, their holders, and recent failovers."""

from collections.abc import Callable
from functools import partial
from typing import Annotated

import typer
from rich.console import Group, RenderableType
from rich.padding import Padding
from rich.text import Text

from raftq_k8s.cli.common.client_options import client_command, switched_on_or
from raftq_k8s.cli.common.live_view import LiveView
from raftq_k8s.cli.common.output import Exit, FittedTable, Panel, format_age, print_result, problem_paragraphs
from raftq_k8s.client import Client
from raftq_k8s.status.leases import LeaseList, LeaseStatus

commands = typer.Typer()

_SWITCHED_OFF = (
    "this agent monitors no Kubernetes Leases; list them in the chart value releaseLeases as NAMESPACE/LEASE"
)


@commands.command(
    rich_help_panel=Panel.OPTIONAL, epilog="For example:  [bold]raftq leases[/]   or   [bold]raftq leases --watch[/]"
)
@client_command()
async def leases(
    client: Client,
    as_json: bool,
    watch: Annotated[bool, typer.Option("--watch", "-w", help="Refresh the output until interrupted.")] = False,
) -> int:
    """Show the Kubernetes Leases that raftq releases early when their holder crashes.

    For each Lease, the table shows the current holder, how often raftq released
    the Lease, and how often the Lease expired instead. Each agent counts only
    what happened while it was the leader, and forgets its counts when it restarts.
    The table normally shows the counts of the current leader.

    If a problem prevents raftq from releasing a Lease, the problem is shown below
    the table and the exit code is 1.
    """
    if watch:
        await LiveView(partial(_fetch, client), draw, _essentials).watch(as_json=as_json)
        return 0
    found = await _fetch(client)
    print_result(as_json, found, draw(found))
    return Exit.FAILURE if any(each.problem for each in found.leases) else 0


async def _fetch(client: Client) -> LeaseList:
    with switched_on_or(_SWITCHED_OFF):
        return await client.leases()


def _essentials(found: LeaseList) -> object:
    return [(each.full_name, each.holder, each.last, each.problem, each.advice) for each in found.leases]


def draw(found: LeaseList) -> RenderableType:
    """Draw the table of Leases. Yellow marks a Lease that the agents cannot release."""
    parts: list[RenderableType] = [FittedTable(_COLUMNS, found.leases, lambda each: "yellow" if each.problem else "")]
    if told := {each.full_name: text for each in found.leases if (text := _describe(each)) is not None}:
        parts += [Text(), problem_paragraphs(told)]
    return Padding(Group(*parts), (1, 1), expand=False)


def _describe(each: LeaseStatus) -> str | None:
    if each.problem is None and each.last is not None and each.last.result == "ran-out":
        return f"expired instead of being released, because {each.last.why}"
    return each.problem or each.advice


def _describe_last(each: LeaseStatus) -> str:
    if each.last is None:
        return "-"
    return f"{'released' if each.last.result == 'released' else 'expired'} {format_age(each.last.at)} ago"


_COLUMNS: dict[str, Callable[[LeaseStatus], str | Text]] = {
    "lease": lambda each: each.full_name,
    "holder": lambda each: (each.holder or "none").partition("_")[0],
    "held for": lambda each: format_age(each.since),
    "last failover": _describe_last,
    "released": lambda each: str(each.released),
    "expired": lambda each: str(each.ran_out),
}
