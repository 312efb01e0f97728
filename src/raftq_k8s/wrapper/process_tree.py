"""Starts and signals the COMMAND of `raftq run` and all of its descendants.

The watchdog adopts descendants whose parents exit (`PR_SET_CHILD_SUBREAPER`), whatever their process group or session.
They all remain its descendants, so COMMAND is completely gone when the watchdog's only child is its controller.
"""

import os
import signal
import subprocess
from collections.abc import Callable, Sequence

from raftq_k8s.util.processes import children, parent_of, process_ids

_SEARCHES = 5
"""Maximum number of times that one call of `signal_all` scans `/proc` for newly forked processes."""
_NOT_FOUND, _NOT_EXECUTABLE = 127, 126
"""The exit codes that a shell uses for a command that is missing or not executable."""


class ExecFailed(Exception):
    """COMMAND could not be started."""

    def __init__(self, code: int, reason: str) -> None:
        """Create the error. `code` is the exit code that a shell would use for this failure."""
        super().__init__(reason)
        self.code = code


class ProcessTree:
    def __init__(self, command: Sequence[str]) -> None:
        self._command = command
        self._process: subprocess.Popen[bytes] | None = None
        self.others: set[int] = set()
        """Process IDs of the watchdog's children that are not part of COMMAND, and must not be signalled with it."""

    @property
    def pid(self) -> int | None:
        return None if self._process is None else self._process.pid

    def start(self, environment: dict[str, str], prepare: Callable[[], None], output: int | None = None) -> None:
        """Start COMMAND, with `prepare` as its `preexec_fn`. Raise `ExecFailed` on failure.

        `output` is a file descriptor for COMMAND's standard output and error, which are otherwise inherited.
        """
        if os.getpid() not in process_ids():
            raise ExecFailed(_NOT_EXECUTABLE, f"{self._command[0]}: not started, because /proc is not mounted")
        try:
            self._process = subprocess.Popen(
                self._command,
                env={**os.environ, **environment},
                stdout=output,
                stderr=output,
                start_new_session=True,  # also creates a process group, which one signal can kill as a whole
                preexec_fn=prepare,
            )
        except OSError as error:
            code = _NOT_FOUND if isinstance(error, FileNotFoundError) else _NOT_EXECUTABLE
            raise ExecFailed(code, f"{self._command[0]}: {error.strerror}") from error

    def signal(self, number: int) -> None:
        """Send a signal to COMMAND, but not to its descendants."""
        if self._process is not None:
            _signal(os.kill, self._process.pid, number)

    def signal_all(self, *numbers: int) -> None:
        """Send the signals to COMMAND and all of its descendants.

        Up to `_SEARCHES` scans look for processes that are forked during the call. Later forks are missed.
        """
        family = {os.getpid()}
        for _ in range(_SEARCHES):
            known = len(family)
            for process in process_ids():
                if process not in family and process not in self.others and parent_of(process) in family:
                    family.add(process)
                    for number in numbers:
                        _signal(os.kill, process, number)
            if len(family) == known:
                return

    def kill(self) -> None:
        if self._process is not None:
            _signal(os.killpg, self._process.pid, signal.SIGKILL)  # atomic, so no group member can escape by forking
        self.signal_all(signal.SIGKILL)

    def reaped(self, code: int) -> None:
        """Record that COMMAND has been reaped.

        Its process ID must no longer be used, because the kernel may reuse it.
        """
        if self._process is not None:
            self._process.returncode = code
            self._process = None

    def is_empty(self) -> bool:
        return not children() - self.others


def _signal(send: Callable[[int, int], None], process: int, number: int) -> None:
    """Send a signal, ignoring the error if the process has exited or belongs to another user.

    A process that the watchdog may not kill keeps running, so the program's exit is not reported. If SIGKILL is denied
    and the watchdog is PID 1, the watchdog exits, which makes the kernel kill every process in the container.
    """
    try:
        send(process, number)
    except ProcessLookupError:
        pass
    except PermissionError:
        if number == signal.SIGKILL and os.getpid() == 1:
            os._exit(128 + signal.SIGKILL)
