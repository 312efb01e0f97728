import os
import subprocess
import sys

import pytest

from raftq_k8s.cli import main
from raftq_k8s.release import release
from tests.support import processes


@pytest.fixture
def arguments(monkeypatch):
    """Return a function that sets the command line. Signal setup is stubbed so that it cannot affect later tests."""
    monkeypatch.setattr(main.signal, "signal", lambda *_: None)
    monkeypatch.setattr(main.signal, "pthread_sigmask", lambda *_: set())
    return lambda *words: monkeypatch.setattr(sys, "argv", ["raftq", *words])


def test_agent_and_run_are_started_without_typer(arguments, monkeypatch):
    started = []
    monkeypatch.setattr("raftq_k8s.cli.app.run", None)
    monkeypatch.setattr("raftq_k8s.agent.main.main", lambda words: started.append(words) or 3)
    monkeypatch.setattr("raftq_k8s.wrapper.command.main", lambda words: started.append(words) or 4)
    for command, code in (("agent", 3), ("run", 4)):
        arguments(command, "--name", "raftq-0")
        with pytest.raises(SystemExit) as ended:
            main.main()
        assert ended.value.code == code
    assert started == [["--name", "raftq-0"]] * 2


def test_version_is_printed_without_typer(arguments, monkeypatch, capfd):
    monkeypatch.setattr("raftq_k8s.cli.app.run", None)
    arguments("--version")
    with pytest.raises(SystemExit, match=r"^0$"):
        main.main()
    assert capfd.readouterr().out == f"{release()}\n"


@pytest.mark.parametrize("option", ["--version", "--help"])
def test_closed_pipe_ends_a_command_without_a_message(option):
    reading, writing = os.pipe()
    os.close(reading)
    command = [sys.executable, "-u", "-m", main.__name__, option]
    with os.fdopen(writing, "wb") as output:
        ended = processes.run(command, stdout=output, stderr=subprocess.PIPE)
    assert (ended.returncode, ended.stderr) == (141, b"")


@pytest.mark.parametrize(
    ("words", "mode"), [("status", "all"), ("-n proxy status", "all"), ("proxy", "normal"), ("-n a proxy", "normal")]
)
def test_every_command_but_the_proxy_imports_lazily(arguments, monkeypatch, words, mode):
    monkeypatch.setattr("raftq_k8s.cli.app.run", lambda _: sys.get_lazy_imports())
    arguments(*words.split())
    with pytest.raises(SystemExit, match=mode):
        main.main()
    assert sys.get_lazy_imports() == "normal"


@pytest.mark.parametrize("package", ["kubernetes", "aiohttp_socks"])
def test_missing_package_is_named(arguments, monkeypatch, package):
    def load(words):
        raise ModuleNotFoundError(name=package)

    monkeypatch.setattr("raftq_k8s.cli.app.run", load)
    arguments("status")
    with pytest.raises(SystemExit, match=rf'\b{package}\b.*pip install "\.\[kubectl\]"'):
        main.main()
