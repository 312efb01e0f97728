"""Hook that runs a command (`application_exec`)."""

import asyncio
import contextlib
import os
import re
import shlex
import signal
from collections.abc import Sequence
from typing import Final

from raftq_k8s.features.application.hooks import HookFailed, NotifyHook, RoleNotice, completes_within, environment
from raftq_k8s.util.processes import die_with_parent

_KILL_WAIT_S: Final = 1.0
"""Maximum seconds to wait for a hook's command to exit after SIGKILL. It may be stuck in a system call."""


class ExecHook(NotifyHook):
    """A hook that runs a command, and passes the role and term in environment variables. Exit code 0 means success.

    The command runs in its own process group, which is killed if the command fails or the hook is cancelled. If the
    command succeeds, its background processes keep running, because they may be the application. If the agent dies, the
    kernel kills the command itself.
    """

    name = "exec"

    def __init__(self, command: Sequence[str]) -> None:
        self._command = command

    async def _notify(self, notice: RoleNotice) -> None:
        try:
            process = await asyncio.create_subprocess_exec(
                *self._command,
                stdin=asyncio.subprocess.DEVNULL,
                env=os.environ | environment(notice),
                start_new_session=True,
                preexec_fn=die_with_parent(os.getpid()),
            )
        except OSError as error:
            raise HookFailed(f"cannot run {self._command[0]}: {error.strerror}") from error
        try:
            code = await process.wait()
        except asyncio.CancelledError:
            await _kill_group(process)
            raise
        if code:
            await _kill_group(process)
            ending = f"exit code {code}" if code > 0 else f"signal {-code}"
            raise HookFailed(f"{self._command[0]} failed with {ending} when called with RAFTQ_ROLE={notice.role}")


async def _kill_group(process: asyncio.subprocess.Process) -> None:
    with contextlib.suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)
    await completes_within(_KILL_WAIT_S, process.wait())


# ------------------------------------------------------------------------------------------------------- command line

_QUOTED: Final = re.compile(r"""\\.|'[^']*'|"(?:\\.|[^"\\])*\"""", re.DOTALL)
_QUOTED_VARIABLE: Final = re.compile(r'"\S*\$[A-Za-z_{]\S*"')
"""Matches a double-quoted word that contains a shell variable, such as `"$HOME/bin"`.

Quoted text with spaces does not match. It may be a script for another shell, as in `sh -c "…"`, which must expand the
variables itself.
"""
_SHELL_SYNTAX: Final = re.compile(
    r"""
    \$[A-Za-z_{(] | `           # variables, and commands within the command
    | && | \|\|
    | (?<!\S) [&|] (?!\S)       # not the & in a URL
    | ; (?!\S)
    | (?<!\S) [0-9]* [<>]       # redirection
    """,
    re.VERBOSE,
)


def parse_command(text: str) -> list[str]:
    """Split a command line into arguments. If the line needs a shell, return arguments that run it with `sh -c`.

    It needs a shell if it uses `$VARIABLES`, `&&`, `|`, `;`, `&`, redirection or command substitution outside quotes,
    or a variable in a double-quoted word. An operator inside a word, as in `a|b` or `a>b`, may not be recognized.
    Raise `ValueError` for an unclosed quote.
    """
    words = shlex.split(text)
    unquoted = _QUOTED.sub(lambda quoted: "$x" if _QUOTED_VARIABLE.fullmatch(quoted[0]) else "x", text)
    return ["/bin/sh", "-c", text] if _SHELL_SYNTAX.search(unquoted) else words
