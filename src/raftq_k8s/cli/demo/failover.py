"""`raftq demo`: kills the leader repeatedly while clients write, checks the writes, and draws its progress."""

import asyncio
import os
import shlex
import shutil
import sys
import time
import webbrowser
from collections import deque
from collections.abc import Iterable
from itertools import cycle
from statistics import median
from typing import NamedTuple, NoReturn

import msgspec
from rich.console import Group, RenderableType
from rich.padding import Padding
from rich.table import Table
from rich.text import Text

from raftq_k8s.cli.demo.local_cluster import WAIT_S, ClusterFailed, LocalAgent, LocalCluster
from raftq_k8s.cli.demo.workload import Ledger, audit, first_accepting_agent, write_continuously
from raftq_k8s.node.status import NodeStatus, RaftRole

_WRITERS = 4
_WRITE_PAUSE_S = 0.01
"""Seconds that each demo client sleeps after an acknowledged put. The pause limits the CPU load."""
_POLL_INTERVAL_S = 0.1
_RATE_INTERVAL_S = 0.125
_RATES_SHOWN = 64

_PAGE_WRITE_PAUSE_S = 0.1
PAGE_KEYS = 100
_PAGE_SETTLE_S = 6.0
_PAGE_AWAY_S = 3.0
INTRODUCTION = "Clients write keys to the agents while the demo kills the leader."

_KILLS_SHOWN = 6
"""Number of kills that fit in a terminal with 24 rows."""
_BAR_PER_SECOND = 40
_RATE_INTERVALS = 8
_LEVELS = "▁▂▃▄▅▆▇█"


class Kill(NamedTuple):
    victim: str
    term: int
    successor: str
    failover_s: float


class DemoReport(msgspec.Struct, frozen=True):
    nodes: int
    kills: int
    failover_seconds: list[float]
    acknowledged: int
    lost: int
    duplicates: int

    @property
    def passed(self) -> bool:
        return not self.lost and not self.duplicates

    def lines(self) -> list[str]:
        lines = [
            f"The agents acknowledged {self.acknowledged:,} writes: {self.lost} lost, {self.duplicates} applied twice."
        ]
        if self.failover_seconds:
            typical, slowest = median(self.failover_seconds), max(self.failover_seconds)
            lines.append(f"After a kill, writes resumed in {typical:.2f} s (median) and {slowest:.2f} s (slowest).")
        return lines


class DemoState:
    def __init__(self, cluster: LocalCluster, kills_planned: int) -> None:
        self.cluster = cluster
        self.kills_planned = kills_planned
        self.began = time.monotonic()
        self.ledger = Ledger()
        self.statuses: dict[str, NodeStatus | None] = {}
        self.kills: list[Kill] = []
        self.activity = "starting agents"
        self.rates: deque[float] = deque(maxlen=_RATES_SHOWN)
        """Recent rates of acknowledged puts per second, one for each sampling interval."""
        self.report: DemoReport | None = None

    async def poll_statuses(self) -> None:
        while True:
            for agent in self.cluster.agents:
                self.statuses[agent.name] = await agent.status() if agent.running else None
            await asyncio.sleep(_POLL_INTERVAL_S)

    async def measure_rate(self) -> None:
        before, then = 0, time.monotonic()
        while True:
            await asyncio.sleep(_RATE_INTERVAL_S)
            count, now = len(self.ledger.acknowledged), time.monotonic()
            if count:
                self.rates.append((count - before) / (now - then))
            before, then = count, now


async def play(state: DemoState, settle_s: float, *, print_events: bool = False) -> DemoReport:
    """Kill the leader repeatedly while clients write, then check the writes and return the report.

    `settle_s` is how long the cluster runs undisturbed before each kill.
    """
    cluster = state.cluster
    polling = [asyncio.create_task(state.poll_statuses())]
    writing = [asyncio.create_task(state.measure_rate())]
    try:
        leader = await cluster.leader()
        await cluster.all_ready()
        if print_events:
            print(
                f"{', '.join(agent.name for agent in cluster.agents)} are ready; {leader.name} is the leader",
                flush=True,
            )
        writing += [
            asyncio.create_task(write_continuously(cluster.agents, state.ledger, first, _WRITE_PAUSE_S))
            for first in range(_WRITERS)
        ]
        for number in range(1, state.kills_planned + 1):
            state.activity = "writing"
            await asyncio.sleep(settle_s)
            victim = await cluster.leader()
            kill = await kill_leader(state, victim)
            state.activity = f"restarting {victim.name}"
            victim.start()
            await cluster.all_ready()
            if print_events:
                event = f"{kill.victim} was killed in term {kill.term}: {kill.successor} became the leader"
                print(f"{number:3d}  {event}, writes resumed after {kill.failover_s:.3f} s", flush=True)
        state.activity = "writing"
        await asyncio.sleep(settle_s)
        await cancel_all(writing)
        state.activity = "reading the writes back"
        state.report = await check_writes(state)
        state.activity = "done"
        return state.report
    finally:
        await cancel_all(writing + polling)


async def fail_over_endlessly(cluster: LocalCluster) -> NoReturn:
    """Cause failovers until cancelled, so that the user can watch them in the web UI.

    The leader is killed and restarted each time. The first agent is the exception, because it serves the web UI: when
    it is the leader, it transfers leadership to another agent instead.
    """
    await cluster.leader()
    await cluster.all_ready()
    host, *others = cluster.agents
    successors = cycle(others)
    await announce_page(host)
    ledger = Ledger(keys=PAGE_KEYS)
    writing = [
        asyncio.create_task(write_continuously(cluster.agents, ledger, first, _PAGE_WRITE_PAUSE_S))
        for first in range(_WRITERS)
    ]
    try:
        while True:
            await asyncio.sleep(_PAGE_SETTLE_S)
            leader = await cluster.leader()
            if leader is host:
                await leader.request("POST", "/v1/transfer", msgspec.json.encode({"to": next(successors).name}))
                successor = await cluster.leader()
                if successor is not host:  # the transfer can fail
                    print(f"{leader.name} transferred leadership to {successor.name}", flush=True)
                continue
            await leader.kill()
            print(f"{leader.name} was killed: {(await cluster.leader()).name} became the leader", flush=True)
            await asyncio.sleep(_PAGE_AWAY_S)
            leader.start()
            await cluster.all_ready()
    finally:
        await cancel_all(writing)


async def announce_page(host: LocalAgent) -> None:
    """Print the address of an agent's web UI, and open it if the user has a desktop."""
    page = f"{host.url}/ui"
    command = "raftq" if shutil.which("raftq") else shlex.quote(sys.argv[0])
    print(f"web UI: {page} (Ctrl-C stops the agents)")
    print(f"in another terminal: {command} status --server {host.url}", flush=True)
    if sys.stdout.isatty() and (sys.platform == "darwin" or {"DISPLAY", "WAYLAND_DISPLAY"} & os.environ.keys()):
        await asyncio.to_thread(webbrowser.open, page)


async def kill_leader(state: DemoState, victim: LocalAgent) -> Kill:
    """Kill the leader `victim`, and record the time until another agent acknowledges a put."""
    cluster = state.cluster
    status = await victim.status()
    others = [agent for agent in cluster.agents if agent is not victim]
    state.activity = f"{victim.name} killed"
    killed = time.monotonic()
    await victim.kill()
    if await first_accepting_agent(others, state.ledger, WAIT_S) is None:
        message = f"no put was acknowledged for {WAIT_S:g} s after {victim.name} was killed"
        raise ClusterFailed(f"{message}\n{cluster.logs()}")
    failover_s = time.monotonic() - killed
    successor = await cluster.leader()
    kill = Kill(victim.name, status.term if status else 0, successor.name, round(failover_s, 3))
    state.kills.append(kill)
    return kill


async def check_writes(state: DemoState) -> DemoReport:
    agents = state.cluster.agents
    await state.cluster.until(lambda: _have_converged(agents), "all agents to apply the whole log")
    result = await audit(agents, state.ledger)
    return DemoReport(
        nodes=len(agents),
        kills=len(state.kills),
        failover_seconds=[kill.failover_s for kill in state.kills],
        acknowledged=len(state.ledger.acknowledged),
        lost=len(result.lost),
        duplicates=len(result.duplicates),
    )


async def _have_converged(agents: tuple[LocalAgent, ...]) -> bool:
    statuses = await asyncio.gather(*(agent.status() for agent in agents))
    indices = {index for status in statuses if status for index in (status.commit_index, status.applied_index)}
    return None not in statuses and len(indices) == 1


async def cancel_all(tasks: list[asyncio.Task[None]]) -> None:
    """Cancel the tasks and wait for them. If a task had already failed, raise its error."""
    for task in tasks:
        task.cancel()
    for outcome in await asyncio.gather(*tasks, return_exceptions=True):
        if isinstance(outcome, Exception):
            raise outcome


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
