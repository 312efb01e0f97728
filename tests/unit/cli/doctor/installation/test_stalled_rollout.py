"""A stalled rollout is explained, and no suggested deletion can cost the quorum."""

import pytest
from msgspec.structs import replace

from raftq_k8s.cli.common.findings import Severity
from raftq_k8s.cli.doctor.installation.diagnosis import diagnose
from raftq_k8s.kube import go_json
from raftq_k8s.kube.objects import StatefulSet
from tests.support.cli.stuck_objects import (
    BACK_OFF,
    CREATED_AT,
    LABELS,
    RUNNING,
    SHOP,
    advised_steps,
    condition,
    container,
    event,
    pod,
    ready_pod,
    seen,
    statefulset,
    terminated,
    unscheduled_pod,
    waiting,
)

DELETE = "kubectl --namespace shop delete pod"
ON_DELETE = {"type": "OnDelete"}
PARTITION = {"rollingUpdate": {"partition": 2}}
STUCK = {
    "volume": lambda number: pod(number, container(waiting("ContainerCreating"))),
    "init container": lambda number: pod(number, container(waiting("PodInitializing"))),
    "image": lambda number: pod(number, container(waiting("ImagePullBackOff"))),
    "crash": lambda number: pod(number, container(BACK_OFF, last_state=terminated(2))),
    "node": lambda number: unscheduled_pod(number, "3 node(s) didn't match Pod's node affinity/selector"),
    "no peers": lambda number: pod(number, container(RUNNING)),
}


def unready_application(number):
    return pod(number, container(RUNNING, ready=True), container(RUNNING, "web"))


def rollout(outdated, updated=(), events=(), age_s=1000, **spec):
    """Return the findings about a StatefulSet with these pods, `age_s` seconds after they were created."""
    for revision, pods in (("old", outdated), ("new", updated)):
        for each in pods:
            each["metadata"]["labels"] = LABELS | {"controller-revision-hash": revision}
    owner = statefulset() | {"status": {"updateRevision": "new"}}
    owner["spec"] |= spec
    snapshot = seen([*outdated, *updated], events=events)
    release = replace(snapshot.releases[0], statefulset=go_json.convert(owner, StatefulSet), read_at=CREATED_AT + age_s)
    return diagnose(replace(snapshot, releases=(release,)), SHOP).findings


def deletions(findings):
    return [step for each in findings for step in advised_steps(each.advice) if "delete" in step]


@pytest.mark.parametrize("cause", STUCK)
def test_one_command_deletes_the_outdated_pods_whatever_stops_their_agents(cause):
    [found] = rollout([STUCK[cause](0), STUCK["node"](1)], [pod(2, container(RUNNING))])
    assert (found.state, deletions([found])) == (
        Severity.ERROR,
        [f"{DELETE} --ignore-not-found --wait=false raftq-0 raftq-1"],
    )


@pytest.mark.parametrize("cause", ["crash", "no peers"])
def test_pods_that_may_recover_are_not_exchanged_for_a_broken_template(cause):
    found = rollout([STUCK[cause](0), STUCK[cause](1)], [STUCK["node"](2)])
    assert "node" in [each.check for each in found]
    assert not deletions(found)


def test_outdated_pod_of_a_working_cluster_keeps_its_own_diagnosis():
    found = rollout([STUCK["crash"](0), ready_pod(1), ready_pod(2)], updateStrategy=ON_DELETE)
    assert [each.check for each in found] == ["rollout", "container"]


def test_unready_pod_is_deleted_before_the_one_that_serves():
    found = rollout([unready_application(0), unready_application(1), ready_pod(2)], updateStrategy=ON_DELETE)
    assert deletions(found) == [f"{DELETE} raftq-0"]


def test_pods_that_would_return_with_the_earlier_template_are_not_deleted():
    assert not deletions(rollout([STUCK["node"](0), ready_pod(1)], [ready_pod(2)], updateStrategy=PARTITION))


def test_running_agents_of_a_working_cluster_are_not_deleted():
    assert not deletions(rollout([pod(0, container(RUNNING)), unready_application(1)], [ready_pod(2)]))


def test_failed_probe_of_the_updated_pod_is_quoted():
    failure = event("raftq-2", "Unhealthy", "Readiness probe failed: HTTP probe failed with statuscode: 404")
    found = rollout([ready_pod(0), ready_pod(1)], [unready_application(2)], [failure])
    assert (found[-1].check, failure["message"] in found[-1].found, deletions(found)) == ("rollout", True, [])


@pytest.mark.parametrize("updated", [ready_pod, unready_application])
def test_moving_rollout_is_not_reported(updated):
    assert "rollout" not in [each.check for each in rollout([ready_pod(0), ready_pod(1)], [updated(2)], age_s=10)]


@pytest.mark.parametrize(
    ("spec", "cause", "commands"),
    [
        ({"volumeClaimTemplates": [{"metadata": {"name": "files"}}]}, "files", [f"{DELETE} raftq-0"]),
        ({"updateStrategy": ON_DELETE}, "OnDelete", [f"{DELETE} raftq-1"]),
        ({"updateStrategy": PARTITION}, "partition", []),
    ],
)
def test_stall_is_explained_although_all_pods_are_ready(spec, cause, commands):
    [found] = rollout([ready_pod(0), ready_pod(1)], [ready_pod(2)], **spec)
    assert (found.state, cause in found.found, deletions([found])) == (Severity.WARNING, True, commands)


def test_added_claim_template_is_noticed_although_the_revision_is_the_same():
    found = rollout([], [ready_pod(each) for each in range(3)], volumeClaimTemplates=[{"metadata": {"name": "files"}}])
    assert deletions(found) == [f"{DELETE} raftq-0"]


def test_unready_pod_that_kubernetes_does_not_replace_is_deleted_alone():
    assert deletions(rollout([unready_application(each) for each in range(3)])) == [f"{DELETE} raftq-2"]


@pytest.mark.parametrize("state", ["lost node", "terminating", "overdue"])
def test_no_working_pod_is_deleted_while_another_is_away(state):
    away = ready_pod(0)
    if state == "lost node":
        away["status"]["conditions"] = [condition("Ready", "False")]
    else:
        away["metadata"]["deletionTimestamp"] = away["metadata"]["creationTimestamp"]
    age_s = 10 if state == "terminating" else 1000
    assert not deletions(rollout([away, ready_pod(1)], [ready_pod(2)], age_s=age_s, updateStrategy=ON_DELETE))
