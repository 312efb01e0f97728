import json

import pytest

from raftq_k8s.cli.stuck_release.containers import read_message
from tests.support.cli.stuck_objects import (
    BACK_OFF,
    RUNNING,
    container,
    event,
    findings,
    only,
    pod,
    terminated,
    waiting,
)

CREATING = waiting("ContainerCreating")
NO_ROLE = "Secret raftq-auth cannot be read and patched: bind the Role of the chart to this ServiceAccount"


def line(message, level="WARNING"):
    return json.dumps({"level": level, "logger": "raftq_k8s.kube", "message": message, "member": "raftq-0"}) + "\n"


def container_finding(*args, log="", events=(), **fields):
    return only(findings([pod(0, container(*args, **fields))], events=events, logs={"raftq-0": log}))


@pytest.mark.parametrize(
    "message", ['secret "tls" not found', "couldn't find key size in ConfigMap shop/raftq-initial-cluster"]
)
def test_missing_secret_or_configmap_is_named(message):
    found = container_finding(waiting("CreateContainerConfigError", message))
    assert found.startswith(f"container: raftq-0: agent cannot start: {message} → create it")


def test_missing_secret_of_a_volume_is_in_an_event():
    message = 'MountVolume.SetUp failed for volume "peers" : secret "raftq-tls" not found'
    found = container_finding(CREATING, events=[event("raftq-0", "FailedMount", message)])
    assert found.startswith('container: raftq-0: agent cannot start: secret "raftq-tls" not found → create it')


def test_volume_that_is_about_to_be_mounted_is_not_missing():
    message = 'MountVolume.SetUp failed for volume "auth" : failed to sync secret cache: timed out waiting'
    found = container_finding(CREATING, events=[event("raftq-0", "FailedMount", message)])
    assert found == "ready: raftq-0: agent is being created → wait"


def test_agent_that_cannot_run_says_why():
    said = "raftq agent: heartbeat_ms: 'often' is no number"
    found = container_finding(BACK_OFF, last_state=terminated(2), log=f"{said}\n")
    assert found.startswith(f"container: raftq-0: agent ends with exit code 2: {said} → correct that by the values")


def test_last_problem_of_the_log_counts_and_not_the_farewell():
    log = (
        line("the clock went back")
        + line("raftq 0.2.0", "INFO")
        + line("stopping: no space left", "ERROR")
        + line("stopped", "INFO")
    )
    assert "exit code 1: stopping: no space left" in container_finding(BACK_OFF, last_state=terminated(1), log=log)


def test_text_log_is_understood():
    log = "09:00:02.512 WARNING raftq-0 · no right\n09:00:03.100 INFO    raftq-0 term 0 follower · waiting\n"
    assert read_message(log) == ("no right", True)
    assert read_message(log.splitlines()[1]) == ("waiting", False)
    assert read_message("\n") is None


def test_image_for_another_processor_is_recognized():
    log = "exec /usr/local/bin/raftq: exec format error\n"
    found = container_finding(terminated(255), log=log)
    assert found.startswith("image: ")
    assert "processors of the nodes" in found


@pytest.mark.parametrize("state", [BACK_OFF, RUNNING])
def test_memory_limit_is_named(state):
    found = container_finding(state, last_state=terminated(137, "OOMKilled"))
    assert "needs more memory than its limit → raise resources.limits.memory" in found


def test_program_that_is_missing_in_the_image_is_named():
    message = 'failed to create containerd task: exec: "agent": executable file not found in $PATH'
    found = container_finding(waiting("CreateContainerError", message))
    assert f"agent cannot start: {message} → correct its image" in found


def test_agents_without_rights_name_the_role():
    refused = (
        'GET https://10.96.0.1:443/api/v1/namespaces/shop/secrets/raftq-auth: 403 secrets "raftq-auth" is forbidden'
    )
    found = container_finding(RUNNING, log=line(f"{NO_ROLE}: {refused}"))
    assert found.startswith(f"rights: raftq-0: agent runs, but is not ready: {NO_ROLE} → let the chart create the Role")
    assert found.splitlines()[1:] == [
        "  helm --namespace shop upgrade raftq CHART --reuse-values --set rbac.create=true"
    ]


def test_agents_without_dns_name_it():
    log = line("peer discovery failed, keeping the known peers: raftq-headless.shop: timeout")
    assert container_finding(RUNNING, log=log + line("waiting for raftq-1", "INFO")).startswith("DNS: raftq-0: ")


def test_agents_that_find_nobody_lead_to_the_dns():
    log = line("waiting for raftq-0", "INFO") + line("no peers discovered yet", "INFO")
    log += line("event loop stalled for 133 ms (20 ms CPU time): the process was frozen, throttled or starved")
    found = container_finding(RUNNING, log=log)
    assert found.startswith("ready: raftq-0: agent runs, but finds no other pod by DNS → wait a minute")


def test_agent_that_only_waits_is_no_error():
    [found] = findings([pod(0, container(RUNNING))], logs={"raftq-0": line("waiting for raftq-1", "INFO")})
    assert (found.state.value, found.advice) == ("warning", "wait")


def test_container_that_is_being_created_is_no_error():
    pulling = event("raftq-0", "Pulling", 'Pulling image "registry.example.org/raftq:0.2.0"', "Normal")
    [found] = findings([pod(0, container(CREATING))], events=[pulling])
    assert (found.state.value, found.found) == ("warning", "raftq-0: agent pulls its image")


def test_lost_node_is_named():
    events = [event("raftq-0", "NodeNotReady", "Node is not ready")]
    assert container_finding(RUNNING, events=events).startswith("node: raftq-0: its node does not answer")
