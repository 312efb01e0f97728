"""The command `raftq adopt`."""

import re
from contextlib import nullcontext
from functools import partial
from typing import Annotated

import typer

from raftq_k8s.cli.client_options import AsJson, run_work
from raftq_k8s.cli.output import Panel
from raftq_k8s.text_input import trim

commands = typer.Typer()

_DEPLOYMENT = re.compile(r"(?:([a-z0-9-]+)/)?([a-z0-9][a-z0-9.-]*)")


def _parse_deployment(text: str) -> tuple[str, str]:
    """Split `[NAMESPACE/]NAME` into the namespace and the name. The namespace is empty if it was omitted."""
    found = _DEPLOYMENT.fullmatch(trim(text).lower())
    if found is None:
        raise typer.BadParameter(f"{text!r} is not a valid Deployment name: use NAMESPACE/NAME, such as shop/jobs")
    return found[1] or "", found[2]


@commands.command(
    rich_help_panel=Panel.CLUSTER,
    epilog="For example:  [bold]raftq adopt shop/jobs[/]   or   [bold]raftq adopt shop/jobs -- python3 jobs.py[/]",
)
def adopt(
    context: typer.Context,
    deployment: Annotated[
        str,
        typer.Argument(
            metavar="[NAMESPACE/]DEPLOYMENT",
            help="The Deployment to adopt. The namespace defaults to that of the kubeconfig context.",
        ),
    ],
    command: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="-- COMMAND…",
            help="The full command line. Required if the container has no command in the manifest.",
        ),
    ] = None,
    container: Annotated[
        str | None, typer.Option(metavar="NAME", help="The container to adopt. Required if the pod has several.")
    ] = None,
    remove: Annotated[
        bool, typer.Option("--remove", help="Undo the adoption, so that the program runs without raftq run again.")
    ] = False,
    only_print: Annotated[
        bool,
        typer.Option(
            "--print", help="Print the manifest of the adopted Deployment, to keep in your files. Changes nothing."
        ),
    ] = False,
    yes: Annotated[bool, typer.Option("--yes", help="Do not ask for confirmation.")] = False,
    json: AsJson = False,
) -> None:
    """Turn an existing Deployment into a singleton with a standby pod.

    The command shows the planned changes and asks for confirmation. It then stops
    the program and restarts it under [bold]raftq run --election[/] in two pods: one runs
    the program, and the other is a standby. If the program does not start, the
    original Deployment is restored. Use --namespace and --release to select the
    Helm release of the agents.
    """
    from raftq_k8s.cli.adopt.conversation import Conversation, converse  # slow to import
    from raftq_k8s.cli.kubeconfig import ClusterOptions

    namespace, name = _parse_deployment(deployment)
    container = trim(container or "").lower() or None
    if remove and (only_print or container or command):
        raise typer.BadParameter("cannot be combined with --print, --container or a command", param_hint="'--remove'")
    options, release = ClusterOptions(**(context.obj or {})), context.find_root().params.get("release")

    async def work(conversation: Conversation) -> int:
        if remove:
            return await conversation.remove()
        answer = conversation.print_manifest if only_print else conversation.adopt
        return await answer(options, release, container, command or ())

    if code := run_work(
        nullcontext(), partial(converse, options, namespace, name, work, is_confirmed=yes, as_json=json)
    ):
        raise typer.Exit(code)
