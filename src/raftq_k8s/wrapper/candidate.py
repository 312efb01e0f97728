"""The candidate process of `raftq run --election`, which tells the watchdog when to run the program.

`wrapper/election_client.py` decides which requests and orders to send, and this process does the I/O. It sends one
request at a time on a single connection (`wrapper/agents.py`), and an agent may delay its response until there is news.
"""

import contextlib
import json
import math
import os
import select
import signal
import socket
import sys
import time
from collections.abc import Callable
from functools import partial
from os import urandom
from pathlib import Path
from types import FrameType
from typing import Any

from raftq_k8s.util import nonblocking_output
from raftq_k8s.util.agent_address import authorization, parse_address, uses_tls
from raftq_k8s.util.boottime import boottime
from raftq_k8s.util.late_imports import CODECS, preload
from raftq_k8s.wrapper.agent_connection import load_tls
from raftq_k8s.wrapper.agents import AgentsClient, AgentUnavailable, ElectionRequestRefused
from raftq_k8s.wrapper.container import container_of_watchdog, find_termination_log
from raftq_k8s.wrapper.election_client import CandidateState, ElectionRequest
from raftq_k8s.wrapper.health_record import Health, Verdict
from raftq_k8s.wrapper.image_variables import variables_for_command
from raftq_k8s.wrapper.pod_identity import describe_place, find_projected_token
from raftq_k8s.wrapper.pod_readiness import PodReadiness
from raftq_k8s.wrapper.probes import Probes, parse_probes, probes_of_health_check
from raftq_k8s.wrapper.program_health import HealthWatch
from raftq_k8s.wrapper.request_schedule import REPORT_MS, RETRY_MS, RequestSchedule
from raftq_k8s.wrapper.termination_log import TerminationLog
from raftq_k8s.wrapper.watchdog import WatchdogLink, WatchdogReport

_KEEPS_REPORT_MS = 600_000.0
"""Milliseconds for which `raftq run --on-outage keep` retries reporting the program's exit before it gives up.

The time is long because without the report, a standby may have to wait for an operator. In a terminating pod, the
kubelet usually kills the process much earlier.
"""
_REPORTS_ON = (
    "the program has exited, but no agent has acknowledged the exit yet; retrying. If no attempt succeeds, run raftq "
    "elections release NAME to let a standby start. With a kubeconfig, run raftq --namespace AGENTS_NAMESPACE "
    "elections release NAME"
)
_SHORT_MS = 10_000.0
"""Run time in milliseconds below which a program's exit is logged with a troubleshooting hint."""
_WHY_IT_ENDED = {
    0: "The program must stay in the foreground: when it exits, its background processes are killed. If it is meant to "
    "finish, use a CronJob instead",
    126: "This exit code usually means that a file could not be executed: check the program's output",
    127: "This exit code usually means that a command is missing from the image: check the program's output",
}
_WHY_NOT_EXECUTED = {
    "No such file or directory": "its interpreter (the #! line of a script) or dynamic loader is probably missing",
    "Exec format error": "it was built for another CPU architecture, or is a script that does not start with a #! line",
}


class RunCandidate:
    def __init__(
        self,
        state: CandidateState,
        agents: AgentsClient,
        watchdog: socket.socket,
        probes: Probes | None = None,
        termination_log: TerminationLog | None = None,
        readiness: PodReadiness | None = None,
    ) -> None:
        """Create the main loop of a `raftq run --election` candidate.

        Pass `termination_log` only if the program cannot outlive this container. `readiness` belongs to
        `state.trial`, and needs `probes`, which may be empty.
        """
        self._state = state
        self._schedule = RequestSchedule(state)
        self._agents = agents
        self._watchdog = WatchdogLink(watchdog)
        self._termination_log = termination_log
        self._request: ElectionRequest | None = None
        """The request that has been sent and not yet answered, if any."""
        self._answers = watchdog
        """Socket on which the response to the pending request arrives. The watchdog's socket if none is pending."""
        self._asked_at = 0.0
        self._answer_by = 0.0
        """Time at which the pending request times out. The time that it took to connect does not count."""
        self._cluster: str | None = None
        """ID of the cluster that last answered a request, if any has named one."""
        self._last_message = ""
        self._problems: set[str] = set()
        """Problems that have been logged since the latest status message."""
        self._exit_code = 0
        self._exit_by = math.inf
        """Deadline for reporting the program's exit to the agents. At this time, the process gives up and exits."""
        self._is_ending = False
        self._started_at = 0.0
        """Time at which the watchdog last reported that it had started the program."""
        self._probes = probes
        self._readiness = readiness
        self._health: HealthWatch | None = None
        """The background health checker. It exists only while a program with probes should be running."""
        self._probe_failure = ""
        """Latest failure of a probe that was logged."""
        self._signals, self._signal_writer = socket.socketpair()

    def run(self) -> int:
        """Take part in the election, and return the exit code for `raftq run`.

        Return after the program exits on its own or fails its health check, or after SIGTERM.
        """
        self._signal_writer.setblocking(False)
        signal.set_wakeup_fd(self._signal_writer.fileno())
        signal.signal(signal.SIGTERM, self._end)
        while not (self._is_ending and (self._state.is_released or boottime() >= self._exit_by)):
            now = boottime()
            request = self._state.next_request(now)
            if self._request is None and request is not None and now >= self._schedule.due_at:
                self._send(request, now)
            else:
                self._wait(now)
        return self._exit_code

    def _end(self, number: int, frame: FrameType | None) -> None:
        self._is_ending = True

    def _wait(self, now: float) -> None:
        """Wait for the next event and handle it: an agent's response, a watchdog message, a signal or a timeout."""
        if self._health is not None and not self._is_ending:
            self._judge_health(self._health.verdict, now)
        if self._is_ending:
            self._change(lambda: self._state.end(now))
            if not self._state.may_run:
                report_ms = _KEEPS_REPORT_MS if self._state.keeps else REPORT_MS
                self._exit_by = min(self._exit_by, now + report_ms)
        due_at = self._schedule.due_at if self._request is None else max(now, self._answer_by)
        if self._request is None and due_at <= now:
            due_at = now + RETRY_MS[-1]
        sockets = {self._watchdog.socket, self._signals, self._answers}
        ready, _, _ = select.select(sockets, [], [], max(0.0, min(due_at, self._exit_by) - now) / 1000)
        if self._signals in ready:
            self._signals.recv(4096)
        if self._watchdog.socket in ready:
            self._receive_report()
        if self._request is not None and self._answers in ready:
            self._receive_answer()
        if self._request is not None and boottime() >= self._answer_by:
            self._forget_request()
            self._failed(self._agents.timed_out())

    # --------------------------------------------------------------------------------------------------------- requests

    def _send(self, request: ElectionRequest, now: float) -> None:
        try:
            self._answers = self._agents.send(request, urgent=self._is_urgent)
        except AgentUnavailable as error:
            self._failed(error)
        except ElectionRequestRefused as error:
            self._refused(request, error)
        else:
            self._request, self._asked_at = request, now
            self._answer_by = boottime() + request.timeout_ms

    def _receive_answer(self) -> None:
        request = self._request
        assert request is not None
        try:
            if not self._agents.has_response():
                return
            answer = self._agents.receive()
        except AgentUnavailable as error:
            self._forget_request()
            self._failed(error)
        except ElectionRequestRefused as error:
            self._forget_request()
            self._refused(request, error)
        else:
            self._forget_request()
            self._note_cluster(self._agents.cluster)
            self._change(lambda: self._schedule.answered(request, answer, self._asked_at, boottime()))
            if not self._is_ending:
                self._log(self._state.doing)

    def _note_cluster(self, cluster: str | None) -> None:
        if cluster is not None and self._cluster not in (None, cluster):
            self._log_problem(
                f"the agents' cluster ID has changed from {self._cluster} to {cluster}. This is expected after a "
                "recovery, restore or reinstallation. Otherwise, check that --server leads to only one raftq cluster"
            )
        self._cluster = cluster or self._cluster

    def _forget_request(self) -> None:
        self._request = None
        self._answers = self._watchdog.socket

    def _failed(self, error: AgentUnavailable) -> None:
        if self._agents.begins_round:
            self._schedule.round_failed(boottime())
            if self._schedule.is_outage:
                self._log_problem(f"{error}; retrying")
            if self._is_urgent and (self._state.keeps or not self._state.may_run):
                self._agents.search()  # the agents that have declined may no longer be those behind `--server`
            if self._state.keeps and self._is_ending and not (self._state.may_run or self._state.is_released):
                self._log_problem(_REPORTS_ON)

    def _refused(self, request: ElectionRequest, error: ElectionRequestRefused) -> None:
        if self._schedule.settles_report(request, error.status, boottime()):
            return
        self._log_problem(f"{error}; retrying")
        chance = urandom(1)[0] / 255
        self._schedule.refused(boottime(), error.retry_after_ms, chance, ends_round=self._agents.begins_round)

    def _log(self, message: str) -> None:
        """Log a status message. A repeated message is skipped, unless a problem has been logged in between."""
        if message != self._last_message or self._problems:
            print(f"raftq run: {message}", file=sys.stderr, flush=True)
        self._last_message = message
        self._problems.clear()

    def _log_problem(self, message: str) -> None:
        """Log a problem once. The same problem is logged again only after a status message."""
        if message not in self._problems:
            print(f"raftq run: {message}", file=sys.stderr, flush=True)
        self._problems.add(message)

    # ---------------------------------------------------------------------------------------------------------- program

    @property
    def _is_urgent(self) -> bool:
        """Whether blocking DNS lookups must be avoided."""
        return self._state.may_run or self._is_ending

    def _change(self, change: Callable[[], None]) -> None:
        """Apply `change` to the wrapper's state, and pass the result on to everything that depends on that state."""
        change()
        if self._termination_log is not None:
            self._termination_log.name_start(self._state.unreported_key)  # must be written before the program starts
        if self._readiness is not None:
            self._readiness.publish()  # likewise, because a program that crashes at once must use up its trial
        if (order := self._state.order()) is not None:
            self._watchdog.send(order)
        self._follow_health()
        if self._request is not None and self._state.next_request(self._asked_at) != self._request:
            self._agents.drop()
            self._forget_request()

    def _follow_health(self) -> None:
        """Start the health checker when the program starts, and stop it when the program is told to stop."""
        if self._health is not None and not self._state.is_wanted:
            self._health.end()
            self._health = None
        elif self._health is None and self._probes is not None and self._state.is_wanted:
            self._health = HealthWatch(self._probes, self._interrupt_wait, variables_for_command())

    def _judge_health(self, verdict: Verdict, now: float) -> None:
        if (reason := verdict.reason) and reason != self._probe_failure:
            state = "not ready yet" if verdict.health in (Health.STARTING, Health.WAITING) else "failing a probe"
            print(f"raftq run: the program is {state}: {reason}", file=sys.stderr, flush=True)
        self._probe_failure = reason
        if self._readiness is not None:
            self._readiness.trial.observe(verdict.health, now, is_failing=verdict.is_failing)
            self._readiness.publish()
        # While the agents are unreachable, no other pod could take over, and the same outage may fail the probe.
        if not self._schedule.failed_rounds and verdict.problem is not None:
            self._log_problem(f"stopping the program so that a standby can run it, because {verdict.problem}")
            self._is_ending = True
            self._exit_code = 1

    def _interrupt_wait(self) -> None:
        """Interrupt the current `_wait`. This may be called from other threads."""
        with contextlib.suppress(BlockingIOError):  # a full buffer already wakes the reader
            self._signal_writer.send(b"\0")

    def _receive_report(self) -> None:
        if (report := self._watchdog.receive()) is None:
            sys.exit(1)
        if not self._state.ends_start(report):
            if report.get("running"):
                self._started_at = boottime()
            return
        has_exited = report["start"] != 0 and not report["asked"]
        if has_exited or "error" in report:
            self._log_exit(report)
        if self._state.is_wanted and not has_exited:
            self._log("stopped the program because no agent renewed its lease in time; rejoining the election")
        was_unhealthy = self._exit_code != 0
        has_crashed = has_exited and bool(report.get("exit")) and not report.get("signalled")
        self._is_ending = self._is_ending or has_exited
        if self._is_ending:
            self._exit_code = report.get("exit", 0) or self._exit_code  # an unhealthy program's exit code 0 becomes 1
        self._change(partial(self._schedule.ended, failed=was_unhealthy or has_crashed))

    def _log_exit(self, report: WatchdogReport) -> None:
        """Log the program's exit. Add a hint if it failed to start, or exited on its own within 10 seconds."""
        ran_ms = boottime() - self._started_at
        if "error" in report:
            reason = next((why for known, why in _WHY_NOT_EXECUTED.items() if known in report["error"]), "")
            message = f"{report['error']}{reason and ': '}{reason}"
        else:
            message = f"the program exited with code {report['exit']} after {ran_ms / 1000:.1f} s"
            if ran_ms < _SHORT_MS and not report.get("signalled"):
                message += f". {_WHY_IT_ENDED.get(report['exit'], 'Check its output for the cause')}"
        print(f"raftq run: {message}", file=sys.stderr, flush=True)


def _probes_of(options: dict[str, Any]) -> Probes | None:
    if options["health_check"]:
        return probes_of_health_check(options["health_check"])
    if options["probes"]:
        return parse_probes(options["probes"])
    return Probes() if options["readiness_port"] else None


def main() -> int:
    preload(*CODECS)
    nonblocking_output.install()
    options = json.loads(sys.argv[1])
    addresses = [parse_address(each) for each in options["servers"]]
    try:
        tls = load_tls(options.get("ca_file")) if uses_tls(options["servers"]) else None
    except ValueError as error:
        print(f"raftq run: --server: {error}", file=sys.stderr)
        return 2
    readiness = None
    probes = _probes_of(options)
    patience_ms = 1000 * probes.patience_s if probes else 0.0
    if port := options["readiness_port"]:
        try:
            readiness = PodReadiness.start(port, options["trial_ms"], patience_ms, container_of_watchdog())
        except OSError as error:
            problem = f"cannot listen on port {port} ({os.strerror(error.errno or 0)}): choose another port"
            print(f"raftq run: --readiness-port: {problem}", file=sys.stderr)
            return 2
    key = urandom(16).hex()
    trial = None if readiness is None else readiness.trial
    lease_ms, stop_timeout_ms = options["lease_ms"], options["stop_timeout_ms"]
    place = describe_place(container_of_watchdog() or "")
    state = CandidateState(place, key, lease_ms, stop_timeout_ms, time.time(), variables_for_command(), trial)
    authorize = partial(authorization, Path(options["token_file"]) if options["token_file"] else find_projected_token())
    agents = AgentsClient(addresses, options["election"], authorize, connect_ms=state.connect_timeout_ms, tls=tls)
    log_file = find_termination_log() if container_of_watchdog() else None
    termination_log = None if log_file is None else TerminationLog(log_file)
    watchdog = socket.socket(fileno=int(sys.argv[2]))
    return RunCandidate(state, agents, watchdog, probes, termination_log, readiness).run()


if __name__ == "__main__":
    sys.exit(main())
