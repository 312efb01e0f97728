"""`raftq services`: to which pod each leader Service leads, why, and who could take over."""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Annotated, Any

import typer
from rich.console import Group, RenderableType
from rich.padding import Padding
from rich.text import Text

from raftq_k8s.cli.client_options import AsJson, client_command, refuse_group_options, switched_on_or
from raftq_k8s.cli.live_view import LiveView
from raftq_k8s.cli.output import Exit, FittedTable, Panel, fail, format_age, print_result, problem_paragraphs
from raftq_k8s.client import Client
from raftq_k8s.leader_services.reason import describe
from raftq_k8s.leader_services.status import ServiceList, ServiceStatus

commands = typer.Typer()
services = typer.Typer(name="services")
commands.add_typer(services, rich_help_panel=Panel.CLUSTER)

_SWITCHED_OFF = (
    "this agent has no leader Services: switch them on with the value leaderServices.enabled=true of the chart, and "
    "name their namespaces in leaderServices.namespaces"
)


@services.callback(
    invoke_without_command=True, epilog="For example:  [bold]raftq services[/]   or   [bold]raftq services --watch[/]"
)
@client_command()
async def list_services(
    client: Client,
    as_json: bool,
    context: typer.Context,
    watch: Annotated[bool, typer.Option("--watch", "-w", help="Refresh until interrupted.")] = False,
) -> int:
    """Show the leader Services: to which pod each one leads, since when, why, and how many spares there are.

    The exit code is 1 if one leads nowhere, or something else is wrong. In a pipe,
    --watch prints them again whenever that changes; with --json it prints one
    object per line.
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
    epilog="For example:  [bold]raftq services move orders-leader[/]   or   "
    "[bold]raftq services move orders-leader orders-7d9c5b6f4-x2x7k[/]"
)
@client_command()
async def move(
    client: Client,
    as_json: bool,
    name: Annotated[str, typer.Argument(metavar="NAME", help="Name of the leader Service.")],
    pod: Annotated[str | None, typer.Argument(metavar="POD", help="The next leader (default: the best spare).")] = None,
    namespace: Annotated[
        str | None, typer.Option("--namespace", "-n", metavar="NAME", help="Namespace, if several have such a Service.")
    ] = None,
) -> None:
    """Route a Service to another pod, for example before maintenance of a node.

    New connections go there. Open ones stay where they are.
    """
    with switched_on_or(_SWITCHED_OFF):
        leader = await client.move_service(name, pod, namespace=namespace)
    print_result(as_json, {"leader": leader}, f"{name} leads to {leader}")


@services.command(
    epilog="For example:  [bold]raftq services create orders -n shop --apply[/]   or   "
    "[bold]raftq services create orders > orders-leader.yaml[/]"
)
def create(
    chosen: typer.Context,
    source: Annotated[str, typer.Argument(metavar="SERVICE", help="The Service whose pods may lead.")],
    namespace: Annotated[
        str | None, typer.Option("--namespace", "-n", metavar="NAME", help="Its namespace (default: the kubeconfig's).")
    ] = None,
    context: Annotated[
        str | None, typer.Option(metavar="NAME", help="Context of the kubeconfig (default: the current one).")
    ] = None,
    apply: Annotated[bool, typer.Option("--apply", help="Create it, instead of printing it.")] = False,
    json: AsJson = False,
) -> None:
    """Print the leader Service for a Service, with its ports, or create it.

    Reads the Service with the credentials of kubectl, and asks no agent.
    """
    from raftq_k8s.cli.kubeconfig import ClusterOptions, KubernetesError
    from raftq_k8s.cli.kubernetes_api import KubernetesApi
    from raftq_k8s.leader_services.definition import InvalidService, leader_service_for

    own = {name: value for name, value in (("namespace", namespace), ("context", context)) if value}

    async def define() -> dict[str, Any]:
        async with KubernetesApi(ClusterOptions(**{**(chosen.obj or {}), **own})) as api:
            path = f"/api/v1/namespaces/{api.namespace}/services"
            defined = leader_service_for(await api.read(f"{path}/{source}"))
            return await api.create(path, defined) if apply else defined

    try:
        created = asyncio.run(define())
    except (KubernetesError, InvalidService) as error:
        raise typer.Exit(fail(str(error), Exit.FAILURE)) from None
    if apply:
        text = f"{created['metadata']['name']} is created: raftq services shows where it leads"
    else:
        import yaml

        text = yaml.safe_dump(created, sort_keys=False).rstrip()
    print_result(json, created, text)


async def _fetch(client: Client) -> ServiceList:
    with switched_on_or(_SWITCHED_OFF):
        return await client.services()


def _essentials(found: ServiceList) -> object:
    """What `--watch` prints again when it changes."""
    states = [
        (each.namespace, each.name, each.leader, bool(each.spares), describe_problem(each)) for each in found.services
    ]
    return found.problems, states


def draw(found: ServiceList) -> RenderableType:
    """Red leads nowhere or to a pod that does not work, yellow has no spare or a problem."""
    parts: list[RenderableType] = []
    if found.services:
        parts.append(FittedTable(_COLUMNS, found.services, lambda each: "" if each.works else "red", _MIN_COLUMNS))
    elif not found.problems:
        parts.append(Text("no leader Services yet: create a Service with the label raftq.io/leader-of"))
    problems = dict(found.problems)
    for each in found.services:
        problem = describe_problem(each)
        if problem is not None and problem != found.problems.get(each.namespace):  # it is said once for all of them
            problems[f"{each.namespace}/{each.name}"] = problem
        elif problem is None and each.advice is not None:
            problems[f"{each.namespace}/{each.name}"] = each.advice
    if problems:
        parts += [Text()] if found.services else []
        parts.append(problem_paragraphs(problems))
    return Padding(Group(*parts), (1, 1), expand=False)


def describe_problem(each: ServiceStatus) -> str | None:
    """Return what is wrong with a leader Service, or `None` if it routes to a healthy pod."""
    if each.problem is not None or each.works:
        return each.problem
    if each.leader is not None:
        return f"{each.leader} does not work, and no other pod of the Service {each.source} can take over"
    if each.follows:
        return f"leads nowhere: no pod of the Service {each.source} is the leader by {each.follows}"
    return f"leads nowhere: no pod of the Service {each.source} works"


_COLUMNS: dict[str, Callable[[ServiceStatus], str | Text]] = {
    "service": lambda each: f"{each.namespace}/{each.name}",
    "leads to": lambda each: each.leader or "nowhere",
    "for": lambda each: format_age(each.since),
    "spares": lambda each: str(len(each.spares)) if each.spares else Text("none", "yellow"),
    "node": lambda each: each.node or "-",
    "reason": lambda each: f"follows {each.follows}" if each.follows else describe(each.reason or "-"),
}
"""Cell of a leader Service, by heading."""
_MIN_COLUMNS = 2
