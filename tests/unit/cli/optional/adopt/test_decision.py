"""`raftq adopt` guards a Deployment, leaves it to the tool that writes it, or refuses with what to do."""

import re

import pytest

from raftq_k8s.cli.optional.adopt.decision import Choices, decide, decide_again, decide_removal, decide_update
from raftq_k8s.cli.optional.adopt.injection import RECORD, AgentsInfo, find_container, read_record, with_record
from raftq_k8s.cli.optional.adopt.patches import merge
from raftq_k8s.cli.optional.adopt.plan import Adoption, Advice, CannotAdopt, CommandMissing, WorkloadSnapshot
from raftq_k8s.cli.optional.adopt.source import source_of
from raftq_k8s.cli.optional.wrapper_options import options_of
from tests.support.cli.listed_deployments import (
    LIVENESS,
    autoscaler,
    claim,
    container,
    deployment,
    leader_service,
    service,
    written_by,
)
from tests.support.cli.listed_neighbors import ROUTED, nodes, running

AGENTS = AgentsInfo("http://raftq.raftq:7480", "localhost/raftq:0.2.0")
VOLUME = {"volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "jobs-data"}}]}
HELM = {"annotations": {"meta.helm.sh/release-name": "jobs"}}


def decided(found, container=None, command=(), **beside):
    return decide(WorkloadSnapshot(deployment=found, **beside), AGENTS, Choices(container, command))


def refusal(found, container=None, command=(), **beside):
    with pytest.raises(CannotAdopt) as refused:
        decided(found, container, command, **beside)
    return str(refused.value)


def test_plain_deployment_is_guarded():
    plan = decided(deployment())
    assert isinstance(plan, Adoption)
    assert plan.original == deployment()
    assert ["set image" in each for each in plan.notes] == [True]


@pytest.mark.parametrize(
    ("found", "beside", "named"),
    [
        (deployment(pod={"shareProcessNamespace": True}), {}, "shareProcessNamespace"),
        (deployment(pod={"hostPID": True}), {}, "hostPID"),
        (deployment(pod={"os": {"name": "windows"}}), {}, "Linux"),
        (deployment(paused=True), {}, "kubectl --namespace shop rollout resume deployment jobs"),
        (deployment(pod={"volumes": [{"name": "raftq", "emptyDir": {}}]}), {}, "raftq"),
        (deployment(pod=VOLUME), {"claims": [claim("ReadWriteOnce")], "nodes": nodes(3)}, "ReadWriteMany"),
        (deployment(pod=VOLUME), {"claims": [claim("ReadWriteOnce")]}, "ReadWriteMany"),
        (deployment(pod=VOLUME), {"claims": [claim("ReadWriteOncePod")], "nodes": nodes(1)}, "ReadWriteMany"),
        (deployment(), {"services": [service()]}, "raftq services create shop/jobs --apply"),
        (deployment(container(), container("metrics")), {}, "--container"),
        (deployment(container(command=None)), {}, "--"),
    ],
    ids=[
        "shared processes",
        "hostPID",
        "Windows",
        "paused",
        "volume name",
        "three nodes",
        "unknown nodes",
        "one pod",
        "Service",
        "two containers",
        "no command",
    ],
)
def test_refusal_says_what_to_do(found, beside, named, snapshot):
    error = refusal(found, **beside)
    assert named in error
    snapshot(error)


@pytest.mark.parametrize(
    ("pod", "beside"),
    [
        (VOLUME, {"claims": [claim("ReadWriteMany")], "nodes": nodes(3)}),
        (VOLUME, {"claims": [claim("ReadWriteOnce")], "nodes": nodes(1)}),
        (
            VOLUME | {"nodeSelector": {"kubernetes.io/hostname": "a"}},
            {"claims": [claim("ReadWriteOnce")], "nodes": nodes(3)},
        ),
        ({}, {"claims": [claim("ReadWriteOnce")], "nodes": nodes(3)}),
        ({}, {"services": [service(), leader_service()]}),
        ({}, {"services": [service(selector={"app": "shop"})]}),
    ],
)
def test_what_two_pods_can_share_is_no_reason_to_refuse(pod, beside):
    assert isinstance(decided(deployment(pod=pod), **beside), Adoption)


def test_container_is_chosen_by_name():
    found = deployment(container(), container("metrics"))
    assert read_record(decided(found, "metrics").adopted).program.container == "metrics"
    assert re.search("web.*jobs, metrics", refusal(found, "web"))


def test_image_that_decides_what_runs_needs_the_command():
    found = deployment(container(command=None))
    with pytest.raises(CommandMissing) as missing:
        decided(found)
    assert missing.value.container == "jobs"
    assert isinstance(decided(found, command=["/start.sh"]), Adoption)


def test_missing_command_asks_for_the_arguments_without_printing_them():
    found = deployment(container(command=None, args=["serve", "--queue=$(QUEUE)"]))
    assert "--queue" not in refusal(found)


def test_tool_that_writes_it_gets_two_steps_that_guard_it():
    found = deployment(metadata=HELM)
    plan = decided(found)
    assert isinstance(plan, Advice)
    assert re.search("Helm.*jobs", plan.writer)
    stop, wrap, clean = plan.steps
    assert stop.patch["spec"] == {"replicas": 0}
    assert merge(found, wrap.patch)["spec"] == decided(deployment()).adopted["spec"]
    assert clean.patch is None
    assert "helm rollback" in clean.text


def test_all_refusals_are_reported_together(snapshot):
    error = refusal(deployment(pod={"hostPID": True}, paused=True), services=[service()])
    assert re.search("hostPID.*paused.*Service jobs", error)
    snapshot(error)


def test_obstacles_of_a_managed_deployment_are_notes_of_its_advice():
    plan = decided(deployment(pod={"hostPID": True}, metadata=HELM), services=[service()])
    assert isinstance(plan, Advice)
    assert re.search("hostPID.*services create", " ".join(plan.notes))


def test_managing_tool_is_known_before_the_command_and_the_container():
    with pytest.raises(CommandMissing) as missing:
        decided(deployment(container(command=None), metadata=HELM), services=[service()])
    assert missing.value.writer == "Helm (release jobs)"
    assert re.search("Helm.*--container", refusal(deployment(container(), container("web"), metadata=HELM)))


def test_rollout_without_room_for_a_third_pod_does_not_surge():
    plan = decided(deployment(pod={"hostNetwork": True}), nodes=nodes(2))
    assert plan.adopted["spec"]["strategy"]["rollingUpdate"] == {"maxSurge": 0, "maxUnavailable": 1}


@pytest.mark.parametrize(
    "found", [deployment(), deployment(container(), container("proxy", ports=[{"containerPort": 80}]))]
)
@pytest.mark.parametrize(("follow", "expected"), [("", ("jobs-leader",)), ("lease/jobs", ())])
def test_leader_service_of_any_container_follows_unless_it_follows_something_else(found, follow, expected):
    services = [service(), leader_service(**{"raftq.io/follow": follow})]
    plan = decided(found, "jobs", services=services, routes=[ROUTED], **running())
    assert plan.leader_services == expected
    assert "jobs-leader" in " ".join(plan.notes)


def test_leader_service_of_a_managed_deployment_is_annotated_before_the_scale_up():
    plan = decided(deployment(metadata=HELM), services=[service(), leader_service()], routes=[ROUTED])
    _, annotate, start, _ = plan.steps
    assert "annotate service jobs-leader raftq.io/follow=election/jobs" in annotate.text
    assert start.patch["spec"]["replicas"] == 2


def test_finished_adoption_can_be_printed_despite_a_later_obstacle():
    adopted = decided(deployment()).adopted
    assert decide_again(WorkloadSnapshot(deployment=adopted, services=[service()]), AGENTS).adopted == adopted


@pytest.mark.parametrize(("plan", "found"), [(decide, deployment()), (decide_update, decided(deployment()).adopted)])
def test_trial_is_passed_on(plan, found):
    assert "'--trial', '7'" in str(plan(WorkloadSnapshot(deployment=found), AGENTS, Choices(trial_s=7)))


def test_keda_is_paused_before_its_deployment_changes():
    plan = decided(deployment(), autoscalers=[autoscaler(labels={"scaledobject.keda.sh/name": "queue"})])
    assert plan.writer == "KEDA (ScaledObject queue)"
    pause, wrap, resume, _ = plan.steps
    assert pause.patch["metadata"] == {"name": "queue", "annotations": {"autoscaling.keda.sh/paused-replicas": "0"}}
    assert "replicas" not in wrap.patch["spec"]
    assert resume.patch["spec"] == {"minReplicaCount": 2}
    assert plan.notes == (), "KEDA writes that autoscaler"


def test_autoscaler_of_another_deployment_does_not_matter():
    other = autoscaler(labels={"scaledobject.keda.sh/name": "queue"})
    other["spec"]["scaleTargetRef"]["name"] = "web"
    assert isinstance(decided(deployment(), autoscalers=[other]), Adoption)


def test_autoscaler_of_a_statefulset_with_the_same_name_does_not_matter():
    other = autoscaler(labels={"scaledobject.keda.sh/name": "queue"})
    other["spec"]["scaleTargetRef"]["kind"] = "StatefulSet"
    assert decided(deployment(), autoscalers=[other]) == decided(deployment())


def test_guarded_deployment_stays_as_it_is(snapshot):
    adopted = decided(deployment()).adopted
    assert decided(adopted) is None
    assert decided(with_record(adopted, None)) is None, "it was guarded by hand"
    snapshot(refusal(adopted, command=["python3"]))


def interrupted(found, **program):
    """With the guard, but nobody knows yet whether the program runs."""
    adopted = decided(found, **program).adopted
    record = read_record(adopted)
    return with_record(adopted, type(record)(record.program, record.patch, "starts"))


def test_interrupted_adoption_is_decided_again_with_the_same_answers():
    found = deployment(container(command=None), container("metrics"))
    answers = {"container": "jobs", "command": ["/start.sh"]}
    plan = decided(interrupted(found, **answers))
    assert plan.original == found
    assert plan.adopted == decided(found, **answers).adopted


def test_guard_that_an_apply_has_taken_away_is_added_again():
    """The file has the former command and probes, and says nothing of what the guard had added."""
    adopted = decided(deployment()).adopted
    applied = {"name": "jobs", "command": ["python3", "-u", "jobs.py"]}
    applied = merge(adopted, {"spec": {"replicas": 1, "template": {"spec": {"containers": [applied]}}}})
    assert decided(applied).adopted == adopted


def test_guard_that_is_added_again_keeps_a_command_released_since():
    adopted = decided(deployment(container(command=None)), command=["/start.sh"]).adopted
    applied = merge(adopted, {"spec": {"template": {"spec": {"containers": [{"name": "jobs", "command": ["next"]}]}}}})
    assert decided(applied).adopted["spec"]["template"]["spec"]["containers"][0]["command"][-2:] == ["--", "next"]


def test_record_of_a_container_that_is_gone_is_explained(snapshot):
    renamed = with_record(deployment(container("worker")), read_record(decided(deployment()).adopted))
    error = refusal(renamed)
    assert RECORD in error
    snapshot(error)


def test_removal_leads_back():
    assert decide_removal(WorkloadSnapshot(deployment=decided(deployment()).adopted)).original == deployment()


@pytest.mark.parametrize(
    "found",
    [
        deployment(),
        merge(decided(deployment()).adopted, {"metadata": HELM}),
        merge(decided(deployment()).adopted, {"spec": {"paused": True}}),
        merge(
            decided(deployment()).adopted,
            {"spec": {"template": {"spec": {"containers": [{"name": "jobs", "$patch": "delete"}]}}}},
        ),
    ],
    ids=["not adopted", "Helm", "paused", "container gone"],
)
def test_removal_is_refused_with_the_reason(found, snapshot):
    with pytest.raises(CannotAdopt) as raised:
        decide_removal(WorkloadSnapshot(deployment=found))
    snapshot(str(raised.value))


def test_source_has_nothing_that_only_the_api_writes():
    annotations = {"team": "shop", "deployment.kubernetes.io/revision": "3"}
    source = source_of(deployment(metadata={"annotations": annotations, "managedFields": [written_by("kubectl")]}))
    assert source["metadata"] == {"name": "jobs", "namespace": "shop", "annotations": {"team": "shop"}}
    assert {*source} == {"apiVersion", "kind", "metadata", "spec"}


def with_args(found, *args):
    return merge(found, {"spec": {"template": {"spec": {"containers": [{"name": "jobs", "args": [*args]}]}}}})


@pytest.mark.parametrize("entrypoint", [("/start.sh",), ()])
def test_command_of_the_image_leaves_the_args_alone(entrypoint):
    found = deployment(container(command=None, args=["serve", "--token=hunter2"]))
    plan = decide(WorkloadSnapshot(deployment=found), AGENTS, Choices("jobs", entrypoint, keeps_args=True))
    wrapped = find_container(plan.adopted, "jobs")
    assert wrapped["command"][-len(entrypoint) - 1 :] == ["--", *entrypoint]
    assert wrapped["args"] == ["serve", "--token=hunter2"]
    assert "hunter2" not in str((plan.patch, plan.adopted["metadata"]))
    changed = WorkloadSnapshot(deployment=with_args(plan.adopted, "work"))
    assert decide_removal(changed).original == with_args(found, "work")
    assert decide_again(changed, AGENTS).adopted == changed.deployment


@pytest.mark.parametrize("prefix", [[], ["tini", "--"]])
def test_command_that_already_uses_the_wrapper_is_refused(prefix):
    command = [*prefix, "/usr/bin/raftq", "run", "--election", "jobs", "--"]
    assert "second raftq run" in refusal(deployment(container(command=None)), command=[*command, "jobs"])
    with pytest.raises(CannotAdopt, match="second raftq run"):
        decide(
            WorkloadSnapshot(deployment=deployment(container(command=None, args=["jobs"]))),
            AGENTS,
            Choices("jobs", command, keeps_args=True),
        )


def test_same_command_is_accepted_again_after_the_adoption():
    adopted = decided(deployment(container(command=None)), command=["/start.sh"]).adopted
    assert decided(adopted, command=["/start.sh"]) is None
    assert "already adopted" in refusal(adopted, command=["/other.sh"])


def test_adoption_that_was_interrupted_before_the_wrapper_was_added_keeps_the_stop_signal():
    found = deployment(container(command=None))
    adopted = decide(WorkloadSnapshot(deployment=found), AGENTS, Choices("jobs", ["php-fpm"], "SIGQUIT")).adopted
    assert decided(with_record(found, read_record(adopted))).adopted == adopted


def test_host_network_on_one_node_has_probes_but_no_trials_until_there_are_more_nodes():
    found = deployment(container(livenessProbe=LIVENESS | {"httpGet": {"port": 80}}), pod={"hostNetwork": True})
    adopted = decide(WorkloadSnapshot(deployment=found, nodes=nodes(1)), AGENTS, Choices(trial_s=7)).adopted
    wrapped = find_container(adopted, "jobs")
    assert options_of(wrapped).keys() == {"--election", "--server", "--probes"}
    assert not wrapped.keys() & {"ports", "readinessProbe", "livenessProbe"}
    assert decide_removal(WorkloadSnapshot(deployment=adopted)).original == found
    assert decide_update(WorkloadSnapshot(deployment=adopted, nodes=nodes(1)), AGENTS)[0].patch == {}
    update, _ = decide_update(WorkloadSnapshot(deployment=adopted, nodes=nodes(3)), AGENTS)
    assert options_of(find_container(merge(adopted, update.patch), "jobs")).keys() >= {"--readiness-port", "--probes"}


def test_tool_prevents_a_removal_only_if_it_owns_the_container():
    adopted = decided(deployment()).adopted
    adopted["metadata"]["managedFields"] = [{"manager": "helm", "fieldsV1": {"f:metadata": {"f:labels": {}}}}]
    assert decide_removal(WorkloadSnapshot(deployment=adopted)).original["spec"] == deployment()["spec"]
    adopted["metadata"]["managedFields"] = [written_by("helm")]
    with pytest.raises(CannotAdopt, match="Helm"):
        decide_removal(WorkloadSnapshot(deployment=adopted))


def test_patch_of_an_update_is_a_complete_kustomize_patch():
    found = merge(decided(deployment()).adopted, {"metadata": HELM})
    (step,) = decide_update(WorkloadSnapshot(deployment=found), AGENTS, Choices(stop_signal="SIGQUIT"))[1].steps
    assert step.patch.keys() == {"apiVersion", "kind", "metadata", "spec"}
