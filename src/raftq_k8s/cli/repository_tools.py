"""Deprecated commands that run the repository's simulator and benchmarks.

`raftq simulate` runs `python -m simulator`, and `raftq bench` without `--server` runs `python -m benchmarks`. These
tools are not part of the installed package. They are available in a clone of the repository, or if the package was
installed from a clone with `pip install -e`.
"""

import sys
from collections.abc import Sequence
from importlib import import_module

import typer

from raftq_k8s.cli.common.output import Exit, fail

commands = typer.Typer()


@commands.command(
    hidden=True, add_help_option=False, context_settings={"allow_extra_args": True, "ignore_unknown_options": True}
)
def simulate(context: typer.Context) -> None:
    """Run `python -m simulator` with the same options. This command is a deprecated alias."""
    raise typer.Exit(run_tool("raftq simulate", "simulator", context.args))


def run_tool(command: str, tool: str, arguments: Sequence[str]) -> int:
    """Run `python -m TOOL` in place of the deprecated `command`, and return the exit code. Print a notice first.

    The tool runs in this process. If it cannot be imported, an error is printed instead.
    """
    try:
        program = import_module(f"{tool}.__main__")
    except ModuleNotFoundError as error:
        if error.name != tool:
            raise
        return fail(
            f"{command} has been replaced by python -m {tool}, which you run in a clone of the raftq repository",
            Exit.USAGE,
        )
    print(f"raftq: {command} has been replaced by python -m {tool}", file=sys.stderr)
    return int(program.main(arguments))
