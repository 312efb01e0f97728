"""The printed steps for a managed Deployment can be followed literally, with the real Helm and Kustomize."""

import json
import re
import textwrap

import pytest
import yaml

from raftq_k8s.cli.optional.adopt.advice import draw_advice, plan_steps, plan_update_step
from raftq_k8s.cli.optional.adopt.field_managers import find_writer
from raftq_k8s.cli.optional.adopt.injection import AdoptedProgram, AgentsInfo, wrapper_patch
from raftq_k8s.cli.optional.adopt.patches import merge
from raftq_k8s.cli.optional.adopt.plan import Advice
from raftq_k8s.cli.optional.adopt.source import source_of
from tests.support import processes
from tests.support.cli.listed_deployments import LIVENESS, container, deployment
from tests.support.cli.printed_steps import HelmUser, read_steps
from tests.support.prerequisites import HELM, HELM_3, KUBECTL

CA = "-----BEGIN CERTIFICATE-----\nMIIB\n-----END CERTIFICATE-----\n"
AGENTS = AgentsInfo("https://raftq.raftq:7480", "localhost/raftq:0.3.0", ca=CA, pull_secrets=("registry",))
PROGRAM = AdoptedProgram("jobs", ("/start.sh", "Y", "0o14", "echo 'a'\necho \"$HOME\"\n"))
BY_HELM = {"annotations": {"meta.helm.sh/release-name": "cron.v2"}}
BY_HELM_RELEASE = BY_HELM | {"labels": {"helm.toolkit.fluxcd.io/name": "cron"}}
BY_KUSTOMIZATION = {"labels": {"kustomize.toolkit.fluxcd.io/name": "apps"}}
BY_ARGO_CD = {"annotations": {"argocd.argoproj.io/tracking-id": "shop:apps/Deployment:shop/jobs"}}
SCALED_OBJECT = {
    "apiVersion": "keda.sh/v1alpha1",
    "kind": "ScaledObject",
    "metadata": {"name": "queue"},
    "spec": {"scaleTargetRef": {"name": "jobs"}},
}


def managed(metadata):
    """Return a live Deployment in which the patch changes, adds and removes fields, and extends lists."""
    jobs = container(
        command=None,
        args=["serve"],
        ports=[{"name": "web", "containerPort": 8080}, {"name": "dns", "containerPort": 53, "protocol": "UDP"}],
        livenessProbe=LIVENESS,
        readinessProbe={"exec": {"command": ["true"]}, "initialDelaySeconds": 20},
        volumeMounts=[{"name": "cache", "mountPath": "/cache"}],
    )
    pod = {
        "hostNetwork": True,
        "initContainers": [container("migrate")],
        "volumes": [{"name": "cache", "emptyDir": {}}],
    }
    return deployment(
        container("web"), jobs, container("metrics"), pod=pod, metadata=metadata, strategy={"type": "Recreate"}
    )


def advised(live, scaler=None):
    writer = find_writer(live, "jobs")
    steps = tuple(plan_steps(live, wrapper_patch(live, PROGRAM, AGENTS), writer, scaler))
    return draw_advice("shop/jobs", Advice(writer, steps, (), live))


def comparable(value, field=""):
    """Sort the lists whose order does not matter, because Kustomize adds elements at the front."""
    if isinstance(value, dict):
        return {name: comparable(each, name) for name, each in value.items()}
    if not isinstance(value, list):
        return value
    if field in ("initContainers", "volumes", "volumeMounts", "imagePullSecrets", "ports"):
        value = sorted(value, key=lambda each: each["name"])
    return [*map(comparable, value)]


def wrapped_spec(live):
    return comparable(merge(source_of(live), wrapper_patch(live, PROGRAM, AGENTS))["spec"])


def by_kind(rendered):
    return {each["kind"]: comparable(each) for each in yaml.safe_load_all(rendered) if each}


@KUBECTL.mark
@pytest.mark.parametrize(
    ("program", "namespace"),
    [pytest.param("helm", None, marks=HELM.mark), pytest.param("helm3", "shop", marks=[HELM_3.mark, pytest.mark.long])],
)
def test_post_renderer_adopts_a_chart_without_values(tmp_path, program, namespace):
    live, user = managed(BY_HELM), HelmUser(tmp_path, program)
    source = merge(source_of(live), {"metadata": {"namespace": namespace}})
    secret = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "jobs"}, "stringData": {"key": "hunter2"}}
    user.write_chart(json.dumps(source), json.dumps(secret))
    stop, wrap = read_steps(advised(live))
    user.prepare(stop)
    for step, spec in ((stop, comparable(source["spec"]) | {"replicas": 0}), (wrap, wrapped_spec(live))):
        user.save_patch(step)
        rendered = by_kind(user.render("template", "cron.v2", "./chart", "--namespace", "shop"))
        assert rendered["Deployment"]["spec"] == spec
        assert (rendered["Secret"]["stringData"], rendered["Secret"].get("spec")) == (secret["stringData"], None)
    assert ["hunter2" in each.read_text() for each in tmp_path.glob("raftq-*/*")] == [False] * 3


@KUBECTL.mark
@HELM.mark
@pytest.mark.long
def test_post_renderer_keeps_keda_paused_while_the_deployment_changes(tmp_path):
    live, user = managed(BY_HELM), HelmUser(tmp_path)
    user.write_chart(json.dumps(source_of(live)), json.dumps(SCALED_OBJECT))
    steps, seen = read_steps(advised(live, "queue")), []
    user.prepare(steps[0])
    for step in steps:
        user.save_patch(step)
        rendered = by_kind(user.render("template", "cron.v2", "./chart"))
        is_paused = "autoscaling.keda.sh/paused-replicas" in (
            rendered["ScaledObject"]["metadata"].get("annotations") or {}
        )
        seen.append((is_paused, rendered["Deployment"]["spec"] == wrapped_spec(live) | {"replicas": 1}))
    assert seen == [(True, False), (True, True), (False, True)]
    assert rendered["ScaledObject"]["spec"]["minReplicaCount"] == 2


@KUBECTL.mark
@pytest.mark.parametrize(
    ("metadata", "path"),
    [
        (BY_HELM_RELEASE, ("spec", "postRenderers", 0, "kustomize", "patches")),
        (BY_KUSTOMIZATION, ("spec", "patches")),
        (BY_ARGO_CD, ("spec", "source", "kustomize", "patches")),
    ],
    ids=["HelmRelease", "Kustomization", "Application"],
)
def test_patch_of_a_gitops_tool_has_the_result_of_an_adoption(tmp_path, metadata, path):
    live = managed(metadata)
    stop, wrap = read_steps(advised(live))
    filled = re.sub(
        r"( +)PATCH OF THE DEPLOYMENT\n", lambda found: textwrap.indent(wrap.patch, found[1]), stop.blocks[0]
    )
    patches = yaml.safe_load(filled)
    for field in path:
        patches = patches[field]
    source = source_of(live)
    source["spec"]["template"]["metadata"]["annotations"] = None  # as many charts render it
    (tmp_path / "jobs.yaml").write_text(yaml.safe_dump(source))
    (tmp_path / "kustomization.yaml").write_text(json.dumps({"resources": ["jobs.yaml"], "patches": patches}))
    rendered = processes.run(["kubectl", "kustomize", tmp_path], capture_output=True, text=True)
    assert rendered.returncode == 0, rendered.stderr
    assert by_kind(rendered.stdout)["Deployment"]["spec"] == wrapped_spec(live)


def test_patch_of_an_update_names_its_deployment():
    live, patch = managed({}), {"spec": {"minReadySeconds": 5}}
    advice = Advice("Helm", (plan_update_step(live, patch),), (), live)
    (step,) = read_steps(draw_advice("shop/jobs", advice))
    header = {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "jobs"}}
    assert yaml.safe_load(step.patch) == advice.steps[0].patch == header | patch


def test_operator_gets_only_the_patches():
    live = managed({"ownerReferences": [{"kind": "Shop", "name": "main"}]})
    assert [len(step.blocks) for step in read_steps(advised(live))] == [1, 1]
