"""`raftq elections`: lists singletons, moves a singleton to another pod, or lets a standby replace a lost one."""

from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from copy import replace
from functools import cache, partial
from typing import Annotated

import typer
from rich.console import Group, RenderableType
from rich.padding import Padding
from rich.text import Text

from raftq_k8s.cli.common.client_options import CommandClient, client_command, read_elections
from raftq_k8s.cli.common.live_view import LiveView
from raftq_k8s.cli.common.output import (
    Exit,
    FittedTable,
    Panel,
    confirm,
    format_age,
    format_seconds,
    print_result,
    problem_paragraphs,
    warn,
)
from raftq_k8s.cli.optional.workload_namespace import (
    NamespaceOption,
    WorkloadName,
    explaining_namespaces,
    parse_workload,
    refuse_ambiguous,
)
from raftq_k8s.client import Client, RequestRejected
from raftq_k8s.status.elections import ElectionList, ElectionStatus
from raftq_k8s.util.text_input import trim

_SILENT_MS = 3000.0
"""Milliseconds that a singleton's pod may send no heartbeat before `raftq elections` shows a warning."""
MOVE_TIMEOUT_S = 60.0
"""Seconds that `raftq elections move` waits for the singleton to stop and to start in another pod."""

_Name = Annotated[
    str,
    typer.Argument(
        metavar="[NAMESPACE/]NAME", help="The singleton's election. The namespace is optional if the name is unique."
    ),
]

commands = typer.Typer()
elections = typer.Typer(name="elections")
commands.add_typer(elections, rich_help_panel=Panel.OPTIONAL)


@elections.callback(
    invoke_without_command=True, epilog="For example:  [bold]raftq elections[/]   or   [bold]raftq elections --watch[/]"
)
@client_command()
async def list_elections(
    client: CommandClient,
    as_json: bool,
    watch: Annotated[bool, typer.Option("--watch", "-w", help="Refresh the output until interrupted.")] = False,
    only_in: Annotated[
        str | None, typer.Option("--in", metavar="NAMESPACE", help="Show only the singletons of this namespace.")
    ] = None,
) -> int:
    """Show where each singleton runs, for how long it has run, and which pods are on standby.

    A singleton is a program started with [bold]raftq run --election[/], or a coroutine
    that a Python program runs with [bold]Client.lead[/]. The exit code is 1 if a
    listed singleton is not running or has another problem.

    A pod with several standbys is listed once, with their number in parentheses.
    Standbys in the pod that runs the singleton are listed only with --json.

    If you connect through your kubeconfig, and the agents require a token that
    you do not have, the command requests a service account token. It then shows
    only one namespace: that of --in, or else that of your kubeconfig context.

    When the output is piped, --watch prints the table again after important
    changes, such as a new holder or a problem. With --json, it prints one line
    about once a second.
    """
    namespace = trim(only_in or "").lower() or None

    @cache
    def explain_once(shown: str) -> None:
        if namespace is None:
            warn(f"without the API token, only the namespace {shown} is shown; select another with --in NAMESPACE")

    async def fetch() -> ElectionList:
        found = await read_elections(client, namespace, explain_once)
        wanted = tuple(each for each in found.elections if namespace in (None, each.namespace))
        return replace(found, elections=wanted)

    if watch:
        await LiveView(fetch, draw, _essentials).watch(as_json=as_json)
        return 0
    found = await fetch()
    print_result(as_json, found, draw(found))
    return Exit.FAILURE if any(each.problem for each in found.elections) else 0


@elections.command(
    epilog="To the next standby:  [bold]raftq elections move shop/scheduler[/]\n\n"
    "To a specific pod:    [bold]raftq elections move shop/scheduler scheduler-7d9c5b6f4-x2x7k[/]"
)
@client_command(timeout_s=MOVE_TIMEOUT_S)
async def move(
    client: CommandClient,
    as_json: bool,
    name: _Name,
    pod: Annotated[
        str | None, typer.Argument(metavar="POD", help="Pod to run the singleton in (default: the next standby).")
    ] = None,
    namespace: NamespaceOption = None,
) -> None:
    """Move a singleton to another pod, for example before node maintenance.

    The running program is stopped gracefully before the new one starts. If the
    only standbys are in the same pod, one of them takes over, and the command
    prints a warning.
    """
    election = parse_workload(name, namespace)
    find_namespaces = partial(_find_namespaces, client, election.name)
    async with explaining_namespaces(client, "elections move", election, pod, "election", find_namespaces):
        before = await _find_holder(client, election) if pod is None else None
        holder = await client.move_election(election.name, pod, namespace=election.namespace)
    print_result(as_json, {"holder": holder}, f"{election} now runs in {holder}")
    if holder == before:
        warn(f"{election} has not left its pod: make sure that another pod has a standby, and try again")


@elections.command(epilog="For example:  [bold]raftq elections release shop/scheduler[/]")
@client_command()
async def release(
    client: CommandClient,
    as_json: bool,
    name: _Name,
    namespace: NamespaceOption = None,
    yes: Annotated[bool, typer.Option("--yes", help="Do not ask for confirmation.")] = False,
) -> int:
    """Let a standby take over from a lost singleton that uses --on-outage keep.

    [bold]Warning:[/] This command cannot check whether the program has stopped.
    If it is still running, two instances will run at the same time. First make
    sure that its node is powered off or permanently gone.

    With --on-outage keep, a program keeps running when it cannot reach the
    agents. The agents cannot tell a lost node from a network partition, so a
    standby waits for proof that the program has exited, or for this command.

    The command is rejected until the agents have had no heartbeat from the
    program's pod for 10 seconds.
    """
    election = parse_workload(name, namespace)
    find_namespaces = partial(_find_namespaces, client, election.name)
    async with explaining_namespaces(client, "elections release", election, None, "election", find_namespaces):
        elections = (await client.elections()).elections
    found = [each for each in elections if each.name == election.name and election.namespace in (None, each.namespace)]
    if len(found) > 1:
        return refuse_ambiguous("election", election.name, (each.namespace for each in found))
    facts = [
        f"{each.full_name}: held by {each.holder or 'no pod'}; no heartbeat for {_silence(each)}" for each in found
    ]
    consequence = (
        "A standby will be allowed to start. raftq cannot check whether the program has stopped. If it is still "
        "running, two instances will run at the same time."
    )
    if (refused := confirm(facts, consequence, is_confirmed=yes)) is not None:
        return refused
    pod = await client.release_election(election.name, namespace=election.namespace)
    text = f"released the election {election}, which was held by {pod}; a standby can now start"
    print_result(as_json, {"released": pod}, text)
    return 0


async def _find_holder(client: Client, election: WorkloadName) -> str | None:
    """Return the pod that holds `election`, or `None` if it is unknown or the holder runs outside Kubernetes."""
    with suppress(RequestRejected):  # the move itself reports a refusal that matters
        for each in (await client.elections()).elections:
            if each.namespace and each.name == election.name and election.namespace in (None, each.namespace):
                return each.holder
    return None


async def _find_namespaces(client: Client, name: str) -> list[str]:
    return [each.namespace for each in (await client.elections()).elections if each.name == name]


def _silence(election: ElectionStatus) -> str:
    return "an unknown time" if election.silent_ms is None else format_seconds(election.silent_ms / 1000)


def _essentials(found: ElectionList) -> object:
    return [(each.full_name, each.token, each.problem, bool(_count_standbys(each))) for each in found.elections]


def draw(found: ElectionList) -> RenderableType:
    if not found.elections:
        advice = "start one with raftq run --election NAME -- COMMAND, or with Client.lead in Python"
        return Padding(Text(f"no singletons found; {advice}"), (1, 1))
    parts: list[RenderableType] = [FittedTable(_COLUMNS, found.elections, lambda each: "" if each.runs else "red")]
    problems = {each.full_name: each.problem for each in found.elections if each.problem is not None}
    if problems:
        parts += [Text(), problem_paragraphs(problems)]
    if earlier := sorted({pod for each in found.elections for pod in each.earlier_wrappers}):
        note = f"these pods use an older version of raftq than the agents: {', '.join(earlier)}"
        parts += [Text(), Text(note, "dim")]
    return Padding(Group(*parts), (1, 1), expand=False)


def _count_standbys(election: ElectionStatus) -> Counter[str]:
    """Count the standbys of each pod but the holder's. Outside Kubernetes, the holder's machine counts too."""
    return Counter(pod for pod in election.waiting if pod != election.holder or not election.namespace)


def _describe_standbys(election: ElectionStatus) -> str | Text:
    """List each standby pod once, as in `web-b (4), web-c`. The agents repeat a pod for each of its candidates."""
    if counts := _count_standbys(election):
        return ", ".join(pod if count == 1 else f"{pod} ({count})" for pod, count in counts.items())
    return Text("only in the same pod" if election.waiting else "none", "yellow")


def _describe_trial(election: ElectionStatus) -> str:
    return ", on trial" if any(each.outcome == "running" for each in election.trials) else ""


def _describe_silence(election: ElectionStatus) -> str:
    """Return a suffix such as ", no heartbeat for 5 s" if heartbeats have stopped and no problem says so yet."""
    silent_ms = election.silent_ms or 0.0
    is_silent = election.runs and not election.is_lost and silent_ms >= _SILENT_MS
    return f", no heartbeat for {format_seconds(silent_ms / 1000)}" if is_silent else ""


_COLUMNS: dict[str, Callable[[ElectionStatus], str | Text]] = {
    "election": lambda each: each.full_name,
    "runs in": lambda each: (
        f"{each.holder}{_describe_trial(each)}{_describe_silence(each)}" if each.runs else "not running"
    ),
    "running for": lambda each: format_age(each.since if each.runs else None),
    "standbys": _describe_standbys,
    "fencing token": lambda each: str(each.token or "-"),
}
