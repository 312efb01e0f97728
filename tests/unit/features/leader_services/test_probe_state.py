import pytest

from raftq_k8s.features.leader_services.probe_state import (
    HIDDEN_AFTER_S,
    LOST_AFTER_S,
    UNREACHABLE_AFTER_S,
    Attempt,
    PortState,
    ProbeResults,
)

ANSWERED, REFUSED, SILENT = Attempt.ANSWERED, Attempt.REFUSED, Attempt.SILENT


def state(port, closed_port=(), *, other=None, now=0.0):
    """State of a pod after these results, in their order. `other`: result of another pod of the workload."""
    probes = ProbeResults()
    for result in port:
        probes.record_port("pod", result, 0.0)
    for result in closed_port:
        probes.record_closed_port("pod", result, 0.0)
    if other is not None:
        probes.record_port("other", other, now)
    return probes.state("pod", now)


def test_pod_that_was_not_asked():
    assert ProbeResults().state("pod", 0.0) is PortState.NOT_ASKED


@pytest.mark.parametrize(
    ("port", "closed_port", "expected"),
    [
        ([ANSWERED], [REFUSED], PortState.ANSWERS),
        ([ANSWERED, REFUSED], [REFUSED], PortState.ANSWERS),
        ([ANSWERED, REFUSED, REFUSED], [REFUSED], PortState.PROCESS_GONE),
        ([ANSWERED, REFUSED, REFUSED, ANSWERED], [REFUSED], PortState.ANSWERS),
        ([ANSWERED, REFUSED, REFUSED], [ANSWERED], PortState.UNKNOWABLE),
        ([ANSWERED, SILENT], [REFUSED], PortState.OVERLOADED),
        ([ANSWERED, SILENT], [SILENT], PortState.SILENT),
        ([SILENT], [SILENT], PortState.UNKNOWABLE),
    ],
)
def test_row_of_the_table(port, closed_port, expected):
    assert state(port, closed_port) is expected


def test_refusal_counts_only_where_a_pod_of_the_workload_ever_answered():
    assert state([REFUSED, REFUSED], other=REFUSED) is PortState.UNKNOWABLE
    assert state([REFUSED, REFUSED], other=ANSWERED) is PortState.REFUSES


@pytest.mark.parametrize("closed_port", [REFUSED, ANSWERED])
def test_node_is_lost_once_both_ports_are_silent_for_long_while_another_pod_answers(closed_port):
    """Behind a proxy, which answered on the closed port too, as without one."""
    lost = {"port": [ANSWERED, SILENT], "closed_port": [closed_port, SILENT]}
    assert state(**lost, other=ANSWERED, now=LOST_AFTER_S) is PortState.NODE_LOST
    assert state(**lost, other=ANSWERED, now=LOST_AFTER_S - 0.1) is PortState.SILENT
    assert state(**lost, other=SILENT, now=LOST_AFTER_S) is PortState.SILENT


def test_pod_is_unreachable_after_longer_if_a_policy_hides_the_closed_port():
    lost = {"port": [ANSWERED, SILENT], "closed_port": [SILENT]}
    assert state(**lost, other=ANSWERED, now=UNREACHABLE_AFTER_S - 0.1) is PortState.SILENT
    assert state(**lost, other=ANSWERED, now=UNREACHABLE_AFTER_S) is PortState.UNREACHABLE


def test_silent_pod_is_not_behind_a_firewall_if_another_one_answers():
    """A firewall hides all pods of a workload, or none."""
    probes = ProbeResults()
    probes.record_port("pod", SILENT, 0.0)
    probes.record_closed_port("pod", SILENT, 0.0)
    probes.record_port("other", ANSWERED, 0.0)
    probes.record_closed_port("other", REFUSED, 0.0)
    assert probes.state("pod", 0.0) is PortState.SILENT
    assert probes.state("pod", LOST_AFTER_S) is PortState.NODE_LOST


def test_firewall_that_begins_to_drop_everything_is_recognized():
    probes = ProbeResults()
    for result, now in ((ANSWERED, 0.0), (SILENT, 1.0)):
        probes.record_port("pod", result, now)
        probes.record_closed_port("pod", result, now)
    assert probes.state("pod", 1.0) is PortState.SILENT
    assert probes.state("pod", 1.0 + HIDDEN_AFTER_S) is PortState.UNKNOWABLE


def test_answer_ends_the_silence():
    probes = ProbeResults()
    probes.record_closed_port("pod", REFUSED, 0.0)
    probes.record_closed_port("pod", SILENT, 0.0)
    for result, now in ((SILENT, 0.0), (ANSWERED, 0.5), (SILENT, 0.6)):
        probes.record_port("pod", result, now)
    probes.record_port("other", ANSWERED, 1.2)
    assert probes.state("pod", 1.2) is PortState.SILENT


def test_pods_that_are_not_listed_are_forgotten():
    probes = ProbeResults()
    probes.record_port("pod", ANSWERED, 0.0)
    probes.keep({"other"})
    assert probes.state("pod", 0.0) is PortState.NOT_ASKED
