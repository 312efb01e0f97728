"""The kubelet probes the wrapper on a free port, and a rollout has time for a trial."""

import json

import pytest
import yaml

from raftq_k8s.cli.optional.adopt.injection import AdoptedProgram, AgentsInfo, find_container, wrapper_patch
from raftq_k8s.cli.optional.adopt.patches import merge
from raftq_k8s.cli.optional.adopt.readiness import choose_port, probe_patch
from raftq_k8s.cli.optional.wrapper_options import Option, options_of
from tests.support import processes, timeouts
from tests.support.cli.listed_deployments import container, deployment
from tests.support.paths import REPOSITORY
from tests.support.prerequisites import KUBECTL

AGENTS = AgentsInfo("http://raftq.raftq:7480", "localhost/raftq:0.3.0")
PROBE = {"httpGet": {"path": "/ready", "port": 7481}, "periodSeconds": 2, "timeoutSeconds": 5, "failureThreshold": 3}
OTHER_PROBES = [
    {"exec": {"command": ["ready"]}, "initialDelaySeconds": 60, "successThreshold": 2},
    {"grpc": {"port": 81}},
    {"httpGet": {"port": 81, "host": "a", "scheme": "HTTPS", "httpHeaders": [{"name": "Host", "value": "a"}]}},
]


def patch_for(found, chosen=()):
    return wrapper_patch(found, AdoptedProgram("jobs"), AGENTS, chosen)


@pytest.mark.parametrize(
    ("pod", "port"),
    [
        ({"containers": [container(image="example/jobs:174810")]}, 7481),
        ({"containers": [container(), container("web", ports=[{"containerPort": 7481}])]}, 7482),
        ({"containers": [container(args=["--listen=:7481"], livenessProbe={"tcpSocket": {"port": 7482}})]}, 7483),
        ({"containers": [container()], "initContainers": [container("proxy", ports=[{"containerPort": 7481}])]}, 7482),
    ],
)
def test_port_is_not_used_by_any_container(pod, port):
    assert choose_port(pod) == port


@pytest.mark.parametrize("probe", OTHER_PROBES)
def test_nothing_of_the_former_readiness_probe_remains(probe):
    found = deployment(container(readinessProbe=probe))
    assert find_container(merge(found, patch_for(found)), "jobs")["readinessProbe"] == PROBE


@KUBECTL.mark
@pytest.mark.parametrize("tool", ["patch", "kustomize"])
def test_patch_replaces_a_probe_of_another_kind_and_keeps_the_ports(tool, tmp_path):
    own = {"name": "web", "containerPort": 8080}
    found = deployment(container(readinessProbe=OTHER_PROBES[0], ports=[own]), pod={"hostNetwork": True})
    patch = json.dumps({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "jobs"}} | patch_for(found))
    (tmp_path / "jobs.json").write_text(json.dumps(found))
    kustomization = {"resources": ["jobs.json"], "patches": [{"patch": patch, "target": {"kind": "Deployment"}}]}
    (tmp_path / "kustomization.yaml").write_text(json.dumps(kustomization))
    words = ["--local", "--filename=jobs.json", "--output=yaml", "--patch", patch] if tool == "patch" else []
    done = processes.run(
        ["kubectl", tool, *words], cwd=tmp_path, capture_output=True, text=True, timeout=timeouts.COMMAND_S
    )
    assert done.returncode == 0, done.stderr
    patched = find_container(yaml.safe_load(done.stdout), "jobs")
    assert patched["readinessProbe"] == PROBE
    assert sorted(each["containerPort"] for each in patched["ports"]) == [7481, 8080]


@pytest.mark.parametrize(("pod", "host_ports"), [({"hostNetwork": True}, [7481]), ({}, [])])
def test_wrappers_on_the_host_network_cannot_share_a_node(pod, host_ports):
    assert [each["hostPort"] for each in probe_patch(pod, container(), 7481).get("ports", ())] == host_ports


@pytest.mark.parametrize(
    ("found", "chosen", "longest_trial_s"),
    [
        (deployment(progressDeadlineSeconds=60), [], 90),
        (deployment(), [Option("--trial", "300s")], 900),
        (deployment(container(startupProbe={"tcpSocket": {"port": 81}, "failureThreshold": 60})), [], 690),
        (deployment(container(readinessProbe={"tcpSocket": {"port": 81}, "initialDelaySeconds": 600})), [], 690),
    ],
)
def test_deadline_of_the_rollout_outlasts_a_trial(found, chosen, longest_trial_s):
    assert patch_for(found, chosen)["spec"]["progressDeadlineSeconds"] > longest_trial_s


def test_deadline_that_is_long_enough_is_not_changed():
    assert "progressDeadlineSeconds" not in patch_for(deployment())["spec"]


@pytest.mark.parametrize("folder", ["apscheduler", "bot", "celery_beat", "consumer", "kopf_operator"])
def test_example_has_the_readiness_probe_of_an_adopted_deployment(folder):
    objects = yaml.safe_load_all((REPOSITORY / "examples" / folder / "deployment.yaml").read_text())
    (spec,) = (each["spec"] for each in objects if each["kind"] == "Deployment")
    (wrapped,) = spec["template"]["spec"]["containers"]
    assert (options_of(wrapped)["--readiness-port"], wrapped["readinessProbe"]) == ("7481", PROBE)
    assert "minReadySeconds" not in spec
