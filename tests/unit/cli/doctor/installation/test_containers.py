import asyncio
import json
import logging
import re
import time

import pytest

from raftq_k8s.cli.doctor.installation.containers import LogMessage, read_message
from raftq_k8s.controllers.handover.disk_watch import STALLED_DISK
from raftq_k8s.discovery.poller import DiscoveryPoller
from raftq_k8s.discovery.source import DiscoveryFailed
from raftq_k8s.status.node import TransferCause
from raftq_k8s.util import log_markers
from raftq_k8s.util.timestamp import rfc3339
from tests.support.cli.stuck_objects import (
    BACK_OFF,
    RUNNING,
    advised_steps,
    advised_values,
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


def line(message, level="WARNING", logger="raftq_k8s.kube"):
    return json.dumps({"level": level, "logger": logger, "message": message, "member": "raftq-0"}) + "\n"


def container_finding(*args, log="", events=(), **fields):
    return only(findings([pod(0, container(*args, **fields))], events=events, logs={"raftq-0": log}))


@pytest.mark.parametrize(
    "message",
    ['secret "tls" not found', "couldn't find key size in ConfigMap shop/raftq-initial-cluster"],
    ids=["Secret", "ConfigMap"],
)
def test_missing_secret_or_configmap_is_named(message, snapshot):
    found = container_finding(waiting("CreateContainerConfigError", message))
    assert message in found
    assert re.match("container: raftq-0: ", found)
    snapshot(found)


def test_missing_secret_of_a_volume_is_in_an_event(snapshot):
    message = 'MountVolume.SetUp failed for volume "peers" : secret "raftq-tls" not found'
    found = container_finding(CREATING, events=[event("raftq-0", "FailedMount", message)])
    assert re.match('container: raftq-0: .*secret "raftq-tls" not found', found)
    snapshot(found)


def test_volume_that_waits_for_a_generated_key_must_be_optional():
    message = 'MountVolume.SetUp failed for volume "raftq-client" : references non-existent secret key: token'
    found = container_finding(CREATING, events=[event("raftq-0", "FailedMount", message)])
    assert re.match("container: raftq-0: .*secret key: token.*optional: true", found)


def test_volume_that_is_about_to_be_mounted_is_not_missing(snapshot):
    message = 'MountVolume.SetUp failed for volume "auth" : failed to sync secret cache: timed out waiting'
    found = container_finding(CREATING, events=[event("raftq-0", "FailedMount", message)])
    assert re.match("ready: raftq-0: ", found)
    snapshot(found)


def test_agent_that_cannot_run_says_why(snapshot):
    said = "raftq agent: heartbeat_ms: 'often' is no number"
    found = container_finding(BACK_OFF, last_state=terminated(2), log=f"{said}\n")
    assert said in found
    assert re.match("container: raftq-0: .*2", found)
    snapshot(found)


def test_volumes_that_have_lost_data_get_one_finding_that_leads_to_salvage(snapshot):
    pods = [pod(number, container(BACK_OFF, last_state=terminated(2))) for number in range(3)]
    said = "raftq agent: /data/raftq.sqlite has lost data: raftq had saved {} database transactions\n"
    finding = only(findings(pods, logs={f"raftq-{number}": said.format(number) for number in range(3)}))
    assert "raftq --namespace shop salvage DIR" in finding
    snapshot(finding)


def test_missing_watermark_is_not_reported_as_lost_data():
    said = "raftq agent: raftq.watermark is missing, so raftq cannot check whether the volume has lost data"
    assert said in container_finding(BACK_OFF, last_state=terminated(2), log=f"{said}\n")


def test_last_problem_of_the_log_counts_and_not_the_farewell():
    log = (
        line("the clock went back")
        + line("raftq 0.2.0", "INFO")
        + line("stopping: no space left", "ERROR")
        + line("stopped", "INFO")
    )
    assert re.search("1.*stopping: no space left", container_finding(BACK_OFF, last_state=terminated(1), log=log))


def test_text_log_is_understood():
    log = "09:00:02.512 WARNING raftq-0 · no right\n09:00:03.100 INFO    raftq-0 term 0 follower · waiting\n"
    assert read_message(log) == LogMessage("no right", is_problem=True)
    assert read_message(log.splitlines()[1]) == LogMessage("waiting", is_problem=False)
    assert read_message("\n") is None


def test_image_for_another_processor_is_recognized(snapshot):
    log = "exec /usr/local/bin/raftq: exec format error\n"
    found = container_finding(terminated(255), log=log)
    assert found.startswith("image: ")
    snapshot(found)


@pytest.mark.parametrize(("running_s", "is_named"), [(None, True), (20, True), (86_400, False)])
def test_memory_limit_is_named_only_after_a_recent_kill(running_s, is_named):
    state = BACK_OFF if running_s is None else {"running": {"startedAt": rfc3339(time.time() - running_s)}}
    found = container_finding(state, last_state=terminated(137, "OOMKilled"))
    assert ("resources.limits.memory" in found) == is_named


def test_program_that_is_missing_in_the_image_is_named(snapshot):
    message = 'failed to create containerd task: exec: "agent": executable file not found in $PATH'
    found = container_finding(waiting("CreateContainerError", message))
    assert message in found
    snapshot(found)


def test_agents_without_rights_name_the_role():
    refused = (
        'GET https://10.96.0.1:443/api/v1/namespaces/shop/secrets/raftq-auth: 403 secrets "raftq-auth" is forbidden'
    )
    found = container_finding(RUNNING, log=line(f"{NO_ROLE}: {refused}"))
    assert found.startswith("rights: raftq-0: ")
    assert NO_ROLE in found
    assert "https://" not in found
    assert (advised_values(found), advised_steps(found)) == ({"rbac": {"create": True}}, ["upgrade, no wait"])


def test_markers_are_those_of_the_released_agents():
    markers = log_markers.ROLE_MISSING, log_markers.DISCOVERY_FAILED, log_markers.NO_PEERS, log_markers.LOOP_STALLED
    assert markers == ("bind the Role", "peer discovery failed", "no peers discovered yet", "event loop stalled")


async def discovery_log(caplog, answer):
    """Return what the current agent logs when peer discovery returns or raises `answer`."""

    class Source:
        name = "dns"

        async def discover(self):
            if isinstance(answer, Exception):
                raise answer
            return answer

    async def stop(seconds):
        raise asyncio.CancelledError

    poller = DiscoveryPoller(Source(), member="raftq-0", dispatch=None, all_connected=lambda: False, sleep=stop)
    with caplog.at_level(logging.INFO), pytest.raises(asyncio.CancelledError):
        await poller.run()
    return "".join(line(each.getMessage(), each.levelname, each.name) for each in caplog.records)


async def test_failed_discovery_of_the_current_agent_is_recognized(caplog):
    log = await discovery_log(caplog, DiscoveryFailed("timeout"))
    assert container_finding(RUNNING, log=log).startswith("DNS: raftq-0: ")


async def test_empty_discovery_of_the_current_agent_is_recognized(caplog):
    assert "clusterDomain" in container_finding(RUNNING, log=await discovery_log(caplog, []))


def test_agents_without_dns_name_it():
    log = line("peer discovery failed, keeping the known peers: raftq-headless.shop: timeout")
    assert container_finding(RUNNING, log=log + line("waiting for raftq-1", "INFO")).startswith("DNS: raftq-0: ")


def test_agents_that_find_nobody_lead_to_the_dns(snapshot):
    log = line("waiting for raftq-0", "INFO") + line("no peers discovered yet", "INFO")
    log += line("event loop stalled for 133 ms (20 ms CPU time): the process was frozen, throttled or starved")
    found = container_finding(RUNNING, log=log)
    assert re.match("ready: raftq-0: .*clusterDomain", found)
    snapshot(found)


@pytest.mark.parametrize("marker", [log_markers.NO_PEERS, log_markers.LOOP_STALLED])
def test_message_that_only_quotes_a_marker_is_reported_as_it_is(marker):
    message = f"the hook printed: {marker}"
    assert message in container_finding(RUNNING, log=line(message))


def test_agent_with_a_stalled_disk_leads_to_the_runbook_for_disks():
    assert "RaftqSlowDisk" in container_finding(RUNNING, log=line(STALLED_DISK))


def test_former_leader_with_a_stalled_disk_leads_to_the_runbook_for_disks():
    log = line(STALLED_DISK) + line(f"transferred leadership to raftq-1: {TransferCause.DISK_STALLED.description}")
    assert "RaftqSlowDisk" in container_finding(RUNNING, log=log)


def test_agent_that_only_waits_is_no_error(snapshot):
    [found] = findings([pod(0, container(RUNNING))], logs={"raftq-0": line("waiting for raftq-1", "INFO")})
    assert found.state.value == "warning"
    snapshot(only([found]))


def test_container_that_is_being_created_is_no_error(snapshot):
    pulling = event("raftq-0", "Pulling", 'Pulling image "registry.example.org/raftq:0.2.0"', "Normal")
    [found] = findings([pod(0, container(CREATING))], events=[pulling])
    assert found.state.value == "warning"
    snapshot(only([found]))


def test_lost_node_is_named():
    events = [event("raftq-0", "NodeNotReady", "Node is not ready")]
    assert re.match("node: raftq-0: .*kubectl --namespace shop get nodes", container_finding(RUNNING, events=events))


def test_probe_for_which_the_kubelet_stops_a_container_is_named():
    killing = event("raftq-0", "Killing", "Container web failed liveness probe, will be restarted", "Normal")
    assert "liveness probe" in container_finding(BACK_OFF, "web", last_state=terminated(137), events=[killing])
