"""Checks the CronJob that backs up the document: when it last succeeded, and why its latest job did not.

Kubernetes reports each cause in a different place:

- If the API server rejects a Job or a pod, as under a quota, its owner gets the Event `FailedCreate`.
- A missing claim is in the pod's condition PodScheduled, and a volume that cannot be mounted in the pod's Events.
- A missing image, or a missing Secret for a variable, is in the status of the waiting container.
- At a Job's deadline, its pod is deleted, and with it the cause.

The findings are warnings at most, because the traffic is not affected. This module does no I/O.
"""

from collections.abc import Collection, Iterator
from datetime import datetime
from typing import Final, NamedTuple

from raftq_k8s.cli.common.findings import Finding
from raftq_k8s.cli.common.installations import NAME_LABEL, installation_of
from raftq_k8s.cli.common.output import format_seconds
from raftq_k8s.cli.common.suggestions import ANY_CLUSTER
from raftq_k8s.cli.doctor.installation.containers import STARTING, find_obstacle
from raftq_k8s.cli.doctor.installation.issue import quote, with_commands
from raftq_k8s.cli.doctor.installation.snapshot import Events
from raftq_k8s.kube.objects import CronJob, Job, ObjectMeta, Pod
from raftq_k8s.util.timestamp import rfc3339

BACKUP: Final = "backup"
_NAME: Final = "raftq-backup"
"""Name label of the chart's backup pods, and name of the CronJob in `deploy/backup`, which has no labels."""
_START_S: Final = 120.0
"""Seconds in which a job may start without a warning, unless Kubernetes reports an obstacle."""


class Backups(NamedTuple):
    """The CronJobs that back up an installation, and the namespace's objects that the user may read."""

    cron_jobs: tuple[CronJob, ...] = ()
    jobs: tuple[Job, ...] = ()
    pods: tuple[Pod, ...] = ()
    events: Events = Events(())


class _Failure(NamedTuple):
    found: str
    command: str
    """Arguments for kubectl that show the details."""


def is_backup(cron_job: CronJob, releases: Collection[str]) -> bool:
    """Return whether a CronJob backs up one of the chart's `releases`, or comes from `deploy/backup`."""
    pod_labels = cron_job.spec.job_template.spec.template.metadata.labels
    if pod_labels.get(NAME_LABEL) == _NAME and (release := installation_of(cron_job.metadata, pod_labels)):
        return release in releases
    return cron_job.metadata.name == _NAME


def check_backups(seen: Backups, now: float) -> Iterator[Finding]:
    """Yield one finding for each CronJob. `now` is a Unix time."""
    for cron_job in seen.cron_jobs:
        name = cron_job.metadata.name
        jobs = sorted((each for each in seen.jobs if _owns(cron_job.metadata, each.metadata)), key=_created_at)
        # Some versions of Kubernetes leave the jobs that were started by hand out of the CronJob's status.
        successes = [cron_job.status.last_successful_time, *(each.status.completion_time for each in jobs)]
        succeeded_at = max((each.timestamp() for each in successes if each is not None), default=None)
        if succeeded_at is None:
            last = f"the CronJob {name} has not made a backup yet"
        else:
            ago = format_seconds(max(0.0, now - succeeded_at))
            last = f"the CronJob {name} made its last successful backup at {rfc3339(succeeded_at)} ({ago} ago)"
        start = ANY_CLUSTER.kubectl(f"create job --from=cronjob/{name} backup-{now:.0f}")
        if cron_job.spec.suspend:
            resume = ANY_CLUSTER.kubectl(f"""patch cronjob {name} --patch '{{"spec":{{"suspend":false}}}}'""")
            yield Finding.warning(BACKUP, f"{last}, and is suspended", with_commands("resume it:", [resume]))
        elif cron_job.spec.starting_deadline_seconds == 0:
            advice = "the chart sets this while replicaCount is 0; restore replicaCount, or else remove the field"
            yield Finding.warning(BACKUP, f"{last}, and starts no job, because startingDeadlineSeconds is 0", advice)
        elif failure := _find_failure(cron_job, jobs, succeeded_at or 0.0, seen, now):
            details = with_commands("look at the details:", [ANY_CLUSTER.kubectl(failure.command)])
            retry = with_commands("After you have fixed the cause, start another job:", [start])
            yield Finding.warning(BACKUP, f"{failure.found}; {last}", f"{details}\n{retry}")
        elif succeeded_at is None:
            yield Finding.skipped(BACKUP, last, "" if jobs else with_commands("to make one now, run:", [start]))
        else:
            yield Finding.ok(BACKUP, last)


def _find_failure(
    cron_job: CronJob, jobs: list[Job], succeeded_at: float, seen: Backups, now: float
) -> _Failure | None:
    """Return the latest failure that no successful backup has followed. `jobs` are the CronJob's, oldest first."""
    describe = f"describe cronjob {cron_job.metadata.name}"
    latest_at = max([succeeded_at, *map(_created_at, jobs)])
    if refusal := _find_refusal(cron_job.metadata, seen.events, after=latest_at):
        return _Failure(f"the next backup job cannot be created: {refusal}", describe)
    for job in reversed(jobs):  # a job that is still running does not make up for an earlier failure
        if job.status.completion_time is not None or _created_at(job) < succeeded_at:
            break
        if failure := _check_job(job, seen, now):
            return failure
    scheduled = cron_job.status.last_schedule_time
    if scheduled is not None and scheduled.timestamp() > succeeded_at and not cron_job.status.active:
        return _Failure(f"the backup job of {rfc3339(scheduled.timestamp())} did not succeed", describe)
    return None


def _check_job(job: Job, seen: Backups, now: float) -> _Failure | None:
    """Return what is wrong with a job that has not succeeded, or `None` if it is merely starting or running."""
    subject = f"the backup job {job.metadata.name}"
    describe = f"describe job {job.metadata.name}"
    pods = sorted((each for each in seen.pods if _owns(job.metadata, each.metadata)), key=_created_at)
    failed = next((each for each in job.status.conditions if (each.type, each.status) == ("Failed", "True")), None)
    if failed is None and pods and (obstacle := _find_pod_obstacle(pods[-1], seen.events)):
        return _Failure(f"{subject} cannot start: {obstacle}", f"describe pod {pods[-1].metadata.name}")
    if crash := next(filter(None, map(_find_crash, reversed(pods))), None):
        return _Failure(f"{subject} {'failed' if failed else 'is failing'}: {crash.found}", crash.command)
    if not pods and not job.status.active and (refusal := _find_refusal(job.metadata, seen.events)):
        return _Failure(f"{subject} {'could not' if failed else 'cannot'} start: {refusal}", describe)
    if failed is not None:
        return _Failure(f"{subject} failed: {quote(failed.message) or failed.reason}", describe)
    age_s = now - _created_at(job)
    has_started = any(each.running or each.status.phase == "Succeeded" for each in pods) if pods else job.status.active
    if not has_started and age_s > _START_S:
        command = f"describe pod {pods[-1].metadata.name}" if pods else describe
        return _Failure(f"{subject} was created {format_seconds(age_s)} ago, but is not running", command)
    return None


def _find_crash(pod: Pod) -> _Failure | None:
    """Return the first container that has failed. One that uploads runs after the init container that saves."""
    steps = (each for each in (*pod.spec.init_containers, *pod.spec.containers) if each.restart_policy != "Always")
    for container in (pod.container(each.name) for each in steps):
        ended = container.state.terminated or container.last_state.terminated
        if ended is not None and ended.exit_code:
            reason = "" if ended.reason in ("", "Error") else f" ({ended.reason})"
            found = f"its container {container.name} exited with code {ended.exit_code}{reason}"
            if last_line := ended.message.strip().rpartition("\n")[2]:  # the message may be the end of the log
                found += f": {quote(last_line)}"
            return _Failure(found, f"logs {pod.metadata.name} --container {container.name}")
    return None


def _find_pod_obstacle(pod: Pod, events: Events) -> str:
    """Return why a pod or its next container cannot start, or an empty string."""
    scheduled = pod.condition("PodScheduled")
    if scheduled is not None and scheduled.status == "False":
        return quote(scheduled.message.partition(" preemption: ")[0]).rstrip(".") or scheduled.reason
    for container in pod.unready_containers:
        waiting = container.state.waiting
        if waiting is not None and waiting.reason not in STARTING and not container.instances:
            return f"its container {container.name} has the status {waiting.reason} ({quote(waiting.message)})"
    is_creating = pod.status.phase == "Pending" and not pod.running
    obstacle = find_obstacle(events.of(pod.metadata)) if is_creating else None
    return "" if obstacle is None else quote(obstacle.message)


def _find_refusal(owner: ObjectMeta, events: Events, after: float = 0.0) -> str:
    """Return why `owner` could not create its Job or pod after the Unix time `after`, or an empty string."""
    event = next((each for each in events.of(owner) if each.reason == "FailedCreate"), None)
    if event is None or event.last_seen_at <= rfc3339(after):
        return ""
    return quote(event.message.partition(" is forbidden: ")[2] or event.message)


def _owns(owner: ObjectMeta, owned: ObjectMeta) -> bool:
    """Return whether `owner` owns an object. A CronJob also owns the Jobs of `kubectl create job --from`."""
    return any(each.uid == owner.uid for each in owned.owner_references)


def _created_at(subject: Job | Pod) -> float:
    return datetime.fromisoformat(subject.metadata.creation_timestamp or rfc3339()).timestamp()
