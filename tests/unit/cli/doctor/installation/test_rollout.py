"""An ordinary rollout causes only warnings, and a stuck one causes errors.

A stalled rollout is explained, and no suggested deletion can cost the quorum.
"""

from copy import replace
from unittest.mock import AsyncMock, Mock

import pytest

from raftq_k8s.cli.common.findings import Severity
from raftq_k8s.cli.doctor import command
from raftq_k8s.cli.doctor.installation.rollout import PATIENCE_S
from raftq_k8s.kube import go_json
from raftq_k8s.kube.objects import StatefulSet
from tests.support.cli.cluster_views import cluster
from tests.support.cli.stuck_objects import (
    BACK_OFF,
    CREATED_AT,
    LABELS,
    RUNNING,
    advised_steps,
    claim,
    condition,
    container,
    diagnosis_of,
    event,
    pod,
    ready_pod,
    seen,
    statefulset,
    terminated,
    unscheduled_pod,
    waiting,
)

CREATED = "2026-01-05T09:00:00Z"
OVERDUE_S = PATIENCE_S + 1
CREATING = waiting("ContainerCreating")
MOUNT = 'MountVolume.SetUp failed for volume "web" : '
NOT_REGISTERED = event("raftq-2", "FailedMount", f'{MOUNT}object "shop"/"web" not registered')
HEALTHY_LINE = '{"level": "INFO", "message": "following raftq-0 in term 403"}'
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


def last_pod(state, **fields):
    return pod(2, *(container(state, name, **fields) for name in ("agent", "raftq-proxy", "web")))


def after(age_s, *last, **others):
    """Diagnose two ready pods and the pod `last`, `age_s` seconds after the pods were created."""
    snapshot = seen([ready_pod(0), ready_pod(1), *last], replicas=3, **others)
    release = replace(snapshot.releases[0], read_at=CREATED_AT + age_s)
    return diagnosis_of(replace(snapshot, releases=(release,)))


def states(diagnosis):
    return [each.state for each in diagnosis.findings]


@pytest.mark.parametrize(
    ("age_s", "state"), [(10, Severity.WARNING), (OVERDUE_S, Severity.ERROR), (-OVERDUE_S, Severity.ERROR)]
)
def test_mount_error_is_reported_once_and_is_an_error_only_if_it_lasts(age_s, state):
    [found] = after(age_s, last_pod(CREATING), events=[NOT_REGISTERED]).findings
    assert (found.state, found.found.count("raftq-2"), "not registered" in found.found) == (state, 1, True)


def test_mount_error_is_over_when_the_kubelet_pulls_an_image():
    pulling = event("raftq-2", "Pulling", "Pulling image", "Normal", last="2026-01-05T09:00:06Z")
    [found] = after(OVERDUE_S, last_pod(CREATING), events=[NOT_REGISTERED, pulling]).findings
    assert "not registered" not in found.found


def test_missing_configmap_is_an_error_at_once():
    missing = event("raftq-2", "FailedMount", f'{MOUNT}configmap "web" not found')
    assert states(after(10, last_pod(CREATING), events=[missing])) == [Severity.ERROR]


@pytest.mark.parametrize("state", [BACK_OFF, RUNNING], ids=["waiting", "restarted"])
def test_crash_is_an_error_at_once(state):
    assert set(states(after(10, last_pod(state, last_state=terminated(1))))) == {Severity.ERROR}


@pytest.mark.parametrize(("age_s", "state"), [(10, Severity.WARNING), (OVERDUE_S, Severity.ERROR)])
def test_unready_containers_are_errors_only_if_that_lasts(age_s, state):
    assert set(states(after(age_s, last_pod(RUNNING)))) == {state}


@pytest.mark.parametrize("state", [RUNNING, terminated(137)], ids=["starting", "killed"])
def test_healthy_log_line_is_not_quoted_as_the_cause(state):
    [found] = after(10, pod(2, container(state)), logs={"raftq-2": HEALTHY_LINE}).findings
    assert "following" not in found.found


@pytest.mark.parametrize(("age_s", "state"), [(10, Severity.WARNING), (2 * PATIENCE_S, Severity.ERROR)])
def test_deleted_pod_may_be_missing_for_a_while(age_s, state):
    deleted = event("raftq", "SuccessfulDelete", "delete Pod raftq-2 in StatefulSet raftq successful", "Normal")
    assert states(after(age_s, events=[deleted])) == [state]


@pytest.mark.parametrize(("is_ready", "state"), [(False, Severity.ERROR), (True, Severity.WARNING)])
def test_container_that_keeps_exiting_is_reported_with_its_exit_code_while_it_runs(is_ready, state):
    restarted = pod(2, container(RUNNING, "web", last_state=terminated(42), ready=is_ready) | {"restartCount": 3})
    [found] = after(10, restarted).findings
    assert (found.state, "code 42" in found.found) == (state, True)
    assert "logs raftq-2 --previous --container web" in found.advice
    assert "container" not in [each.check for each in after(1000, restarted).findings]


@pytest.fixture
def voters(monkeypatch, closed_address):
    """Return a function that gives the state of the check `voters`, if Kubernetes is read with these results."""

    async def examine(*diagnoses, away=2, tolerates=0, last_seen_ms=10_000, fenced=None):
        members = {each: {"http_address": None} for each in range(3)}
        members[away] |= {"role": "away", "last_seen_ms": last_seen_ms, "fenced": fenced}
        view = cluster(by_member=members, tolerates=tolerates, version=None)
        monkeypatch.setattr(command, "diagnose_release", AsyncMock(side_effect=[*diagnoses, diagnoses[-1]]))
        monkeypatch.setattr(command, "fetch_view", AsyncMock(return_value=view))
        result = await command.examine([f"http://{closed_address}"], None, ())
        return next(each.state for each in result.findings if each.check == "voters")

    return examine


TERMINATING = pod(2, container(RUNNING), deletionTimestamp=CREATED)


@pytest.mark.parametrize("last", [TERMINATING, last_pod(CREATING)], ids=["terminating", "starting"])
@pytest.mark.parametrize(("age_s", "state"), [(10, Severity.WARNING), (OVERDUE_S, Severity.ERROR)])
async def test_voter_of_a_replaced_pod_is_an_error_only_if_it_is_overdue(voters, last, age_s, state):
    assert await voters(after(age_s, last)) is state


@pytest.mark.parametrize(
    "outage",
    [{"away": 1}, {"tolerates": -1}, {"fenced": "stale-process"}],
    ids=["another voter", "no quorum", "rejected volume"],
)
async def test_rollout_excuses_no_other_outage(voters, outage):
    assert await voters(after(10, TERMINATING), **outage) is Severity.ERROR


async def test_voter_of_a_pod_that_is_recreated_over_and_over_is_an_error(voters):
    assert await voters(after(10, last_pod(CREATING)), last_seen_ms=3_600_000) is Severity.ERROR


async def test_voter_of_a_new_pod_that_has_failed_is_an_error(voters):
    assert await voters(after(10, last_pod(terminated(1)))) is Severity.ERROR


async def test_voter_of_a_new_pod_whose_claim_cannot_bind_is_an_error(voters):
    assert await voters(after(10, last_pod(CREATING), claims=[claim(2, storageClassName="")])) is Severity.ERROR


async def test_pod_that_is_deleted_during_the_checks_causes_no_error(voters):
    assert await voters(after(10, ready_pod(2)), after(10, TERMINATING)) is Severity.WARNING


async def test_agent_of_a_replaced_pod_is_asked_last(monkeypatch):
    make_client = Mock(side_effect=InterruptedError)
    monkeypatch.setattr(command, "make_client", make_client)
    monkeypatch.setattr(command, "diagnose_release", AsyncMock(return_value=after(10, TERMINATING)))
    with pytest.raises(InterruptedError):
        await command.examine(["http://raftq-2:7480", "http://raftq-0:7480"], None, ())
    assert make_client.call_args.args[0] == ["http://raftq-0:7480", "http://raftq-2:7480"]


async def test_unavailable_voter_in_a_ready_pod_is_an_error(voters):
    assert await voters(after(10, ready_pod(2))) is Severity.ERROR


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
    return diagnosis_of(replace(snapshot, releases=(release,))).findings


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
