"""Tests of the orders that `raftq run --server` sends to the watchdog for each response from the agent."""

import fcntl
import json
import os
import signal
import socket
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from raftq_k8s.release import VERSION
from raftq_k8s.util.agent_address import authorization
from raftq_k8s.util.boottime import boottime
from raftq_k8s.wrapper.sidecar_client import ApplicationClient, LocalAgentUnavailable, SidecarClient
from raftq_k8s.wrapper.watchdog import PACKET_BYTES
from tests.support import processes
from tests.support.programs.fake_agent import FakeAgent

SLOW_S = 0.05
REPORTED_S = 60.0
"""Longest time for which a sidecar client waits for a report from the watchdog. It continues as soon as one arrives."""


class SlowAgent:
    """Agent whose responses take `SLOW_S`."""

    def __init__(self):
        self.response = {
            "wanted": "running",
            "state": "starting",
            "term": 7,
            "holder": "raftq-0",
            "lease_left_ms": 900.0,
            "renew_deadline_ms": 400.0,
        }
        self.reports = []
        self.keys = []
        """The key of each request."""
        self.error = None
        self.asked_at = 0.0
        """Time at which the latest request for the state arrived."""

    def state(self, key):
        self.asked_at = boottime()
        time.sleep(SLOW_S)
        self.keys.append(key)
        return self.response

    def report(self, key, **what):
        if self.error is not None:
            raise self.error
        self.keys.append(key)
        self.reports.append(what)


@pytest.fixture
def sockets():
    ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    theirs.setblocking(False)
    with ours, theirs:
        yield ours, theirs


def test_lease_counts_from_before_the_request(sockets):
    ours, watchdog = sockets
    agent, before = SlowAgent(), boottime()
    SidecarClient(agent, ours)._poll()
    order = json.loads(watchdog.recv(PACKET_BYTES))
    assert order["start"] == 1
    assert order["environment"]["RAFTQ_TERM"] == "7"
    assert before + 900.0 <= order["kill_at"] <= agent.asked_at + 900.0
    assert before + 400.0 <= order["terminate_at"] <= agent.asked_at + 400.0


def test_start_and_end_of_the_program_are_reported(sockets):
    ours, watchdog = sockets
    agent = SlowAgent()
    following = SidecarClient(agent, ours)
    following._poll()
    assert agent.reports == []
    watchdog.send(json.dumps({"start": 1, "running": True}).encode())
    following._receive_reports(REPORTED_S)
    following._poll()
    assert agent.reports == [{"state": "promoted", "term": 7}]
    agent.response = agent.response | {"wanted": "stopped", "state": "stopping"}
    following._poll()  # told to stop, but still running
    assert len(agent.reports) == 1
    watchdog.send(json.dumps({"start": 1, "running": False, "exit": 0, "asked": True}).encode())
    following._receive_reports(REPORTED_S)
    assert agent.reports[1:] == [{"state": "stopped", "term": 7}]


def test_new_term_restarts_the_program_after_it_has_stopped(sockets):
    ours, watchdog = sockets
    agent = SlowAgent()
    following = SidecarClient(agent, ours)
    following._poll()
    agent.response = agent.response | {"term": 9}
    following._poll()
    following._poll()
    orders = [json.loads(watchdog.recv(PACKET_BYTES)) for _ in range(3)]
    assert [order["start"] for order in orders] == [1, 0, 0]
    watchdog.send(json.dumps({"start": 1, "running": False, "exit": 0, "asked": True}).encode())
    following._receive_reports(REPORTED_S)
    following._poll()
    assert json.loads(watchdog.recv(PACKET_BYTES))["start"] == 2


def test_late_answer_to_an_order_to_stop_ends_no_later_start(sockets):
    ours, watchdog = sockets
    agent = SlowAgent()
    following = SidecarClient(agent, ours)
    following._poll()
    agent.response = agent.response | {"term": 9}
    following._poll()  # orders the program of term 7 to stop
    watchdog.send(json.dumps({"start": 1, "running": False, "exit": 0, "asked": True}).encode())
    following._receive_reports(REPORTED_S)
    following._poll()
    watchdog.send(json.dumps({"start": 0, "stop": 1}).encode())  # the answer to that order
    following._receive_reports(REPORTED_S)
    assert agent.reports == [{"state": "stopped", "term": 7}]
    following._order_stop()
    watchdog.send(json.dumps({"start": 0, "stop": 2}).encode())
    following._receive_reports(REPORTED_S)
    assert agent.reports[1:] == [{"state": "stopped", "term": 9}]


def test_each_start_has_a_key_of_its_own(sockets):
    ours, watchdog = sockets
    agent = SlowAgent()
    following = SidecarClient(agent, ours)
    following._poll()
    watchdog.send(json.dumps({"start": 1, "running": False, "exit": 0, "asked": True}).encode())
    following._receive_reports(REPORTED_S)
    following._poll()
    asked, reported, asked_again = agent.keys
    assert asked == reported != asked_again


def test_end_is_reported_until_the_agent_responds(sockets):
    ours, watchdog = sockets
    agent = SlowAgent()
    following = SidecarClient(agent, ours)
    following._poll()
    agent.error = LocalAgentUnavailable("no response")
    watchdog.send(json.dumps({"start": 1, "running": False, "exit": 0, "asked": True}).encode())
    following._receive_reports(REPORTED_S)
    with pytest.raises(LocalAgentUnavailable):
        following._poll()
    agent.error = None
    following._poll()
    assert agent.reports == [{"state": "stopped", "term": 7}]
    assert agent.keys[1] == agent.keys[0]


def test_program_stops_when_its_agent_has_ended(sockets, monkeypatch):
    """The next agent process must learn of the exit, because no other program can start until it does."""
    monkeypatch.setattr(signal, "signal", lambda *_: None)  # keep the test process's own handler
    ours, watchdog = sockets
    agent = SlowAgent()
    following = SidecarClient(agent, ours)
    following._poll()
    watchdog.recv(PACKET_BYTES)
    with socket.create_server(("127.0.0.1", 0)) as closed:
        port = closed.getsockname()[1]
    agent.state = ApplicationClient(f"127.0.0.1:{port}", "").state
    watchdog.setblocking(True)

    def end():
        assert json.loads(watchdog.recv(PACKET_BYTES))["start"] == 0
        watchdog.close()

    with ThreadPoolExecutor() as other:
        ended = other.submit(end)
        assert following.run() == 1
        ended.result()


def test_program_that_cannot_be_executed_is_named(sockets, capsys):
    ours, watchdog = sockets
    following = SidecarClient(SlowAgent(), ours)
    following._poll()
    report = {"start": 1, "running": False, "exit": 126, "asked": False, "error": "worker: Permission denied"}
    watchdog.send(json.dumps(report).encode())
    assert following._receive_reports(1.0) == 126
    assert capsys.readouterr().err == "raftq run: worker: Permission denied\n"


def test_program_waits_while_another_one_runs(sockets, snapshot):
    ours, watchdog = sockets
    agent = SlowAgent()
    agent.response = agent.response | {"wanted": "stopped", "state": "promoted"}
    snapshot(SidecarClient(agent, ours)._poll())
    with pytest.raises(BlockingIOError):
        watchdog.recv(PACKET_BYTES)


@pytest.mark.parametrize("url", ["", "http://", "ftp://raftq", "http://raftq:http", "http://[::1"])
def test_invalid_address_is_rejected(url):
    with pytest.raises(ValueError, match="http://HOST:PORT"):
        ApplicationClient(url, "")


def test_unreadable_token_file_is_named(tmp_path):
    with pytest.raises(LocalAgentUnavailable, match=r"/none\b.*No such file or directory"):
        ApplicationClient("127.0.0.1:1", str(tmp_path / "none")).state("key")


def test_other_server_is_named(snapshot):
    other = FakeAgent()
    other.status, other.body = 404, "Not Found"
    try:
        with pytest.raises(LocalAgentUnavailable) as raised:
            ApplicationClient(other.address, "").state("key")
        snapshot(str(raised.value), {other.address: "ADDRESS"})
    finally:
        other.close()


@pytest.mark.parametrize("is_agent", [True, False])
def test_only_an_agent_is_told_to_manage_an_application(is_agent):
    server = FakeAgent()
    server.status, server.body = 404, {"type": "urn:raftq:problem:no-such-resource"} if is_agent else {"detail": "Gone"}
    try:
        with pytest.raises(LocalAgentUnavailable) as raised:
            ApplicationClient(server.address, "").state("key")
    finally:
        server.close()
    assert ("application_mode" in str(raised.value)) == is_agent


@pytest.mark.parametrize("status", [200, 401, 500])
def test_json_from_another_server_is_not_taken_for_an_agents_response(sockets, status):
    ours, _ = sockets
    other = FakeAgent()
    other.status, other.body = status, {"hello": "world"}
    try:
        with pytest.raises(LocalAgentUnavailable, match=f"{other.address} as --server.*{status}"):
            SidecarClient(ApplicationClient(other.address, ""), ours)._poll()
    finally:
        other.close()


def test_request_names_the_release():
    agent = FakeAgent()
    agent.body = {"wanted": "stopped", "state": "stopped"}
    try:
        ApplicationClient(agent.address, "").state("key")
    finally:
        agent.close()
    (_, _, headers) = agent.requests[0]
    assert headers["User-Agent"] == f"raftq/{VERSION}"


def test_first_line_of_the_token_file_is_sent(tmp_path):
    (tmp_path / "token").write_text("new\nold\n")
    assert authorization(tmp_path / "token") == {"Authorization": "Bearer new"}


def test_client_goes_on_while_nobody_reads_its_errors():
    """Otherwise its orders would cease, and the watchdog would kill the program."""
    reader, full = os.pipe()
    os.write(full, b"x" * fcntl.fcntl(full, fcntl.F_GETPIPE_SZ))
    watchdog, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    with watchdog, theirs, socket.create_server(("127.0.0.1", 0)) as agent:
        url = f"http://127.0.0.1:{agent.getsockname()[1]}"
        command = [sys.executable, "-m", "raftq_k8s.wrapper.sidecar_client", url, "", str(theirs.fileno())]
        client = processes.Popen(command, stderr=full, pass_fds=[theirs.fileno()])
        try:
            for _ in range(2):
                agent.accept()[0].close()  # an error each time, and the second request only if the first was reported
            client.send_signal(signal.SIGTERM)
            assert client.wait(60) == 0
        finally:
            client.kill()
            client.wait()
            os.close(full)
            os.close(reader)


def test_client_loads_no_consensus():
    """The sidecar client must start within 0.1 seconds, and uses memory in every pod."""
    code = (
        "import sys, raftq_k8s.wrapper.sidecar_client; print([key for key in sys.modules if 'raftq_k8s.raft' in key])"
    )
    ended = processes.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    assert ended.stdout.strip() == "[]"
