"""`raftq demo`: runs agents on this machine, and repeatedly kills the leader while clients write."""

import asyncio
import os
import shutil
import signal
import sys
import tempfile
import time
import webbrowser
from collections import deque
from collections.abc import Callable, Iterable
from itertools import cycle
from pathlib import Path
from statistics import median
from typing import Annotated, NamedTuple, NoReturn

import msgspec
import typer
from rich.console import Console, Group, RenderableType
from rich.live import Live
from rich.padding import Padding
from rich.table import Table
from rich.text import Text

from raftq_k8s import nonblocking_output
from raftq_k8s.cli.common.client_options import AsJson
from raftq_k8s.cli.common.output import Exit, Panel, fail
from raftq_k8s.cli.demo.local_cluster import HOST, ClusterFailed, LocalAgent, LocalCluster
from raftq_k8s.cli.demo.workload import Ledger, audit, first_accepting_agent, write_continuously
from raftq_k8s.client.http import NoResponse, RequestNotSent
from raftq_k8s.node.status import NodeStatus, RaftRole

_WRITERS = 4
_WRITE_PAUSE_S = 0.01
"""Seconds that each demo client sleeps after an acknowledged put. The pause limits the CPU load."""
_FAILOVER_TIMEOUT_S = 15.0
_POLL_INTERVAL_S = 0.1
_RATE_INTERVAL_S = 0.125
_RATES_SHOWN = 64

_PAGE_WRITE_PAUSE_S = 0.1
_PAGE_KEYS = 100
_PAGE_SETTLE_S = 6.0
_PAGE_AWAY_S = 3.0

commands = typer.Typer()


def _whole_number(minimum: int, maximum: int) -> Callable[[str], int]:
    """Return a function that parses an integer option, and rejects values outside `minimum` to `maximum`."""

    def parse(value: str | int) -> int:
        text = str(value)  # typer parses the default, too
        if not text.isdecimal() or not minimum <= int(text) <= maximum:
            raise typer.BadParameter(f"{text} is not a whole number from {minimum} to {maximum}")
        return int(text)

    return parse


@commands.command(
    rich_help_panel=Panel.TRY,
    epilog="In the terminal:  [bold]raftq demo[/]\n\n"
    "In a browser:     [bold]raftq demo --ui[/]\n\n"
    "In a script:      [bold]raftq demo --kills 20 --json[/]",
)
def demo(
    kills: Annotated[
        int,
        typer.Option(
            parser=_whole_number(0, 1000),
            metavar="0-1000",
            help="Number of times to kill the leader (ignored with --ui).",
        ),
    ] = 5,
    nodes: Annotated[int, typer.Option(parser=_whole_number(3, 9), metavar="3-9", help="Number of agents.")] = 3,
    ui: Annotated[bool, typer.Option("--ui", help="Open the web UI, and keep running until interrupted.")] = False,
    json: AsJson = False,
) -> None:
    """Run agents on this machine, kill the leader repeatedly, and check that no write is lost.

    Clients write continuously. Each put has its own key and is sent only once. At
    the end, the demo checks that every agent has every acknowledged put. The exit
    code is 1 if a put was lost or applied twice.

    Puts that were not acknowledged are counted in two groups:
      [bold]rejected[/]: the put was not applied.
      [bold]unknown[/]: the put was sent, but may or may not have been applied.

    The chart shows the acknowledged puts in each 125 ms interval. A red dot marks
    an interval without any. After each kill, a bar shows the time until the next
    acknowledged put, with one ━ for every 25 ms.

    Leadership often alternates between two agents, because ties in a Raft
    election are broken by name.
    """
    on_terminal = sys.stdout.isatty() and os.environ.get("TERM") != "dumb"
    output = "page" if ui else "json" if json else "live" if on_terminal else "lines"
    try:
        report = asyncio.run(_run(kills, nodes, output))
    except (KeyboardInterrupt, asyncio.CancelledError):
        if ui:
            print("all agents have stopped")
            raise typer.Exit from None
        raise typer.Exit(fail("demo interrupted; all agents have stopped", Exit.INTERRUPTED)) from None
    except (ClusterFailed, RequestNotSent, NoResponse) as error:
        print(f"raftq: demo failed: {error}", file=sys.stderr)
        raise typer.Exit(Exit.FAILURE) from None
    if output == "json":
        print(msgspec.json.encode(report).decode())
    elif output == "lines":
        print(*report.lines(), sep="\n")
    raise typer.Exit(0 if report.passed else Exit.FAILURE)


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
        lines = [f"{self.acknowledged:,} writes acknowledged · {self.lost} lost · {self.duplicates} applied twice"]
        if self.failover_seconds:
            slowest = max(self.failover_seconds)
            lines.append(f"failover median {median(self.failover_seconds):.2f} s, slowest {slowest:.2f} s")
        return lines


class DemoState:
    """The state of a running demo, such as the status of each agent and the results of the writes."""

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


async def _run(kills: int, nodes: int, output: str) -> DemoReport:
    this = asyncio.current_task()
    assert this is not None
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, this.cancel)
    with tempfile.TemporaryDirectory(prefix="raftq-demo-") as folder:
        async with LocalCluster(Path(folder), nodes) as cluster:
            if output == "page":
                nonblocking_output.install_stdout(on_closed=lambda: None)
                await _fail_over_endlessly(cluster)
            state = DemoState(cluster, kills)
            if output != "live":
                return await _play(state, settle_s=0.3, print_events=output == "lines")
            with Live(console=Console(highlight=False), auto_refresh=False) as view:
                redrawing = asyncio.create_task(_redraw(view, state))
                try:
                    return await _play(state, settle_s=1.5)
                finally:
                    redrawing.cancel()
                    view.update(draw(state), refresh=True)


async def _play(state: DemoState, settle_s: float, *, print_events: bool = False) -> DemoReport:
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
            kill = await _kill_leader(state)
            if print_events:
                event = f"{kill.victim} was killed in term {kill.term}: {kill.successor} became the leader"
                print(f"{number:3d}  {event}, next put acknowledged after {kill.failover_s:.3f} s", flush=True)
        state.activity = "writing"
        await asyncio.sleep(settle_s)
        await _cancel(writing)
        state.activity = "checking acknowledged puts"
        state.report = await _audit(state)
        state.activity = "done"
        return state.report
    finally:
        await _cancel(writing + polling)


async def _fail_over_endlessly(cluster: LocalCluster) -> NoReturn:
    """Cause failovers until cancelled, so that the user can watch them in the web UI.

    The leader is killed and restarted each time. The first agent is the exception, because it serves the web UI: when
    it is the leader, it transfers leadership to another agent instead.
    """
    await cluster.leader()
    await cluster.all_ready()
    host, *others = cluster.agents
    successors = cycle(others)
    server = f"http://{HOST}:{host.http_port}"
    page = f"{server}/ui"
    command = "raftq" if shutil.which("raftq") else sys.argv[0]
    print(f"web UI: {page} (Ctrl-C stops the agents)")
    print(f"in another terminal: {command} status --server {server}", flush=True)
    if sys.stdout.isatty() and (sys.platform == "darwin" or {"DISPLAY", "WAYLAND_DISPLAY"} & os.environ.keys()):
        await asyncio.to_thread(webbrowser.open, page)
    ledger = Ledger(keys=_PAGE_KEYS)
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
        await _cancel(writing)


async def _kill_leader(state: DemoState) -> Kill:
    cluster = state.cluster
    victim = await cluster.leader()
    status = await victim.status()
    others = [agent for agent in cluster.agents if agent is not victim]
    state.activity = f"{victim.name} killed"
    killed = time.monotonic()
    await victim.kill()
    if await first_accepting_agent(others, state.ledger, _FAILOVER_TIMEOUT_S) is None:
        message = f"no put was acknowledged for {_FAILOVER_TIMEOUT_S:g} s after {victim.name} was killed"
        raise ClusterFailed(f"{message}\n{cluster.logs()}")
    failover_s = time.monotonic() - killed
    successor = await cluster.leader()
    kill = Kill(victim.name, status.term if status else 0, successor.name, round(failover_s, 3))
    state.kills.append(kill)
    state.activity = f"restarting {victim.name}"
    victim.start()
    await cluster.all_ready()
    return kill


async def _audit(state: DemoState) -> DemoReport:
    agents = state.cluster.agents
    await state.cluster.until(lambda: _have_converged(agents), "all agents to apply the whole log", 15.0)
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


async def _cancel(tasks: list[asyncio.Task[None]]) -> None:
    """Cancel the tasks and wait for them. If a task had already failed, raise its error."""
    for task in tasks:
        task.cancel()
    for outcome in await asyncio.gather(*tasks, return_exceptions=True):
        if isinstance(outcome, Exception):
            raise outcome


_REDRAWS_PER_SECOND = 8
_KILLS_SHOWN = 8
_BAR_PER_SECOND = 40
_RATE_INTERVALS = 8
_LEVELS = "▁▂▃▄▅▆▇█"


async def _redraw(view: Live, state: DemoState) -> None:
    while True:
        view.update(draw(state), refresh=True)
        await asyncio.sleep(1 / _REDRAWS_PER_SECOND)


def draw(state: DemoState) -> RenderableType:
    """Draw the demo. Green marks the leader and successes, and red marks killed agents and failures."""
    return Padding(Group(*_draw_parts(state)), (1, 1))


def _draw_parts(state: DemoState) -> Iterable[RenderableType]:
    minutes, seconds = divmod(int(time.monotonic() - state.began), 60)
    agents = f"{len(state.cluster.agents)} agents on this machine"
    yield Text.assemble(("raftq demo", "bold"), (f" · {agents} · {minutes}:{seconds:02d} · {state.activity}", "dim"))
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
    ledger, rates = state.ledger, list(state.rates)
    recent = rates[-_RATE_INTERVALS:]
    rate = sum(recent) / len(recent) if recent else 0.0
    yield Text.assemble(
        ("puts    ", "dim"),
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
        "        chart: acknowledged puts per 125 ms (· = none)\n"
        "        rejected puts were not applied; unknown puts may have been applied",
        style="dim",
    )


def _draw_kills(state: DemoState) -> Iterable[Text]:
    kills = list(enumerate(state.kills, 1))
    yield Text(f"kills   {len(kills)} of {state.kills_planned} · time until a put succeeds (━ = 25 ms)", style="dim")
    for number, kill in kills[-_KILLS_SHOWN:]:
        yield Text.assemble(
            (f"{number:6d}  ", "dim"),
            f"{kill.victim} → {kill.successor}  ",
            (f"{kill.failover_s:5.2f} s  ", "bold"),
            ("━" * max(1, round(kill.failover_s * _BAR_PER_SECOND)), "green"),
        )
