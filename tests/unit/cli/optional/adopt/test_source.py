"""`raftq adopt --print` shows the live values, and leaves out only what Kubernetes would add again."""

import json
from copy import replace

import pytest

from raftq_k8s.cli.optional.adopt.injection import (
    AdoptedProgram,
    AgentsInfo,
    add_wrapper,
    read_record,
    with_record,
    wrapper_patch,
)
from raftq_k8s.cli.optional.adopt.patches import merge
from raftq_k8s.cli.optional.adopt.plan import Adoption
from raftq_k8s.cli.optional.adopt.source import adopted_source, source_of
from tests.support.cli.listed_deployments import LAST_APPLIED, LIVENESS, container, deployment

AGENTS = AgentsInfo("http://raftq.raftq:7480", "localhost/raftq:0.3.0")
RESTARTED = {"kubectl.kubernetes.io/restartedAt": "2026-01-01T00:00:00Z"}


def plan_for(original, agents=AGENTS):
    patch = wrapper_patch(original, AdoptedProgram("jobs"), agents)
    return Adoption(original, patch, add_wrapper(original, AdoptedProgram("jobs"), patch), ())


def applied_from(template, live):
    """Return the live Deployment with the record of a `kubectl apply` of this pod template."""
    return merge(live, {"metadata": {"annotations": {LAST_APPLIED: json.dumps({"spec": {"template": template}})}}})


def pod_of(manifest):
    return manifest["spec"]["template"]["spec"]


def test_changes_since_the_last_apply_are_printed():
    file = {"spec": {"containers": [{"name": "jobs", "image": "example/jobs:1", "args": ["--removed"]}]}}
    live = applied_from(file, deployment(container(image="example/jobs:57", env=[{"name": "QUEUE", "value": "a"}])))
    (printed,) = pod_of(adopted_source(plan_for(live), live))["containers"]
    assert (printed["image"], printed["env"]) == ("example/jobs:57", [{"name": "QUEUE", "value": "a"}])
    assert (printed["command"][:2], printed.get("args")) == (["/raftq/raftq", "run"], None)


def test_adopted_deployment_keeps_the_wrapper_that_runs():
    live = merge(plan_for(deployment()).adopted, {"spec": {"replicas": 3}})
    pod_of(live)["containers"][0]["command"][2:2] = ["--health-check", "localhost:80"]
    printed = adopted_source(plan_for(deployment(), AgentsInfo(AGENTS.server, "localhost/raftq:0.4.0")), live)
    assert pod_of(printed)["containers"][0]["command"] == pod_of(live)["containers"][0]["command"]
    assert (pod_of(printed)["initContainers"][0]["image"], printed["spec"]["replicas"]) == (AGENTS.image, 3)
    assert "annotations" not in printed["metadata"]


def test_interrupted_adoption_is_printed_as_planned():
    plan = plan_for(deployment())
    record = replace(read_record(plan.adopted), change="a-1")
    stopped = with_record(merge(plan.adopted, {"spec": {"replicas": 0}}), record)
    assert adopted_source(plan, stopped)["spec"]["replicas"] == 2


def test_additions_of_kubernetes_are_left_out():
    jobs = container(
        resources={},
        securityContext=None,
        livenessProbe=LIVENESS | {"periodSeconds": 5},
        ports=[{"containerPort": 80, "protocol": "TCP"}, {"containerPort": 53, "protocol": "UDP"}],
    )
    pod = {
        "serviceAccountName": "jobs",
        "serviceAccount": "jobs",
        "volumes": [{"name": "a", "emptyDir": {}}, {"name": "b", "secret": {"secretName": "b", "defaultMode": 420}}],
    }
    live = deployment(jobs, pod=pod)
    live = merge(live, {"metadata": {"annotations": {"team": "shop"}}})
    live["spec"]["template"]["metadata"]["annotations"] = RESTARTED
    written = {
        "name": "jobs",
        "image": "example/jobs:1",
        "command": ["python3", "-u", "jobs.py"],
        "livenessProbe": {"httpGet": {"path": "/health", "port": "web"}, "periodSeconds": 5},
        "ports": [{"containerPort": 80}, {"containerPort": 53, "protocol": "UDP"}],
    }
    volumes = [{"name": "a", "emptyDir": {}}, {"name": "b", "secret": {"secretName": "b"}}]
    template = {
        "metadata": {"labels": {"app": "jobs"}},
        "spec": {"containers": [written], "serviceAccountName": "jobs", "volumes": volumes},
    }
    assert source_of(live) == {
        "apiVersion": "apps/v1",
        "kind": "Deployment",
        "metadata": {"name": "jobs", "namespace": "shop", "annotations": {"team": "shop"}},
        "spec": {"replicas": 1, "selector": {"matchLabels": {"app": "jobs"}}, "template": template},
    }


def test_fields_of_the_applied_file_stay_even_if_kubernetes_could_have_added_them():
    containers = [{"name": "jobs", "imagePullPolicy": "Never"}, {"name": "web"}]
    file = {"metadata": {"annotations": RESTARTED}, "spec": {"dnsPolicy": "ClusterFirst", "containers": containers}}
    live = deployment(container("web"), container())
    live["spec"]["template"]["metadata"]["annotations"] = RESTARTED
    printed = source_of(applied_from(file, live))
    assert printed["spec"]["template"]["metadata"]["annotations"] == RESTARTED
    assert pod_of(printed)["dnsPolicy"] == "ClusterFirst"
    assert [each.get("imagePullPolicy") for each in pod_of(printed)["containers"]] == [None, "IfNotPresent"]


def test_native_sidecar_keeps_its_restart_policy():
    live = deployment(pod={"initContainers": [container("proxy", restartPolicy="Always")]})
    assert pod_of(source_of(live))["initContainers"][0]["restartPolicy"] == "Always"


@pytest.mark.parametrize(
    ("image", "default"),
    [
        ("jobs:57", "IfNotPresent"),
        ("jobs:latest", "Always"),
        ("registry:5000/jobs", "Always"),
        ("jobs@sha256:0f", "IfNotPresent"),
        ("jobs:latest@sha256:0f", "Always"),
    ],
)
@pytest.mark.parametrize("policy", ["Always", "IfNotPresent"])
def test_pull_policy_is_printed_unless_the_image_implies_it(image, default, policy):
    (printed,) = pod_of(source_of(deployment(container(image=image, imagePullPolicy=policy))))["containers"]
    assert printed.get("imagePullPolicy") == (None if policy == default else policy)
