"""Where the default pods run, and the manual's repairs of pods whose volumes are tied to their nodes."""

import asyncio
import json
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

import pytest

from tests.cluster.layout import NODES
from tests.support import timeouts
from tests.support.agents.agent_process import run_command
from tests.support.cluster.backup_manual import commands_with
from tests.support.cluster.cluster_access import Access, Image, Object, kubectl, run
from tests.support.cluster.raftq_release import Release, names, namespace
from tests.support.cluster.small_volumes import SmallVolumes, small_volumes
from tests.support.waiting import eventually

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("fault_injector")]

ZONE = "topology.kubernetes.io/zone"
STEPS = "docs/recovery.md#one-volume-is-lost"
FIRST, *OTHERS = NODES


@pytest.fixture
def volumes() -> Iterator[SmallVolumes]:
    with small_volumes(9, freezable=True, nodes=list(NODES)) as volumes:
        yield volumes


@pytest.fixture
def release(access: Access) -> Iterator[Release]:
    """Return a Helm release that is not installed yet. List it after `volumes`, which must outlast its pods."""
    with namespace("nodes") as name, Release(access, name) as release:
        yield release


@contextmanager
def zones(access: Access, by_node: dict[str, str]) -> Iterator[None]:
    """Put nodes into other zones, and remove the zone label from the rest."""
    with ExitStack() as undo:
        for node in NODES:
            before = access.get(f"/api/v1/nodes/{node}")["metadata"]["labels"][ZONE]
            undo.callback(kubectl, "label", "node", node, "--overwrite", f"{ZONE}={before}")
            kubectl("label", "node", node, "--overwrite", f"{ZONE}={by_node[node]}" if node in by_node else f"{ZONE}-")
        yield


@contextmanager
def cordoned(*nodes: str) -> Iterator[None]:
    try:
        kubectl("cordon", *nodes)
        yield
    finally:
        kubectl("uncordon", *nodes)


def occupy(release: Release, image: Image, node: str) -> None:
    """Request a third of a node's CPU and memory, so that the scheduler prefers other nodes."""
    status = release.get("node", node)["status"]
    cpu_m = 1000 * int(status["capacity"]["cpu"])
    memory_kib = int(status["allocatable"]["memory"].removesuffix("Ki"))
    container = {
        "name": "main",
        "image": image.name,
        "command": ["sleep", "infinity"],
        "resources": {"requests": {"cpu": f"{cpu_m // 3}m", "memory": f"{memory_kib // 3}Ki"}},
        "securityContext": {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}},
    }
    security = {"runAsNonRoot": True, "seccompProfile": {"type": "RuntimeDefault"}}
    spec = {"nodeName": node, "securityContext": security, "containers": [container]}
    pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": f"load-{node}"}, "spec": spec}
    release.kubectl("create", "--filename=-", feed=json.dumps(pod))


def node_of(release: Release, pod: str) -> str:
    return release.get("pod", pod)["spec"]["nodeName"]


def pods_by_node(release: Release) -> Counter[str]:
    return Counter(node_of(release, name) for name in release.members)


def doctor(release: Release) -> dict[str, Object]:
    """Return the findings by check. None may advise removing a member, because the StatefulSet wants them all."""
    ended = asyncio.run(run_command("--namespace", release.namespace, "doctor", "--json"))
    print(ended.output, ended.errors)
    assert "members remove" not in ended.output
    return {each["check"]: each for each in json.loads(ended.output)["findings"]}


def replace_volume(release: Release, pod: str, option: str = "") -> None:
    """Run the manual's commands, and check that the pod votes again with another volume."""
    before = release.get("pvc", f"data-{pod}")["spec"]["volumeName"]
    commands = commands_with("delete pvc data-raftq-1 --wait=false").replace("raftq-1", pod)
    commands = commands.replace("--namespace raftq", f"--namespace {release.namespace}")
    run("bash", "-ec", commands.replace("delete pod", f"delete pod {option}"), timeout_s=timeouts.RECOVERY_S)
    release.wait_settled()
    assert release.get("pvc", f"data-{pod}")["spec"]["volumeName"] != before


@pytest.mark.parametrize(("replicas", "spread"), [(3, [1, 1, 1]), (5, [1, 2, 2])], ids=["three", "five"])
def test_pods_spread_over_unequally_loaded_nodes_without_zones(access, image, release, replicas, spread):
    release.members = names(replicas)
    with zones(access, {}):
        for node in OTHERS:
            occupy(release, image, node)
        release.install(image, f"--set=replicaCount={replicas}")
    assert sorted(pods_by_node(release).values()) == spread
    assert "spread" not in doctor(release)


def test_pods_spread_over_zones_although_one_zone_is_busier(access, image, release):
    release.members = names(5)
    with zones(access, {FIRST: "small"} | dict.fromkeys(OTHERS, "large")):
        occupy(release, image, FIRST)
        release.install(image, "--set=replicaCount=5")
    assert pods_by_node(release)[FIRST] == 2


def test_one_node_runs_all_pods_and_doctor_warns_once_they_can_move(image, volumes, release):
    with cordoned(*OTHERS):
        release.install(image, *volumes.values)
        release.wait_settled()
        assert doctor(release)["spread"]["state"] == "ok"
    for pod in release.members[1:]:
        assert doctor(release)["spread"]["state"] == "warning"
        with cordoned(FIRST):
            replace_volume(release, pod)
    assert "spread" not in doctor(release)


def test_doctor_leads_to_steps_that_replace_a_hung_volume(image, volumes, release):
    release.install(image, *volumes.values)
    leader = release.wait_settled().name
    with volumes.frozen(release, leader):
        eventually(lambda: not release.pods[leader].ready, "the former leader to be unready", timeouts.RECOVERY_S)
        found = doctor(release)
        assert STEPS in found["disks"]["advice"]
        assert "RaftqSlowDisk" in found["ready"]["advice"]
        replace_volume(release, leader, "--force")
        assert doctor(release)["voters"]["state"] == "ok"


@pytest.mark.parametrize("is_pending", [False, True], ids=["pod on the node", "pod recreated"])
def test_doctor_leads_to_steps_that_replace_the_volume_of_a_lost_node(image, faults, volumes, release, is_pending):
    release.install(image, *volumes.values)
    leader = release.wait_settled().name
    with faults.crashed_node(node_of(release, leader)):
        eventually(lambda: not release.pods[leader].ready, "the node to count as lost", timeouts.RECOVERY_S)
        if is_pending:
            taints = ("get", "node", node_of(release, leader), "--output=jsonpath={.spec.taints}")
            eventually(lambda: "NoSchedule" in kubectl(*taints), "the node's taint")
            release.kubectl("delete", "pod", leader, "--force")
            eventually(lambda: release.get("pod", leader)["status"].get("conditions"), "the scheduler's refusal")
        found = doctor(release)
        assert STEPS in found["node"]["advice"]
        assert STEPS in found["voters"]["advice"]
        replace_volume(release, leader, "--force")
        assert doctor(release)["spread"]["state"] == "ok", "only two nodes are left"
