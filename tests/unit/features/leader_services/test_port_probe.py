import asyncio
import socket
import time

import pytest

from raftq_k8s.features.leader_services import port_probe
from raftq_k8s.features.leader_services.port_probe import attempt
from raftq_k8s.features.leader_services.probe_state import CLOSED_PORT, Attempt, PortState, ProbeResults
from tests.support.kube.workload import pod
from tests.support.prerequisites import IPV6


@pytest.fixture
def attempts(monkeypatch):
    """Results by port, and the ports that were asked."""
    results, asked = {CLOSED_PORT: Attempt.REFUSED, 8080: Attempt.ANSWERED}, []

    async def attempt(address, port, timeout_s):
        asked.append(port)
        return results[port]

    monkeypatch.setattr(port_probe, "attempt", attempt)
    return results, asked


async def test_closed_port_is_asked_only_at_first_while_the_other_one_answers(attempts):
    _, asked = attempts
    probes = ProbeResults()
    for _ in range(3):
        await port_probe.probe(pod("a"), probes)
    assert sorted(asked) == [CLOSED_PORT, 8080, 8080, 8080]


async def test_refusal_is_checked_at_once(attempts):
    """A program that reloads may close its port for an instant."""
    results, _ = attempts
    probes = ProbeResults()
    await port_probe.probe(pod("a"), probes)
    results[8080] = Attempt.REFUSED
    await port_probe.probe(pod("a"), probes)
    assert probes.state("uid-a", 0.0) is PortState.PROCESS_GONE


async def test_pod_without_a_tcp_port_is_not_asked(attempts):
    _, asked = attempts
    await port_probe.probe(pod("a", ports=()), ProbeResults())
    assert asked == []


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
