"""Each history here has a holder that lives, or may live, unless its name says otherwise."""

from datetime import timedelta

import pytest

from raftq_k8s.features.leases.proof import SETTLED_S, Holder, Refusal, holder_pod, prove_end
from raftq_k8s.kube import go_json
from raftq_k8s.kube.objects import Lease
from raftq_k8s.kube.rules.termination import Unproven, UnprovenReason
from tests.support.kube.recorded_pod import NOON, POD, UID, WAITING, ended, recorded_pod, restarted, running, stopped

FIRST, SECOND = "0c7e1c6e-93a0-4b6e-8a4f-3f1c2d5e6f70", "5b1f0a52-6c1d-4a3e-9f7b-2d4c6e8f0a12"
C1, C2 = "containerd://c1", "containerd://c2"


def held(holder=f"{POD}_{FIRST}", taken=15.4, renewed=27.9, writer="operator", **spec):
    """A Lease that was taken and renewed so many seconds after noon."""
    defaults = {
        "holderIdentity": holder,
        "acquireTime": (NOON + timedelta(seconds=taken)).isoformat(),
        "renewTime": (NOON + timedelta(seconds=renewed)).isoformat(),
    }
    manager = {"manager": writer, "fieldsV1": {"f:spec": {"f:holderIdentity": {}}}}
    metadata = {"name": "orders-operator", "uid": "1", "resourceVersion": "1", "managedFields": [manager]}
    return go_json.convert({"metadata": metadata, "spec": defaults | spec}, Lease)


def refusal(lease, pod, container=None, seen_running=(C1,)):
    with pytest.raises(Unproven) as raised:
        prove_end(lease, pod, container, seen_running)
    return raised.value.reason


def dead(**spec):
    """A pod whose only container has ended 28 s after noon, and waits to start again."""
    return recorded_pod({"manager": restarted(ended(10, 28.7), WAITING)}, **spec)


# --------------------------------------------------------------------------------------------------------------- proofs


def test_dead_holder_is_proven_dead():
    proof = prove_end(held(), dead(), None, {C1})
    assert (proof.pod, proof.container, proof.end.container_id) == (POD, "manager", C1)
    for named in (POD, "manager", "137", "Error", "2026-03-01T12:00:28Z"):
        assert named in str(proof)


def test_end_of_the_pod_proves_the_end_of_any_identity():
    pod = recorded_pod({"manager": stopped(10, 28.7), "proxy": stopped(10, 30)}, over=True)
    for holder in (POD, f"{POD}_fixed", f"{POD}_{FIRST}"):
        assert prove_end(held(holder), pod, None, ()).container == "proxy"


def test_named_container_alone_must_have_ended():
    pod = recorded_pod({"manager": stopped(10, 28.7), "proxy": running(10, "c9")})
    assert refusal(held(), pod) is UnprovenReason.RUNS
    assert prove_end(held(), pod, "manager", {C1}).container == "manager"


# ------------------------------------------------------------------------------------------------------ counterexamples


def test_living_holder():
    assert refusal(held(), recorded_pod({"manager": running(10)})) is UnprovenReason.RUNS


def test_restarted_program_leads_again():
    pod = recorded_pod({"manager": restarted(ended(10, 12), running(13, "c2"))})
    assert refusal(held(f"{POD}_{SECOND}"), pod, seen_running={C2}) is UnprovenReason.RUNS


def test_restarted_program_leads_again_before_the_kubelet_has_reported_its_start():
    assert refusal(held(taken=29.5, renewed=29.5), dead()) is Refusal.DOUBTFUL_TIMES


def test_lease_taken_in_the_second_of_the_end():
    assert refusal(held(taken=28.9, renewed=28.9), dead()) is Refusal.DOUBTFUL_TIMES


def test_restarted_program_keeps_its_identity():
    for holder in (POD, f"{POD}_fixed", f"{POD}_{FIRST}"):
        assert refusal(held(holder, renewed=29.7), dead()) in (Refusal.KEPT_IDENTITY, Refusal.DOUBTFUL_TIMES)


def test_restarted_program_keeps_its_identity_while_the_clock_was_set_back():
    for holder in (POD, f"{POD}_fixed", f"{POD}_{UID}"):
        assert refusal(held(holder), dead()) is Refusal.KEPT_IDENTITY


def test_clock_was_set_back_before_the_restart():
    pod = recorded_pod({"manager": restarted(ended(10, 28.7), running(14, "c2"))})
    assert refusal(held(f"{POD}_{SECOND}"), pod, seen_running={C1, C2}) is UnprovenReason.RUNS


def test_clock_was_set_back_after_the_restart():
    assert refusal(held(f"{POD}_{SECOND}"), dead(), seen_running=()) is Refusal.HELD_BRIEFLY


def test_clock_was_set_back_after_the_restart_while_the_node_was_cut_off():
    """After it the API still shows the first container, while the program has the Lease already."""
    pod = recorded_pod({"manager": restarted(ended(10, 28.7), running(29, "c2"))})
    assert refusal(held(f"{POD}_{SECOND}"), pod, seen_running={C1, C2}) is UnprovenReason.RUNS


def test_container_counts_as_seen_with_its_holder_only_after_a_while():
    """The kubelet's report of an end may be on its way when the next program takes the Lease."""
    holder, pod = Holder(f"{POD}_{SECOND}", now_s=100.0), recorded_pod({"manager": running(10)})
    holder.observe(pod, 100.0 + SETTLED_S - 0.1)
    assert not holder.seen_running
    holder.observe(pod, 100.0 + SETTLED_S)
    assert holder.seen_running == {C1}


def test_sidecar_crashed():
    sidecar = stopped(10, 28.7, container="c9")
    assert refusal(held(), recorded_pod({"manager": running(10), "proxy": sidecar})) is UnprovenReason.RUNS
    assert refusal(held(), recorded_pod({"manager": running(10)}, sidecars={"proxy": sidecar})) is UnprovenReason.RUNS


def test_sidecar_may_hold_the_lease():
    pod = recorded_pod({"manager": stopped(10, 28.7)}, sidecars={"proxy": running(10, "c9")})
    assert refusal(held(), pod) is UnprovenReason.RUNS


def test_ephemeral_container_may_hold_the_lease():
    manager = {"manager": stopped(10, 28.7)}
    assert refusal(held(), recorded_pod(manager, ephemeral={"debugger": running(11, "c9")})) is UnprovenReason.RUNS
    debugged = recorded_pod(manager, ephemeral={"debugger": stopped(11, 12, container="c9", exitCode=0)})
    assert prove_end(held(), debugged, None, {C1}).container == "manager"


def test_pod_is_gone():
    assert refusal(held(), None) is Refusal.NO_POD


def test_pod_was_deleted_by_force():
    """The last state of its object."""
    pod = recorded_pod({"manager": running(10)}, metadata={"deletionTimestamp": "2026-03-01T12:00:28Z"})
    assert refusal(held(), pod) is UnprovenReason.RUNS


def test_control_plane_calls_the_pod_of_a_lost_node_failed():
    pod = recorded_pod({"manager": stopped(10, 28.7)}, status={"phase": "Failed"})
    assert refusal(held(POD), pod) is Refusal.KEPT_IDENTITY


def test_kubelet_has_lost_the_container():
    lost = {"reason": "ContainerStatusUnknown", "containerID": "", "startedAt": None, "finishedAt": None}
    assert refusal(held(), recorded_pod({"manager": stopped(10, 28.7, **lost)}, over=True)) is UnprovenReason.UNSEEN_END
    assert refusal(held(), recorded_pod({"manager": stopped(10, 28.7, **lost)})) is UnprovenReason.UNSEEN_END


def test_runtime_has_lost_the_container():
    lost = {"reason": "Unknown", "exitCode": 255}
    assert refusal(held(), recorded_pod({"manager": stopped(10, 28.7, **lost)})) is UnprovenReason.UNSEEN_END


def test_holder_renews_after_the_end():
    assert refusal(held(renewed=30), dead()) is Refusal.DOUBTFUL_TIMES
    over = recorded_pod({"manager": stopped(10, 28.7)}, over=True)
    assert refusal(held(renewed=30), over) is Refusal.DOUBTFUL_TIMES


def test_renewal_exactly_one_second_after_the_recorded_end_is_too_late():
    """The end at 28.7 s is recorded as 28 s, so it happened before 29 s."""
    assert prove_end(held(renewed=28.999999), dead(), None, {C1}).container == "manager"
    assert refusal(held(renewed=29), dead()) is Refusal.DOUBTFUL_TIMES


def test_running_pod_with_the_reason_pod_failed_may_restart_its_holder():
    pod = recorded_pod({"manager": stopped(10, 28.7)}, over=True, status={"phase": "Running"})
    assert refusal(held(POD), pod) is Refusal.KEPT_IDENTITY


def test_pod_of_a_stateful_set_may_live_on_beside_the_next_one_of_its_name():
    pod = recorded_pod({"manager": stopped(10, 28.7)}, over=True, metadata={"name": "orders-0", "generateName": None})
    assert refusal(held("orders-0"), pod) is Refusal.UNSUPPORTED
    assert refusal(held(f"orders-0_{FIRST}"), pod) is Refusal.UNSUPPORTED


def test_pod_of_a_stateful_set_is_refused_although_it_has_a_generate_name():
    def owned_by(kind):
        owner = {"kind": kind, "name": "orders", "controller": True}
        metadata = {"name": "orders-0", "generateName": "orders-", "ownerReferences": [owner]}
        return recorded_pod({"manager": stopped(10, 28.7)}, over=True, metadata=metadata)

    assert prove_end(held("orders-0"), owned_by("ReplicaSet"), None, ()).container == "manager"
    assert refusal(held("orders-0"), owned_by("StatefulSet")) is Refusal.UNSUPPORTED


def test_identity_of_the_cert_manager_controller_is_refused_with_the_required_form():
    lease = held(f"{POD}-external-cert-manager-controller")
    assert holder_pod(lease) != POD
    with pytest.raises(Unproven, match=r" _ .*cert-manager.*releaseLeases") as raised:
        prove_end(lease, None, None, ())
    assert raised.value.reason is Refusal.NO_POD


@pytest.mark.parametrize("over", [False, True], ids=["crash", "terminated pod"])
def test_exit_code_255_is_refused_and_klog_fatal_is_given_as_a_cause(over):
    def exited_with(code):
        return recorded_pod({"manager": stopped(10, 28.7, exitCode=code)}, over=over)

    assert prove_end(held(), exited_with(2), None, {C1}).container == "manager"
    with pytest.raises(Unproven, match=r"255.*klog\.Fatal") as raised:
        prove_end(held(), exited_with(255), None, {C1})
    assert raised.value.reason is UnprovenReason.UNSEEN_END


@pytest.mark.parametrize("spec", [{"hostNetwork": True}, {"hostname": "orders"}, {"hostnameOverride": "orders"}])
def test_several_pods_may_have_the_host_name(spec):
    assert refusal(held(), dead(**spec)) is Refusal.UNSUPPORTED


@pytest.mark.parametrize("spec", [{"hostPID": True}, {"shareProcessNamespace": True}, {"runtimeClassName": "kata"}])
def test_processes_may_outlive_the_container(spec):
    assert refusal(held(), dead(**spec)) is UnprovenReason.OUTLIVES_CONTAINER


def test_kubernetes_chooses_the_holder():
    assert refusal(held(strategy="OldestEmulationVersion"), dead()) is Refusal.UNSUPPORTED


def test_java_client_would_wait_longer():
    assert refusal(held(writer="Kubernetes Java Client"), dead()) is Refusal.UNSUPPORTED


def test_unknown_container():
    assert refusal(held(), dead(), container="operator") is Refusal.UNSUPPORTED


def test_lease_without_times():
    assert refusal(held(acquireTime=None), dead()) is Refusal.DOUBTFUL_TIMES
