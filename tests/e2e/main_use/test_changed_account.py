"""A change of the pods' ServiceAccount fails no more requests than any other rollout, and failovers still work.

To save rollouts, each test starts with the account that the previous test has left.
"""

import json
import os
import re
import shlex
import sys
from collections.abc import Iterator

import pytest

from tests.support import processes, timeouts
from tests.support.cluster.cluster_access import Access, Image, helm, kubectl
from tests.support.cluster.raftq_release import BY_LABEL, MEMBERS, NAME, Release
from tests.support.cluster.web_example import PORT, PatientVisitors, WebExample
from tests.support.waiting import eventually

pytestmark = [pytest.mark.long, pytest.mark.timeout(timeouts.LONG_CLUSTER_TEST_S)]

LAST = MEMBERS[-1]
"""The first pod that a rollout replaces. If it leads, its successor has to move the traffic with the old account."""
ANNOTATION = "--set=podAnnotations.version=next"


class Changes:
    """Upgrades the web example. All upgrades keep the control's annotation, so only an account causes a rollout."""

    def __init__(self, release: Release, image: Image) -> None:
        self.release = release
        self._image = image
        self._example = WebExample(release, image)
        self._service = release.services[BY_LABEL]._replace(port=PORT)

    def upgrade(self, *values: str) -> None:
        self.release.upgrade(self._image, ANNOTATION, *values)
        self.release.wait_rolled_out()
        self._example.wait_routed_to_leader_only()

    def count_failures(self, *values: str) -> tuple[int, int]:
        """Upgrade while the last pod leads. Return the numbers of failed requests and of all requests."""
        self.release.wait_settled()
        self.release.wait_transferred(LAST)
        eventually(lambda: self.release.json(self._service, "/"), f"an answer from {BY_LABEL}")
        self._example.wait_routed_to_leader_only()
        with PatientVisitors(self.release.access, self._service) as visitors:
            self.upgrade(*values)
        return len(visitors.failed_at), len(visitors.attempts)

    def fail_over(self) -> None:
        """Delete the leader's pod. Wait until the traffic has moved, and the pod is back."""
        leader = self.release.wait_settled().name
        self.release.kubectl("delete", "pod", leader)
        self._example.wait_routed(away_from=leader)
        self.release.wait_settled()


@pytest.fixture(scope="module")
def changes(access: Access, image: Image, own_namespace: str) -> Iterator[Changes]:
    with Release(access, own_namespace) as release:
        yield Changes(release, image)


@pytest.fixture(scope="module")
def installed(changes: Changes) -> Release:
    return changes.release


@pytest.fixture(scope="module")
def control(changes: Changes) -> int:
    """Return the number of requests that fail when only an annotation of the pods changes."""
    failed, _ = changes.count_failures()
    return failed


def used_account(release: Release) -> str:
    return str(release.get("pod", LAST)["spec"]["serviceAccountName"])


def account_uid(release: Release, name: str) -> str:
    """Return the UID of a ServiceAccount, to which its tokens are bound, or an empty string if it does not exist."""
    return release.kubectl("get", "serviceaccount", name, "--ignore-not-found", "--output=jsonpath={.metadata.uid}")


def bound_accounts(release: Release) -> set[str]:
    return set(release.kubectl("get", "rolebindings", "--output=jsonpath={.items[*].subjects[*].name}").split())


def notes(release: Release) -> str:
    return helm("get", "notes", NAME, "--namespace", release.namespace)


def failed_checks(release: Release) -> set[str]:
    command = [sys.executable, "-m", "raftq_k8s.cli.main", "--namespace", release.namespace, "doctor", "--json"]
    own = {name: value for name, value in os.environ.items() if not name.startswith("RAFTQ_")}
    done = processes.run(command, env=own, capture_output=True, text=True, timeout=timeouts.COMMAND_S, check=False)
    print(done.stdout, done.stderr)
    return {each["check"] for each in json.loads(done.stdout)["findings"] if each["state"] == "error"}


def test_account_that_is_no_longer_created_stays_and_can_be_handed_over(
    release: Release, changes: Changes, control: int, figures: list[str]
) -> None:
    uid = account_uid(release, NAME)
    values = f"--set=serviceAccount.create=false,serviceAccount.name={NAME}"
    failed, sent = changes.count_failures(values)
    figures.append(f"serviceAccount.create=false: {failed} of {sent} requests failed, and {control} in the control")
    assert failed <= control
    assert account_uid(release, NAME) == uid
    changes.fail_over()

    [command] = re.findall(r"kubectl (.* annotate serviceaccount .*)", notes(release).replace("\\\n", ""))
    kubectl(*shlex.split(command))
    changes.upgrade(values)
    assert "\nkind: ServiceAccount" not in helm("get", "manifest", NAME, "--namespace", release.namespace)
    assert (account_uid(release, NAME), bound_accounts(release)) == (uid, {NAME})
    release.kubectl("annotate", "serviceaccount", NAME, "helm.sh/resource-policy-")  # for the next test


@pytest.mark.parametrize(("name", "is_created"), [("renamed", True), ("existing", False)])
def test_previous_account_works_until_the_upgrade_after_the_rollout(
    release: Release, changes: Changes, control: int, figures: list[str], name: str, is_created: bool
) -> None:
    previous = used_account(release)
    uid = account_uid(release, previous)
    if not is_created:
        release.kubectl("create", "serviceaccount", name)
    values = f"--set-json=serviceAccount={json.dumps({'create': is_created, 'name': name})}"
    failed, sent = changes.count_failures(values)
    figures.append(f"{name} ServiceAccount: {failed} of {sent} requests failed, and {control} in the control")
    assert failed <= control
    assert (account_uid(release, previous), bound_accounts(release)) == (uid, {previous, name})
    assert f"ServiceAccount {previous}" in notes(release)

    changes.upgrade(values)
    assert (account_uid(release, previous), bound_accounts(release)) == ("", {name})
    assert "ServiceAccount" not in notes(release)
    changes.fail_over()


def test_doctor_reports_a_deleted_account_and_its_advice_repairs_the_pods(release: Release) -> None:
    leader = release.wait_settled().name
    with release.without("serviceaccount", used_account(release)):
        assert "account" in failed_checks(release)
    for follower in sorted(set(MEMBERS) - {leader}):
        release.kubectl("delete", "pod", follower)
        release.wait_rolled_out()
    release.kubectl("delete", "pod", leader)
    release.wait_settled()
    assert "account" not in failed_checks(release)
