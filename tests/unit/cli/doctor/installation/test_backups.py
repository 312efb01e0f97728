"""The time of the last backup is reported, and a job that fails or cannot start is a warning with its cause."""

import asyncio
from unittest.mock import AsyncMock, Mock

import pytest

from raftq_k8s.cli.common.findings import Finding, Severity
from raftq_k8s.cli.common.suggestions import KubeContext, select
from raftq_k8s.cli.doctor import command
from raftq_k8s.cli.doctor.installation.backups import check_backups
from raftq_k8s.cli.doctor.installation.diagnosis import Diagnosis
from raftq_k8s.cli.doctor.installation.reading import ReleaseReader
from raftq_k8s.kube import go_json
from raftq_k8s.kube.objects import Pod
from tests.support.cli.stored_objects import StoredObjects
from tests.support.cli.stuck_objects import (
    CREATED_AT,
    LABELS,
    RUNNING,
    condition,
    container,
    event,
    metadata,
    terminated,
    waiting,
)

OF_CHART = {
    "app.kubernetes.io/name": "raftq-backup",
    "app.kubernetes.io/instance": "raftq",
    "app.kubernetes.io/component": "backup",
}
YESTERDAY, TODAY, LATER = "2026-01-04T09:00:07Z", "2026-01-05T09:00:00Z", "2026-01-05T09:00:20Z"
SAVED = terminated(0, "Completed")
INITIALIZING = waiting("PodInitializing")
QUOTA = "exceeded quota: tight, requested: pods=1, used: pods=3, limited: pods=3"
NO_POD = event("nightly", "FailedCreate", f'Error creating: pods "nightly-x7" is forbidden: {QUOTA}')
NO_JOB = event("raftq-backup", "FailedCreate", f'Error creating job: jobs.batch "nightly" is forbidden: {QUOTA}')
NO_MOUNT = event("nightly-x7", "FailedMount", 'MountVolume.SetUp failed for volume "tls" : secret "ca" not found')
NO_CLAIM = '0/3 nodes are available: persistentvolumeclaim "backups" not found. preemption: 0/3 nodes are available.'


def cron_job(name="raftq-backup", labels=OF_CHART, own_labels=None, suspend=False, **status):
    spec = {"suspend": suspend, "jobTemplate": {"spec": {"template": {"metadata": {"labels": labels}}}}}
    status = {"lastSuccessfulTime": YESTERDAY, **status}
    return {"metadata": metadata(name, labels=own_labels or labels), "spec": spec, "status": status}


def owned(name, owner, **fields):
    return metadata(name, labels=OF_CHART, ownerReferences=[{"kind": "Owner", "uid": f"uid-of-{owner}"}], **fields)


def job(name="nightly", at=TODAY, owner="raftq-backup", **status):
    return {"metadata": owned(name, owner, creationTimestamp=at), "status": status}


def failed_job(message="Job has reached the specified backoff limit", **fields):
    return job(conditions=[condition("Failed", "True", message=message)], **fields)


def job_pod(save, upload=INITIALIZING, phase="Pending"):
    spec = {"initContainers": [{"name": "save"}], "containers": [{"name": "upload"}]}
    status = {
        "phase": phase,
        "initContainerStatuses": [container(save, "save", ready=save is SAVED)],
        "containerStatuses": [container(upload, "upload")],
    }
    return {"metadata": owned("nightly-x7", "nightly"), "spec": spec, "status": status}


UNSCHEDULED = job_pod({}) | {"status": {"conditions": [condition("PodScheduled", "False", message=NO_CLAIM)]}}


async def read(agent_labels=LABELS, **kinds):
    """Read a namespace with these objects. The other kinds are forbidden."""
    agent = go_json.convert({"metadata": metadata("raftq-0", labels=agent_labels)}, Pod)
    return await ReleaseReader(StoredObjects(**kinds), None).read_backups([agent])


def check(after_s=30, **kinds):
    return list(check_backups(asyncio.run(read(**{"cronjobs": [cron_job()], **kinds})), CREATED_AT + after_s))


@pytest.mark.parametrize(
    ("kinds", "time"),
    [
        ({}, YESTERDAY),
        ({"jobs": [job("by-hand", LATER, completionTime=LATER), failed_job()], "events": [NO_JOB]}, LATER),
        ({"cronjobs": [cron_job(lastSuccessfulTime=LATER)], "jobs": [failed_job()]}, LATER),
        ({"jobs": [failed_job(owner="reports")]}, YESTERDAY),
        ({"jobs": [job(active=1)], "pods": [job_pod(INITIALIZING)], "events": [NO_POD]}, YESTERDAY),
        ({"jobs": [job(active=1)], "pods": [job_pod(RUNNING)], "events": [NO_MOUNT], "after_s": 600}, YESTERDAY),
        ({"cronjobs": [cron_job(lastScheduleTime=TODAY, active=[{"name": "nightly"}])]}, YESTERDAY),
    ],
    ids=["no jobs", "repaired", "good job deleted", "other CronJob failed", "starting", "running", "jobs forbidden"],
)
def test_working_backups_are_reported_with_the_time_of_the_last_one(kinds, time):
    [finding] = check(**kinds)
    assert (finding.state, time in finding.found) == (Severity.OK, True)


def test_cron_job_that_has_not_run_yet_is_no_warning():
    [finding] = check(cronjobs=[cron_job(lastSuccessfulTime=None)])
    assert (finding.state, "--from=cronjob/raftq-backup" in finding.advice) == (Severity.SKIPPED, True)


FAILURES = {
    "save": ([failed_job()], [job_pod(terminated(137, "OOMKilled"))], [], "OOMKilled", "nightly-x7 --container save"),
    "upload": ([failed_job()], [job_pod(SAVED, terminated(3))], [], "code 3", "nightly-x7 --container upload"),
    "message": ([failed_job()], [job_pod(terminated(1, message="a\nfull\n"))], [], "1: full", "--container save"),
    "retrying": ([job()], [job_pod(SAVED, terminated(3))], [], "code 3", "nightly-x7 --container upload"),
    "deadline": ([failed_job("past the deadline")], [], [], "past the deadline", "describe job nightly"),
    "next is running": ([job("next", LATER, active=1), failed_job()], [], [], "backoff limit", "job nightly"),
    "pod quota": ([job()], [], [NO_POD], QUOTA, "describe job nightly"),
    "job quota": ([], [], [NO_JOB], QUOTA, "describe cronjob raftq-backup"),
    "claim": ([job(active=1)], [UNSCHEDULED], [], '"backups" not found', "describe pod nightly-x7"),
    "mount": ([job(active=1)], [job_pod(INITIALIZING)], [NO_MOUNT], '"ca" not found', "describe pod nightly-x7"),
    "image": ([job(active=1)], [job_pod(SAVED, waiting("ErrImagePull", "no tag"))], [], "no tag", "pod nightly-x7"),
}


@pytest.mark.parametrize(("jobs", "pods", "events", "cause", "details"), FAILURES.values(), ids=FAILURES)
def test_failure_is_a_warning_with_its_cause_and_the_last_backup(jobs, pods, events, cause, details):
    [finding] = check(jobs=jobs, pods=pods, events=events)
    assert finding.state is Severity.WARNING
    assert cause in finding.found
    assert YESTERDAY in finding.found
    assert details in finding.advice


@pytest.mark.parametrize("kinds", [{"jobs": [job()]}, {"jobs": [job(active=1)], "pods": [job_pod(INITIALIZING)]}])
def test_job_that_does_not_start_becomes_a_warning_without_the_permission_for_events(kinds):
    assert [check(after_s, **kinds)[0].state for after_s in (30, 300)] == [Severity.OK, Severity.WARNING]


@pytest.mark.parametrize("fields", [{"suspend": True}, {"lastScheduleTime": TODAY}], ids=["suspended", "job deleted"])
def test_cron_job_alone_can_show_that_backups_have_stopped(fields):
    assert [each.state for each in check(cronjobs=[cron_job(**fields)])] == [Severity.WARNING]


@pytest.mark.parametrize(("deadline_s", "state"), [(0, Severity.WARNING), (315360000, Severity.OK)])
def test_cron_job_that_helm_has_stopped_is_a_warning(deadline_s, state):
    found = cron_job()
    found["spec"]["startingDeadlineSeconds"] = deadline_s
    assert [each.state for each in check(cronjobs=[found])] == [state]


@pytest.mark.parametrize(
    ("candidate", "agent_labels", "is_checked"),
    [
        (cron_job(labels={}), LABELS, True),
        (cron_job("x", own_labels=OF_CHART | {"app.kubernetes.io/instance": "argo-application"}), LABELS, True),
        (cron_job("reports", labels={}), LABELS, False),
        (cron_job("reports", labels=LABELS), LABELS, False),
        (cron_job(), LABELS | {"app.kubernetes.io/instance": "mail"}, False),
        (cron_job(), {"raftq.io/sidecar": "raftq"}, False),
    ],
    ids=["manifest", "Argo CD", "other name", "other component", "other release", "application's own"],
)
def test_only_the_installations_backups_are_checked(candidate, agent_labels, is_checked):
    assert len(check(cronjobs=[candidate], agent_labels=agent_labels)) == is_checked


def test_backup_of_a_database_in_the_same_helm_release_is_not_reported():
    assert check(cronjobs=[cron_job("pg-dump", labels=OF_CHART | {"app.kubernetes.io/name": "postgresql"})]) == []


def test_manifest_is_checked_after_argo_cd_has_labelled_it():
    assert check(cronjobs=[cron_job(labels={}, own_labels={"app.kubernetes.io/instance": "argo-application"})])


def test_user_who_may_not_list_cron_jobs_gets_no_finding():
    assert list(check_backups(asyncio.run(read()), CREATED_AT)) == []


async def test_last_backup_is_reported_when_no_agent_runs(monkeypatch):
    down = Diagnosis((Finding.error("image", "raftq-0: cannot be pulled"),), has_agents=False)
    monkeypatch.setattr(command, "diagnose_release", AsyncMock(return_value=down))
    agent = go_json.convert({"metadata": metadata("raftq-0", labels=LABELS)}, Pod)
    remote = Mock(api=StoredObjects(cronjobs=[cron_job()]), release=None, pods=[agent], wait_for=lambda work: work)
    select(KubeContext(remote=remote))
    found = await command.examine(None, None, ())
    assert [each.check for each in found.findings] == ["image", "backup"]
