"""Replaces the pod template of a Deployment so that old and new pods never run at the same time.

A rolling update would start the new pods while the old ones still run. So the Deployment is first scaled to 0, and gets
its new template only after all pods are gone, including terminating ones. Next, the ReplicaSets whose `--election` or
`--server` differs from the new template are deleted. Otherwise `kubectl rollout undo` could run their pods alongside
the new ones. Finally, the Deployment is scaled up again. Undoing an adoption is the same procedure with the original
template.

Each write carries the resourceVersion that was last seen, so the Kubernetes API rejects the write if anyone has changed
the Deployment since. Each intermediate write also stores a step ID in the annotation `raftq.io/adopted`. If this
process exits at any point, no pod starts unexpectedly, and the next run resumes the change. If the response to a write
is lost, the step ID shows whether the write succeeded.
"""

import asyncio
import secrets
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from http import HTTPStatus
from itertools import count
from typing import Final, TypeVar

import msgspec

from raftq_k8s.cli.adopt.field_managers import find_last_writer
from raftq_k8s.cli.adopt.injection import RECORD, Record, election_of, read_record, with_record
from raftq_k8s.cli.adopt.patches import Manifest
from raftq_k8s.kube.errors import KubeConflict, KubeError, KubeNotFound
from raftq_k8s.kube.objects import Pod
from raftq_k8s.kube.remote.client import RemoteClient
from raftq_k8s.kube.resources import DEPLOYMENTS, PODS, REPLICA_SETS

POLL_S: Final = 0.5
_API_POLLS: Final = 60
"""Number of attempts to reach the Kubernetes API before giving up."""
_GRACE_S: Final = 60
"""Seconds to wait for a pod to terminate, in addition to its own termination grace period."""
_OBSERVE_POLLS: Final = 120
_LOG_LINES: Final = 3
_ENDED: Final = ("Succeeded", "Failed")

T = TypeVar("T")


class ChangedMeanwhile(Exception):
    """Another client modified the Deployment while its pod template was being replaced. No further writes are made."""


class PodsRemain(Exception):
    """The Deployment's old pods did not stop in time, so it is not safe to start the new pods.

    Also raised if the Kubernetes controllers have not processed the scale-down, and could still create an old pod.
    """


class StepFailed(Exception):
    """A step in replacing the Deployment's pod template failed. The original Deployment can still be restored."""


class RecreateRollout:
    def __init__(
        self,
        api: RemoteClient,
        deployment: Manifest,
        report: Callable[[str], None] = lambda text: None,
        sleep: Callable[[float], Awaitable[None]] = asyncio.sleep,
    ) -> None:
        """Prepare to change `deployment`, as read from the namespace of `api`. `report` receives progress messages."""
        self.current = deployment
        """The Deployment as it was last read or written."""
        self.has_begun = False
        """Whether this object may already have modified the Deployment. An update with an unknown outcome counts."""
        self.deleted: set[str] = set()
        """Names of the ReplicaSets that this object has deleted."""
        self._api = api
        self._report = report
        self._sleep = sleep
        self._names = (f"{secrets.token_hex(4)}-{number}" for number in count(1))
        self._name: str = deployment["metadata"]["name"]
        labels = deployment["spec"]["selector"].get("matchLabels") or {}
        self._selector = ",".join(f"{name}={value}" for name, value in labels.items())

    async def check(self, target: Manifest) -> None:
        """Check that the user may delete ReplicaSets. Then submit the new Deployment manifest `target` as a dry run.

        Nothing is changed. Raises `KubeError` if the permission is missing or the dry run fails. The HTTP
        statuses 400 and 409 are ignored.
        """
        if not await self._api.is_allowed("delete", REPLICA_SETS):
            raise KubeError(
                f"your account needs the permission to delete ReplicaSets in the namespace {self._api.namespace}"
            )
        try:
            await self._api.replace(
                DEPLOYMENTS, self._name, self._written(target, 0, read_record(target)), dry_run=True
            )
        except KubeError as error:
            if error.status not in (HTTPStatus.BAD_REQUEST, HTTPStatus.CONFLICT):  # a webhook may reject dry runs
                raise

    async def change(self, target: Manifest, record: Record) -> None:
        """Stop all pods of the Deployment, change it to the manifest `target`, and start it again.

        Until the last step, the annotation `raftq.io/adopted` holds `record`, so that an interrupted change can be
        undone. Raises `StepFailed`, `PodsRemain`, `ChangedMeanwhile` or `KubeError`.
        """
        if not self.has_begun and self.current["spec"].get("replicas", 1):
            # Wait before stopping anything: a pod that is stuck terminating on a lost node would block the restart.
            await self._until_gone(self._ending_pods)
        self._report("stopping the program")
        await self._write(self.current, 0, record)
        await self._until_gone(self._remaining_pods)
        await self._write(target, 0, record)
        await self._until(
            self._is_observed, "the Deployment controller has not processed the change; check kube-controller-manager"
        )
        await self.delete_stale_replica_sets()
        self._report("applying the final configuration and replica count")
        await self._write(target, target["spec"].get("replicas", 1), read_record(target), is_last=True)

    async def roll_out(self, target: Manifest) -> None:
        """Change the Deployment to the manifest `target` by an ordinary rollout, and do not wait for it.

        The old and the new pods must use the same election. Raises `StepFailed`, `ChangedMeanwhile` or
        `KubeError`.
        """
        await self._write(target, None, read_record(self.current), is_last=True)

    async def stale_replica_sets(self, target: Manifest) -> list[Manifest]:
        """Return the Deployment's ReplicaSets that do not use the same singleton election as the manifest `target`.

        A rollback to one of them could start a second instance of the program.

        These ReplicaSets differ from `target` in whether they use `raftq run`, or in its `--election` or `--server`.
        Raises `KubeError`.
        """
        election = election_of(target["spec"]["template"])
        return [each for each in (await self._replica_sets())[0] if election_of(each["spec"]["template"]) != election]

    async def delete_stale_replica_sets(self) -> None:
        """Delete each of the Deployment's ReplicaSets that does not use its current singleton election.

        A rollback to such a ReplicaSet could start a second instance of the program. Waits until the ReplicaSets are
        gone. Raises `StepFailed` or `KubeError`.
        """

        async def none_is_left() -> bool:
            stale = await self.stale_replica_sets(self.current)
            for each in stale:
                name, uid = each["metadata"]["name"], each["metadata"]["uid"]
                try:
                    await self._with_retries(partial(self._api.delete, REPLICA_SETS, name, uid))
                    self.deleted.add(name)
                except (KubeNotFound, KubeConflict):
                    pass
                except KubeError as error:
                    if not error.is_refusal:
                        raise
                    raise StepFailed(f"cannot delete an old ReplicaSet: {error}") from error
            return not stale

        await self._until(none_is_left, "timed out waiting for the old ReplicaSets to be deleted")

    async def finish(self) -> None:
        """Record in the Deployment's annotation `raftq.io/adopted` that the adoption is complete."""
        record = read_record(self.current)
        assert record is not None
        await self._write(self.current, None, msgspec.structs.replace(record, change=""), is_last=True)

    async def pods(self) -> list[Pod]:
        """Return the Deployment's pods that are not in the phase Succeeded or Failed. Raises `KubeError`."""
        _, others = await self._replica_sets()
        found = await self._with_retries(lambda: self._api.list(PODS, labels=self._selector))
        foreign = {each["metadata"]["uid"] for each in others}
        return [
            pod
            for pod in found
            if pod.status.phase not in _ENDED
            for owner in pod.metadata.owner_references
            if owner.kind == "ReplicaSet" and owner.uid not in foreign
        ]

    async def find_refusal(self) -> str | None:
        """Return the error that a ReplicaSet of the Deployment reports, for example that a quota forbids new pods.

        Returns `None` if no ReplicaSet reports a failure. Raises `KubeError`.
        """
        for each in (await self._replica_sets())[0]:
            for condition in (each.get("status") or {}).get("conditions") or ():
                if (condition["type"], condition["status"]) == ("ReplicaFailure", "True"):
                    return str(condition.get("message"))
        return None

    async def read_log(self, pod: str, container: str) -> str:
        """Return the last log lines of a container as one line, or an empty string if the log cannot be read.

        If the container has restarted, the log of its previous run is preferred.
        """
        for previous in (True, False):
            with suppress(KubeError):
                if text := await self._api.read_log(pod, container, _LOG_LINES, previous=previous):
                    return " ".join(text.split())
        return ""

    # ------------------------------------------------------------------------------------------------------------ steps

    async def _write(
        self, target: Manifest, replicas: int | None, record: Record | None, is_last: bool = False
    ) -> None:
        """Update the Deployment so that it has the spec of the manifest `target`.

        `record` describes how to undo the adoption, and is stored in the annotation `raftq.io/adopted`.

        `replicas` overrides the replica count unless it is `None`. Conflicts and transient errors are retried. Raises
        `StepFailed` if the Kubernetes API rejects the write, `ChangedMeanwhile` if another client changed the
        Deployment, and `KubeError` if all attempts fail.
        """
        if record is not None and not is_last:
            record = msgspec.structs.replace(record, change=next(self._names))
        for _ in range(_API_POLLS):
            wanted = self._written(target, replicas, record)
            try:
                self.current = await self._api.replace(DEPLOYMENTS, self._name, wanted)
                self.has_begun = True
                return
            except KubeError as error:
                if not error.is_refusal:
                    self.has_begun = True
                    await self._sleep(POLL_S)
                elif _is_transient(error) or isinstance(error, KubeConflict):
                    self.has_begun |= (error.status or 0) >= HTTPStatus.INTERNAL_SERVER_ERROR
                else:
                    raise StepFailed(str(error)) from error
            found = await self._read()
            if self._is_written(found, wanted):
                self.current = found
                self.has_begun = True
                return
            self._check_unchanged(found)
        raise KubeError(
            "cannot update the Deployment: the Kubernetes API kept failing or reporting conflicts, although no "
            "other client has changed the Deployment"
        )

    def _is_written(self, found: Manifest, wanted: Manifest) -> bool:
        """Return whether the newly read Deployment `found` shows that the write of `wanted` has succeeded."""
        if read_record(wanted) != read_record(self.current):
            return _record_text(found) == _record_text(wanted)
        return bool(found["spec"]["template"] == wanted["spec"]["template"])  # a rollout has no step ID

    def _written(self, target: Manifest, replicas: int | None, record: Record | None) -> Manifest:
        spec = target["spec"] if replicas is None else target["spec"] | {"replicas": replicas}
        return with_record(self.current | {"spec": spec}, record)

    async def _until_gone(self, find_pods: Callable[[], Awaitable[list[Pod] | None]]) -> None:
        """Wait until all pods that `find_pods` lists have terminated. Raises `PodsRemain` after a timeout.

        If `find_pods` returns `None`, more pods may still appear, so the wait continues.
        """
        grace_s = self.current["spec"]["template"]["spec"].get("terminationGracePeriodSeconds", 30)
        pods: list[Pod] | None = None
        reported = ""
        for _ in range(int((grace_s + _GRACE_S) / POLL_S)):
            if (pods := await find_pods()) == []:
                return
            if pods and _places(pods) != reported:
                reported = _places(pods)
                self._report(f"waiting for these pods to terminate: {reported}")
            await self._sleep(POLL_S)
        if not pods:
            raise PodsRemain(
                "the Kubernetes controllers have not processed the scale-down; check kube-controller-manager"
            )
        names = " ".join(pod.metadata.name for pod in pods)
        raise PodsRemain(
            f"timed out waiting for these pods to terminate: {_places(pods)}. If a pod's node is down, bring the node "
            "back. Force-delete a pod only if you are sure that its node is powered off (kubectl --namespace "
            f"{self.current['metadata']['namespace']} delete pod --force {names})"
        )

    async def _ending_pods(self) -> list[Pod]:
        return [pod for pod in await self.pods() if pod.metadata.deletion_timestamp]

    async def _remaining_pods(self) -> list[Pod] | None:
        """Return the pods that are left after the Deployment was scaled to 0.

        Returns `None` if no pod is left, but the Kubernetes controllers have not yet seen the scale-down and may still
        create one.
        """
        # Check the controllers before listing the pods: once they have seen the scale-down, they create no more pods.
        is_settled = await self._is_observed() and all(map(_is_observed, (await self._replica_sets())[0]))
        pods = await self.pods()
        return pods if pods or is_settled else None

    async def _is_observed(self) -> bool:
        """Return whether the Deployment controller has processed the latest change to the Deployment's spec."""
        found = await self._read()
        self._check_unchanged(found)
        return _is_observed(found)

    async def _until(self, condition: Callable[[], Awaitable[bool]], problem: str) -> None:
        for _ in range(_OBSERVE_POLLS):
            if await condition():
                return
            await self._sleep(POLL_S)
        raise StepFailed(problem)

    # ---------------------------------------------------------------------------------------------------------- objects

    async def _read(self) -> Manifest:
        return await self._with_retries(lambda: self._api.get(DEPLOYMENTS, self._name))

    async def _replica_sets(self) -> tuple[list[Manifest], list[Manifest]]:
        """List the ReplicaSets that have the Deployment's labels.

        Return two lists: the ReplicaSets that the Deployment owns, and all others.
        """
        uid = self.current["metadata"]["uid"]
        found = await self._with_retries(lambda: self._api.list(REPLICA_SETS, labels=self._selector))
        own = [each for each in found if uid in _owners(each)]
        return own, [each for each in found if uid not in _owners(each)]

    async def _with_retries(self, request: Callable[[], Awaitable[T]]) -> T:
        """Send a request that is safe to repeat, and retry it after transient errors. Raises `KubeError`."""
        for _ in range(_API_POLLS):
            try:
                return await request()
            except KubeError as error:
                if not _is_transient(error):
                    raise
            await self._sleep(POLL_S)
        return await request()

    def _check_unchanged(self, found: Manifest) -> None:
        """Raise `ChangedMeanwhile` if another client has modified the Deployment. `found` is the newly read Deployment.

        Only the parts that `_essence` returns are compared. If they are unchanged, `found` becomes the current
        Deployment.
        """
        if _essence(found) != _essence(self.current):
            raise ChangedMeanwhile(f"{find_last_writer(found)} changed the Deployment while this command was running")
        self.current = found


def _essence(deployment: Manifest) -> object:
    """Return the parts of a Deployment that are compared to detect a change by another client.

    The value covers the UID, the annotation `raftq.io/adopted` and the spec. For the replica count, it only records
    whether the count is 0, so that an autoscaler may change a running Deployment's count.
    """
    spec = deployment["spec"]
    is_stopped = spec.get("replicas", 1) == 0
    return deployment["metadata"]["uid"], _record_text(deployment), spec | {"replicas": is_stopped}


def _record_text(deployment: Manifest) -> str | None:
    text: str | None = (deployment["metadata"].get("annotations") or {}).get(RECORD)
    return text


def _places(pods: list[Pod]) -> str:
    return ", ".join(f"{pod.metadata.name} on {pod.spec.node_name or 'no node yet'}" for pod in pods)


def _owners(replica_set: Manifest) -> list[str]:
    return [each["uid"] for each in replica_set["metadata"].get("ownerReferences") or ()]


def _is_transient(error: KubeError) -> bool:
    """Return whether an error is transient, so that the same request may succeed later."""
    status = error.status or 0
    return not error.is_refusal or status >= HTTPStatus.INTERNAL_SERVER_ERROR or status == HTTPStatus.TOO_MANY_REQUESTS


def _is_observed(found: Manifest) -> bool:
    status = found.get("status") or {}
    return bool(status.get("observedGeneration", 0) >= found["metadata"]["generation"])
