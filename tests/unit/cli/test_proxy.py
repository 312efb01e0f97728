"""The options and the output of `raftq proxy`. `tests/unit/proxy` has the tests of its server."""

import re
import socket

import pytest
import typer

from raftq_k8s.cli.app import run
from raftq_k8s.cli.proxy.command import parse_listen
from raftq_k8s.proxy.events import (
    ClientConnected,
    ClientDisconnected,
    LeaderChanged,
    LeaderUnknown,
    Listening,
    log_event,
    print_event,
)
from raftq_k8s.util import nonblocking_output


@pytest.mark.parametrize(
    ("text", "address"),
    [("127.0.0.1:80", ("127.0.0.1", 80)), ("[::1]:80", ("::1", 80)), (":80", ("", 80)), ("host:1", ("host", 1))],
)
def test_listen_address_is_parsed(text, address):
    assert parse_listen(text) == address


@pytest.mark.parametrize("text", ["80", "host:", "host:x", "host:65536", "::1:80", ""])
def test_invalid_listen_address_is_rejected(text):
    with pytest.raises(typer.BadParameter, match="HOST:PORT"):
        parse_listen(text)


def test_port_in_use_is_named(capsys, monkeypatch):
    for name in ("install", "install_stdout"):
        monkeypatch.setattr(nonblocking_output, name, lambda *_: None)
    with socket.create_server(("127.0.0.1", 0)) as other:
        address = "{}:{}".format(*other.getsockname())
        assert run(["proxy", "--port", "7480", "--listen", address]) == 2
    assert re.fullmatch(f"raftq: .*{address}.*address already in use.*\n", capsys.readouterr().err)


@pytest.mark.parametrize(
    ("option", "value"),
    [
        ("--port", "81"),
        ("--port", "0"),
        ("--metrics-listen", "7481"),
        ("--close-after", "-1"),
        ("--close-after", "nan"),
        ("--follow-port", "web"),
        ("--follow-port", "web=81"),
    ],
)
def test_invalid_option_is_named(capsys, option, value):
    assert run(["proxy", "--port", "80", option, value]) == 2
    assert option in capsys.readouterr().err


@pytest.mark.parametrize(
    "options",
    [
        "--server=http://raftq-headless.raftq.svc:7480",
        "--close-after=1 --server=http://raftq-headless:7480",
        "--close-after=1 --server=http://127.0.0.1:7480",
        "--close-after=1 --server=http://a.raftq.svc:7480 --server=http://b.raftq.svc:7480",
    ],
)
def test_headless_needs_a_closing_delay_and_one_service_with_its_namespace(capsys, options):
    assert run(["proxy", "--port=80", "--headless", *options.split()]) == 2
    assert "--headless" in capsys.readouterr().err


def test_events_are_printed_as_json_or_logged(capsys, caplog, snapshot):
    caplog.set_level("INFO")
    for event in (
        Listening("127.0.0.1", 5432, 7480),
        LeaderChanged("10.0.0.2", 7480, ended=0),
        LeaderChanged("10.0.0.1", 7480, ended=3),
        LeaderUnknown("no"),
        ClientConnected(1),
        ClientDisconnected(0),
    ):
        print_event(event)
        log_event(event)
    assert capsys.readouterr().out.splitlines() == [
        '{"event":"listening","host":"127.0.0.1","port":5432,"to_port":7480}',
        '{"event":"leader-changed","host":"10.0.0.2","port":7480,"ended":0}',
        '{"event":"leader-changed","host":"10.0.0.1","port":7480,"ended":3}',
        '{"event":"leader-unknown","reason":"no"}',
        '{"event":"opened","sessions":1}',
        '{"event":"closed","sessions":0}',
    ]
    assert len(caplog.messages) == 4
    snapshot("\n".join(caplog.messages))


def test_proxy_starts_before_its_token_and_ca_are_mounted(tmp_path, monkeypatch):
    monkeypatch.setattr("raftq_k8s.cli.proxy.process.run_proxy", lambda *_: 0)
    files = ["--token-file", str(tmp_path / "token"), "--ca-file", str(tmp_path / "ca.crt")]
    assert run(["proxy", "--port", "80", *files]) == 0
    (tmp_path / "ca.crt").write_text("no certificate")
    assert run(["proxy", "--port", "80", *files]) == 2
