"""The watchdog of `raftq run`: the process that starts COMMAND, and stops it when told to or when its lease expires.

The watchdog gets its orders from a *controller*, which is an agent or a process that talks to agents. The controller
may freeze or die at any moment, so the watchdog relies only on the deadlines in its orders and on its own clock. To
keep it from blocking, it has no threads and no event loop, and it runs as a script that loads only the standard library
and a few small modules of this package. It prints nothing, because a full pipe would block it. The controller prints
messages on its behalf.

An order to run contains the time at which COMMAND gets its stop signal and the time at which it is killed. Later
orders extend both deadlines. If the controller is frozen, dead or cut off from the cluster, no more orders arrive and
the deadlines pass. The watchdog then kills COMMAND and all of its descendants, which become children of the watchdog
when their parents exit. If the watchdog itself is killed, the kernel kills COMMAND and the controller. If only the
watchdog is frozen, nothing but the fencing token protects external systems.

The stop signal is SIGTERM, unless `--stop-signal` sets another. The watchdog sends it only to COMMAND, which must stop
its own workers, because a worker pool loses its work if the workers get the signal from elsewhere. Processes that
remain after COMMAND has exited then get SIGTERM. The exit is reported only when no process is left.

`wrapper/stop_signal.py` decides which signals shut down `raftq run`, and which are forwarded to COMMAND. To shut down,
the watchdog notifies the controller, which orders the stop. COMMAND then gets its stop signal, as it does when the
program moves elsewhere, so it needs only one signal handler. Also, a shell that got only the SIGINT of a Ctrl-C would
keep waiting for its child.

Orders and reports are JSON objects, one per packet on a socket pair. Times are milliseconds of CLOCK_BOOTTIME.

    {"start": N, "terminate_at": MS, "kill_at": MS, "environment": {…}}   run; repeating N extends the deadlines
    {…, "start_by": MS, "stop_timeout_ms": MS}                           run, with limits for a very long lease
    {"start": 0, "stop": M, "kill_at": MS}                               stop
    {"start": 0, "stop": M, "kill_at": MS, "extends": true}              stop; may also postpone the kill deadline
    {"start": N, "running": true}                                        report: running
    {"start": N, "running": false, "exit": CODE, "asked": BOOL}          report: exited; `asked` if told to stop
    {…, "error": "COMMAND: REASON"}                                      part of an exit report: a line for the log
    {…, "signalled": true}                                               part of an exit report: got the STOPSIGNAL
    {"start": 0, "stop": M}                                              report: nothing is running
"""

import contextlib
import json
import os
import select
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any, TypedDict

if __name__ == "__main__":  # when run as a script, the interpreter has only the standard library on its path
    sys.path.append(str(Path(__file__).parents[2]))

from raftq_k8s.util.boottime import boottime
from raftq_k8s.util.processes import adopt_orphans, die_with_parent
from raftq_k8s.wrapper.process_tree import ExecFailed, ProcessTree
from raftq_k8s.wrapper.signal_reader import SignalReader
from raftq_k8s.wrapper.stop_signal import FORWARDED_SIGNALS, Candidacy, SignalRules
from raftq_k8s.wrapper.watchdog_state import MIN_POLL_MS, Order, WatchdogState

PACKET_BYTES = 65536
_FINAL_KILL_MS = 1000.0
_MAX_REAPED = 1000
"""Maximum number of processes to reap at a time. The limit keeps a forking program from stalling the watchdog."""
_REPLACED_VARIABLE = "_RAFTQ_REPLACED"
"""Variable of the controller. It maps each of the controller's own variables to COMMAND's value or null, in JSON."""
_WENT_TO_BACKGROUND = (
    "exited with code 0, and its background processes were stopped. It must stay in the foreground: look for an "
    "option such as --foreground, or remove --detach, --daemon or &"
)
_WAS_KILLED = (
    "or its child processes did not stop in time, and were killed. On its stop signal (SIGTERM, unless --stop-signal "
    "sets another), the program must stop its children and start no new ones. If it needs more time to shut down, "
    "increase --stop-timeout (with --election) or the agent's application_stop_timeout_ms (without --election). If the "
    "agents were unreachable, --lease also limits the time that a singleton has to stop"
)


def drop_controller_environment() -> None:
    """Undo the controller's changes to `os.environ` in a subprocess, so that it has the environment of COMMAND."""
    for name, value in json.loads(os.environ.pop(_REPLACED_VARIABLE, "{}")).items():
        if value is None:
            os.environ.pop(name, None)
        else:
            os.environ[name] = value


class WatchdogReport(TypedDict, total=False):
    start: int
    stop: int
    running: bool
    exit: int
    asked: bool
    error: str
    signalled: bool


class WatchdogLink:
    """The controller's end of the socket to the watchdog. Its methods may raise `OSError`."""

    def __init__(self, connection: socket.socket) -> None:
        self.socket = connection

    def send(self, order: Mapping[str, object]) -> None:
        self.socket.send(json.dumps(order).encode())

    def receive(self) -> WatchdogReport | None:
        """Return the next report, or `None` if the watchdog has exited, and the program with it."""
        packet = self.socket.recv(PACKET_BYTES)
        return json.loads(packet) if packet else None


class Watchdog:
    def __init__(
        self,
        command: Sequence[str],
        controller: Sequence[str],
        controller_environment: Mapping[str, str],
        stop_signal: int = signal.SIGTERM,
        candidacy: Candidacy | None = None,
    ) -> None:
        """Start the controller, which is the subprocess that tells the watchdog when to run COMMAND.

        `controller` is its command line. The file descriptor of its socket is appended as the last argument.
        `controller_environment` has variables that only the controller gets, not COMMAND.
        `stop_signal` and `candidacy` are those of `SignalRules`.
        """
        self._state = WatchdogState()
        adopt_orphans()
        self._tree = ProcessTree(command)
        self._name = command[0]
        self._command_exit: int | None = None
        """Exit code of COMMAND. It is stored here until all of COMMAND's child processes have exited too."""
        self._advice: str | None = None
        """Pending warning that COMMAND had to be killed or left background processes behind."""
        self._controller_exit: int | None = None
        ignored = {number for number in FORWARDED_SIGNALS if signal.getsignal(number) == signal.SIG_IGN}
        if stop_signal != signal.SIGTERM:  # the option overrides a shell, which ignores SIGQUIT in background jobs
            ignored.discard(stop_signal)
        self._rules = SignalRules(stop_signal, candidacy, ignored)
        self._exits_after_command = False
        self._signals = _take_over_signals()
        self._orders: socket.socket | None
        self._orders, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        self._orders.setblocking(False)
        replaced = json.dumps({name: os.environ.get(name) for name in controller_environment})
        with theirs:
            self._controller = subprocess.Popen(
                [*controller, str(theirs.fileno())],
                env={**os.environ, **controller_environment, _REPLACED_VARIABLE: replaced},
                pass_fds=[theirs.fileno()],
                # So that a Ctrl-C reaches it only through the watchdog, and not also from the terminal.
                process_group=0,
                preexec_fn=self._prepare_child(),
            )
        self._tree.others.add(self._controller.pid)

    def _prepare_child(self) -> Callable[[], None]:
        """Return a `preexec_fn` that makes the child die with the watchdog.

        The child also ignores the signals that were ignored when `raftq run` started, and blocks none.
        """
        die = die_with_parent(os.getpid())

        def prepare() -> None:
            for number in FORWARDED_SIGNALS:
                signal.signal(number, signal.SIG_IGN if number in self._rules.ignored else signal.SIG_DFL)
            signal.pthread_sigmask(signal.SIG_SETMASK, ())
            die()

        return prepare

    def run(self) -> int:
        """Run until both the controller and COMMAND have exited, and return the controller's exit code."""
        try:
            return self._run()
        except BaseException:  # once the watchdog is gone, nothing would stop the remaining processes
            self._kill_all()
            raise

    def _run(self) -> int:
        while True:
            self._reap()
            self._act()
            if self._controller_exit is not None and not self._state.running:
                return self._controller_exit
            self._receive(self._state.poll_timeout_ms(boottime()))
            self._handle_signals()

    def _kill_all(self) -> None:
        deadline = boottime() + _FINAL_KILL_MS
        while boottime() < deadline:
            self._tree.kill()
            with contextlib.suppress(ChildProcessError):
                for _ in range(_MAX_REAPED):
                    os.waitpid(-1, os.WNOHANG)
            if self._tree.is_empty():
                return
            time.sleep(MIN_POLL_MS / 1000)

    def _receive(self, timeout_ms: float) -> None:
        poll = select.poll()
        poll.register(self._signals, select.POLLIN)
        if self._orders is not None:
            poll.register(self._orders, select.POLLIN)
        poll.poll(timeout_ms)
        while self._orders is not None:
            try:
                packet = self._orders.recv(PACKET_BYTES)
            except BlockingIOError:
                return
            except OSError:
                packet = b""
            if packet:
                self._apply(json.loads(packet))
            else:
                self._orders = None
                self._state.lose_controller(boottime())

    def _apply(self, order: dict[str, Any]) -> None:
        fields = {"terminate_at": 0.0, "environment": {}, **order}  # an order to stop has neither
        self._state.apply_order(Order(**{name: fields[name] for name in Order._fields if name in fields}))
        if not order["start"] and not self._state.running:
            self._report({"start": 0, "stop": order["stop"]})

    def _handle_signals(self) -> None:
        for received in self._signals.read():
            effect = self._rules.effect(received, runs=bool(self._state.running), is_stopping=self._state.asked)
            self._exits_after_command |= effect.exit_after_command
            if effect.forward:
                self._tree.signal(received.number)
            if effect.shut_down:
                self._shut_down()

    def _shut_down(self) -> None:
        """Tell the controller to stop COMMAND and exit."""
        if self._controller_exit is None:
            os.kill(self._controller.pid, signal.SIGTERM)  # not reaped yet, so its PID cannot have been reused

    def _reap(self) -> None:
        """Reap the children that have exited, including adopted orphans."""
        for _ in range(_MAX_REAPED):
            try:
                pid, status = os.waitpid(-1, os.WNOHANG)
            except ChildProcessError:
                return
            if not pid:
                return
            code = os.waitstatus_to_exitcode(status)
            if pid == self._controller.pid:
                self._controller_exit = _shell_exit_code(code)
                self._controller.returncode = code
                self._tree.others.discard(pid)
                self._state.lose_controller(boottime())
            elif pid == self._tree.pid:
                self._tree.reaped(code)
                self._command_exit = _shell_exit_code(code)
                self._state.command_exited(boottime())

    def _act(self) -> None:
        if self._command_exit is not None and self._tree.is_empty():
            details = {"error": f"{self._name} {self._advice}"} if self._advice else {}
            self._ended(self._command_exit, **details)
        match self._state.next_action(boottime()):
            case "start":
                order = self._state.started()
                try:
                    self._tree.start(order.environment, self._prepare_child())
                except ExecFailed as failure:
                    self._ended(failure.code, error=str(failure))
                else:
                    self._report({"start": order.start, "running": True})
            case "terminate":
                self._state.mark_terminated()
                if self._command_exit is None:
                    self._tree.signal(self._rules.stop_signal)
                    self._tree.signal(signal.SIGCONT)
                else:
                    if self._command_exit == 0 and not (self._state.asked or self._exits_after_command):
                        self._advice = _WENT_TO_BACKGROUND
                    self._tree.signal_all(signal.SIGTERM, signal.SIGCONT)
            case "kill":
                self._state.mark_killed()
                if self._state.asked:
                    self._advice = _WAS_KILLED
                self._tree.kill()
            case _:
                pass

    def _ended(self, code: int, **details: str) -> None:
        self._command_exit = self._advice = None
        start, asked = self._state.ended()
        report = {"start": start, "running": False, "exit": code, "asked": asked, **details}
        if self._exits_after_command:
            report["signalled"] = True
            self._shut_down()  # before the report, after which the controller would rejoin the election
        self._report(report)

    def _report(self, report: dict[str, Any]) -> None:
        if self._orders is not None:
            with contextlib.suppress(OSError):  # the controller is frozen, and will repeat its order
                self._orders.send(json.dumps(report).encode())


def _take_over_signals() -> SignalReader:
    """Start to receive signals, including those that `command.py` kept pending during the exec."""
    # An inherited SIG_IGN for SIGCHLD would discard exit codes, and a suspended watchdog could not stop COMMAND.
    for number in (signal.SIGCHLD, signal.SIGTTIN, signal.SIGTTOU):
        signal.signal(number, lambda number, frame: None)
    return SignalReader({*FORWARDED_SIGNALS, signal.SIGCHLD})


def _shell_exit_code(code: int) -> int:
    return 128 - code if code < 0 else code


if __name__ == "__main__":
    _arguments = json.loads(sys.argv[1])
    sys.exit(Watchdog(**_arguments).run())
