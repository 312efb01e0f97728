"""`raftq doctor` on a user's own StatefulSet: the guard, the budget, and the options of `raftq sidecar` as remedies."""

import asyncio

import pytest

from raftq_k8s.cli.common.findings import Severity
from raftq_k8s.cli.doctor.installation.placement import check_creation
from raftq_k8s.cli.doctor.installation.reading import ReleaseReader
from raftq_k8s.cli.sidecar import guard
from raftq_k8s.kube import go_json
from raftq_k8s.kube.errors import KubeForbidden
from raftq_k8s.kube.objects import Event, StatefulSetSpec
from tests.support.cli.listed_routes import ListedRoutes
from tests.support.cli.stuck_objects import diagnosis_of, event, ready_pod, seen, statefulset
from tests.support.cli.volume_world import sidecar_statefulset

SIDECAR = {"raftq.io/sidecar": "raftq"}
HELM = {"meta.helm.sh/release-name": "store"}
BUDGET = {"metadata": {"name": "own"}, "spec": {"selector": {"matchLabels": SIDECAR}, "maxUnavailable": 1}}


def findings(annotations, budgets=(BUDGET,), variable="RAFTQ_AUTH_SECRET_NAME"):
    owner, pods = statefulset(3), [ready_pod(number) for number in range(3)]
    owner["metadata"] |= {"labels": SIDECAR, "annotations": annotations}
    for each in pods:
        each["metadata"]["labels"] = each["metadata"]["labels"] | SIDECAR
        each["spec"] = {"containers": [{"name": "agent", "env": [{"name": variable, "value": "a"}]}]}
    api = ListedRoutes(statefulsets=[owner], pods=pods, poddisruptionbudgets=budgets)
    return diagnosis_of(asyncio.run(ReleaseReader(api, None).read())).findings


def test_helm_release_without_the_guard_gets_a_warning():
    [finding] = findings(HELM)
    assert (finding.state, finding.check) == (Severity.WARNING, "sidecar")
    assert guard.ENTRY in finding.advice


def test_guard_is_not_asked_of_a_guarded_release_of_kubectl_or_of_the_component():
    assert findings(HELM | {guard.ANNOTATION: "true"}) == findings({}) == findings(HELM, variable="OTHER") == ()


@pytest.mark.parametrize("budgets", [[], [BUDGET | {"spec": BUDGET["spec"] | {"maxUnavailable": 2}}]])
def test_missing_or_weak_budget_gets_a_warning(budgets):
    [finding] = findings({}, budgets)
    assert (finding.state, finding.check) == (Severity.WARNING, "budget")


def test_budgets_that_cannot_be_read_get_no_warning():
    assert findings({}, KubeForbidden("403")) == ()


@pytest.mark.parametrize(
    ("refusal", "option"),
    [
        ("failed quota: team: must specify limits.cpu for: agent,raftq-proxy", "with --resources limits.cpu=1"),
        ("failed quota: team: must specify limits.memory for: agent", "option --resources"),
        ("maximum memory usage per Container is 256Mi, but limit is 512Mi", "option --resources"),
        ("memory max limit to request ratio per Container is 2, but provided ratio is 5.333333", "option --resources"),
        ("unable to validate against any security context constraint: [...]", "--run-as openshift"),
    ],
)
def test_rejected_pod_leads_to_an_option_of_the_filter(refusal, option):
    message = f'create Pod raftq-0 in StatefulSet raftq failed error: pods "raftq-0" is forbidden: {refusal}'
    snapshot = seen(events=[event("raftq", "FailedCreate", message)], replicas=1)
    snapshot.releases[0].statefulset.metadata.labels.update(SIDECAR)
    [finding] = diagnosis_of(snapshot).findings
    assert option in finding.advice
    assert "Helm value" not in finding.advice


@pytest.mark.parametrize("run_as", [None, "openshift"])
def test_option_for_openshift_is_advised_only_if_it_was_not_passed(run_as):
    spec = go_json.convert(sidecar_statefulset(run_as=run_as)["spec"], StatefulSetSpec)
    refusal = event("raftq", "FailedCreate", "unable to validate against any security context constraint: [...]")
    issue = check_creation([go_json.convert(refusal, Event)], spec.template.spec)
    assert ("--run-as" in issue.sidecar_advice) == (run_as is None)
