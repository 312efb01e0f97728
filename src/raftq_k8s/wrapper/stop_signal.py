"""Decides what a signal means to `raftq run`: a request to shut down, or a message for COMMAND. It does no I/O.

The container runtime stops a container by sending the image's STOPSIGNAL to PID 1. That is SIGQUIT for nginx and
php-fpm, SIGWINCH for Apache and SIGUSR1 for HAProxy. Other programs use the same signals to reload or to write a thread
dump, and `raftq run` cannot read the configuration of its image. The rules are:

1. SIGTERM, SIGINT and the signal of `--stop-signal` shut down `raftq run`. A terminal's resize never does.
2. All other signals are forwarded to COMMAND. So are SIGTERM and SIGINT if they were ignored when `raftq run` started
   (with `&` in a script): COMMAND starts with them ignored, but may install handlers for them.
3. In a pod, a signal from outside the container is probably the STOPSIGNAL, because Kubernetes sends no other, and
   `kubectl exec` runs inside. After such a signal, a candidate of an election exits as soon as COMMAND is not running.
   If the guess is wrong, the kubelet restarts a standby, and no program is interrupted.
4. Outside a pod, the sender says nothing (`docker kill` also reloads), and nothing may restart `raftq run`. There, only
   SIGQUIT makes a standby exit, as it does with most programs.

Rules 3 and 4 apply only with `--election`. In the other modes, a wrong guess could stop a member of the Raft cluster.
"""

import signal
from collections.abc import Collection
from typing import Literal, NamedTuple

from raftq_k8s.util.text_input import trim

_OWN_SIGNALS = {
    *(signal.SIGCHLD, signal.SIGKILL, signal.SIGSTOP, signal.SIGTTIN, signal.SIGTTOU),
    *(signal.SIGILL, signal.SIGTRAP, signal.SIGABRT, signal.SIGBUS, signal.SIGFPE, signal.SIGSEGV, signal.SIGSYS),
    *(signal.SIGPIPE, signal.SIGXCPU, signal.SIGXFSZ),
}
"""Signals that concern the watchdog process itself, and are never forwarded to COMMAND."""
FORWARDED_SIGNALS = signal.valid_signals() - _OWN_SIGNALS
_POSSIBLE_STOP_SIGNALS = FORWARDED_SIGNALS - {signal.SIGCONT, signal.SIGTSTP}

Sender = Literal["inside", "outside", "kernel"]
"""Origin of a signal: a process inside or outside this PID namespace, or the kernel, which includes a terminal."""
Candidacy = Literal["pod", "machine"]
"""Where a candidate of an election runs: as PID 1 of a container in a pod, or anywhere else."""


class ReceivedSignal(NamedTuple):
    number: int
    sender: Sender


class SignalEffect(NamedTuple):
    forward: bool = False
    """Whether to send the signal to COMMAND, if it is running."""
    shut_down: bool = False
    """Whether to stop COMMAND and exit."""
    exit_after_command: bool = False
    """Whether to exit when COMMAND has stopped for any reason, instead of becoming a standby."""


class SignalRules(NamedTuple):
    stop_signal: int = signal.SIGTERM
    candidacy: Candidacy | None = None
    """`None` without `--election`."""
    ignored: Collection[int] = ()
    """Signals that were ignored when `raftq run` started, and that COMMAND ignores too."""

    def effect(self, received: ReceivedSignal, *, runs: bool, is_stopping: bool) -> SignalEffect:
        """Decide what to do about a signal. `is_stopping` says whether COMMAND has already been asked to stop."""
        number, sender = received
        if number == signal.SIGWINCH and sender == "kernel":
            return SignalEffect(forward=number != self.stop_signal)
        if number in {signal.SIGTERM, signal.SIGINT, self.stop_signal} and number not in self.ignored:
            # Forward a second Ctrl-C, but not a second stop signal, on which many programs exit immediately.
            is_second_interrupt = is_stopping and number == signal.SIGINT and number != self.stop_signal
            return SignalEffect(forward=is_second_interrupt, shut_down=True)
        if self.candidacy == "pod" and sender == "outside" and number in _POSSIBLE_STOP_SIGNALS:
            return SignalEffect(forward=True, shut_down=not runs, exit_after_command=True)
        is_quit = self.candidacy == "machine" and number == signal.SIGQUIT and number not in self.ignored
        return SignalEffect(forward=number in FORWARDED_SIGNALS, shut_down=is_quit and not runs)


def parse_stop_signal(text: str) -> int:
    """Return the number of a signal such as `SIGQUIT`, `quit`, `3` or `SIGRTMIN+3`. An empty text means SIGTERM.

    Raise `ValueError` if the signal is unknown or cannot serve as a stop signal. Works only on Linux.
    """
    numbers = {name.removeprefix("SIG"): int(number) for name, number in signal.Signals.__members__.items()}
    numbers |= {str(int(number)): int(number) for number in signal.valid_signals()}
    first, last = numbers["RTMIN"], numbers["RTMAX"]
    for offset in range(last - first + 1):
        numbers |= {f"RTMIN+{offset}": first + offset, f"RTMAX-{offset}": last - offset}
    number = numbers.get((trim(text).upper() or "TERM").removeprefix("SIG"))
    if number is None:
        raise ValueError(f"{text!r} is not a signal: use a name such as SIGQUIT or QUIT, or a number such as 3")
    if number not in _POSSIBLE_STOP_SIGNALS:
        raise ValueError(
            f"{text!r} cannot be the stop signal, because it is reserved for faults and process control: use the "
            "signal on which COMMAND shuts down gracefully, such as SIGTERM or SIGQUIT"
        )
    return number
