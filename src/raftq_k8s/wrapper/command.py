"""Entry point of `raftq run -- COMMAND`, which runs a program in only one place at a time.

This process becomes the watchdog (`wrapper/watchdog.py`), which starts and stops the program. The watchdog first starts
a controller process, from which it takes its orders. The options determine which controller that is:

- with `--election`, a candidate in a singleton's election (`wrapper/candidate.py`);
- with `--server` alone, a process that polls an existing agent (`wrapper/sidecar_client.py`);
- with neither, an agent that is itself a member of the cluster.
"""

import argparse
import json
import math
import os
import shutil
import signal
import sys
from collections.abc import Mapping, Sequence
from functools import partial
from importlib.util import find_spec
from pathlib import Path
from typing import NoReturn

from raftq_k8s.util.agent_address import parse_address, split_addresses, uses_tls, with_scheme
from raftq_k8s.util.nonblocking_output import print_unless_full
from raftq_k8s.util.run_options import RUN_OPTIONS
from raftq_k8s.util.text_input import suggest, trim
from raftq_k8s.wrapper import image_variables, watchdog
from raftq_k8s.wrapper.container import IDENTITY_VARIABLE, claim_container
from raftq_k8s.wrapper.election_client import DEFAULT_LEASE_S, KEEPS_MS, LEASE_RANGE_S, check_election_name
from raftq_k8s.wrapper.probes import FIRST_TRIES, INTERVAL_S, TRIES, parse_probes, probes_of_health_check
from raftq_k8s.wrapper.stop_signal import Candidacy, parse_stop_signal
from raftq_k8s.wrapper.trial import DEFAULT_TRIAL_S, TRIAL_RANGE_S

_NOT_FOUND, _NOT_EXECUTABLE = 127, 126
_INTERPRETER = [sys.executable, *(["-I"] if sys.flags.isolated else [])]
"""Command that starts this Python interpreter.

The interpreter that is copied into a user's image runs in isolated mode, because the image's `PYTHON*` variables are
meant for a different interpreter.
"""
_USAGE = """raftq run [--SETTING VALUE]… [--stop-signal NAME] -- COMMAND
       raftq run --election NAME [--server URL]… [--token-file FILE]
                 [--ca-file FILE] [--lease SECONDS | --on-outage keep]
                 [--stop-signal NAME] [--stop-timeout SECONDS]
                 [--health-check URL | --probes JSON]
                 [--readiness-port PORT [--trial SECONDS]] -- COMMAND
       raftq run --server URL [--token-file FILE] [--ca-file FILE]
                 [--stop-signal NAME] -- COMMAND"""
_ON_OUTAGE = ("stop", "keep")
_DEFAULT_SERVER = "http://127.0.0.1:7480"


def main(arguments: Sequence[str]) -> int:
    """Parse the arguments, and replace this process with the watchdog process, which starts and stops COMMAND.

    Return an exit code only if nothing was run: 0 for `--help`, 2 for invalid arguments, and 126 or 127 for a command
    that cannot be executed.
    """
    _open_standard_streams()
    variables = image_variables.take_hidden()
    own, command = list(arguments), []
    if "--" in own:
        separator = own.index("--")
        own, command = own[:separator], own[separator + 1 :]
    if not command:
        if {"-h", "--help"} & set(own) or not own:
            print(_HELP)
            return 0 if own else 2
        print("raftq run: COMMAND is missing: use raftq run OPTIONS -- COMMAND ARGUMENTS", file=sys.stderr)
        return 2
    if shutil.which(command[0]) is None:
        code, problem = _explain_missing(command[0])
        print(f"raftq run: {command[0]}: {problem}", file=sys.stderr)
        return code
    container = claim_container()  # must happen before any step that waits for another instance to exit
    stop_signal, own = _take_stop_signal(own)
    candidacy: Candidacy | None = None
    options = {word.partition("=")[0] for word in own}
    if "--election" in options:
        controller = _candidate_command(own)
        if (escapes := _find_escapes()) is not None:
            print(f"raftq run: {escapes}", file=sys.stderr)
            return 2
        candidacy = "pod" if _is_in_pod() else "machine"
    elif "--server" in options:
        controller = _sidecar_client_command(own)
    elif find_spec("raftq_k8s.agent") is None:  # the image's folder `/raftq` has only the wrapper
        hint = next(filter(None, (suggest(word, ("--election", "--server")) for word in own if word[:1] == "-")), "")
        _Parser().error(f"--election or --server is required, because this copy of raftq has no agent{hint}")
    else:
        controller = [*_INTERPRETER, "-m", "raftq_k8s.cli.main", "agent", *own, "--application-watchdog"]
    return _become_watchdog(command, controller, container, variables, stop_signal, candidacy)


def _explain_missing(program: str) -> tuple[int, str]:
    """Return the exit code and the error message for a program that cannot be executed."""
    if program.startswith("-"):
        return 2, "expected COMMAND after --, but found an option: put the options of raftq run before --"
    path = Path(program)
    if "/" in program and path.is_dir():
        return _NOT_EXECUTABLE, "this is a directory: specify the path of the executable"
    if "/" in program and path.exists():
        return _NOT_EXECUTABLE, "not executable: run chmod +x on it in the image, or put its interpreter before it"
    return _NOT_FOUND, (
        "command not found. To run the image's default command, put its ENTRYPOINT and then its CMD after --"
    )


class _Parser(argparse.ArgumentParser):
    """An argument parser that reports errors in a single line, which suits the log of a pod."""

    def __init__(self) -> None:
        super().__init__(prog="raftq run", add_help=False, allow_abbrev=False)

    def error(self, message: str) -> NoReturn:
        hint = ""
        if message.startswith("unrecognized arguments: "):
            word = message.split()[2].partition("=")[0]
            if word in RUN_OPTIONS:  # only the mode without `--election` rejects any of them
                message = f"{word} requires --election"
            else:
                hint = f"{suggest(word, RUN_OPTIONS)}; COMMAND and its arguments belong after --"
        self.exit(2, f"raftq run: {message}{hint} (see raftq run --help)\n")


def _open_standard_streams() -> None:
    """Open `/dev/null` for each of stdin, stdout and stderr that is closed.

    Otherwise a socket could get that file descriptor.
    """
    for descriptor in range(3):
        try:
            os.fstat(descriptor)
        except OSError:
            os.set_inheritable(os.open(os.devnull, os.O_RDWR), True)  # `open` returns the lowest free descriptor
    sys.stdout = sys.stdout or os.fdopen(1, "w")
    sys.stderr = sys.stderr or os.fdopen(2, "w")


def _take_stop_signal(own: list[str]) -> tuple[int, list[str]]:
    """Parse `--stop-signal`, which all modes accept. Return the signal's number and the other arguments."""
    parser = _Parser()
    parser.add_argument("--stop-signal", default="")
    options, others = parser.parse_known_args(own)
    try:
        return parse_stop_signal(options.stop_signal), others
    except ValueError as error:
        parser.error(f"--stop-signal: {error}")


def _candidate_command(own: list[str]) -> list[str]:
    parser = _Parser()
    parser.add_argument("--election", action="append", type=_parse_name)
    parser.add_argument("--server", action="append")
    parser.add_argument("--token-file", default=os.environ.get("RAFTQ_TOKEN_FILE", ""))
    parser.add_argument("--ca-file", default=os.environ.get("RAFTQ_CA_FILE", ""))
    parser.add_argument("--lease", type=partial(_parse_seconds_within, LEASE_RANGE_S))
    parser.add_argument("--on-outage", type=_parse_on_outage, default=_ON_OUTAGE[0])
    parser.add_argument("--stop-timeout", type=_parse_seconds, default=30.0)
    parser.add_argument("--health-check", default="")
    parser.add_argument("--probes", default="")
    parser.add_argument("--readiness-port", type=_parse_port)
    parser.add_argument("--trial", type=partial(_parse_seconds_within, TRIAL_RANGE_S))
    options = parser.parse_args(own)
    if len(options.election) > 1:
        parser.error("--election can be given only once")
    if options.on_outage == "keep" and options.lease is not None:
        parser.error("--lease cannot be combined with --on-outage keep, whose lease never expires: remove one of them")
    if options.trial is not None and options.readiness_port is None:
        parser.error("--trial needs --readiness-port, because the pod's readiness reports the outcome of the trial")
    if trim(options.health_check) and trim(options.probes):
        parser.error("--health-check cannot be combined with --probes: add the check to --probes as livenessProbe")
    given = " ".join(options.server or [os.environ.get("RAFTQ_SERVER", "")])
    servers = split_addresses(given) or [_DEFAULT_SERVER]
    try:
        for each in servers:
            parse_address(each)
        servers = [with_scheme(each, has_ca=bool(trim(options.ca_file))) for each in servers]
        uses_tls(servers)
    except ValueError as error:
        parser.error(f"--server: {error}")
    for option, text, parse in (
        ("--health-check", options.health_check, probes_of_health_check),
        ("--probes", options.probes, parse_probes),
    ):
        try:
            if trim(text):
                parse(text)
        except ValueError as error:
            parser.error(f"{option}: {error}")
    lease_s = options.lease or DEFAULT_LEASE_S
    candidate = {
        "election": options.election[0],
        "servers": servers,
        "token_file": trim(options.token_file),
        "ca_file": trim(options.ca_file),
        "lease_ms": KEEPS_MS if options.on_outage == "keep" else round(lease_s * 1000),
        "stop_timeout_ms": options.stop_timeout * 1000,
        "health_check": trim(options.health_check),
        "probes": trim(options.probes),
        "readiness_port": options.readiness_port,
        "trial_ms": (options.trial or DEFAULT_TRIAL_S) * 1000,
    }
    return [*_INTERPRETER, "-m", "raftq_k8s.wrapper.candidate", json.dumps(candidate)]


def _parse_name(text: str) -> str:
    try:
        return check_election_name(trim(text))
    except ValueError as error:
        raise argparse.ArgumentTypeError(str(error)) from None


def _parse_seconds(text: str) -> float:
    try:
        seconds = float(trim(text).removesuffix("s"))
    except ValueError:
        seconds = math.nan
    if not 0 <= seconds < math.inf:
        raise argparse.ArgumentTypeError(f"{text!r} is not a number of seconds")
    return seconds


def _parse_port(text: str) -> int:
    if not (trim(text).isdecimal() and len(trim(text)) <= 5 and 0 < int(trim(text)) < 1 << 16):
        raise argparse.ArgumentTypeError(f"{text!r} is not a port number from 1 to 65535")
    return int(trim(text))


def _parse_seconds_within(limits: tuple[float, float], text: str) -> float:
    seconds = _parse_seconds(text)
    shortest, longest = limits
    if not shortest <= seconds <= longest:
        raise argparse.ArgumentTypeError(f"{text} is not between {shortest:g} and {longest:g} seconds")
    return seconds


def _parse_on_outage(text: str) -> str:
    if trim(text).lower() not in _ON_OUTAGE:
        raise argparse.ArgumentTypeError(f"{text!r} is neither {' nor '.join(_ON_OUTAGE)}")
    return trim(text).lower()


def _is_in_pod() -> bool:
    return "KUBERNETES_SERVICE_HOST" in os.environ or Path("/dev/termination-log").exists()


def _find_escapes() -> str | None:
    """Check that `raftq run` is PID 1 if it runs in a pod. Return an error message, or `None` if the check passes.

    COMMAND could outlive a `raftq run` that is not PID 1. Outside a pod, this only causes a warning.
    """
    if os.getpid() == 1:
        return None
    if _is_in_pod():
        return (
            "refusing to start COMMAND: raftq run is not PID 1 of its container, so COMMAND could outlive it. Make "
            "raftq run the command of the container, without a shell or an init process around it, and remove "
            "shareProcessNamespace and hostPID"
        )
    print_unless_full(
        "raftq run: warning: outside a pod, the child processes of COMMAND keep running if raftq run is killed with "
        "SIGKILL"
    )
    return None


def _sidecar_client_command(own: list[str]) -> list[str]:
    parser = _Parser()
    parser.add_argument("--server", required=True)
    parser.add_argument("--token-file", default=os.environ.get("RAFTQ_TOKEN_FILE", ""))
    parser.add_argument("--ca-file", default=os.environ.get("RAFTQ_CA_FILE", ""))
    options = parser.parse_args(own)
    try:
        host, _ = parse_address(options.server)
    except ValueError as error:
        parser.error(f"--server: {error}")
    if host not in ("localhost", "::1") and not host.startswith("127."):
        print_unless_full(
            "raftq run: without --election, COMMAND runs only while the agent at --server is the leader; to run it "
            "as a singleton in one of several pods, add --election NAME before --"
        )
    return [
        *_INTERPRETER,
        "-m",
        "raftq_k8s.wrapper.sidecar_client",
        with_scheme(options.server, has_ca=bool(trim(options.ca_file))),
        options.token_file,
        trim(options.ca_file),
    ]


def _become_watchdog(
    command: list[str],
    controller: list[str],
    container: str,
    variables: Mapping[str, str] | None = None,
    stop_signal: int = signal.SIGTERM,
    candidacy: Candidacy | None = None,
) -> NoReturn:
    """Replace this process with the watchdog. The new Python interpreter runs without site packages.

    `container` is the identity of this container. `variables` are environment variables that only COMMAND gets.
    `stop_signal` and `candidacy` are those of `SignalRules`.
    """
    configuration = {
        "command": command,
        "controller": controller,
        "controller_environment": {
            IDENTITY_VARIABLE: container,
            **image_variables.openssl_variables(),
            **({image_variables.VARIABLE: json.dumps(variables)} if variables else {}),
        },
        "stop_signal": stop_signal,
        "candidacy": candidacy,
    }
    sys.stdout.flush()
    sys.stderr.flush()
    # Signals stay pending until the watchdog can handle them.
    signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
    os.execv(sys.executable, [sys.executable, "-I", "-S", watchdog.__file__, json.dumps(configuration)])


_LEASE_CHOICES = f"{LEASE_RANGE_S[0]:g} to {LEASE_RANGE_S[1]:g}, default {DEFAULT_LEASE_S:g}"
_HELP = f"""usage: {_USAGE}

Run COMMAND in only one pod or machine at a time.

COMMAND starts with RAFTQ_ROLE=leader and with its fencing token in RAFTQ_TERM.
Store the token as a 64-bit integer (bigint). When COMMAND has to move
elsewhere, it gets SIGTERM (see --stop-signal). If it does not stop in time, or
its lease expires, it is killed together with all of its child processes.

raftq run has three modes:

With --election, COMMAND is a singleton. It runs in one of the pods or machines
that use the same election name, and the others wait as standbys. The raftq
agents that choose between them run separately. If COMMAND exits on its own, a
standby takes over, and raftq run exits with the exit code of COMMAND.

With --server but without --election, COMMAND runs while the agent at that URL
is the leader. Set that agent's application_mode to exclusive and its
application_status_source to put. If COMMAND exits on its own, raftq run exits
with the exit code of COMMAND.

With neither option, raftq run starts its own agent as a member of the cluster,
and accepts the settings of raftq agent (see raftq agent --help). COMMAND runs
only on the leader. If COMMAND exits on its own, this member keeps running and
tries to transfer the leadership to another member.

options:
  --election NAME
      Name of the election. Give each singleton its own name.
  --server URL
      The http or https URL of the agents' HTTP API. With --election, you can
      repeat this option for several agents of the same cluster, and the
      default is RAFTQ_SERVER or else {_DEFAULT_SERVER}. An address without
      a scheme uses https if --ca-file is set.
  --token-file FILE
      File with the token that authenticates raftq run to the agents. The
      default is RAFTQ_TOKEN_FILE. Without a file, --election uses the pod's
      projected service account token for the audience raftq, if it is mounted
      at /var/run/secrets/raftq/token. Otherwise RAFTQ_TOKEN is used.
  --ca-file FILE
      PEM file with the CA certificates that verify an https --server. The
      default is RAFTQ_CA_FILE, or else /var/run/secrets/raftq/ca.crt if it
      exists. Otherwise the CAs of the system (in a pod, the image) are used.
  --stop-signal NAME
      Signal that stops COMMAND, as a name or a number (default SIGTERM). Set
      it to the STOPSIGNAL of your image, such as SIGQUIT for nginx or php-fpm.
      This signal, SIGTERM and SIGINT shut down raftq run, and other signals
      are forwarded to COMMAND. With --election, a standby also exits on any
      signal from the container runtime (outside a pod, only on SIGQUIT).

options that require --election:
  --lease SECONDS
      If no agent responds, COMMAND is stopped within this time. If its node is
      lost, a standby starts after this time ({_LEASE_CHOICES}).
  --on-outage stop|keep
      What happens to COMMAND while no agent responds (default stop). With
      keep, it keeps running indefinitely. If its node is lost, a standby then
      starts only when the agents have proof that COMMAND has exited, or when
      you confirm that with raftq elections release.
  --stop-timeout SECONDS
      Time that COMMAND has to exit after its stop signal (default 30). When
      the pod terminates, COMMAND gets 10% less, which leaves time to report
      the exit to the agents. Set this option to at most
      terminationGracePeriodSeconds minus the duration of the preStop hook: for
      example, 25 for a grace period of 30 seconds and a hook that sleeps for
      5. Otherwise the kubelet may kill raftq run before it has reported the
      exit. If the lease is not renewed, COMMAND may get less time.
  --health-check URL
      An http or https URL, or HOST:PORT, of COMMAND on localhost. It is probed
      every {INTERVAL_S:g} seconds while COMMAND runs. After {TRIES} consecutive failures,
      COMMAND is stopped and a standby takes over, unless the agents are
      unavailable. To allow for a slow start, the limit is {FIRST_TRIES} failures until
      the first probe succeeds. As with the probes of Kubernetes, the
      certificate of an https URL is not verified.
  --probes JSON
      The startupProbe, livenessProbe and readinessProbe of COMMAND, as one
      JSON object in the format of Kubernetes, with httpGet, tcpSocket or exec.
      They run only while COMMAND does. If the startup or liveness probe fails,
      COMMAND is stopped and a standby takes over, unless the agents are
      unavailable. The readiness probe affects the pod only through
      --readiness-port.
  --readiness-port PORT
      Serve the container's readiness probe on this port, so that a broken
      release stops its rollout. The pods of a new revision are unready until
      COMMAND has passed a trial in one of them. If the trial fails, COMMAND
      returns to an old pod, if there is one.
  --trial SECONDS
      Time for which COMMAND must be healthy to pass its trial (default {DEFAULT_TRIAL_S:g}).
      The trial fails if COMMAND exits or does not become healthy in time.
      After the startup probe and the initial delay, COMMAND has twice the
      value of --trial to become healthy. It gets longer if the thresholds of
      its liveness or readiness probe allow more time.

examples:
  raftq run --election jobs --server https://raftq.raftq:7480 -- ./worker
  raftq run --name raftq-0 --service raftq-headless -- python3 worker.py
  raftq run --server http://127.0.0.1:7480 -- python3 worker.py"""
