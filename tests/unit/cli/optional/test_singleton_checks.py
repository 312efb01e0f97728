"""Failed trials are listed, and so is what keeps `--on-outage keep` from surviving a pod's deletion."""

import json
import re
from copy import replace
from types import SimpleNamespace

import pytest

from raftq_k8s.cli.common.findings import Severity
from raftq_k8s.cli.common.suggestions import KubeContext, select
from raftq_k8s.cli.optional.singleton_checks import check_keep, check_singletons, check_trials
from raftq_k8s.client import Client
from raftq_k8s.status.elections import ElectionList, ElectionStatus, TrialStatus

JOBS = ElectionStatus("shop", "jobs", "jobs-a", True, 7, None, ("jobs-b",), 10_000, None)
KEEPS = replace(JOBS, stops_within_ms=None, may_watch_pods=True)
SLEEPS = {"lifecycle": {"preStop": {"sleep": {"seconds": 5}}}}
DRAINS = {"lifecycle": {"preStop": {"exec": {"command": ["/drain"]}}}}
PROXY = {"name": "linkerd-proxy"}


@pytest.fixture(autouse=True)
def in_prod():
    select(KubeContext("raftq", "prod"))


def pod(*options, container=None, beside=(), **spec):
    wrapped = {"name": "jobs", "command": ["raftq", "run", *options, "--", "jobs"], **(container or {})}
    metadata = {"name": "jobs-a", "uid": "u-1", "resourceVersion": "1"}
    return {"metadata": metadata, "spec": {"containers": [wrapped, *beside], **spec}}


@pytest.mark.parametrize(
    "election",
    [
        KEEPS,
        replace(JOBS, may_watch_pods=False),
        replace(KEEPS, holder=None, may_watch_pods=False),
        replace(KEEPS, namespace="", may_watch_pods=None),
    ],
    ids=["permitted", "no keep", "no holder", "outside Kubernetes"],
)
def test_singleton_that_lacks_nothing_is_not_mentioned(election):
    assert [*check_keep([election], {}, None)] == []


def test_unchecked_permission_is_not_reported_as_missing():
    [finding] = check_keep([replace(KEEPS, may_watch_pods=None)], {}, None)
    assert finding.state is Severity.SKIPPED


@pytest.mark.parametrize("has_kubeconfig", [True, False])
async def test_missing_permission_is_reported_once_for_a_namespace_with_its_commands(has_kubeconfig):
    lacks = replace(KEEPS, may_watch_pods=False)

    async def fetch():
        return ElectionList((lacks, replace(lacks, name="mail", holder="mail-a")))

    async def read_pod(namespace, name):
        return {("raftq", "raftq-0"): {"spec": {"serviceAccountName": "agents"}}}.get((namespace, name))

    view = SimpleNamespace(asked="raftq-0", leader=None, members=())
    [finding] = await check_singletons(fetch, view, read_pod if has_kubeconfig else None)
    _, role, binding = finding.advice.splitlines()
    assert (finding.state, "shop/jobs, shop/mail" in finding.found) == (Severity.WARNING, True)
    assert "kubectl --context prod --namespace shop create role raftq-programs --verb=get,list,watch" in role
    assert f"--serviceaccount={'raftq:agents' if has_kubeconfig else 'AGENTS_NAMESPACE:'}" in binding


@pytest.mark.parametrize(
    ("options", "fields", "named"),
    [
        ([], {"container": SLEEPS}, ["25 s"]),
        ([], {"terminationGracePeriodSeconds": 10}, ["10 s"]),
        ([], {"container": DRAINS}, ["preStop"]),
        ([], {"beside": [PROXY]}, ["linkerd-proxy"]),
        ([], {}, []),
        (["--stop-timeout=25s"], {"container": SLEEPS}, []),
        (["--stop-timeout", "20"], {"container": DRAINS}, []),
        (["--stop-timeout", "$(TIMEOUT)"], {"container": SLEEPS}, []),
        ([], {"initContainers": [PROXY | {"restartPolicy": "Always"}]}, []),
    ],
)
def test_hooks_and_proxies_matter_only_where_the_pods_status_is_no_proof(options, fields, named):
    def check(**more):
        return [*check_keep([KEEPS], {("shop", "jobs-a"): pod(*options, **fields, **more)}, None)]

    assert check() == []
    found = [each.found for each in check(runtimeClassName="gvisor")]
    assert all(value in text and "runtimeClassName" in text for value, text in zip(named, found, strict=True))


def test_doctor_lists_a_failed_trial_and_still_succeeds(raftq, monkeypatch):
    async def elections(self):
        return ElectionList((replace(JOBS, trials=(TrialStatus("jobs-new", "failed"),)),))

    monkeypatch.setattr(Client, "elections", elections)
    code, out, _ = raftq("doctor", "--json")
    [finding] = [each for each in json.loads(out)["findings"] if each["check"] == "singletons"]
    assert (code, finding["state"], "jobs-new" in finding["found"]) == (0, "warning", True)


async def test_failed_trial_is_reported_with_the_pod_and_the_deployment():
    trials = (TrialStatus("my-jobs-old", "passed"), TrialStatus("my-jobs-new", "failed"))
    election = replace(JOBS, holder="my-jobs-old-a", waiting=("my-jobs-old-b", "my-jobs-new-c"), trials=trials)

    async def fetch():
        return ElectionList((election,))

    [finding] = await check_singletons(fetch, SimpleNamespace(asked="raftq-0"), None)
    assert (finding.state, "my-jobs-new" in finding.found) == (Severity.WARNING, True)
    assert re.findall("kubectl --context prod --namespace shop (.*)", finding.advice) == [
        "logs my-jobs-new-c --previous --container CONTAINER",
        "rollout undo deployment/my-jobs",
        "rollout restart deployment/my-jobs",
    ]


@pytest.mark.parametrize("outcome", ["running", "passed"])
def test_failed_trial_of_a_superseded_revision_is_not_reported(outcome):
    trials = (TrialStatus("jobs-old", "failed"), TrialStatus("jobs-new", outcome))
    assert list(check_trials([replace(JOBS, trials=trials)])) == []


def test_deployment_is_not_guessed_from_a_truncated_name():
    election = replace(JOBS, trials=(TrialStatus(f"jobs-{'x' * 53}", "failed"),))
    [finding] = check_trials([election])
    assert finding.advice.endswith("deployment/DEPLOYMENT")
