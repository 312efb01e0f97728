"""The `raftq` command line: all commands under their headings.

Each command group has a file with its options and its work. Only the file of the command that runs is imported, because
most of them need packages that take long to load.
"""

import sys
from collections.abc import Sequence
from importlib import import_module
from itertools import islice, pairwise
from pathlib import Path
from typing import Annotated, Any, cast

import typer

from raftq_k8s.cli.output import Exit, Panel, allow_any_encoding, fail
from raftq_k8s.release import release

_UsageError = cast("type[typer.BadParameter]", typer.BadParameter.__bases__[0])
"""typer's base class of errors in a command line; it has no public name."""

KUBECTL_PLUGIN = "kubectl-raftq"
"""Name under which kubectl finds this program: `kubectl raftq status`. It uses the kubeconfig always."""

_COMMANDS = {
    "status": ["status"],
    "history": ["history"],
    "services": ["services"],
    "elections": ["elections"],
    "adopt.command": ["adopt"],
    "leases": ["leases"],
    "cluster": ["members", "transfer", "drain", "pause", "resume", "recover"],
    "data": ["data"],
    "doctor.command": ["doctor"],
    "report": ["report"],
    "proxy": ["proxy"],
    "demo": ["demo"],
    "bench": ["bench"],
    "storage": ["snapshot", "storage"],
    "certs": ["certs"],
    "repository_tools": ["simulate"],
}
"""Modules of this package, with their commands in the order of the help."""


_WITHOUT_CLUSTER = ("agent", "run", "demo", "storage", "certs", "simulate", "version")
"""Commands for which the options of a cluster would have no effect."""

_FIND_AGENTS_THEMSELVES = ("raftq services create", "raftq adopt")
"""They use the kubeconfig, and ask no agent or find the agents in another namespace."""

_WITHOUT_PODS = "doctor"
"""Says why there are none."""


if hasattr(typer.core.TyperOption, "display_type_rich"):
    # Otherwise the help says `--version <bool>`, as if a value had to follow.
    _display_type: Any = typer.core.TyperOption.display_type_rich
    _display_no_flag: Any = lambda option, ctx: None if option.is_flag else _display_type(option, ctx)  # noqa: E731
    typer.core.TyperOption.display_type_rich = _display_no_flag  # type: ignore[method-assign]


def run(arguments: Sequence[str]) -> int:
    """Returns the exit code. An error in the command line is printed on one line."""
    allow_any_encoding()
    application = typer.main.get_command(load_application(next(iter(_without_options(arguments)), "")))
    arguments = cluster_options_first(application, arguments)
    path = _command_path(application, arguments)
    try:
        return int(application(arguments or ["--help"], prog_name="raftq", standalone_mode=False, obj=path) or 0)
    except _UsageError as error:
        if message := error.format_message().replace("Value error, ", "", 1).rstrip("."):  # empty after the help
            option = getattr(error, "option_name", "")
            if option in _CLIENT_OPTIONS and error.ctx and error.ctx.parent is None:
                message = f"No such option: {option}: write it after the command"
            print(f'raftq: {message} (see "{path} --help")', file=sys.stderr)
        return Exit.USAGE
    except typer.Abort:
        return Exit.INTERRUPTED


def load_application(command: str = "") -> typer.Typer:
    """Application with the module of this command, or with all of them if there is no such command."""
    application = typer.Typer(
        name="raftq",
        help="Leader election and leader routing on Kubernetes with Raft.",
        add_completion=True,
        context_settings={"help_option_names": ["-h", "--help"]},
        pretty_exceptions_enable=False,
        epilog="Try it on this machine, without Kubernetes:  [bold]raftq demo[/]",
    )
    application.callback()(_global_options)
    modules = [module for module, commands in _COMMANDS.items() if command in commands] or list(_COMMANDS)
    for module in modules if command != "--version" else ():
        application.add_typer(import_module(f"raftq_k8s.cli.{module}").commands)
    application.add_typer(_run_commands)
    return application


def _without_options(arguments: Sequence[str]) -> Sequence[str]:
    """From the name of the command on. `--version` stands for one."""
    for index, (before, argument) in enumerate(pairwise(("", *arguments))):
        if argument == "--version" or not (argument.startswith("-") or before in _CLUSTER_OPTIONS):
            return arguments[index:]
    return ()


def cluster_options_first(application: Any, arguments: Sequence[str]) -> list[str]:
    """The same command line with the options of the kubeconfig in front, because kubectl takes them anywhere.

    Options that the command itself has stay with it.
    """
    moved: list[str] = []
    kept: list[str] = []
    command, words = application, iter(arguments)
    for word in words:
        if word == "--":
            return [*moved, *kept, word, *words]
        own = {name: each for each in command.params for name in each.opts if name.startswith("-")}
        name, equals, value = word.partition("=")
        if name.startswith("-n") and name != "-n":  # -nNAME
            name, equals, value = "-n", "=", word[2:]
        if name in _CLUSTER_OPTIONS and (command is application or name not in own):
            values = [value] if equals else list(islice(words, 1))
            if not values:
                return [*moved, name]  # the error is about this option
            moved += [name, *values]
            continue
        kept.append(word)
        if name in own and not equals and not own[name].is_flag:
            kept += islice(words, 1)
        command = getattr(command, "commands", {}).get(word, command)
    return [*moved, *kept]


def _command_path(application: Any, arguments: Sequence[str]) -> str:
    """The leading arguments that name a command."""
    words = ["raftq"]
    offered: dict[str, Any] = getattr(application, "commands", {})
    for argument in _without_options(arguments):
        if argument not in offered:
            break
        words.append(argument)
        offered = getattr(offered[argument], "commands", {})
    return " ".join(words)


def _print_version(requested: bool) -> None:
    if requested:
        typer.echo(release())
        raise typer.Exit


_CLUSTER_OPTIONS = (
    *("--namespace", "-n", "--release", "--context", "--kubeconfig"),
    *("--cluster", "--user", "--as", "--as-group"),
)
"""Each has a value."""
_CLIENT_OPTIONS = ("--server", "--token-file", "--json")
"""Of the commands that talk to a running cluster (`client_options.py`)."""
_PANEL = "A cluster of your kubeconfig"


def _global_options(
    context: typer.Context,
    namespace: Annotated[
        str | None, typer.Option("--namespace", "-n", metavar="NAME", help="Its namespace.", rich_help_panel=_PANEL)
    ] = None,
    release: Annotated[
        str | None, typer.Option(metavar="NAME", help="Its release, if there are several.", rich_help_panel=_PANEL)
    ] = None,
    kubernetes_context: Annotated[
        str | None, typer.Option("--context", metavar="NAME", help="Another context.", rich_help_panel=_PANEL)
    ] = None,
    kubeconfig: Annotated[
        str | None, typer.Option(metavar="FILE", help="Another kubeconfig.", rich_help_panel=_PANEL)
    ] = None,
    cluster: Annotated[
        str | None, typer.Option(metavar="NAME", help="Another cluster of it.", rich_help_panel=_PANEL)
    ] = None,
    user: Annotated[
        str | None, typer.Option(metavar="NAME", help="Another user of it.", rich_help_panel=_PANEL)
    ] = None,
    impersonate: Annotated[
        str | None, typer.Option("--as", metavar="USER", help="User to impersonate.", rich_help_panel=_PANEL)
    ] = None,
    impersonate_groups: Annotated[
        list[str] | None,
        typer.Option("--as-group", metavar="GROUP", help="Group to impersonate (repeatable).", rich_help_panel=_PANEL),
    ] = None,
    version: Annotated[
        bool, typer.Option("--version", callback=_print_version, is_eager=True, help="Print the version and exit.")
    ] = False,
) -> None:
    if sys.argv[-1] in ("-h", "--help") and "--" not in sys.argv:
        return  # a command is only to explain itself
    choices = {
        "namespace": namespace,
        "context": kubernetes_context,
        "kubeconfig": kubeconfig,
        "cluster": cluster,
        "user": user,
        "impersonate": impersonate,
        "impersonate_groups": tuple(impersonate_groups or ()),
    }
    path, context.obj = context.obj, {name: value for name, value in choices.items() if value not in (None, ())}
    is_chosen = bool(context.obj) or release is not None
    if context.invoked_subcommand in _WITHOUT_CLUSTER:
        if is_chosen:
            raise typer.BadParameter(
                f"{context.invoked_subcommand} uses no running cluster", param_hint="'--namespace'"
            )
    elif path not in _FIND_AGENTS_THEMSELVES and (is_chosen or Path(sys.argv[0]).name == KUBECTL_PLUGIN):
        _use_cluster(context, release)


def _use_cluster(context: typer.Context, release: str | None) -> None:
    from raftq_k8s.cli import client_options
    from raftq_k8s.cli.kubeconfig import ClusterOptions, KubernetesError

    context.call_on_close(client_options.leave_cluster)
    try:
        needs_pods = context.invoked_subcommand != _WITHOUT_PODS
        client_options.use_cluster(ClusterOptions(**context.obj), release, needs_pods=needs_pods)
    except KubernetesError as error:
        raise typer.Exit(fail(str(error), Exit.UNAVAILABLE)) from None


_run_commands = typer.Typer()


@_run_commands.command(
    rich_help_panel=Panel.RUN,
    epilog="For example:  [bold]raftq agent --name raftq-0 --service raftq-headless --data /data[/]",
)
def agent() -> None:
    """Run one member of a cluster, as pods do. For its settings see [bold]raftq agent --help[/]."""
    raise AssertionError("main.py runs the agent without typer")


@_run_commands.command(
    name="run",
    rich_help_panel=Panel.RUN,
    epilog="For example:  [bold]raftq run --election jobs --server http://raftq.raftq:7480 -- python3 worker.py[/]",
)
def run_command() -> None:
    """Run a program in one place at a time. For its options see [bold]raftq run --help[/]."""
    raise AssertionError("main.py runs this command without typer")


@_run_commands.command(hidden=True)
def version() -> None:
    """Print the version."""
    typer.echo(release())
