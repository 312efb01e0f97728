"""Draws `raftq demo` in a terminal."""

import time
from collections.abc import Iterable

from rich.console import Group, RenderableType
from rich.padding import Padding
from rich.table import Table
from rich.text import Text

from raftq_k8s.cli.demo.failover import DemoState
from raftq_k8s.node.status import RaftRole

INTRODUCTION = "Clients write keys to the agents while the demo kills the leader."

_KILLS_SHOWN = 6
"""Number of kills that fit in a terminal with 24 rows."""
_BAR_PER_SECOND = 40
_RATE_INTERVALS = 8
_LEVELS = "▁▂▃▄▅▆▇█"


def draw(state: DemoState) -> RenderableType:
    """Draw the demo. Green marks the leader and successes, and red marks killed agents and failures."""
    return Padding(Group(*_draw_parts(state)), (0, 1))


def _draw_parts(state: DemoState) -> Iterable[RenderableType]:
    minutes, seconds = divmod(int(time.monotonic() - state.began), 60)
    agents = f"{len(state.cluster.agents)} agents on this machine"
    yield Text.assemble(("raftq demo", "bold"), (f" · {agents} · {minutes}:{seconds:02d} · {state.activity}", "dim"))
    yield Text(INTRODUCTION)
    yield Text()
    yield _member_table(state)
    yield Text()
    yield from _draw_writes(state)
    yield Text()
    yield from _draw_kills(state)
    if state.report is not None:
        yield Text()
        symbol = Text("✓ ", style="bold green") if state.report.passed else Text("✗ ", style="bold red")
        first, *others = state.report.lines()
        yield symbol + Text(first, style="bold" if state.report.passed else "bold red")
        yield from (Text(f"  {other}") for other in others)


def _member_table(state: DemoState) -> Table:
    table = Table(box=None, padding=(0, 3, 0, 0), header_style="dim")
    table.add_column("  member", width=11)
    table.add_column("role", width=12)
    for heading in ("term", "commit", "applied"):
        table.add_column(heading, justify="right", width=8)
    for agent in state.cluster.agents:
        status = state.statuses.get(agent.name)
        if not agent.running:
            table.add_row(f"✗ {agent.name}", "killed", "-", "-", "-", style="red")
        elif status is None:
            table.add_row(f"  {agent.name}", "starting", "-", "-", "-", style="dim")
        else:
            symbol, style = ("●", "green") if status.role is RaftRole.LEADER else (" ", "")
            numbers = (str(status.term), f"{status.commit_index:,}", f"{status.applied_index:,}")
            table.add_row(f"{symbol} {agent.name}", status.role.name.lower(), *numbers, style=style)
    return table


def _draw_writes(state: DemoState) -> Iterable[Text]:
    ledger = state.ledger
    rates = list(state.rates)
    recent = rates[-_RATE_INTERVALS:]
    rate = sum(recent) / len(recent) if recent else 0.0
    yield Text.assemble(
        ("writes  ", "dim"),
        f"{len(ledger.acknowledged):,} acknowledged",
        (f" · {rate:.0f}/s · {ledger.rejected} rejected · {ledger.unknown} unknown", "dim"),
    )
    chart = Text("        ")
    highest = max(rates, default=0.0) or 1.0
    for rate in rates:
        level = _LEVELS[min(len(_LEVELS) - 1, int(rate / highest * len(_LEVELS)))]
        chart.append(level if rate else "·", "green" if rate else "red")
    yield chart
    yield Text(
        "        chart: acknowledged writes per 125 ms (· = none)\n"
        "        rejected writes were not applied; unknown ones may have been applied",
        style="dim",
    )


def _draw_kills(state: DemoState) -> Iterable[Text]:
    kills = list(enumerate(state.kills, 1))
    yield Text(f"kills   {len(kills)} of {state.kills_planned} · time until a write succeeds (━ = 25 ms)", style="dim")
    for number, kill in kills[-_KILLS_SHOWN:]:
        yield Text.assemble(
            (f"{number:6d}  ", "dim"),
            f"{kill.victim} → {kill.successor}  ",
            (f"{kill.failover_s:5.2f} s  ", "bold"),
            ("━" * max(1, round(kill.failover_s * _BAR_PER_SECOND)), "green"),
        )
