import pytest

from raftq_k8s.kube.objects import Terminated
from raftq_k8s.kube.rules.termination import Unproven, UnprovenReason, recorded_end
from tests.support.kube.recorded_pod import WAITING, ended, recorded_pod, restarted, running, stopped


def by_message(text):
    return lambda instance: isinstance(instance, Terminated) and instance.message == text


def doubt(pod, container="manager", *is_instance):
    with pytest.raises(Unproven) as raised:
        recorded_end(pod, container, *is_instance)
    return raised.value.reason


@pytest.mark.parametrize("status", [stopped(10, 20), restarted(ended(10, 20), WAITING)], ids=["ended", "in back-off"])
def test_recorded_end_is_found(status):
    end = recorded_end(recorded_pod({"manager": status}), "manager")
    for named in ("137", "Error", "2026-03-01T12:00:20Z"):
        assert named in str(end)


def test_newest_instance_counts():
    pod = recorded_pod({"manager": restarted(ended(10, 20), running(21, "c2"))})
    assert doubt(pod) is UnprovenReason.RUNS


def test_refusal_for_a_restarted_container_shows_the_previous_exit():
    pod = recorded_pod({"manager": restarted(ended(10, 20), running(21, "c2"))})
    with pytest.raises(Unproven, match=r"137.*2026-03-01T12:00:20Z"):
        recorded_end(pod, "manager")


def test_instance_is_known_by_its_termination_message():
    pod = recorded_pod({"manager": restarted(ended(10, 20, message="start 5"), running(21, "c2"))})
    assert recorded_end(pod, "manager", by_message("start 5")).container_id == "containerd://c1"
    assert doubt(pod, "manager", by_message("start 6")) is UnprovenReason.RUNS


@pytest.mark.parametrize(
    "record",
    [
        {"reason": "ContainerStatusUnknown", "containerID": ""},
        {"reason": "Unknown", "exitCode": 255},
        {"reason": "Error", "exitCode": 255},
        {"reason": "StartError", "exitCode": 128},
    ],
    ids=["kubelet", "containerd", "CRI-O", "never started"],
)
def test_end_that_nobody_saw_is_no_proof(record):
    assert doubt(recorded_pod({"manager": stopped(10, 20, **record)})) is UnprovenReason.UNSEEN_END


@pytest.mark.parametrize("spec", [{"hostPID": True}, {"shareProcessNamespace": True}, {"runtimeClassName": "gvisor"}])
def test_processes_that_outlive_their_container_are_not_proven_dead(spec):
    pod = recorded_pod({"manager": stopped(10, 20)}, **spec)
    assert doubt(pod) is UnprovenReason.OUTLIVES_CONTAINER


def test_container_without_status_is_not_proven_dead():
    assert doubt(recorded_pod({"manager": {}})) is UnprovenReason.RUNS
    assert doubt(recorded_pod({"manager": stopped(10, 20)}), "proxy") is UnprovenReason.RUNS


def test_only_the_kubelet_ends_a_pod():
    assert recorded_pod({"manager": stopped(10, 20)}, over=True).is_over
    assert not recorded_pod({"manager": stopped(10, 20)}).is_over
    assert not recorded_pod({"manager": stopped(10, 20)}, status={"phase": "Failed"}).is_over


def test_running_pod_with_the_reason_pod_failed_is_not_over():
    assert not recorded_pod({"manager": stopped(10, 20)}, over=True, status={"phase": "Running"}).is_over
