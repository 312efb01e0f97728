import fcntl
import os
import signal
import socket
import subprocess
import sys
from pathlib import Path

import pytest
import typer

from raftq_k8s.cli.common import client_options
from raftq_k8s.cli.common.client_options import CommandClient
from tests.support import processes
from tests.support.waiting import eventually


def impatient_client(access, remote, token, timeout_s, **options):
    return CommandClient(access, remote, token, 0.3, **options)


def test_invalid_unicode_is_a_usage_error(raftq):
    code, _, err = raftq("pause", "\udcff")
    assert (code, r"\udcff" in err) == (2, True)


def test_missing_token_names_the_option(raftq, node):
    code, _, err = raftq("data", "put", "a", "1", "--server", node.guarded_url)
    assert code == 1
    assert "--token-file" in err
    assert raftq("data", "put", "a", "1", "--server", node.guarded_url, "--token-file", str(node.token_file))[0] == 0


def test_token_may_be_in_the_environment(raftq, node, monkeypatch):
    monkeypatch.setenv("RAFTQ_TOKEN", f"{node.token_file.read_text().strip()}\nformer")
    assert raftq("data", "put", "a", "1", "--server", node.guarded_url)[0] == 0


def test_token_in_the_environment_may_follow_an_empty_line(raftq, node, monkeypatch):
    monkeypatch.setenv("RAFTQ_TOKEN", f"\n{node.token_file.read_text()}")
    assert raftq("data", "put", "a", "1", "--server", node.guarded_url)[0] == 0


def test_unreachable_server_is_exit_code_3(raftq, monkeypatch, closed_address):
    monkeypatch.setattr(client_options, "CommandClient", impatient_client)
    code, out, err = raftq("data", "get", "colour", "--server", f"http://{closed_address}")
    assert (code, out) == (3, "")
    assert err.startswith(f"raftq: http://{closed_address}: connection refused")
    assert all(each in err for each in ("--server", "RAFTQ_SERVER", "--namespace"))
    assert "raftq doctor" not in err


def test_server_that_hangs_leads_to_the_doctor(raftq, monkeypatch):
    monkeypatch.setattr(client_options, "CommandClient", impatient_client)
    with socket.create_server(("127.0.0.1", 0)) as hanging:
        server = f"http://127.0.0.1:{hanging.getsockname()[1]}"
        code, _, err = raftq("status", "--server", server)
    assert (code, server in err, "raftq doctor" in err, "RAFTQ_SERVER" in err) == (3, True, True, False)


def test_variables_may_end_in_a_line_end(raftq, node, monkeypatch):
    monkeypatch.setenv("RAFTQ_SERVER", f"{node.guarded_url}\n")
    monkeypatch.setenv("RAFTQ_TOKEN_FILE", f"{node.token_file}\n")
    assert raftq("data", "put", "colour", "1")[0] == 0


PRINTS_TO_A_FULL_PIPE = """
import sys
from pathlib import Path
from raftq_k8s.cli.common.client_options import run_work
from raftq_k8s.client import Client

async def work():
    print("x" * int(sys.argv[1]), end="", flush=True)
    print("ready", file=sys.stderr, flush=True)
    print("for a reader", flush=True)

sys.exit(run_work(Client(sys.argv[2]), work))
"""


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT], ids=lambda number: number.name)
def test_signal_ends_a_command_that_waits_for_its_reader(number, closed_address):
    output, writer = os.pipe()
    size = fcntl.fcntl(writer, fcntl.F_GETPIPE_SZ)
    command = [sys.executable, "-c", PRINTS_TO_A_FULL_PIPE, str(size), f"http://{closed_address}"]
    with processes.Popen(command, stdout=writer, stderr=subprocess.PIPE) as process:
        os.close(writer)
        try:
            assert process.stderr.readline() == b"ready\n"
            # Python misses a signal that arrives just before a blocking write, so wait until the write blocks.
            eventually(lambda: ") S " in Path(f"/proc/{process.pid}/stat").read_text(), "the write to block")
            process.send_signal(number)
            assert process.wait(30) == 130
        finally:
            process.kill()
            os.close(output)


def test_command_in_the_background_of_a_script_ignores_ctrl_c(closed_address):
    output, writer = os.pipe()
    size = fcntl.fcntl(writer, fcntl.F_GETPIPE_SZ)
    command = [
        "sh",
        "-c",
        'trap "" INT; exec "$@"',
        "sh",
        sys.executable,
        "-c",
        PRINTS_TO_A_FULL_PIPE,
        str(size),
        f"http://{closed_address}",
    ]
    with processes.Popen(command, stdout=writer, stderr=subprocess.PIPE) as process, os.fdopen(output, "rb") as reader:
        os.close(writer)
        assert process.stderr.readline() == b"ready\n"
        process.send_signal(signal.SIGINT)
        assert reader.read().endswith(b"for a reader\n")
        assert process.wait(30) == 0


def test_invalid_token_is_not_blamed_on_the_server(monkeypatch):
    monkeypatch.setenv("RAFTQ_TOKEN", "se\x1bcret")
    with pytest.raises(typer.BadParameter) as raised:
        client_options.make_client(None, None, remote=None)
    assert raised.value.param_hint == "RAFTQ_TOKEN"
