import re

import pytest

from tests.support.cli.stuck_objects import (
    advised_steps,
    advised_values,
    claim,
    event,
    findings,
    only,
    ready_pod,
    storage_class,
    unscheduled_pod,
)


def creation_finding(error, what="create Pod raftq-0 in StatefulSet raftq"):
    return only(findings(replicas=3, events=[event("raftq", "FailedCreate", f"{what} failed error: {error}")]))


@pytest.mark.parametrize(
    ("error", "named"),
    [
        (
            'pods "raftq-0" is forbidden: exceeded quota: none, requested: pods=1, used: pods=0, limited: pods=0',
            ["pods=0", "pods=1"],
        ),
        (
            'pods "raftq-0" is forbidden: failed quota: compute: must specify limits.cpu for: agent',
            ["compute", "cpu: 1"],
        ),
        (
            'pods "raftq-0" is forbidden: violates PodSecurity "restricted:latest": allowPrivilegeEscalation != false '
            '(container "web" must set securityContext.allowPrivilegeEscalation=false)',
            ["restricted:latest", "allowPrivilegeEscalation != false"],
        ),
        (
            'admission webhook "policy.example.org" denied the request: not our registry',
            ["policy.example.org", "not our registry"],
        ),
        (
            'Internal error occurred: failed calling webhook "inject.example.org": failed to call webhook: Post '
            '"https://injector.mesh.svc:443/inject?timeout=10s": dial tcp 10.96.7.7:443: connect: connection refused',
            ["inject.example.org"],
        ),
        (
            'pods "raftq-0" is forbidden: error looking up service account shop/agents: serviceaccount "agents" not '
            "found",
            ["kubectl --namespace shop create serviceaccount agents"],
        ),
        (
            'pods "raftq-0" is forbidden: no PriorityClass with name urgent was found',
            ["no PriorityClass with name urgent was found"],
        ),
    ],
    ids=["quota", "limits", "Pod Security", "webhook", "webhook away", "account", "other"],
)
def test_rejection_is_named_once_for_all_pods(error, named, snapshot):
    found = creation_finding(error)
    assert found.startswith("pods: raftq-0, raftq-1, raftq-2: ")
    assert all(value in found for value in named)
    snapshot(found)


def test_quota_of_storage_is_about_the_size_of_the_volumes():
    error = (
        'persistentvolumeclaims "data-raftq-0" is forbidden: exceeded quota: disks, requested: requests.storage=1Gi, '
        "used: requests.storage=0, limited: requests.storage=512Mi"
    )
    for said in (
        creation_finding(error, "create Claim data-raftq-0 for Pod raftq-0 in StatefulSet raftq"),
        creation_finding(f"failed to create PVC data-raftq-0: {error}"),
    ):
        assert re.match("volume: raftq-0, raftq-1, raftq-2: .*disks", said)
        assert advised_values(said)["persistence"] == {"size": "SIZE"}


def test_pods_that_are_missing_without_a_word_are_named(snapshot):
    found = only(findings(replicas=2))
    assert re.match(".*raftq-0, raftq-1: ", found)
    snapshot(found)


def test_statefulset_without_pods_has_to_be_scaled():
    assert only(findings(replicas=0)).endswith(
        "kubectl --namespace shop scale statefulset raftq --replicas=PREVIOUS_SIZE"
    )


UNBOUND = "0/3 nodes are available: pod has unbound immediate PersistentVolumeClaims. not found"
NO_CLASS = "no persistent volumes available for this claim and no storage class is set"
CLASSES = [storage_class("fast"), storage_class("slow")]


def claim_finding(spec, *events, classes=CLASSES, phase="Pending"):
    pods = [unscheduled_pod(0, UNBOUND)]
    return only(findings(pods, [claim(0, phase, **spec)], events, classes))


@pytest.mark.parametrize("classes", [CLASSES, None], ids=["classes known", "classes unknown"])
def test_missing_default_class_is_the_cause_and_not_the_pod_without_a_node(classes, snapshot):
    found = claim_finding({}, event("data-raftq-0", "FailedBinding", NO_CLASS, "Normal"), classes=classes)
    assert re.match("volume: data-raftq-0: .*persistence.storageClass", found)
    snapshot(found)
    assert bool(re.search("fast.*slow", found)) == (classes is not None)


@pytest.mark.parametrize("classes", [CLASSES, None], ids=["classes known", "classes unknown"])
def test_unknown_class_is_named(classes, snapshot):
    events = [event("data-raftq-0", "ProvisioningFailed", 'storageclass.storage.k8s.io "fsat" not found')]
    found = claim_finding({"storageClassName": "fsat"}, *events, classes=classes)
    assert re.match("volume: .*fsat.* → .*persistence.storageClass", found)
    snapshot(found)


@pytest.mark.parametrize("helm_release", ["raftq", "parent"])
def test_only_unbound_claims_of_the_application_are_replaced_after_the_upgrade(helm_release):
    phases = ["Bound", "Pending", "Pending"]
    claims = [claim(number, phase, storageClassName="fsat") for number, phase in enumerate(phases)]
    for number, each in enumerate(claims):
        labels = each["metadata"]["labels"] | {"raftq.io/volume": "application"}
        each["metadata"] |= {"name": f"files-raftq-{number}", "labels": labels}
    pods = [ready_pod(0), unscheduled_pod(1, UNBOUND), unscheduled_pod(2, UNBOUND)]
    found = only(findings(pods, claims, classes=[storage_class("fast")], helm_release=helm_release))
    assert re.match("volume: .*fsat.*extraVolumeClaimTemplates", found)
    assert "persistence" not in found
    is_subchart = helm_release != "raftq"  # its value has another path
    assert advised_values(found) == (None if is_subchart else {"replicaCount": 3})
    assert ("replicaCount to 3" in found) == is_subchart
    assert ("docs/gitops.md#replace-the-statefulset" in found) == is_subchart
    assert advised_steps(found) == [
        "kubectl --namespace shop delete statefulset raftq --cascade=orphan",
        "upgrade, no wait",
        "kubectl --namespace shop delete pvc --wait=false files-raftq-1 files-raftq-2",
    ]


def test_new_claims_need_a_new_statefulset_and_only_unbound_ones_are_deleted():
    claims = [claim(0, "Bound", storageClassName="fast"), claim(1, storageClassName="fsat")]
    pods = [ready_pod(0), unscheduled_pod(1, UNBOUND)]
    found = only(findings(pods, claims, classes=[storage_class("100")]))
    assert advised_values(found) == {"persistence": {"storageClass": "100"}, "replicaCount": 2}
    assert advised_steps(found) == [
        "kubectl --namespace shop delete statefulset raftq --cascade=orphan",
        "kubectl --namespace shop delete --ignore-not-found pod/raftq-1 pvc/data-raftq-1",
        "upgrade",
    ]


@pytest.mark.parametrize(
    "source",
    [
        {"volumeName": "retained"},
        {"selector": {"matchLabels": {"restore": "nightly"}}},
        {"dataSource": {"kind": "VolumeSnapshot", "name": "nightly"}},
        {"dataSourceRef": {"kind": "VolumeSnapshot", "name": "nightly"}},
    ],
    ids=lambda source: next(iter(source)),
)
@pytest.mark.parametrize("reporter", ["driver", "scheduler"])
def test_pvc_that_waits_for_existing_data_is_not_deleted(source, reporter):
    claims = [claim(0, storageClassName="fast", **source), claim(1, storageClassName="fast")]
    if reporter == "driver":
        events = [event(f"data-raftq-{each}", "ProvisioningFailed", "context deadline exceeded") for each in (0, 1)]
        found = findings([], claims, events, replicas=2)
    else:
        message = "0/3 nodes are available: 3 node(s) didn't find available persistent volumes to bind."
        found = findings([unscheduled_pod(each, message) for each in (0, 1)], claims)
    deletions = " ".join(step for each in found for step in advised_steps(each.advice) if " delete " in step)
    assert ("data-raftq-0" in deletions, "data-raftq-1" in deletions) == (False, True)
    assert any("describe pvc data-raftq-0" in each.advice for each in found)


def test_cluster_without_storage_needs_a_driver(snapshot):
    snapshot(claim_finding({}, classes=[]))


def test_claim_without_a_class_needs_a_volume(snapshot):
    found = claim_finding({"storageClassName": ""}, event("data-raftq-0", "FailedBinding", NO_CLASS, "Normal"))
    assert re.match("volume: .* → .*PersistentVolume", found)
    snapshot(found)


@pytest.mark.parametrize(
    "message",
    [
        "Waiting for a volume to be created either by the external provisioner 'disk.example.org' or manually by the "
        "system administrator. If volume creation is delayed, please verify that the provisioner is running and "
        "correctly registered.",
        'waiting for a volume to be created, either by external provisioner "disk.example.org" or manually created by '
        "system administrator",
    ],
    ids=["current Kubernetes", "older Kubernetes"],
)
def test_storage_driver_that_does_nothing_is_named(message, snapshot):
    found = claim_finding(
        {"storageClassName": "fast"}, event("data-raftq-0", "ExternalProvisioning", message, "Normal")
    )
    assert re.match("volume: .*disk.example.org", found)
    snapshot(found)


def test_error_of_the_storage_driver_is_quoted(snapshot):
    message = (
        'failed to provision volume with StorageClass "fast": rpc error: code = ResourceExhausted desc = pool full'
    )
    found = claim_finding({"storageClassName": "fast"}, event("data-raftq-0", "ProvisioningFailed", message))
    assert re.match("volume: .*pool full → ", found)
    snapshot(found)


def test_lost_volume_is_named(snapshot):
    snapshot(claim_finding({"storageClassName": "fast"}, phase="Lost"))


def test_claim_that_waits_for_a_node_leaves_the_cause_to_the_scheduler(snapshot):
    waits = event("data-raftq-0", "WaitForFirstConsumer", "waiting for first consumer to be created before binding")
    pods = [unscheduled_pod(0, "0/3 nodes are available: 3 node(s) had volume node affinity conflict.")]
    found = only(findings(pods, [claim(0, storageClassName="fast")], [waits], CLASSES))
    assert re.match("node: raftq-0: .*volume node affinity conflict → ", found)
    snapshot(found)


PREEMPTION = "preemption: 0/3 nodes are available: 3 Preemption is not helpful for scheduling."


@pytest.mark.parametrize(
    ("message", "reasons", "advice"),
    [
        (
            "0/3 nodes are available: 1 node(s) had untolerated taint {node-role.kubernetes.io/control-plane: }, 2 "
            f"Insufficient cpu. {PREEMPTION}",
            "Insufficient cpu, node(s) had untolerated taint {node-role.kubernetes.io/control-plane: }",
            "resources.requests",
        ),
        (
            f"0/3 nodes are available: 3 Insufficient memory. no new claims to deallocate, {PREEMPTION}",
            "Insufficient memory",
            "resources.requests",
        ),
        (
            f"0/3 nodes are available: 3 node(s) had untolerated taint(s). {PREEMPTION}",
            "node(s) had untolerated taint(s)",
            "tolerations",
        ),
        (
            f"0/2 nodes are available: 2 node(s) didn't match pod anti-affinity rules. {PREEMPTION}",
            "node(s) didn't match pod anti-affinity rules",
            "replicaCount",
        ),
        (
            f"0/3 nodes are available: 3 node(s) didn't match Pod's node affinity/selector. {PREEMPTION}",
            "node(s) didn't match Pod's node affinity/selector",
            "nodeSelector",
        ),
        (
            f"0/3 nodes are available: 3 node(s) didn't match pod topology spread constraints. {PREEMPTION}",
            "node(s) didn't match pod topology spread constraints",
            "topologySpreadConstraints",
        ),
        (
            f"0/3 nodes are available: 3 node(s) didn't find available persistent volumes to bind. {PREEMPTION}",
            "node(s) didn't find available persistent volumes to bind",
            "",
        ),
        (f"0/1 nodes are available: 1 Too many pods. {PREEMPTION}", "Too many pods", ""),
        (
            "no nodes available to schedule pods",
            "no nodes available to schedule pods",
            "kubectl --namespace shop describe pod raftq-0",
        ),
    ],
    ids=["cpu", "memory", "taints", "anti-affinity", "selector", "spread", "volume", "full", "no nodes"],
)
def test_reasons_of_the_scheduler_lead_to_an_advice(message, reasons, advice, snapshot):
    found, _, advised = only(findings([unscheduled_pod(0, message)])).partition(" → ")
    assert re.fullmatch(f"node: raftq-0: .*{re.escape(reasons)}", found)
    assert advice in advised
    snapshot(f"{found} → {advised}")


@pytest.mark.parametrize(
    ("reasons", "is_tied"),
    [
        ("1 node(s) had untolerated taint(s), 2 node(s) didn't match PersistentVolume's node affinity", True),
        ("1 Insufficient cpu, 2 node(s) had volume node affinity conflict", True),
        ('nodeinfo not found for node name "worker-1"', True),
        ("3 Insufficient cpu", False),
    ],
)
def test_volume_that_may_be_lost_with_its_node_leads_to_its_replacement(reasons, is_tied):
    assert ("#one-volume-is-lost" in only(findings([unscheduled_pod(0, reasons)]))) == is_tied


def test_pods_with_the_same_reasons_are_named_together(snapshot):
    messages = [
        "0/3 nodes are available: 1 Too many pods, 2 Insufficient cpu.",
        "0/3 nodes are available: 3 Insufficient cpu.",
    ]
    pods = [unscheduled_pod(number, messages[1]) for number in range(7)]
    found = only(findings(pods))
    assert re.match("node: raftq-0, raftq-1, raftq-2, raftq-3, raftq-4 .*2", found)
    snapshot(found)


def test_unbound_claims_that_may_not_be_read_are_still_named():
    message = "0/3 nodes are available: pod has unbound immediate PersistentVolumeClaims. not found"
    assert re.match(
        "ready: raftq-0: .*kubectl --namespace shop describe pvc", only(findings([unscheduled_pod(0, message)]))
    )


def test_scheduling_gate_is_named(snapshot):
    message = "Scheduling is blocked due to non-empty scheduling gates"
    snapshot(only(findings([unscheduled_pod(0, message, "SchedulingGated")])))


def test_lost_volume_of_the_application_does_not_lead_to_the_steps_for_the_agents_volume():
    lost = claim(0, "Lost", storageClassName="fast")
    lost["metadata"]["labels"] = lost["metadata"]["labels"] | {"raftq.io/volume": "application"}
    assert "recovery.md" not in only(findings([unscheduled_pod(0, UNBOUND)], [lost]))


def test_claims_for_which_the_scheduler_finds_no_volume_are_named_with_their_request():
    message = "0/3 nodes are available: 3 node(s) didn't find available persistent volumes to bind."
    files = claim(0, storageClassName="local", resources={"requests": {"storage": "50Gi"}})
    files["metadata"]["name"] = "files-raftq-0"
    [found] = findings([unscheduled_pod(0, message)], [claim(0, "Bound"), files])
    assert re.match("volume: files-raftq-0: .*50Gi.*ReadWriteOnce.*local", only([found]))
    assert advised_steps(found.advice)[-1] == "kubectl --namespace shop delete pvc --wait=false files-raftq-0"


def test_unbound_claims_that_no_pod_uses_yet_are_replaced_too():
    pods = [unscheduled_pod(0, "3 node(s) didn't find available persistent volumes to bind.")]
    claims = [claim(0, storageClassName="local"), claim(1, "Bound"), claim(2, storageClassName="local")]
    assert only(findings(pods, claims)).endswith("--wait=false data-raftq-0 data-raftq-2")
