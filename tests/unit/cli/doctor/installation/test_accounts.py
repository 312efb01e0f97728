"""`raftq doctor` reports Ready pods whose ServiceAccount has been deleted."""

import asyncio
import time

import pytest

from raftq_k8s.cli.common.findings import Severity
from raftq_k8s.cli.doctor.installation.reading import ReleaseReader
from raftq_k8s.util.timestamp import rfc3339
from tests.support.cli.stored_objects import StoredObjects
from tests.support.cli.stuck_objects import SHOP, diagnosis_of, metadata, ready_pod

EXISTING = [{"metadata": metadata("new")}]


def pods_with(*accounts):
    pods = [ready_pod(number) for number in range(len(accounts))]
    for pod, account in zip(pods, accounts, strict=True):
        pod["spec"]["serviceAccountName"] = account
    return pods


def findings(**objects):
    return diagnosis_of(asyncio.run(ReleaseReader(StoredObjects(**objects), None).read())).findings


def test_deleted_account_is_one_error_that_names_its_pods():
    [finding] = findings(pods=pods_with("old", "old", "new"), serviceaccounts=EXISTING)
    assert (finding.state, finding.check) == (Severity.ERROR, "account")
    assert finding.found.startswith("raftq-0, raftq-1: ")
    assert SHOP.kubectl("create serviceaccount old") in finding.advice


@pytest.mark.parametrize(
    ("account_age_s", "reported"), [(30, ["raftq-0, raftq-1"]), (600, ["raftq-0"]), (3000, ["raftq-0"]), (3700, [])]
)
def test_recreated_account_is_an_error_for_older_pods_until_their_tokens_are_renewed(account_age_s, reported):
    now = time.time()
    pods = pods_with("raftq", "raftq")
    pods[0]["metadata"]["creationTimestamp"] = rfc3339(now - 86_400)
    pods[1]["metadata"]["creationTimestamp"] = rfc3339(now - 600)
    accounts = [{"metadata": metadata("raftq", creationTimestamp=rfc3339(now - account_age_s))}]
    errors = [each for each in findings(pods=pods, serviceaccounts=accounts) if each.state is Severity.ERROR]
    assert [each.found.partition(":")[0] for each in errors] == reported
    assert not any("create serviceaccount" in each.advice for each in errors)


def test_terminating_pod_needs_no_account():
    pods = pods_with("old", "new")
    pods[0]["metadata"]["deletionTimestamp"] = "2026-01-05T09:10:00Z"
    assert "account" not in [each.check for each in findings(pods=pods, serviceaccounts=EXISTING)]


def test_account_that_the_user_may_not_list_is_not_reported():
    assert findings(pods=pods_with("old")) == ()
