"""`raftq services`: lists leader Services, routes one to another pod, or creates one."""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Annotated, Any

import typer
from rich.console import Group, RenderableType
from rich.padding import Padding
from rich.text import Text

from raftq_k8s.cli.common.client_options import AsJson, client_command, refuse_group_options, switched_on_or
from raftq_k8s.cli.common.live_view import LiveView
from raftq_k8s.cli.common.output import Exit, FittedTable, Panel, fail, format_age, print_result, problem_paragraphs
from raftq_k8s.client import Client
from raftq_k8s.controllers.services.reason import describe
from raftq_k8s.controllers.services.status import ServiceList, ServiceStatus

commands = typer.Typer()
services = typer.Typer(name="services")
commands.add_typer(services, rich_help_panel=Panel.CLUSTER)

_SWITCHED_OFF = (
    "leader Services are disabled on this agent; set the chart value leaderServices.enabled=true, and "
    "list the Services' namespaces in leaderServices.namespaces"
)


@services.callback(
    invoke_without_command=True, epilog="For example:  [bold]raftq services[/]   or   [bold]raftq services --watch[/]"
)
@client_command()
async def list_services(
    client: Client,
    as_json: bool,
    context: typer.Context,
    watch: Annotated[bool, typer.Option("--watch", "-w", help="Refresh the output until interrupted.")] = False,
) -> int:
    """Show the active pod of each leader Service, why it was chosen, and the number of standbys.

    A leader Service routes all connections to one pod of a workload. The exit
    code is 1 if a leader Service has no healthy active pod or has another
    problem.

    When the output is piped, --watch prints the table again after each change.
    With --json, it prints one object per line.
    """
    if context.invoked_subcommand is not None:
        refuse_group_options(context)
        return 0
    if watch:
        await LiveView(partial(_fetch, client), draw, _essentials).watch(as_json=as_json)
        return 0
    found = await _fetch(client)
    print_result(as_json, found, draw(found))
    return Exit.FAILURE if found.problems or any(map(describe_problem, found.services)) else 0


@services.command(
    epilog="To the best standby:  [bold]raftq services move orders-leader[/]\n\n"
    "To a specific pod:    [bold]raftq services move orders-leader orders-7d9c5b6f4-x2x7k[/]"
)
@client_command()
async def move(
    client: Client,
    as_json: bool,
    name: Annotated[str, typer.Argument(metavar="NAME", help="Name of the leader Service.")],
    pod: Annotated[
        str | None, typer.Argument(metavar="POD", help="Pod to route to (default: the best standby).")
    ] = None,
    namespace: Annotated[
        str | None,
        typer.Option(
            "--namespace",
            "-n",
            metavar="NAME",
            help="Namespace of the Service. Needed if several namespaces have a leader Service with this name.",
        ),
    ] = None,
) -> None:
    """Route a leader Service to another pod, for example before node maintenance.

    New connections go to the new pod. Open connections stay with the old pod.
    """
    with switched_on_or(_SWITCHED_OFF):
        leader = await client.move_service(name, pod, namespace=namespace)
    print_result(as_json, {"leader": leader}, f"{name} now routes to {leader}")


@services.command(
    epilog="Create the Service:  [bold]raftq services create orders -n shop --apply[/]\n\n"
    "Save the manifest:   [bold]raftq services create orders > orders-leader.yaml[/]"
)
def create(
    chosen: typer.Context,
    source: Annotated[
        str, typer.Argument(metavar="SERVICE", help="Existing Service that selects the workload's pods.")
    ],
    namespace: Annotated[
        str | None,
        typer.Option(
            "--namespace", "-n", metavar="NAME", help="Namespace of the Service (default: from the kubeconfig)."
        ),
    ] = None,
    context: Annotated[
        str | None, typer.Option(metavar="NAME", help="Kubeconfig context (default: the current context).")
    ] = None,
    apply: Annotated[
        bool, typer.Option("--apply", help="Create the leader Service instead of printing its manifest.")
    ] = False,
    json: AsJson = False,
) -> None:
    """Generate a leader Service from an existing Service, and print or apply its manifest.

    The leader Service gets the same ports as the existing Service. The command
    uses your kubeconfig, and does not contact the agents.
    """
    from raftq_k8s.controllers.services.definition import InvalidService, leader_service_for
    from raftq_k8s.kube.errors import KubeError
    from raftq_k8s.kube.remote.client import RemoteClient
    from raftq_k8s.kube.remote.kubeconfig import ClusterOptions
    from raftq_k8s.kube.resources import SERVICES

    own = {name: value for name, value in (("namespace", namespace), ("context", context)) if value}

    async def define() -> dict[str, Any]:
        async with RemoteClient(ClusterOptions(**{**(chosen.obj or {}), **own})) as api:
            defined = leader_service_for(await api.get(SERVICES.raw, source))
            return await api.create(SERVICES.raw, defined) if apply else defined

    try:
        created = asyncio.run(define())
    except (KubeError, InvalidService) as error:
        raise typer.Exit(fail(str(error), Exit.FAILURE)) from None
    if apply:
        text = (
            f"created the Service {created['metadata']['name']}; to see its active pod, "
            "run raftq --namespace AGENTS_NAMESPACE services"
        )
    else:
        import yaml

        text = yaml.safe_dump(created, sort_keys=False).rstrip()
    print_result(json, created, text)


async def _fetch(client: Client) -> ServiceList:
    with switched_on_or(_SWITCHED_OFF):
        return await client.services()


def _essentials(found: ServiceList) -> object:
    """Return the fields that `raftq services --watch` compares to detect a change.

    Piped output is printed again only if one of these fields changes.
    """
    states = [
        (each.namespace, each.name, each.leader, bool(each.spares), describe_problem(each)) for each in found.services
    ]
    return found.problems, states


def draw(found: ServiceList) -> RenderableType:
    """Draw the table of leader Services.

    Services without a healthy active pod are red. Problems and missing standbys are yellow.
    """
    parts: list[RenderableType] = []
    if found.services:
        parts.append(FittedTable(_COLUMNS, found.services, lambda each: "" if each.works else "red", _MIN_COLUMNS))
    elif not found.problems:
        parts.append(Text("no leader Services found; create a Service with the label raftq.io/leader-of"))
    problems = dict(found.problems)
    for each in found.services:
        problem = describe_problem(each)
        # A problem that affects the whole namespace is shown once, not for each Service.
        if problem is not None and problem != found.problems.get(each.namespace):
            problems[f"{each.namespace}/{each.name}"] = problem
        elif problem is None and each.advice is not None:
            problems[f"{each.namespace}/{each.name}"] = each.advice
    if problems:
        parts += [Text()] if found.services else []
        parts.append(problem_paragraphs(problems))
    return Padding(Group(*parts), (1, 1), expand=False)


def describe_problem(each: ServiceStatus) -> str | None:
    """Return what is wrong with a leader Service, or `None` if it has no problem and routes to a healthy pod."""
    if each.problem is not None or each.works:
        return each.problem
    if each.leader is not None:
        return f"the active pod {each.leader} is unhealthy, and no other pod of the Service {each.source} can take over"
    if each.follows:
        return f"no active pod, because no pod of the Service {each.source} is the leader according to {each.follows}"
    return f"no active pod, because the Service {each.source} has no healthy pod"


_COLUMNS: dict[str, Callable[[ServiceStatus], str | Text]] = {
    "service": lambda each: f"{each.namespace}/{each.name}",
    "active pod": lambda each: each.leader or "none",
    "active for": lambda each: format_age(each.since),
    "standbys": lambda each: str(len(each.spares)) if each.spares else Text("none", "yellow"),
    "node": lambda each: each.node or "-",
    "reason": lambda each: f"follows {each.follows}" if each.follows else describe(each.reason or "-"),
}
"""Columns of the `raftq services` table. Each heading maps to a function that formats the cell for one Service."""
_MIN_COLUMNS = 2
