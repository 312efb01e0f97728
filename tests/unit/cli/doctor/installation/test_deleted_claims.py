"""What the doctor says after `kubectl delete pvc`, while the pods still run."""

import asyncio

import pytest

from raftq_k8s.cli.common.findings import Severity
from raftq_k8s.cli.doctor.installation.reading import ReleaseReader
from tests.support.cli.stored_objects import StoredObjects
from tests.support.cli.stuck_objects import claim, diagnosis_of, ready_pod, statefulset

DELETED = {"deletionTimestamp": "2026-01-05T09:00:00Z"}


def findings(deleted, terminating=()):
    pods = [ready_pod(number) for number in range(3)]
    claims = [claim(number, "Bound") for number in range(4)]
    for pod in pods:
        pod["spec"]["containers"][0]["volumeMounts"] = [{"name": "data", "mountPath": "/data"}]
    for each in (*(claims[number] for number in deleted), *(pods[number] for number in terminating)):
        each["metadata"] |= DELETED
    api = StoredObjects(statefulsets=[statefulset(3)], pods=pods, persistentvolumeclaims=claims)
    seen = asyncio.run(ReleaseReader(api, None).read())
    return [each for each in diagnosis_of(seen).findings if each.check == "volume"]


def test_deleted_pvcs_of_running_members_are_one_warning_that_advises_a_snapshot():
    [finding] = findings([0, 2])
    assert (finding.state, finding.found.partition(":")[0]) == (Severity.WARNING, "data-raftq-0, data-raftq-2")
    assert "raftq --namespace shop snapshot save" in finding.advice


@pytest.mark.parametrize(("deleted", "terminating"), [([], []), ([3], []), ([1], [1])], ids=["none", "former", "late"])
def test_pvc_that_no_running_member_can_lose_is_not_reported(deleted, terminating):
    assert findings(deleted, terminating) == []
