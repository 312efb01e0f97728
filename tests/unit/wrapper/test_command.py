"""Tests of how `raftq run` becomes the watchdog, and which controller process it chooses."""

import json
import os
import signal
import sys

import pytest

from raftq_k8s.wrapper import command as run
from raftq_k8s.wrapper.election_client import KEEPS_MS
from raftq_k8s.wrapper.image_variables import VARIABLE
from tests.support import processes


@pytest.fixture
def executed(monkeypatch):
    """Record the watchdog's configuration instead of executing the watchdog."""
    found = []
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, ())

    def execute(path, arguments):
        found.append(json.loads(arguments[-1]))
        raise SystemExit

    monkeypatch.setattr(run.os, "execv", execute)
    yield found
    signal.pthread_sigmask(signal.SIG_SETMASK, mask)


def test_signals_wait_for_the_watchdog(executed):
    with pytest.raises(SystemExit):
        run.main(["--name", "raftq-0", "--", sys.executable])
    assert signal.SIGTERM in signal.pthread_sigmask(signal.SIG_BLOCK, ())


@pytest.mark.parametrize("closed", ["<&-", ">&-", "2>&-", "<&- >&- 2>&-"])
def test_closed_streams_become_null_devices(tmp_path, closed):
    """Otherwise a socket could get the file descriptor of a standard stream."""
    code = """
import os, sys
from raftq_k8s.wrapper import command
def execute(path, arguments):
    names = [os.readlink(f"/proc/self/fd/{descriptor}") for descriptor in range(3)]
    open(sys.argv[1], "w").write(f"{names.count(os.devnull)} {[*map(os.get_inheritable, range(3))]}")
    sys.exit()
os.execv = execute
command.main(["--name", "raftq-0", "--", "true"])
"""
    found = tmp_path / "found"
    command = ["sh", "-c", f'exec "$@" {closed}', "sh", sys.executable, "-c", code, found]
    processes.run(command, check=True, capture_output=True, input=b"")
    assert found.read_text() == f"{closed.count('&-')} [True, True, True]"


def test_agent_gives_the_orders_by_default(executed):
    with pytest.raises(SystemExit):
        run.main(["--name", "raftq-0", "--", sys.executable, "-c", "--"])
    [watchdog] = executed
    assert watchdog["command"] == [sys.executable, "-c", "--"]
    assert watchdog["controller"][1:] == [
        "-m",
        "raftq_k8s.cli.main",
        "agent",
        "--name",
        "raftq-0",
        "--application-watchdog",
    ]


def test_sidecar_client_gives_the_orders_with_server(executed):
    server = "http://127.0.0.1:7480"
    with pytest.raises(SystemExit):
        run.main(["--server", server, "--token-file", "/token", "--ca-file", "/ca.crt", "--", sys.executable])
    assert executed[0]["controller"][1:] == ["-m", "raftq_k8s.wrapper.sidecar_client", server, "/token", "/ca.crt"]


@pytest.mark.parametrize("mode", [["--election", "jobs"], ["--server", "http://127.0.0.1:1"], ["--name", "raftq-0"]])
def test_stop_signal_reaches_only_the_watchdog_in_every_mode(executed, first_process, mode):
    for arguments in (mode, [mode[0], mode[1], "--stop-signal", "quit"], ["--stop-signal=3", *mode]):
        with pytest.raises(SystemExit):
            run.main([*arguments, "--", sys.executable])
    assert [each["stop_signal"] for each in executed] == [signal.SIGTERM, signal.SIGQUIT, signal.SIGQUIT]
    assert executed[0]["controller"] == executed[1]["controller"] == executed[2]["controller"]


def test_only_a_candidate_guesses_the_stop_signal(executed, first_process, monkeypatch):
    monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "192.0.2.1")
    for mode in (["--election", "jobs"], ["--name", "raftq-0"]):
        with pytest.raises(SystemExit):
            run.main([*mode, "--", sys.executable])
    assert [each["candidacy"] for each in executed] == ["pod", None]


def test_unknown_command_is_exit_code_127(capsys, snapshot):
    assert run.main(["--", "no-such-command"]) == 127
    snapshot(capsys.readouterr().err)


def test_missing_command_is_a_usage_error(capsys):
    assert run.main(["--name", "raftq-0"]) == 2
    assert run.main([]) == 2  # otherwise a container with that command would seem to have done its work
    assert "raftq run" in (shown := capsys.readouterr().out)
    assert run.main(["--help"]) == 0
    usage = capsys.readouterr().out
    assert "raftq run" in usage
    assert usage.splitlines()[0] in shown
    assert max(map(len, usage.splitlines())) < 80
    assert "RAFTQ_TERM" in usage
    assert "64" in usage


@pytest.fixture
def first_process(monkeypatch):
    """Make this process appear to be PID 1, as in a container."""
    monkeypatch.setattr(run.os, "getpid", lambda: 1)
    monkeypatch.delenv("RAFTQ_SERVER", raising=False)
    monkeypatch.delenv("RAFTQ_TOKEN_FILE", raising=False)
    monkeypatch.delenv("RAFTQ_CA_FILE", raising=False)


def election_command(*arguments):
    return run.main(["--election", "jobs", *arguments, "--", sys.executable])


def test_candidate_gives_the_orders_with_election(executed, first_process):
    with pytest.raises(SystemExit):
        election_command(
            "--server", "http://raftq:7480", "--lease", " 20s", "--stop-timeout", "5", "--health-check=localhost:8080"
        )
    *start, options = executed[0]["controller"][1:]
    assert start == ["-m", "raftq_k8s.wrapper.candidate"]
    assert json.loads(options) == {
        "election": "jobs",
        "servers": ["http://raftq:7480"],
        "token_file": "",
        "ca_file": "",
        "lease_ms": 20_000,
        "stop_timeout_ms": 5000.0,
        "health_check": "localhost:8080",
        "probes": "",
        "readiness_port": None,
        "trial_ms": 30_000.0,
    }


def test_candidate_gets_the_options_of_the_trial(executed, first_process):
    probes = '{"readinessProbe": {"tcpSocket": {"port": 80}}}'
    with pytest.raises(SystemExit):
        election_command("--readiness-port", " 7481\r\n", "--trial", "45s", "--probes", probes)
    options = json.loads(executed[0]["controller"][-1])
    assert (options["readiness_port"], options["trial_ms"], options["probes"]) == (7481, 45_000.0, probes)


@pytest.mark.parametrize(
    ("words", "named"),
    [
        (["--readiness-port", "0"], "65535"),
        (["--readiness-port", "http"], "65535"),
        (["--trial", "30"], "--readiness-port"),
        (["--readiness-port", "7481", "--trial", "0"], "3600"),
        (["--probes", "{"], "--probes"),
        (["--probes", "{}", "--health-check", "localhost:80"], "--health-check"),
    ],
)
def test_invalid_option_of_the_trial_is_a_usage_error(executed, first_process, capsys, words, named):
    with pytest.raises(SystemExit) as ended:
        election_command(*words)
    assert (ended.value.code, executed) == (2, [])
    assert named in capsys.readouterr().err


def test_several_agents_are_given_by_options_or_by_a_variable(executed, first_process, monkeypatch):
    monkeypatch.setenv("RAFTQ_SERVER", "http://a:1, http://b:2")
    for arguments in (["--server", "http://c:3", "--server=http://d:4"], []):
        with pytest.raises(SystemExit):
            election_command(*arguments)
    found = [json.loads(each["controller"][-1])["servers"] for each in executed]
    assert found == [["http://c:3", "http://d:4"], ["http://a:1", "http://b:2"]]


def test_ca_file_is_given_by_an_option_or_by_a_variable(executed, first_process, monkeypatch):
    monkeypatch.setenv("RAFTQ_CA_FILE", "/variable.crt\r\n")
    for arguments in (["--ca-file", " /option.crt"], []):
        with pytest.raises(SystemExit):
            election_command(*arguments)
    assert [json.loads(each["controller"][-1])["ca_file"] for each in executed] == ["/option.crt", "/variable.crt"]


def test_variables_that_disturb_an_interpreter_reach_only_the_controller(executed, first_process, monkeypatch):
    monkeypatch.setenv(os.fsdecode(b"\xccD_PRELOAD"), "/a.so")
    with pytest.raises(SystemExit):
        election_command()
    assert json.loads(executed[0]["controller_environment"][VARIABLE]) == {"LD_PRELOAD": "/a.so"}
    assert "/a.so" not in os.environ.values()


@pytest.mark.parametrize(
    ("words", "code"),
    [
        (["--", "jobs"], 127),
        (["--", "./folder"], 126),
        (["--", "./script"], 126),
        (["--", "--election", "jobs", "python3"], 2),
        (["--election", "jobs", "python3"], 2),
    ],
    ids=["missing", "directory", "not executable", "option after --", "no --"],
)
def test_command_that_cannot_be_executed_is_named_in_one_line(tmp_path, monkeypatch, capsys, words, code, snapshot):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "folder").mkdir()
    (tmp_path / "script").touch(0o644)
    assert run.main(words) == code
    (line,) = capsys.readouterr().err.splitlines()
    snapshot(line)


def test_forgotten_election_is_named(executed, capfd):
    for server in ("http://raftq.raftq:7480", "http://127.0.0.1:7480"):
        with pytest.raises(SystemExit):
            run.main(["--server", server, "--", sys.executable])
    assert capfd.readouterr().err.count("--election NAME") == 1


def test_program_may_keep_running_in_an_outage(executed, first_process):
    with pytest.raises(SystemExit):
        election_command("--on-outage", " Keep")
    with pytest.raises(SystemExit):
        election_command("--on-outage=stop")
    assert [json.loads(each["controller"][-1])["lease_ms"] for each in executed] == [KEEPS_MS, 10_000]


@pytest.mark.parametrize(
    "arguments",
    ids=" ".join,
    argvalues=[
        ["--lease", "4"],
        ["--lease", "long"],
        ["--on-outage", "go"],
        ["--on-outage", "keep", "--lease", "10"],
        ["--election", "mail"],
        ["--election", "a/b"],
        ["--server", "ftp://raftq"],
        ["--server", "http://raftq:7480/v1"],
        ["--server", "http://raftq:7480", "--server", "http://raftq:many"],
        ["--server", "https://raftq:7480", "--server", "http://raftq:7480"],
        ["--server"],
        ["--stop-signal", "QUITE"],
        ["--stop-signal", "KILL"],
        ["--health-check", "http://192.0.2.1/"],
        ["--on-outtage=keep"],
        ["--replicas", "2"],
    ],
)
def test_invalid_option_of_an_election_is_a_usage_error(first_process, capsys, arguments, snapshot):
    with pytest.raises(SystemExit) as ended:
        election_command(*arguments)
    assert ended.value.code == 2
    (line,) = capsys.readouterr().err.splitlines()
    snapshot(line)


@pytest.mark.parametrize("arguments", [["--lease", "5"], ["--lease=5"]], ids=" ".join)
def test_option_of_an_election_asks_for_the_election(capsys, arguments, snapshot):
    with pytest.raises(SystemExit) as ended:
        run.main(["--server", "http://127.0.0.1:7480", *arguments, "--", sys.executable])
    assert ended.value.code == 2
    snapshot(capsys.readouterr().err)


def test_program_in_a_pod_does_not_start_below_a_shell(monkeypatch, capsys):
    monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "10.0.0.1")
    assert election_command() == 2
    assert "shareProcessNamespace" in capsys.readouterr().err


def test_program_outside_of_a_pod_starts_with_a_warning(executed, monkeypatch, capfd, snapshot):
    monkeypatch.delenv("KUBERNETES_SERVICE_HOST", raising=False)
    with pytest.raises(SystemExit):
        election_command()
    assert executed
    snapshot(capfd.readouterr().err)
