"""Each cause once, and no consequence of another one."""

import os
import re
from copy import replace
from pathlib import Path

import pytest

from raftq_k8s.cli.common.suggestions import KubeContext
from raftq_k8s.cli.doctor.installation.helm_record import HelmRecord, decode_record
from raftq_k8s.cli.doctor.installation.snapshot import ReleaseObjects, ReleaseSnapshot
from raftq_k8s.kube import go_json
from raftq_k8s.kube.objects import StatefulSet
from raftq_k8s.storage.permissions import denial
from tests.support.cli.stuck_objects import (
    IMAGE,
    RUNNING,
    advised_steps,
    advised_values,
    container,
    diagnosis_of,
    event,
    findings,
    helm_record,
    only,
    pod,
    ready_pod,
    seen,
    statefulset,
    terminated,
    unscheduled_pod,
    waiting,
)

NOT_FOUND = container(waiting("ErrImagePull", f"{IMAGE}: not found"))

EVENTS = {"2026-01-05T09:00:01Z": "old", "2026-01-05T09:00:03Z": "new", "2026-01-05T09:00:02Z": "older"}


def test_nothing_is_said_of_ready_pods():
    assert findings([ready_pod(0), ready_pod(1)]) == ()


def test_agents_that_wait_for_a_stuck_pod_are_no_cause():
    pods = [pod(0, container(RUNNING)), pod(1, NOT_FOUND), ready_pod(2)]
    logs = {"raftq-0": "raftq-1 is missing"}
    assert re.match(f"image: raftq-1: .*{IMAGE}", only(findings(pods, logs=logs)))


def test_agent_that_waits_does_not_hide_the_container_beside_it():
    own = container(waiting("ErrImagePull", "postgres:99: not found"), name="postgres", image="postgres:99")
    assert re.match("image: raftq-0: .*postgres:99", only(findings([pod(0, container(RUNNING), own)])))


def test_two_causes_are_both_named():
    pods = [pod(0, NOT_FOUND), unscheduled_pod(1, "0/1 nodes are available: 1 Too many pods.")]
    assert [each.check for each in findings(pods)] == ["image", "node"]


def test_commands_replace_the_pods_that_never_ran_in_the_chosen_cluster():
    pods = [pod(0, NOT_FOUND), pod(1, NOT_FOUND)]
    found = only(findings(pods, place=KubeContext("shop", "test")))
    assert advised_values(found) == {"image": {"repository": "REPOSITORY", "tag": "TAG"}}
    assert advised_steps(found) == [
        "upgrade, no wait",
        "kubectl --context test --namespace shop delete --ignore-not-found --wait=false pod/raftq-0 pod/raftq-1",
    ]


def sidecar_findings(pods, **others):
    """Diagnose a StatefulSet of three pods that belongs to the Helm release of a user's application."""
    owner = statefulset()
    owner["metadata"]["labels"] = {"raftq.io/sidecar": "raftq"}
    release = replace(seen(pods, **others).releases[0], statefulset=go_json.convert(owner, StatefulSet))
    return diagnosis_of(ReleaseSnapshot(releases=(release,))).findings


def test_helm_release_of_a_users_statefulset_is_not_upgraded_with_the_raftq_chart():
    [finding] = sidecar_findings([pod(2, NOT_FOUND)])
    assert finding.check == "image"
    assert "docs/own-statefulset.md" in finding.advice
    assert (advised_values(finding.advice), advised_steps(finding.advice)) == (None, [])


@pytest.mark.parametrize("state", [terminated(2), RUNNING], ids=["exited", "restarted"])
def test_directory_of_another_user_gets_the_remedy_for_the_kind_of_installation(state, tmp_path, monkeypatch):
    owner = os.stat_result((0o40770, 0, 0, 0, 403, 1884, 0, 0, 0, 0))
    with monkeypatch.context() as patched:
        patched.setattr(Path, "stat", lambda *_, **__: owner)
        logs = {"raftq-0": f"raftq agent: {denial(tmp_path)}"}
    pods = [pod(0, container(state))]
    [of_sidecar], [of_chart] = sidecar_findings(pods, logs=logs), findings(pods, logs=logs)
    assert "--run-as 403:1884" in of_sidecar.advice
    assert "docs/route-to-leader.md#give-the-application-a-volume" in of_chart.advice
    assert "--run-as" not in only([of_chart])
    assert "fsGroup" not in only([of_sidecar]) + only([of_chart])


def test_pods_without_a_sidecar_lead_to_the_rollout():
    assert re.match("ready: raftq-0, raftq-1: .*rollout status", only(sidecar_findings([ready_pod(2)])))


def test_commands_also_replace_a_pod_that_has_not_tried_the_image_yet():
    pods = [pod(0, NOT_FOUND), pod(1, container(waiting("ContainerCreating"))), pod(2, container(RUNNING))]
    assert only(findings(pods)).endswith("delete --ignore-not-found --wait=false pod/raftq-0 pod/raftq-1")


def test_part_of_another_chart_gets_no_commands_because_its_values_have_other_names():
    pods = [pod(0, NOT_FOUND)]
    assert len(only(findings(pods, helm_release="shop")).splitlines()) == 1


def test_latest_event_counts():
    missing = [event("raftq-0", "FailedMount", f'secret "{name}" not found', last=at) for at, name in EVENTS.items()]
    assert 'secret "new"' in only(findings([pod(0, container(waiting("ContainerCreating")))], events=missing))


def test_event_of_an_earlier_pod_with_the_same_name_does_not_count():
    failed = event("raftq-0", "FailedMount", 'secret "tls" not found')
    failed["involvedObject"]["uid"] = "of the pod before"
    assert "tls" not in only(findings([pod(0, container(waiting("ContainerCreating")))], events=[failed]))


def test_pod_that_ends_takes_its_time(snapshot):
    snapshot(only(findings([pod(0, container(RUNNING), deletionTimestamp="2026-01-05T09:00:07Z")])))


def test_absent_release_leads_to_another_namespace_or_to_the_installation():
    [found] = diagnosis_of(ReleaseSnapshot(elsewhere=("raftq",))).findings
    assert (found.check, "shop" in found.found) == ("release", True)
    assert "raftq --namespace raftq doctor" in found.advice
    [found] = diagnosis_of(ReleaseSnapshot(), KubeContext("shop", release="mail")).findings
    assert found.check == "release"
    assert re.search("mail.*shop", found.found)
    assert "docs/install.md" in found.advice


def test_missing_rights_are_named_and_the_rest_is_told():
    found = diagnosis_of(ReleaseSnapshot(denied=("list pods", "list events"))).findings[0]
    assert found.check == "rights"
    assert re.search("list pods, list events.*shop", found.found)
    release = ReleaseObjects(name="raftq")
    states = [
        each.state.value
        for each in diagnosis_of(ReleaseSnapshot(releases=(release,), denied=("list events",))).findings
    ]
    assert states == ["warning"]


def test_failed_releases_of_other_charts_are_not_ours():
    assert diagnosis_of(ReleaseSnapshot(helm=(HelmRecord("web"),))).findings[0].check == "release"


def test_helm_is_mentioned_if_it_tells_the_cause_or_is_in_the_way_of_the_cure():
    stuck, starting = NOT_FOUND, container(waiting("ContainerCreating"))

    def checks(status, state):
        record = decode_record(helm_record(status))
        return [each.check for each in diagnosis_of(seen([pod(0, state)], helm=(record,))).findings]

    assert checks("failed", stuck) == ["image"]
    assert checks("pending-install", stuck) == ["image", "helm"]
    assert checks("failed", starting) == ["ready", "helm"]
    assert checks("pending-install", starting) == ["ready"]
    assert checks("pending-upgrade", container(RUNNING, ready=True)) == []


def test_failure_of_helm_is_a_warning_while_all_pods_are_ready():
    failed = decode_record(helm_record("failed"))
    assert [each.state.value for each in diagnosis_of(seen([ready_pod(0)], helm=(failed,))).findings] == ["warning"]


def test_commands_use_the_chosen_kubeconfig():
    place = KubeContext("shop", kubeconfig="my clusters/live")
    _, command = advised_steps(only(findings([pod(0, NOT_FOUND)], place=place)))
    assert " --kubeconfig 'my clusters/live' " in command


def test_kubectl_command_has_a_placeholder_for_an_unknown_namespace():
    assert KubeContext().kubectl("get pods") == "kubectl --namespace AGENTS_NAMESPACE get pods"


def test_diagnosis_in_another_namespace_keeps_the_chosen_release():
    [found] = diagnosis_of(ReleaseSnapshot(elsewhere=("raftq",)), KubeContext("shop", release="mail")).findings
    assert found.advice.endswith("raftq --namespace raftq --release mail doctor")


def test_refusal_in_the_message_of_an_application_is_not_blamed_on_the_agents_role():
    crashed = container({"terminated": {"exitCode": 1, "message": "GET /bucket: 403"}}, name="web")
    assert advised_values(only(findings([pod(0, container(RUNNING), crashed)]))) is None


@pytest.mark.parametrize("fields", [{}, {"deletionTimestamp": "2026-01-05T09:06:00Z"}], ids=["running", "evicted"])
def test_pod_on_a_lost_node_is_an_error(fields):
    lost = pod(1, container(RUNNING, ready=True), **fields)
    lost["status"]["conditions"][0]["status"] = "False"
    [found] = findings([ready_pod(0), lost])
    assert (found.state.value, found.check) == ("error", "node")
    assert "kubectl --namespace shop describe node worker-1" in found.advice


def test_readiness_gate_is_not_taken_for_a_lost_node():
    gated = ready_pod(0)
    gated["status"]["conditions"][0] |= {"status": "False", "reason": "ReadinessGatesNotReady"}
    assert [each.check for each in findings([gated])] == ["ready"]
