import pytest

from raftq_k8s.features.leader_services import port_probe
from raftq_k8s.features.leader_services.probe_state import CLOSED_PORT, Attempt, PortState, ProbeResults
from tests.support.kube.workload import pod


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
