"""`raftq doctor` reports Ready pods whose ServiceAccount has been deleted."""

import asyncio

from raftq_k8s.cli.common.findings import Severity
from raftq_k8s.cli.doctor.release.diagnosis import diagnose
from raftq_k8s.cli.doctor.release.reading import ReleaseReader
from tests.support.cli.stored_objects import StoredObjects
from tests.support.cli.stuck_objects import SHOP, metadata, ready_pod

EXISTING = [{"metadata": metadata("new")}]


def pods_with(*accounts):
    pods = [ready_pod(number) for number in range(len(accounts))]
    for pod, account in zip(pods, accounts, strict=True):
        pod["spec"]["serviceAccountName"] = account
    return pods


def findings(**objects):
    return diagnose(asyncio.run(ReleaseReader(StoredObjects(**objects), None).read()), SHOP).findings


def test_deleted_account_is_one_error_that_names_its_pods():
    [finding] = findings(pods=pods_with("old", "old", "new"), serviceaccounts=EXISTING)
    assert (finding.state, finding.check) == (Severity.ERROR, "account")
    assert finding.found.startswith("raftq-0, raftq-1: ")
    assert SHOP.kubectl("create serviceaccount old") in finding.advice


def test_terminating_pod_needs_no_account():
    pods = pods_with("old", "new")
    pods[0]["metadata"]["deletionTimestamp"] = "2026-01-05T09:10:00Z"
    assert "account" not in [each.check for each in findings(pods=pods, serviceaccounts=EXISTING)]


def test_account_that_the_user_may_not_list_is_not_reported():
    assert findings(pods=pods_with("old")) == ()
