"""`raftq status`: shows whether traffic reaches the leader, the members, and how many more failures are tolerated.

Any member can report on the whole cluster, because it queries the other members (see `api/cluster_view.py`).
"""

from collections.abc import Callable, Iterable
from functools import partial
from typing import Annotated

import msgspec
import typer
from rich.console import Console, ConsoleOptions, Group, RenderableType, RenderResult
from rich.padding import Padding
from rich.table import Table
from rich.text import Text

from raftq_k8s.cli.common.agent_queries import fetch_cluster
from raftq_k8s.cli.common.client_options import client_command
from raftq_k8s.cli.common.live_view import LiveView
from raftq_k8s.cli.common.output import (
    Exit,
    FittedTable,
    Panel,
    format_bytes,
    format_count,
    format_milliseconds,
    format_seconds,
    print_result,
)
from raftq_k8s.cli.common.suggestions import selected
from raftq_k8s.cli.history import format_duration
from raftq_k8s.client import Client
from raftq_k8s.raft.types import MemberId
from raftq_k8s.release import describe_release
from raftq_k8s.status.change_reasons import describe_change
from raftq_k8s.status.document_size import DocumentSize
from raftq_k8s.status.verdict.exclusions import suspect_exclusion
from raftq_k8s.status.verdict.facts import ClusterView, MemberView
from raftq_k8s.status.verdict.problems import CLUSTER_REPLACED
from raftq_k8s.status.verdict.traffic import TrafficState, TrafficVerdict, judge_traffic, may_be_cut_off

_CALL_TIMEOUT_S = 3.0
_NOT_IN_JSON = ("leader_endpoints", "outage", "direct_route", "ports", "document", "leaderless_at_least")

commands = typer.Typer()


@commands.command(
    rich_help_panel=Panel.CLUSTER,
    epilog="With a kubeconfig:  [bold]raftq --namespace raftq status[/]\n\n"
    "In an agent's pod, until interrupted:  [bold]raftq status --watch[/]",
)
@client_command(timeout_s=_CALL_TIMEOUT_S)
async def status(
    client: Client,
    as_json: bool,
    watch: Annotated[bool, typer.Option("--watch", "-w", help="Refresh the output until interrupted.")] = False,
) -> int:
    """Show whether traffic reaches the leader, and the state of each member.

    The first line tells whether the leader's pod is Ready and has the leader label,
    and whether the direct route has its address. If not, it tells why. The command
    does not read your own Services: use raftq doctor to check those too.

    In the table, ● marks the leader, and ✗ marks an unavailable member, whose
    role is shown as "away". The column "lag" counts the log entries that a member
    has not acknowledged, and "rtt" is its round-trip time. A narrow terminal shows
    fewer columns. If the agent that responds is cut off from the others, the
    output shows only that agent's view.

    The exit code is 1 if the output shows no leader, no quorum, separate
    clusters, or a cluster that a recovery has replaced. Other routing problems,
    such as a leader whose pod is not ready, do not affect the exit code.

    When the output is piped, --watch prints the status again after important
    changes, such as a new leader or an unreachable member. With --json, it prints
    one line about once a second.
    """
    if watch:
        await LiveView(partial(fetch_cluster, client), draw, _essentials, _json_fields).watch(as_json=as_json)
        return 0
    seen = await fetch_cluster(client)
    print_result(as_json, _json_fields(seen), draw(seen))
    is_only_cluster = not (seen.other_clusters or seen.has_problem(CLUSTER_REPLACED))
    return 0 if seen.leader is not None and seen.tolerates >= 0 and is_only_cluster else Exit.FAILURE


def _json_fields(view: ClusterView) -> dict[str, object]:
    """Return what `--json` prints. Scripts rely on its shape, so it lacks the newer fields of `/v1/cluster`."""
    return {name: value for name, value in msgspec.to_builtins(view).items() if name not in _NOT_IN_JSON}


def _essentials(view: ClusterView) -> tuple[object, ...]:
    members = tuple(
        (each.name, each.role, each.waiting_for, each.pod_ready, each.application_healthy, each.disk_stalled_s is None)
        for each in view.members
    )
    raft = view.cluster, view.waiting_for, view.term, view.leader, view.voters, view.tolerates, view.paused
    is_nearly_full = view.document is not None and view.document.is_nearly_full
    return raft, members, view.routing_problems, view.label_holder, view.leader_endpoints, view.ports, is_nearly_full


_SYMBOLS = {"leader": ("●", "green"), "away": ("✗", "red")}
_VERDICT_COLOURS = {TrafficState.OK: "green", TrafficState.UNLABELLED: "green", TrafficState.DOWN: "red"}


def draw(view: ClusterView) -> RenderableType:
    """Draw the output of `raftq status`. The leader is normally green, outages are red, and warnings are yellow."""
    return Padding(Group(*_draw_parts(view)), (1, 1), expand=False)


def draw_verdict(verdict: TrafficVerdict) -> Text:
    """Draw the first line of `raftq status` and `raftq doctor`."""
    return Text(verdict.sentence(format_seconds), f"bold {_VERDICT_COLOURS.get(verdict.state, 'yellow')}")


def _draw_parts(view: ClusterView) -> Iterable[RenderableType]:
    yield draw_verdict(judge_traffic(view))
    if view.routing_problems:
        yield _routing_problems(view)
    yield Text()
    yield _title(view)
    if may_be_cut_off(view):
        yield Text(f"as seen by {view.asked}; the voters that it cannot reach may still have a quorum", style="dim")
    if view.document is not None and not view.document.is_empty:
        yield Text(f"document {describe_document(view.document)}", "yellow" if view.document.is_nearly_full else "")
    if view.paused is not None:
        reason = f": {view.paused}" if view.paused else ""
        yield Text(f"paused{reason} (to end the pause, run {selected().raftq('resume')})", style="yellow")
    for reason, names in group_waiting_members(view).items():
        yield Text(f"{', '.join(names)}: {selected().fill_in(reason)}", style="yellow")
    if (suspected := suspect_exclusion(view)) is not None:
        yield Text(suspected.advice, style="yellow")
    if stalled := describe_stalled_disks(view):
        yield Text(f"stalled disks: {stalled}", style="red")
    if slow := describe_slow_disks(view):
        yield Text(f"slow disks: {slow}", style="yellow")
    if view.members:
        yield Text()
        yield _member_table(view)
    failover = view.last_election
    if failover is not None:
        ago = format_seconds(max(0.0, view.at - failover.at))
        took = format_duration(failover) if failover.is_timed else "an unknown time"
        yield Text()
        yield _Facts(
            Text(f"last election took {took}, {ago} ago"),
            Text(f"{failover.from_} → {failover.to}"),
            Text(describe_change(failover)),
        )


def _routing_problems(view: ClusterView) -> RenderableType:
    grid = Table.grid(padding=(0, 1, 0, 0))
    for problem in view.routing_problems:
        grid.add_row("✗", Text(problem.message), style="red")
    grid.add_row("→", Text(f"For advice, run: {selected().raftq('doctor')}"))
    return grid


def group_waiting_members(view: ClusterView) -> dict[str, list[MemberId]]:
    """Return each `waiting_for` that responding members report, with the names of those members."""
    reasons = {each.name: each.waiting_for for each in view.members if each.problem is None}
    groups: dict[str, list[MemberId]] = {}
    for name, reason in {**reasons, view.asked: view.waiting_for}.items():
        if reason is not None:
            groups.setdefault(reason, []).append(name)
    return groups


def describe_stalled_disks(view: ClusterView) -> str:
    """List the members whose disks have stalled, as in `raftq-0 for 45 s`."""
    return ", ".join(f"{name} for {format_seconds(seconds)}" for name, seconds in view.stalled_disks.items())


def describe_slow_disks(view: ClusterView) -> str:
    """List the latest slow write on each disk that has not stalled, as in `a write on raftq-0 took 80 ms`."""
    slow = (each for each in view.members if each.slow_sync_ms and each.disk_stalled_s is None)
    return ", ".join(f"a write on {each.name} took {format_milliseconds(each.slow_sync_ms)}" for each in slow)


def describe_document(size: DocumentSize) -> str:
    """Describe how full the document is, as in `25% full: 16.0 MiB of 64.0 MiB, 1,200 keys`."""
    used = f"{format_bytes(size.size_bytes)} of {format_bytes(size.limit_bytes)}"
    return f"{size.percent}% full: {used}, {format_count(size.key_count, 'key')}"


def _title(view: ClusterView) -> RenderableType:
    if view.cluster is None:
        return Text.assemble((view.asked, "bold"), " does not belong to a cluster yet")
    if view.leader is None:
        at_least = "at least " if view.leaderless_at_least else ""
        since = f" for {at_least}{format_seconds(view.leaderless_s)}" if view.leaderless_s else ""  # 0 if it is unknown
        leader = Text(f"no leader{since}", "bold red")
    else:
        since = "" if view.leader_for_s is None else f" for {format_seconds(view.leader_for_s)}"
        leader = Text.assemble("leader ", (view.leader, "bold red" if view.routing_problems else "bold green"), since)
    return _Facts(
        Text.assemble("cluster ", (view.cluster, "bold")),
        Text(format_count(view.voters, "voter")),
        Text(f"term {view.term}"),
        leader,
        Text(*_tolerance(view)),
    )


def _tolerance(view: ClusterView) -> tuple[str, str]:
    if view.tolerates < 0:
        return "no quorum: writes unavailable", "bold red"
    if view.leader is None:  # voters that respond may have lost their volumes, so their number proves no tolerance
        return "writes unavailable", "bold red"
    if view.tolerates == 0:
        return "tolerates 0 failures", "yellow" if view.voters > 1 else ""
    return f"tolerates {format_count(view.tolerates, 'failure')}", ""


class _Facts:
    """A line of short items that are separated by " · ". It wraps between items if possible."""

    def __init__(self, *facts: Text) -> None:
        self._facts = facts

    def __rich_console__(self, console: Console, options: ConsoleOptions) -> RenderResult:
        line, *others = self._facts
        for fact in others:
            longer = Text.assemble(line, " · ", fact)
            if longer.cell_len > options.max_width:
                yield line
                longer = fact
            line = longer
        yield line


def _member_table(view: ClusterView) -> RenderableType:
    def is_known(heading: str) -> bool:
        return any(_COLUMNS[heading](member) != "-" for member in view.members)

    def style(member: MemberView) -> str:
        if member.name in view.stalled_disks or (member.role == "leader" and view.routing_problems):
            return "red"
        return _SYMBOLS.get(member.role, ("", "yellow" if member.is_unhealthy else ""))[1]

    columns = {heading: cell for heading, cell in _COLUMNS.items() if heading not in _OPTIONAL or is_known(heading)}
    return FittedTable(columns, view.members, style)


def _log(member: MemberView) -> str:
    if member.log_entries is None:
        return "-"
    compacted = f", {member.compacted:.0%} compacted" if member.compacted else ""
    return f"{member.log_entries:,}{compacted}"


_COLUMNS: dict[str, Callable[[MemberView], str]] = {
    "  member": lambda member: f"{_SYMBOLS.get(member.role, ' ')[0]} {member.name}",
    "role": lambda member: member.role,
    "ready": lambda member: {True: "yes", False: "no", None: "-"}[member.pod_ready],
    "application": lambda member: {True: "healthy", False: "unhealthy", None: "-"}[member.application_healthy],
    "label": lambda member: member.label or "-",
    "node": lambda member: member.node or "-",
    "lag": lambda member: "-" if member.lag is None else f"{member.lag:,}",
    "version": lambda member: describe_release(member.version or "-", member.commit),
    "last seen": lambda member: format_milliseconds(member.last_seen_ms),
    "rtt": lambda member: format_milliseconds(member.rtt_ms),
    "address": lambda member: member.address or "-",
    "log entries": _log,
}
"""Columns of the `raftq status` table. Each heading maps to a function that formats the cell for one member.

A narrow terminal drops the last ones.
"""
_OPTIONAL = {"ready", "application", "label", "node"}
"""Columns that are left out if no member has a value, for example outside of Kubernetes."""
