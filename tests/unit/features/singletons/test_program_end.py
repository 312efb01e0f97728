"""Tests of which pod statuses prove a singleton's exit. In each counterexample, the program may still be running."""

from hashlib import sha256

import pytest

from raftq_k8s.features.singletons.program_end import prove_end
from raftq_k8s.kube.rules.termination import Unproven, UnprovenReason
from raftq_k8s.state.commands import ElectionStarting
from raftq_k8s.wrapper.termination_log import TerminationLog
from tests.support.kube.recorded_pod import POD, UID, WAITING, ended, recorded_pod, restarted, running, stopped


@pytest.fixture
def message(tmp_path):
    """Return the termination message of a container that was running the start with this key."""

    def write(key="first-0", before="", after=""):
        file = tmp_path / "0"
        file.write_text(before)
        TerminationLog(file).name_start(key)
        return file.read_text() + after

    return write


def start(key="first-0", container=f"{UID}/main/4026531840"):
    return ElectionStarting("shop/orders", 7, 3, container, POD, 10_000, sha256(key.encode()).digest(), 0)


def doubt(start, pod):
    with pytest.raises(Unproven) as raised:
        prove_end(start, pod)
    return raised.value.reason


# --------------------------------------------------------------------------------------------------------------- proofs


@pytest.mark.parametrize("then", [WAITING, running(29, "c2"), stopped(29, 30, container="c2")])
def test_program_that_was_killed_with_its_container_is_proven_dead(message, then):
    pod = recorded_pod({"main": restarted(ended(10, 28, message=message()), then)})
    for named in ("137", "Error", "2026-03-01T12:00:28Z"):
        assert named in str(prove_end(start(), pod))


def test_program_of_a_pod_that_was_evicted_is_proven_dead(message):
    pod = recorded_pod({"main": stopped(10, 28, message=message()), "proxy": running(10, "c9")}, over=True)
    assert prove_end(start(), pod).container_id == "containerd://c1"


def test_program_that_was_killed_for_its_memory_is_proven_dead(message):
    assert prove_end(start(), recorded_pod({"main": stopped(10, 28, reason="OOMKilled", message=message())}))


def test_container_identity_of_older_wrappers_has_no_network_namespace(message):
    assert prove_end(start(container=f"{UID}/main"), recorded_pod({"main": stopped(10, 28, message=message())}))


def test_program_that_has_added_a_message_is_proven_dead(message):
    assert prove_end(start(), recorded_pod({"main": stopped(10, 28, message=message(after="out of disk\n"))}))


# ------------------------------------------------------------------------------------------------------ counterexamples


def test_running_container():
    assert doubt(start(), recorded_pod({"main": running(10)})) is UnprovenReason.RUNS


def test_running_container_beside_the_record_of_an_earlier_start(message):
    pod = recorded_pod({"main": restarted(ended(10, 28, message=message()), running(29, "c2"))})
    assert doubt(start("second-0"), pod) is UnprovenReason.RUNS


def test_record_of_another_start_of_the_same_wrapper(message):
    """The wrapper was a standby in between, and is running its program again."""
    assert doubt(start("first-1"), recorded_pod({"main": stopped(10, 28, message=message())})) is UnprovenReason.RUNS


def test_second_instance_beside_one_that_lives():
    """The second instance does not know the key in the log, and the kubelet has lost track of the first."""
    assert doubt(start(), recorded_pod({"main": restarted(ended(20, 28, message=""), WAITING)})) is UnprovenReason.RUNS


def test_wrapper_below_another_process():
    """A wrapper that is not PID 1, as under `kubectl exec`, records neither its container nor its start."""
    pod = recorded_pod({"main": running(10)})
    assert doubt(start(container=""), pod) is UnprovenReason.RUNS


@pytest.mark.parametrize("change", [lambda text: text[:-10], lambda text: text[10:80], lambda text: "out of disk\n"])
def test_message_that_was_cut_or_replaced(message, change):
    pod = recorded_pod({"main": stopped(10, 28, message=change(message()))})
    assert doubt(start(), pod) is UnprovenReason.RUNS


def test_message_of_the_program_that_was_there_before(message):
    pod = recorded_pod({"main": stopped(10, 28, message=message(before="out of disk\n"))})
    assert doubt(start(), pod) is UnprovenReason.RUNS


def test_next_pod_of_the_same_name(message):
    """A StatefulSet reuses pod names, and the previous pod may keep running after a forced deletion."""
    pod = recorded_pod({"main": stopped(10, 28, message=message())}, metadata={"uid": "another"})
    assert doubt(start(), pod) is UnprovenReason.RUNS


def test_other_containers_of_the_pod(message):
    over = stopped(10, 28, message=message())
    pod = recorded_pod({"main": running(10), "proxy": over}, sidecars={"log": over}, ephemeral={"debug": over})
    assert doubt(start(), pod) is UnprovenReason.RUNS


@pytest.mark.parametrize(
    "record",
    [{"reason": "ContainerStatusUnknown", "containerID": ""}, {"reason": "Unknown", "exitCode": 255}],
    ids=["kubelet", "containerd"],
)
def test_end_that_nobody_saw(message, record):
    assert (
        doubt(start(), recorded_pod({"main": stopped(10, 28, message=message(), **record)}))
        is UnprovenReason.UNSEEN_END
    )


@pytest.mark.parametrize("spec", [{"hostPID": True}, {"shareProcessNamespace": True}, {"runtimeClassName": "gvisor"}])
def test_pod_whose_processes_outlive_their_container(message, spec):
    pod = recorded_pod({"main": stopped(10, 28, message=message())}, **spec)
    assert doubt(start(), pod) is UnprovenReason.OUTLIVES_CONTAINER
