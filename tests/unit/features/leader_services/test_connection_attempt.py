import asyncio
import socket
import time

import pytest

from raftq_k8s.features.leader_services.connection_attempt import attempt
from raftq_k8s.features.leader_services.probe_state import Attempt
from tests.support.prerequisites import IPV6


@pytest.fixture
def listener():
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.setblocking(False)
        yield server


async def test_listening_program_answers_and_notices_nothing(listener):
    port = listener.getsockname()[1]
    assert {await attempt("127.0.0.1", port, 5.0) for _ in range(50)} == {Attempt.ANSWERED}
    with pytest.raises(BlockingIOError):
        listener.accept()


async def test_closed_port_refuses(listener):
    port = listener.getsockname()[1]
    listener.close()
    assert await attempt("127.0.0.1", port, 5.0) is Attempt.REFUSED


async def test_answer_counts_if_this_process_was_paused_until_the_timeout(listener, monkeypatch):
    loop = asyncio.get_running_loop()
    call_later = loop.call_later

    def start_timer_and_pause(*arguments):
        timer = call_later(*arguments)
        time.sleep(0.1)
        return timer

    monkeypatch.setattr(loop, "call_later", start_timer_and_pause)
    assert await attempt("127.0.0.1", listener.getsockname()[1], 0.05) is Attempt.ANSWERED


async def test_full_queue_is_silent():
    with socket.socket() as server, socket.socket() as first, socket.socket() as second:
        server.bind(("127.0.0.1", 0))
        server.listen(0)
        for waiting in (first, second):
            waiting.setblocking(False)
            waiting.connect_ex(server.getsockname())
        assert await attempt("127.0.0.1", server.getsockname()[1], 0.05) is Attempt.SILENT


@IPV6.mark
async def test_ipv6(listener):
    with socket.create_server(("::1", 0), family=socket.AF_INET6) as server:
        assert await attempt("::1", server.getsockname()[1], 5.0) is Attempt.ANSWERED
